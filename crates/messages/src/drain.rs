//! Delivers a member's last broadcasts during its graceful leave (`M22`). They must arrive before the leave
//! is announced, because peers do not request missing messages from a member that has left. Peers that lag
//! behind are sent the log's final position, so that they can report how many messages they lost.

use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::ToEngine;

use crate::delivery_acks::DeliveryAcks;
use crate::ring::Ring;

/// Interval at which a leaving member reports its log's final position to peers that still lack broadcasts.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(100);
/// How many times a leaving member notifies all peers of broadcasts that it made after announcing its leave.
/// The notice lets peers detect a loss, and is repeated because it is an unacknowledged datagram.
const LATE_NOTICE_REPEATS: u32 = 3;

pub struct Drain {
    /// The leave is announced at this time, even if some peers still lack broadcasts.
    announce_by: Mono,
    until: Mono,
    /// Whether peers may still lack broadcasts.
    is_draining: bool,
    /// The position in this member's log that all peers must reach, and the ID of that wait in
    /// [`DeliveryAcks`].
    wait: Option<(u64, u64)>,
    notify_at: Mono,
    /// The log position that was last reported to the peers, and how many more times it must be reported.
    notified: (u64, u32),
    /// Whether requests, queries or reliable messages are still in progress, and whether frames are still
    /// queued for writing.
    is_answering: bool,
    is_writing: bool,
}

/// What a leaving member must do next so that all peers get its log.
#[derive(Default)]
pub struct DrainStep {
    /// The member has just started waiting for acknowledgements. Peers can only acknowledge filtered-out
    /// messages that they know of, so these must be reported now.
    pub begins: bool,
    /// The peers that must be sent the final position of this member's log.
    pub targets: Vec<MemberId>,
    /// All peers have the log, or the drain has timed out.
    pub is_over: bool,
}

impl Drain {
    /// Starts waiting for peers to receive this member's log, whose current end is `end`.
    pub fn new(now: Mono, timeout: Duration, is_draining: bool, end: u64) -> Drain {
        let (announce_by, until, notify_at, notified) =
            (now + timeout / 2, now + timeout, now + NOTIFY_INTERVAL, (end, 0));
        Drain {
            announce_by,
            until,
            is_draining,
            wait: None,
            notify_at,
            notified,
            is_answering: false,
            is_writing: false,
        }
    }

    /// Checks which peers have not yet received the log up to `end`.
    pub fn step(&mut self, now: Mono, end: u64, acks: &mut DeliveryAcks, ring: &Ring) -> DrainStep {
        if !self.is_draining {
            return DrainStep {
                targets: self.late_broadcast_targets(now, end, ring),
                ..DrainStep::default()
            };
        }
        let known = self.wait.filter(|(known, _)| *known == end);
        let (_, wait) = known.unwrap_or_else(|| {
            self.wait.into_iter().for_each(|(_, former)| acks.cancel(former));
            (end, acks.wait(end.saturating_sub(1), ring.others().collect(), Mono::FAR))
        });
        self.wait = Some((end, wait));
        let mut targets: Vec<MemberId> = acks.missing(wait).collect();
        let is_over = self.announce_by <= now || !targets.iter().any(|id| ring.is_awaited(*id));
        if is_over || self.notify_at <= now {
            self.notify_at = now + NOTIFY_INTERVAL;
        } else {
            targets.clear();
        }
        if is_over {
            (self.is_draining, self.notified) = (false, (end, 0));
            acks.cancel(wait);
        }
        DrainStep { begins: known.is_none(), targets, is_over }
    }

    /// The peers to notify now about broadcasts that request handlers made after the leave was announced.
    fn late_broadcast_targets(&mut self, now: Mono, end: u64, ring: &Ring) -> Vec<MemberId> {
        if self.notified.0 < end {
            (self.notified, self.notify_at) = ((end, LATE_NOTICE_REPEATS), now);
        }
        if self.notified.1 == 0 || self.notify_at > now {
            return Vec::new();
        }
        (self.notified.1, self.notify_at) = (self.notified.1 - 1, now + NOTIFY_INTERVAL);
        ring.others().collect()
    }

    /// Whether a later step would still report the log's position `end` to peers.
    pub fn has_pending_notice(&self, end: u64) -> bool {
        self.is_draining || self.notified != (end, 0)
    }

    /// Whether the leave timeout has not expired yet, so that writing queued frames is still worthwhile.
    pub fn may_write(&self, now: Mono) -> bool {
        self.until > now
    }

    /// Records whether frames are queued for writing. After a change, returns the message that tells the
    /// gossip engine whether this member is still busy.
    pub fn set_writing(&mut self, writes: bool) -> Option<ToEngine> {
        let is_new = std::mem::replace(&mut self.is_writing, writes) != writes;
        is_new.then_some(ToEngine::Busy(writes || self.is_answering))
    }

    /// Records whether requests, queries or reliable messages are in progress. Returns the message that tells
    /// the gossip engine whether this member is still busy.
    pub fn set_answering(&mut self, answers: bool) -> ToEngine {
        self.is_answering = answers;
        ToEngine::Busy(answers || self.is_writing)
    }
}
