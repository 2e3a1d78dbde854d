//! Repairs logs: members tell each other how far they hold which log, and ask for the messages that they lack.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::{Messenger, SENDER_GRACE_DELAY};
use crate::chunk::Malformed;
use crate::frames::{ALL_SENDERS, DatagramMessage, HELD_MAX, Head};
use crate::host::{Delivery, MessengerAction};
use crate::incoming::SILENCE_TIMEOUT;
use crate::link::Link;
use crate::log::{Announcer, CatchUp, REPAIR_RETRY_DELAY, RemoteLog};

/// Time that the stream of a member that has left has to bring what is missing, before others are asked for it.
const LEFT_STREAM_TIMEOUT: Duration = Duration::from_secs(5);

impl Messenger {
    /// A member of this age came, or came back: it gets the log of this member, and is told of other logs that it may lack.
    pub(super) fn catch_up_member(&mut self, now: Mono, id: MemberId, age: Duration) {
        if self.is_direct() && (self.has_grown(now, age) || !self.local.retained.is_empty()) {
            self.links.entry(id).or_insert_with(|| Link::new(now));
        }
        let others = Announcer::should_catch_up(&self.ring, &mut self.rng);
        // The other one may never have held this member dead, and then tells it nothing by itself.
        let wants_reply = others && age.min(now.since(self.started_at)) >= self.settings.retention / 2;
        let catch_up = CatchUp { to: id, age, own: self.is_fading(now, age), others, wants_reply };
        if catch_up.own || catch_up.others {
            self.announcer.schedule_catch_ups(now, catch_up);
            self.send_catch_up(now, catch_up);
        }
    }

    /// Whether this member's log has grown in the lifetime of a member of this age.
    fn has_grown(&self, now: Mono, age: Duration) -> bool {
        let started_at = Mono(now.0.saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)));
        self.local.retained.first_since(started_at) < self.local.end()
    }

    /// Whether this member's log has grown in that lifetime, but so long ago that members soon stop telling each other of it. Perhaps nobody
    /// else has heard of it at all.
    fn is_fading(&self, now: Mono, age: Duration) -> bool {
        self.has_grown(now, age)
            && self.local.newest().is_none_or(|created_at| created_at + self.settings.retention / 2 <= now)
    }

    /// Tells members once more that came lately.
    pub(super) fn tick_catch_ups(&mut self, now: Mono) {
        while let Some(catch_up) = self.announcer.next_catch_up(now) {
            self.send_catch_up(now, catch_up);
        }
    }

    fn send_catch_up(&mut self, now: Mono, CatchUp { to, age, own, others, wants_reply }: CatchUp) {
        if wants_reply {
            self.send_datagram(
                to,
                &DatagramMessage::Repeat { sender: ALL_SENDERS, next: Some(self.lived_ms(now)), unused: 0 },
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
        // If there are more logs than one message can name, each member begins at a random one.
        let all = self.remote.from(MemberId(self.rng.u64()));
        // The newcomer must also hear of a log that ended lately: if nobody keeps what it lacks, it reports how much that is. A sender that
        // counts as living may have died just now, so its log is named as well.
        let recent = all.filter(|(id, log)| *id != to && log.is_recent(now, self.settings.retention * 2));
        let theirs = recent.filter_map(|(id, log)| Some((id, log.next?)));
        let held: Vec<(MemberId, u64)> = own.into_iter().chain(theirs).take(HELD_MAX).collect();
        if !held.is_empty() {
            self.send_datagram(to, &DatagramMessage::Held(held));
        }
    }

    /// Tells a member of the logs that have long been silent, but grew in its lifetime; the latest ones if they are too many. It may have been
    /// away since, and must report what it has missed.
    fn announce_old_logs(&mut self, now: Mono, to: MemberId, age: Duration) {
        let lately = self.settings.retention * 2;
        let is_old = |log: &RemoteLog| !log.is_recent(now, lately) && log.is_recent(now, age);
        let mut old: Vec<_> =
            self.remote.from(MemberId::NONE).filter(|(id, log)| *id != to && is_old(log)).collect();
        old.sort_unstable_by_key(|(_, log)| Reverse(log.received_at));
        let ends = old.into_iter().filter_map(|(id, log)| Some((id, log.next?)));
        let held: Vec<(MemberId, u64)> = ends.take(HELD_MAX).collect();
        if !held.is_empty() {
            self.send_datagram(to, &DatagramMessage::Held(held));
        }
    }

    /// Tells two members of the logs that grew.
    pub(super) fn tick_announcements(&mut self, now: Mono) {
        let retained = self.remote.from(MemberId::NONE).filter(|(_, log)| log.has_chunks()).map(|(id, _)| id);
        let own = (!self.local.retained.is_empty()).then_some(self.me);
        let turn = self.announcer.due(now, retained.chain(own));
        if turn.is_empty() {
            return;
        }
        // If a sender is gone, chunks behind a gap may be all that is left of its log. A living one may wait to hear what is held.
        let end = |id: MemberId| {
            let log = self.remote.get(id).filter(|_| id != self.me)?;
            Some((id, if self.ring.has(id) { log.next? } else { log.end()? }))
        };
        let mut held: Vec<(MemberId, u64)> = turn.into_iter().filter_map(end).collect();
        if self.announcer.has(self.me) {
            held.truncate(HELD_MAX - 1);
            held.push((self.me, self.local.end()));
        }
        for to in self.announcer.targets(&self.ring, &mut self.rng) {
            self.send_datagram(to, &DatagramMessage::Held(held.clone()));
        }
    }

    /// A datagram message for the logs has come from the address `source`. Damaged ones, and those of strangers, are dropped.
    pub fn handle_datagram(&mut self, now: Mono, (from, source): (MemberId, SocketAddr), message: &[u8]) {
        let datagram = match DatagramMessage::decode(message) {
            Some(datagram) if self.ring.has(from) => datagram,
            Some(DatagramMessage::Held(logs))
                if self.remote.next(from).is_some() || self.left.contains(&from) =>
            {
                return self.handle_held_after_leave(now, from, &logs);
            }
            Some(DatagramMessage::AskHeld) if self.remote.next(from).is_some() => {
                return self.send_held_after_leave(from, source);
            }
            _ => {
                self.metrics.notes_dropped += 1;
                return;
            }
        };
        match datagram {
            DatagramMessage::Held(logs) => {
                logs.into_iter().for_each(|(sender, next)| self.handle_held(now, from, sender, next));
            }
            DatagramMessage::AskHeld => {
                let next = self.remote.next(from).unwrap_or(0);
                self.send_datagram(from, &DatagramMessage::Held(vec![(from, next)]));
                // The question may overtake the chunk that it is about.
                if let Some(incoming) = self.incoming.get_mut(&from) {
                    incoming.request_acks();
                }
            }
            DatagramMessage::Repeat { sender: ALL_SENDERS, next: Some(lived_ms), .. } => {
                let age = Duration::from_millis(lived_ms);
                let own = self.is_fading(now, age);
                self.send_catch_up(now, CatchUp { to: from, age, own, others: true, wants_reply: false });
            }
            DatagramMessage::Repeat { sender, next, .. } => self.repeat(now, from, sender, next),
        }
    }

    /// The sender has left, and the news of that was quicker than this message. What it says of its own log still counts.
    fn handle_held_after_leave(&mut self, now: Mono, from: MemberId, logs: &[(MemberId, u64)]) {
        let last = logs.iter().find(|(sender, _)| *sender == from).map(|(_, next)| *next);
        if let Some(last) = last.filter(|last| self.remote.next(from).unwrap_or(0) < *last) {
            if self.left.contains(&from) {
                self.remote.log(now, from).record_final_end(last);
            }
            self.remote.record_gap(now, from, from, last, SENDER_GRACE_DELAY);
        }
    }

    /// The sender has left, and a responder there waits until its broadcast has reached all. The ring no longer has its address.
    fn send_held_after_leave(&mut self, from: MemberId, to: SocketAddr) {
        let held = DatagramMessage::Held(vec![(from, self.remote.next(from).unwrap_or(0))]);
        self.metrics.notes_sent += 1;
        self.actions.push_back(MessengerAction::Send { to, message: held.encode() });
    }

    fn handle_held(&mut self, now: Mono, from: MemberId, sender: MemberId, next: u64) {
        if sender == self.me {
            let link = self.links.get(&from);
            let has_missed = |number| link.is_some_and(|link| link.queue.has_missed(number));
            self.urgent |= self.delivery_acks.held(from, next, has_missed);
            return;
        }
        let is_streaming = self.is_streaming_from(now, sender);
        let log = self.remote.log(now, sender);
        // Other frames than those of the log may keep a stream fresh for minutes.
        if is_streaming && self.ring.has(sender) && log.is_recent(now, SILENCE_TIMEOUT) {
            // It brings the rest itself, unless it leaves or its stream breaks before.
            if sender == from {
                log.record_advertised(next);
            } else if log.next.is_some() {
                log.overheard = log.overheard.max(next);
            }
            return;
        }
        if log.next.is_none_or(|known| known < next) {
            let brings = sender != from && self.ring.has(sender);
            let wait = match self.is_direct() {
                // It may have been skipped for this member, which is told so after a pause of the sender and one of who passes it on.
                false => REPAIR_RETRY_DELAY + self.skipped_delay() * 2,
                true if brings => SENDER_GRACE_DELAY,
                true => REPAIR_RETRY_DELAY,
            };
            self.remote.record_gap(now, sender, from, next, wait);
        }
    }

    /// The sender is gone, or its stream is. What it was known to have said is asked for, unless a stream still brings it.
    pub(super) fn miss_rest(&mut self, now: Mono, sender: MemberId) {
        let Some(log) = self.remote.get_mut(sender) else { return };
        log.record_advertised(log.overheard);
        if log.missing() > 0 {
            self.remote.record_gap(now, sender, sender, 0, SENDER_GRACE_DELAY);
        }
    }

    /// Sends a member what it lacks of this member's log, or of another log as far as this member has it. `next`: the number from which on;
    /// `None` if the member knows nothing of the sender.
    pub(super) fn repeat(&mut self, now: Mono, to: MemberId, sender: MemberId, next: Option<u64>) {
        let theirs = self.remote.get(sender).filter(|log| sender != self.me && log.next.is_some());
        if self.links.get(&to).is_some_and(Link::is_behind) || theirs.is_none() && sender != self.me {
            return;
        }
        let link = self.links.entry(to).or_insert_with(|| Link::new(now));
        // An asker that knows nothing of the sender must learn where to begin. Only a member that has the whole log, or has lived longer
        // than the asker, can say that. Another one sends what it has, and the asker keeps it until somebody knows more, or nobody can.
        let mut first = 0;
        if next.is_none() {
            // The age that the asker gives is that of the moment of its question. This may have been under way for seconds, and then its
            // messages of these seconds would be lost. What the asker says when a stream to it is opened has no such fault.
            let Some(started_at) = link.started_at(sender) else { return self.wake(to) };
            if theirs.is_none_or(|log| log.whole) || self.started_at <= started_at {
                first = theirs.map_or(&self.local.retained, |log| &log.retained).first_since(started_at);
                link.queue.push_frame(Head::Begin { sender, next: first }.encode());
            }
        }
        // Where members pass chunks on, one that keeps this log gets all of it, and others what they want.
        let all = self.ring.is_direct() || self.ring.backups(sender).any(|backup| backup == to);
        let (from, max) = (next.unwrap_or(first), self.settings.queue_bytes_max);
        self.metrics.chunks_repeated += match theirs {
            Some(log) => link.repeat(self.me, (sender, from, log.late), log.chunks(), all, max),
            None => link.repeat(self.me, (sender, from, 0), self.local.retained.iter(), all, max),
        };
        link.queue.push_frame(Head::End { sender, next: next.unwrap_or(0) }.encode());
        self.wake(to);
    }

    /// Asks other members for missing messages.
    pub(super) fn tick_gaps(&mut self, now: Mono) {
        let comes = |id: &MemberId| {
            let is_new = self.remote.gap_since(*id).is_some_and(|since| since + LEFT_STREAM_TIMEOUT > now);
            is_new && !self.ring.has(*id) && self.is_streaming_from(now, *id)
        };
        let due: Vec<MemberId> = self.remote.due_gaps(now).filter(|id| !comes(id)).take(HELD_MAX).collect();
        for sender in due {
            if let Some((to, next)) = self.remote.request_repair(now, sender, &self.ring) {
                self.metrics.asked += 1;
                self.send_datagram(to, &DatagramMessage::Repeat { sender, next, unused: 0 });
            }
        }
    }

    /// Gives up what nobody has brought in time.
    pub(super) fn skip_gaps(&mut self, to: &mut Delivery<'_>) {
        let (whole, over) = self.remote.settled(to.now, self.settings.retention, &self.ring);
        let followed: Vec<_> = whole.into_iter().map(|sender| self.deliver_buffered(sender, to)).collect();
        let skipped = over.into_iter().map(|sender| self.give_up(sender, to));
        let failed = followed.into_iter().chain(skipped).filter(Result::is_err).count();
        self.metrics.notes_dropped += failed as u64;
    }

    /// Gives up the first gap in the log of a sender, and all later gaps that nobody can fill any more.
    fn give_up(&mut self, sender: MemberId, to: &mut Delivery<'_>) -> Result<(), Malformed> {
        // If nobody could say where this member begins, all that it did not get counts as lost.
        self.remote.log(to.now, sender).advance_to(0);
        loop {
            self.skip_gap(sender, to)?;
            // What is missing before a chunk is older than the chunk, so nobody keeps it longer.
            let retention = self.settings.retention;
            if !self.remote.get(sender).is_some_and(|log| log.is_hopeless(to.now, retention)) {
                return Ok(());
            }
        }
    }
}
