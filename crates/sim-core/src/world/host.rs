//! One simulated host with its process, and the kinds of events that the process reports to its user.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::member::Member;
use hearsay_proto::output::StreamId;
use hearsay_proto::time::Mono;
use hearsay_proto::{Event, Gossip};
use serde::{Deserialize, Serialize};

use super::messenger::HostMessenger;

/// Receive buffer of a host's socket in bytes (the usual `rmem_default` of Linux).
pub const SOCKET_BYTES: usize = 212_992;
/// Bytes of the buffer that a kernel uses for each datagram in addition to its content.
pub const SOCKET_OVERHEAD: usize = 640;

/// An event about a member. Joins and updates are not recorded, because they would need most of the memory of
/// a large simulation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberEvent {
    /// The member is suspected to be dead.
    Suspected,
    /// The member was suspected and is alive.
    Refuted,
    /// The member is declared dead.
    Died,
    /// The member was declared dead and is alive.
    Revived,
    /// The member has left.
    Left,
    /// The member was removed from the member table.
    Forgotten,
    /// Another member has the name of the reporting one, which therefore stops.
    Conflict,
}

/// One event about a member.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    pub at: Mono,
    /// The host that reports the event to its user.
    pub host: u32,
    /// The host of the member that the event is about.
    pub subject: u32,
    pub event: MemberEvent,
}

pub(super) fn member_event(event: &Event) -> Option<(MemberEvent, &Member)> {
    Some(match event {
        Event::MemberSuspected(m) => (MemberEvent::Suspected, m),
        Event::MemberRefuted(m) => (MemberEvent::Refuted, m),
        Event::MemberDied(m) => (MemberEvent::Died, m),
        Event::MemberRevived(m) => (MemberEvent::Revived, m),
        Event::MemberLeft(m) => (MemberEvent::Left, m),
        Event::MemberForgotten(m) => (MemberEvent::Forgotten, m),
        Event::NameConflict { other } => (MemberEvent::Conflict, other),
        _ => return None,
    })
}

/// Whether an event is about broadcasts, queries, mail, confirmations or a heal.
pub(super) fn is_messaging(event: &Event) -> bool {
    matches!(
        event,
        Event::BroadcastReceived { .. }
            | Event::BroadcastsLagged { .. }
            | Event::DirectReceived { .. }
            | Event::DirectEnded { .. }
            | Event::QueryReceived { .. }
            | Event::AnswerReceived { .. }
            | Event::QueryEnded { .. }
            | Event::Confirmed { .. }
            | Event::PartitionHealed(_)
    )
}

/// Whether an event is about locks or the end of a leave.
pub(super) fn is_about_locks(event: &Event) -> bool {
    matches!(
        event,
        Event::LockGranted { .. }
            | Event::LockLost { .. }
            | Event::LockRefused { .. }
            | Event::LockTerm(_)
            | Event::UpdateAdvanced { .. }
            | Event::LeaveEnded
    )
}

/// How a process stands still.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stall {
    /// Nothing runs. At the end the socket is drained before timers run.
    Cpu,
    /// Timers run, but nothing is received, and datagrams leave only at the end.
    Io,
}

/// One simulated host.
#[derive(Default)]
pub struct Host {
    /// The state machine; none while the process is down.
    pub gossip: Option<Gossip>,
    pub(super) messenger: Option<HostMessenger>,
    /// The wall clock of the host minus the true time, ms.
    pub clock_offset_ms: i64,
    /// How far the monotonic clock of the host is behind virtual time: the sum of all sleeps.
    pub mono_lag: Duration,
    /// Number of datagrams sent.
    pub datagrams: u64,
    /// Bytes of sealed datagrams sent, without IP and UDP headers.
    pub payload_bytes: u64,
    /// Bytes of frames sent.
    pub stream_bytes: u64,
    /// Bytes of datagrams and frames received.
    pub received_bytes: u64,
    /// Datagrams that were dropped because the receive buffer was full.
    pub dropped: u64,
    /// The current second, and the bytes of datagrams sent in it, headers included.
    pub current_second: (u64, u64),
    /// Most bytes of datagrams sent in one second, headers included.
    pub busiest_second: u64,
    /// Like `current_second`, but with frames.
    pub current_second_with_streams: (u64, u64),
    /// Like `busiest_second`, but with frames.
    pub busiest_with_streams: u64,
    /// Receive buffer in bytes; default [`SOCKET_BYTES`].
    pub socket_bytes_max: usize,
    /// Time that the host needs to handle one datagram.
    pub slowness: Duration,
    /// Whether the host has vanished: then nothing answers at its address, not even to refuse a connection.
    pub(super) has_vanished: bool,
    pub(super) asleep_since: Option<Mono>,
    /// Streams that broke while the computer slept.
    pub(super) broken: Vec<StreamId>,
    /// The disk, if the host stores its state.
    pub disk: Option<super::Disk>,
    pub(super) seeds: Vec<usize>,
    pub(super) stall: Option<Stall>,
    pub(super) socket: std::collections::VecDeque<(SocketAddr, Rc<[u8]>)>,
    pub(super) socket_bytes: usize,
    /// Whether the member passes on so many records that it reads its socket only now and then.
    pub(super) is_busy: bool,
    /// Whether the event for the next datagram from the receive buffer is queued.
    pub(super) is_take_queued: bool,
    /// Datagrams that a stalled process has sent, and that leave when it continues.
    pub(super) held_sends: Vec<(SocketAddr, Rc<[u8]>)>,
    /// When the state machine wants its timers to run.
    pub(super) timer: Mono,
    /// The time of the timer event in the queue.
    pub(super) scheduled: Mono,
    /// How many processes this host has started.
    pub(super) runs: u64,
}

impl Host {
    pub(super) fn down(clock_offset_ms: i64) -> Host {
        Host {
            clock_offset_ms,
            socket_bytes_max: SOCKET_BYTES,
            timer: Mono::FAR,
            scheduled: Mono::FAR,
            ..Host::default()
        }
    }

    /// Bytes that the host has sent: datagrams as sealed, and frames.
    pub fn sent_bytes(&self) -> u64 {
        self.payload_bytes + self.stream_bytes
    }

    /// Whether the process stands still, and so receives nothing.
    pub fn is_stalled(&self) -> bool {
        self.stall.is_some()
    }

    /// Whether the computer sleeps. Datagrams to it are lost meanwhile.
    pub fn is_asleep(&self) -> bool {
        self.asleep_since.is_some()
    }

    pub(super) fn holds_sends(&self) -> bool {
        self.stall == Some(Stall::Io)
    }

    /// Whether no thread of the process runs at present.
    pub fn stands_still(&self) -> bool {
        self.stall == Some(Stall::Cpu)
    }

    /// Puts a datagram into the receive buffer, or drops it if there is no room.
    pub(super) fn enqueue(&mut self, from: SocketAddr, bytes: Rc<[u8]>) {
        let charge = bytes.len() + SOCKET_OVERHEAD;
        if self.socket_bytes + charge <= self.socket_bytes_max {
            self.socket_bytes += charge;
            self.socket.push_back((from, bytes));
        } else {
            self.dropped += 1;
        }
    }

    pub(super) fn dequeue(&mut self) -> Option<(SocketAddr, Rc<[u8]>)> {
        let (from, bytes) = self.socket.pop_front()?;
        self.socket_bytes -= bytes.len() + SOCKET_OVERHEAD;
        Some((from, bytes))
    }

    pub(super) fn clear(&mut self) {
        if let Some(disk) = &mut self.disk {
            disk.crash();
        }
        self.gossip = None;
        self.messenger = None;
        self.timer = Mono::FAR;
        self.stall = None;
        self.has_vanished = false;
        self.asleep_since = None;
        self.is_busy = false;
        self.socket.clear();
        self.socket_bytes = 0;
        self.held_sends.clear();
    }
}
