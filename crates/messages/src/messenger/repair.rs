//! Log repair (`M13`): members announce their positions in each log (HELD), and request the messages that
//! they lack (REPEAT).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::{Messenger, SENDER_GRACE_DELAY};
use crate::chunk::Malformed;
use crate::frames::{ALL_SENDERS, DatagramMessage, Head, POSITIONS_PER_DATAGRAM_MAX};
use crate::host::{Delivery, MessengerAction};
use crate::link::{Link, Retransmission};
use crate::log::{Announcer, CatchUp, REPAIR_RETRY_DELAY, RemoteLog, RepairRequest};
use crate::transfer::SILENCE_TIMEOUT;

/// Time for the stream of a departed member to deliver missing messages, before they are requested from
/// others.
const LEFT_STREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// Chunks that are evicted within this time are retransmitted regardless of the requester's limit.
const EVICTION_MARGIN: Duration = Duration::from_secs(10);

impl Messenger {
    /// Helps a member that has joined or returned to find the broadcasts that it missed during its uptime
    /// `age`. The member gets this member's log, and possibly this member's positions in other logs.
    pub(super) fn catch_up_member(&mut self, now: Mono, id: MemberId, age: Duration) {
        if self.is_direct() && (self.has_grown_within(now, age) || !self.local.retained.is_empty()) {
            self.links.entry(id).or_insert_with(|| Link::new(now));
        }
        let others = Announcer::should_catch_up(&self.ring, &mut self.rng);
        // Ask for the peer's positions too. After a one-way partition, the peer may never have considered
        // this member dead, and then does not send them by itself.
        let wants_reply = others && age.min(now.since(self.started_at)) >= self.settings.retention / 2;
        let catch_up = CatchUp { to: id, age, own: self.has_unannounced_tail(now, age), others, wants_reply };
        if catch_up.own || catch_up.others {
            self.announcer.schedule_catch_ups(now, catch_up);
            self.send_catch_up(now, catch_up);
        }
    }

    /// Whether this member's log has grown within the last `age`.
    fn has_grown_within(&self, now: Mono, age: Duration) -> bool {
        let started_at = Mono(now.0.saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)));
        self.local.retained.first_number_since(started_at) < self.local.end()
    }

    /// Whether this member's log grew within the last `age`, but so long ago that its announcements have
    /// stopped or soon will. No other member may know of it.
    fn has_unannounced_tail(&self, now: Mono, age: Duration) -> bool {
        self.has_grown_within(now, age)
            && self
                .local
                .newest_chunk_time()
                .is_none_or(|created_at| created_at + self.settings.retention / 2 <= now)
    }

    /// Repeats the announcements of log positions to members that recently joined or returned.
    pub(super) fn tick_catch_ups(&mut self, now: Mono) {
        while let Some(catch_up) = self.announcer.next_catch_up(now) {
            self.send_catch_up(now, catch_up);
        }
    }

    fn send_catch_up(&mut self, now: Mono, CatchUp { to, age, own, others, wants_reply }: CatchUp) {
        if wants_reply {
            self.send_datagram(
                to,
                &DatagramMessage::Repeat {
                    sender: ALL_SENDERS,
                    next: Some(self.uptime_ms(now)),
                    bytes_max: 0,
                },
            );
        }
        if own {
            self.send_datagram(to, &DatagramMessage::Held(vec![(self.me, self.local.end())]));
        }
        if others {
            self.announce_recent_logs(now, to);
            self.announce_old_logs(now, to, age);
        }
    }

    fn announce_recent_logs(&mut self, now: Mono, to: MemberId) {
        let has_own = !self.is_direct() && !self.local.retained.is_empty();
        let own = has_own.then(|| (self.me, self.local.end()));
        // Start at a random log, so that different members cover different logs if not all fit one datagram.
        let all = self.remote.iter_from(MemberId(self.rng.u64()));
        // Include logs whose chunks expired recently, so that the recipient can report the loss. Include the
        // logs of live senders too, because these may have died unnoticed.
        let recent = all.filter(|(id, log)| *id != to && log.is_recent(now, self.settings.retention * 2));
        let theirs = recent.filter_map(|(id, log)| Some((id, log.next.filter(|next| *next > 0)?)));
        let held: Vec<(MemberId, u64)> =
            own.into_iter().chain(theirs).take(POSITIONS_PER_DATAGRAM_MAX).collect();
        if !held.is_empty() {
            self.send_datagram(to, &DatagramMessage::Held(held));
        }
    }

    /// Announces the logs that have long been idle but grew since the recipient started, most recent first.
    /// The recipient may have been partitioned since then, and must report what it missed.
    fn announce_old_logs(&mut self, now: Mono, to: MemberId, age: Duration) {
        let recent_window = self.settings.retention * 2;
        let is_old = |log: &RemoteLog| !log.is_recent(now, recent_window) && log.is_recent(now, age);
        let mut old: Vec<_> =
            self.remote.iter_from(MemberId::NONE).filter(|(id, log)| *id != to && is_old(log)).collect();
        old.sort_unstable_by_key(|(_, log)| Reverse(log.received_at));
        let ends = old.into_iter().filter_map(|(id, log)| Some((id, log.next.filter(|next| *next > 0)?)));
        let held: Vec<(MemberId, u64)> = ends.take(POSITIONS_PER_DATAGRAM_MAX).collect();
        if !held.is_empty() {
            self.send_datagram(to, &DatagramMessage::Held(held));
        }
    }

    /// Sends two peers this member's positions in the logs that have grown, so that they can detect missing
    /// messages.
    pub(super) fn tick_announcements(&mut self, now: Mono) {
        let retained =
            self.remote.iter_from(MemberId::NONE).filter(|(_, log)| log.has_chunks()).map(|(id, _)| id);
        let own = (!self.local.retained.is_empty()).then_some(self.me);
        let senders = self.announcer.take_due_senders(now, retained.chain(own));
        if senders.is_empty() {
            return;
        }
        // If a sender is gone, include its out-of-order chunks in the position, because they may be the last
        // copies. A live sender takes the position as an ack, so it must cover no missing message.
        let end = |id: MemberId| {
            let log = self.remote.get(id).filter(|_| id != self.me)?;
            Some((id, if self.ring.has(id) { log.next? } else { log.end()? }))
        };
        let mut held: Vec<(MemberId, u64)> = senders.into_iter().filter_map(end).collect();
        if self.announcer.is_scheduled(self.me) {
            held.truncate(POSITIONS_PER_DATAGRAM_MAX - 1);
            held.push((self.me, self.local.end()));
        }
        for to in self.announcer.choose_recipients(&self.ring, &mut self.rng) {
            self.send_datagram(to, &DatagramMessage::Held(held.clone()));
        }
    }

    /// Handles a datagram from the address `source`. Malformed ones, and those of unknown senders, are
    /// dropped.
    pub fn handle_datagram(&mut self, now: Mono, (from, source): (MemberId, SocketAddr), message: &[u8]) {
        let datagram = match DatagramMessage::decode(message) {
            Some(datagram) if self.ring.has(from) => datagram,
            Some(DatagramMessage::Held(logs))
                if self.remote.next(from).is_some() || self.left.contains(&from) =>
            {
                return self.handle_positions_after_leave(now, from, &logs);
            }
            Some(DatagramMessage::AskHeld) if self.remote.next(from).is_some() => {
                return self.report_position_after_leave(from, source);
            }
            _ => {
                self.metrics.notes_dropped += 1;
                return;
            }
        };
        match datagram {
            DatagramMessage::Held(logs) => {
                logs.into_iter()
                    .for_each(|(sender, next)| self.handle_peer_position(now, from, sender, next));
            }
            DatagramMessage::AskHeld => {
                let next = self.remote.next(from).unwrap_or(0);
                self.send_datagram(from, &DatagramMessage::Held(vec![(from, next)]));
                // The poll may overtake the chunk that the sender is waiting for, so respond again after the
                // next chunks.
                if let Some(incoming) = self.incoming.get_mut(&from) {
                    incoming.request_acks();
                }
            }
            DatagramMessage::Repeat { sender: ALL_SENDERS, next: Some(uptime_ms), .. } => {
                let age = Duration::from_millis(uptime_ms);
                let own = self.has_unannounced_tail(now, age);
                self.send_catch_up(now, CatchUp { to: from, age, own, others: true, wants_reply: false });
            }
            DatagramMessage::Repeat { sender, next, bytes_max } => {
                self.handle_retransmit_request(now, from, sender, next, bytes_max)
            }
        }
    }

    /// Handles log positions from a member that has already left. Only the end of that member's own log is
    /// used, to detect whether its last broadcasts are missing.
    fn handle_positions_after_leave(&mut self, now: Mono, from: MemberId, logs: &[(MemberId, u64)]) {
        let last = logs.iter().find(|(sender, _)| *sender == from).map(|(_, next)| *next);
        if let Some(last) = last.filter(|last| self.remote.next(from).unwrap_or(0) < *last) {
            if self.left.contains(&from) {
                self.remote.get_or_create(now, from).record_final_end(last);
            }
            self.remote.record_gap(now, from, from, last, SENDER_GRACE_DELAY);
        }
    }

    /// Reports this member's position in the log of a member that has left, but is still waiting for a
    /// broadcast's delivery. Responds to the datagram's source address, because that member is no longer in
    /// the member list.
    fn report_position_after_leave(&mut self, from: MemberId, to: SocketAddr) {
        let held = DatagramMessage::Held(vec![(from, self.remote.next(from).unwrap_or(0))]);
        self.metrics.notes_sent += 1;
        self.actions.push_back(MessengerAction::Send { to, message: held.encode() });
    }

    fn handle_peer_position(&mut self, now: Mono, from: MemberId, sender: MemberId, next: u64) {
        if sender == self.me {
            let link = self.links.get(&from);
            let has_missed = |number| link.is_some_and(|link| link.queue.has_missed(number));
            self.urgent |= self.delivery_acks.record_position(from, next, has_missed);
            return;
        }
        // A peer knows the empty log of each member that has called it. Requesting such a log would open a
        // stream, and so make another empty log known.
        if next == 0 {
            return;
        }
        let is_streaming = self.is_streaming_from(now, sender);
        let log = self.remote.get_or_create(now, sender);
        // Require recent data of the log itself, because unrelated frames can keep a stream active for
        // minutes.
        if is_streaming && self.ring.has(sender) && log.is_recent(now, SILENCE_TIMEOUT) {
            // The sender will deliver the rest itself, unless it leaves or its stream breaks first.
            if sender == from {
                log.record_advertised_end(next);
            } else if log.next.is_some() {
                log.deferred_end = log.deferred_end.max(next);
            }
            return;
        }
        if log.next.is_none_or(|known| known < next) {
            let sender_may_deliver = sender != from && self.ring.has(sender);
            let wait = match self.is_direct() {
                // The messages may have been filtered out for this member. Allow time for the report of that,
                // which is batched once by the sender and once by the relay.
                false => REPAIR_RETRY_DELAY + self.skipped_delay() * 2,
                true if sender_may_deliver => SENDER_GRACE_DELAY,
                true => REPAIR_RETRY_DELAY,
            };
            self.remote.record_gap(now, sender, from, next, wait);
        }
    }

    /// Schedules a request for a log's last messages, if peers have announced them but they have not arrived.
    /// Called when the log's sender is gone or its stream has closed.
    pub(super) fn repair_tail(&mut self, now: Mono, sender: MemberId) {
        let Some(log) = self.remote.get_mut(sender) else { return };
        log.record_advertised_end(log.deferred_end);
        if log.missing_count() > 0 {
            self.remote.record_gap(now, sender, sender, 0, SENDER_GRACE_DELAY);
        }
    }

    /// Handles a peer's request to retransmit the log of `sender`, which may be this member, from number
    /// `next` on. `next` is `None` if the peer has no position in that log yet. `bytes_max` is the peer's limit,
    /// or 0 for none.
    pub(super) fn handle_retransmit_request(
        &mut self,
        now: Mono,
        to: MemberId,
        sender: MemberId,
        next: Option<u64>,
        bytes_max: u64,
    ) {
        let theirs = self.remote.get(sender).filter(|log| sender != self.me && log.next.is_some());
        if self.links.get(&to).is_some_and(Link::is_behind) || theirs.is_none() && sender != self.me {
            return;
        }
        let link = self.links.entry(to).or_insert_with(|| Link::new(now));
        // A requester without a position must be told which message was the first since it started. Only a
        // member that has the whole log, or has run longer than the requester, can tell. Other members just
        // send their chunks, which the requester buffers until it learns where to start or gives up.
        let mut first = 0;
        if next.is_none() {
            // Take the requester's start time from the stream's handshake. An uptime in the request could be
            // seconds old, and the messages of those seconds would be lost.
            let Some(started_at) = link.started_at(sender) else { return self.wake(to) };
            if theirs.is_none_or(|log| log.whole) || self.started_at <= started_at {
                first =
                    theirs.map_or(&self.local.retained, |log| &log.retained).first_number_since(started_at);
                link.queue.push_frame(Head::Begin { sender, next: first }.encode());
            }
        }
        // In a cluster with relays, only the sender's backup replicas get all chunks. Other members get only
        // the topics that they subscribe to.
        let all = self.ring.is_direct() || self.ring.backups(sender).any(|backup| backup == to);
        let age_max = self.settings.retention.saturating_sub(EVICTION_MARGIN);
        let expiring_before =
            Mono(now.0.saturating_sub(u64::try_from(age_max.as_nanos()).unwrap_or(u64::MAX)));
        let request = Retransmission { sender, next: next.unwrap_or(first), bytes_max, expiring_before };
        let max = self.settings.queue_bytes_max;
        self.metrics.chunks_repeated += match theirs {
            Some(log) => link.retransmit(self.me, &request, log.chunks(), all, max),
            None => link.retransmit(self.me, &request, self.local.retained.iter(), all, max),
        };
        link.end_retransmission(self.me, sender, next.unwrap_or(0));
        self.wake(to);
    }

    /// Sends the requests for missing messages that are due.
    pub(super) fn tick_gaps(&mut self, now: Mono) {
        let may_still_arrive = |id: &MemberId| {
            let is_new = self.remote.gap_since(*id).is_some_and(|since| since + LEFT_STREAM_TIMEOUT > now);
            is_new && !self.ring.has(*id) && self.is_streaming_from(now, *id)
        };
        let due: Vec<MemberId> = self
            .remote
            .due_gaps(now)
            .filter(|id| !may_still_arrive(id))
            .take(POSITIONS_PER_DATAGRAM_MAX)
            .collect();
        if due.is_empty() {
            return;
        }
        let arriving = self.gaps_being_filled(now);
        for sender in due {
            if arriving.contains(&sender) {
                self.remote.postpone_repair(now, sender);
            } else if let Some(RepairRequest { to, next, bytes_max }) =
                self.remote.request_repair(now, sender, &self.ring)
            {
                self.metrics.asked += 1;
                self.send_datagram(to, &DatagramMessage::Repeat { sender, next, bytes_max });
            }
        }
    }

    /// The senders whose missing messages are arriving from a live peer, or were requested from a peer that is
    /// still sending its response to another request.
    fn gaps_being_filled(&self, now: Mono) -> BTreeSet<MemberId> {
        let (mut logs, mut responding) = (BTreeSet::new(), BTreeSet::new());
        for (&peer, incoming) in &self.incoming {
            let Some(transfer) = incoming.transfer else { continue };
            let is_filling =
                self.remote.gap_since(transfer.log).is_some_and(|since| transfer.is_filling(now, since));
            if is_filling && self.ring.has(peer) {
                logs.insert(transfer.log);
                responding.extend(self.remote.awaited_peer(transfer.log).filter(|awaited| *awaited == peer));
            }
        }
        let is_queued =
            |log: &&MemberId| self.remote.awaited_peer(**log).is_some_and(|peer| responding.contains(&peer));
        logs.extend(self.remote.gaps.iter().filter(is_queued));
        logs
    }

    /// Gives up on missing messages that no peer has supplied in time, and delivers the chunks buffered after
    /// them.
    pub(super) fn skip_gaps(&mut self, to: &mut Delivery<'_>) {
        let (whole, over) = self.remote.gaps_to_close(to.now, self.settings.retention, &self.ring);
        let followed: Vec<_> = whole.into_iter().map(|sender| self.deliver_buffered(sender, to)).collect();
        let skipped = over.into_iter().map(|sender| self.skip_unrepairable_gaps(sender, to));
        let failed = followed.into_iter().chain(skipped).filter(Result::is_err).count();
        self.metrics.notes_dropped += failed as u64;
    }

    /// Skips the first gap in a sender's log, and all later gaps that no member can fill any more.
    fn skip_unrepairable_gaps(&mut self, sender: MemberId, to: &mut Delivery<'_>) -> Result<(), Malformed> {
        // If no peer could tell where to start reading, start at 0, so that all messages that never arrived
        // count as lost.
        self.remote.get_or_create(to.now, sender).advance_to(0);
        loop {
            self.skip_gap(sender, to)?;
            // Messages missing before a chunk are older than the chunk, so no member retains them longer.
            let retention = self.settings.retention;
            if !self.remote.get(sender).is_some_and(|log| log.is_gap_expired(to.now, retention)) {
                return Ok(());
            }
        }
    }
}
