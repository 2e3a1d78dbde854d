//! Repairs logs: members tell each other how far they hold which log, and ask for the messages that they lack.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::{BRING, Messenger};
use crate::chunk::Malformed;
use crate::frames::{ALL_SENDERS, DatagramMessage, HELD_MAX, Head};
use crate::host::{Delivery, MessengerAction};
use crate::incoming::SILENT;
use crate::link::Link;
use crate::news::{Greeting, News};
use crate::others::{ASK_AGAIN, Log};

/// Time that the stream of a member that has left has to bring what is missing, before others are asked for it.
const LAST: Duration = Duration::from_secs(5);

impl Messenger {
    /// A member of this age came, or came back: it gets the log of this member, and is told of other logs that it may lack.
    pub(super) fn greet(&mut self, now: Mono, id: MemberId, age: Duration) {
        if self.is_direct() && (self.has_grown(now, age) || !self.own.kept.is_empty()) {
            self.links.entry(id).or_insert_with(|| Link::new(now));
        }
        let others = News::greets(&self.ring, &mut self.rng);
        // The other one may never have held this member dead, and then tells it nothing by itself.
        let asks = others && age.min(now.since(self.born)) >= self.settings.retention / 2;
        let greeting = Greeting { to: id, age, own: self.is_fading(now, age), others, asks };
        if greeting.own || greeting.others {
            self.news.greet_again(now, greeting);
            self.tell_greeting(now, greeting);
        }
    }

    /// Whether this member's log has grown in the lifetime of a member of this age.
    fn has_grown(&self, now: Mono, age: Duration) -> bool {
        let born = Mono(now.0.saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)));
        self.own.kept.first_since(born) < self.own.end()
    }

    /// Whether this member's log has grown in that lifetime, but so long ago that members soon stop telling each other of it. Perhaps nobody
    /// else has heard of it at all.
    fn is_fading(&self, now: Mono, age: Duration) -> bool {
        self.has_grown(now, age)
            && self.own.newest().is_none_or(|made| made + self.settings.retention / 2 <= now)
    }

    /// Tells members once more that came lately.
    pub(super) fn greet_again(&mut self, now: Mono) {
        while let Some(greeting) = self.news.next_greeting(now) {
            self.tell_greeting(now, greeting);
        }
    }

    fn tell_greeting(&mut self, now: Mono, Greeting { to, age, own, others, asks }: Greeting) {
        if asks {
            self.note(
                to,
                &DatagramMessage::Repeat { sender: ALL_SENDERS, next: Some(self.lived_ms(now)), unused: 0 },
            );
        }
        if own {
            self.note(to, &DatagramMessage::Held(vec![(self.me, self.own.end())]));
        }
        if others {
            self.tell_newcomer(now, to);
            self.tell_old_logs(now, to, age);
        }
    }

    fn tell_newcomer(&mut self, now: Mono, to: MemberId) {
        let has_own = !self.is_direct() && !self.own.kept.is_empty();
        let own = has_own.then(|| (self.me, self.own.end()));
        // If there are more logs than one message can name, each member begins at a random one.
        let all = self.others.from(MemberId(self.rng.u64()));
        // The newcomer must also hear of a log that ended lately: if nobody keeps what it lacks, it reports how much that is. A sender that
        // counts as living may have died just now, so its log is named as well.
        let recent = all.filter(|(id, log)| *id != to && log.is_recent(now, self.settings.retention * 2));
        let theirs = recent.filter_map(|(id, log)| Some((id, log.next?)));
        let held: Vec<(MemberId, u64)> = own.into_iter().chain(theirs).take(HELD_MAX).collect();
        if !held.is_empty() {
            self.note(to, &DatagramMessage::Held(held));
        }
    }

    /// Tells a member of the logs that have long been silent, but grew in its lifetime; the latest ones if they are too many. It may have been
    /// away since, and must report what it has missed.
    fn tell_old_logs(&mut self, now: Mono, to: MemberId, age: Duration) {
        let lately = self.settings.retention * 2;
        let is_old = |log: &Log| !log.is_recent(now, lately) && log.is_recent(now, age);
        let mut old: Vec<_> =
            self.others.from(MemberId::NONE).filter(|(id, log)| *id != to && is_old(log)).collect();
        old.sort_unstable_by_key(|(_, log)| Reverse(log.heard));
        let ends = old.into_iter().filter_map(|(id, log)| Some((id, log.next?)));
        let held: Vec<(MemberId, u64)> = ends.take(HELD_MAX).collect();
        if !held.is_empty() {
            self.note(to, &DatagramMessage::Held(held));
        }
    }

    /// Tells two members of the logs that grew.
    pub(super) fn tell_others(&mut self, now: Mono) {
        let kept = self.others.from(MemberId::NONE).filter(|(_, log)| log.is_kept()).map(|(id, _)| id);
        let own = (!self.own.kept.is_empty()).then_some(self.me);
        let turn = self.news.due(now, kept.chain(own));
        if turn.is_empty() {
            return;
        }
        // If a sender is gone, chunks behind a gap may be all that is left of its log. A living one may wait to hear what is held.
        let end = |id: MemberId| {
            let log = self.others.get(id).filter(|_| id != self.me)?;
            Some((id, if self.ring.has(id) { log.next? } else { log.end()? }))
        };
        let mut held: Vec<(MemberId, u64)> = turn.into_iter().filter_map(end).collect();
        if self.news.has(self.me) {
            held.truncate(HELD_MAX - 1);
            held.push((self.me, self.own.end()));
        }
        for to in self.news.listeners(&self.ring, &mut self.rng) {
            self.note(to, &DatagramMessage::Held(held.clone()));
        }
    }

    /// A datagram message for the logs has come from the address `source`. Damaged ones, and those of strangers, are dropped.
    pub fn handle_datagram(&mut self, now: Mono, (from, source): (MemberId, SocketAddr), message: &[u8]) {
        let note = match DatagramMessage::decode(message) {
            Some(note) if self.ring.has(from) => note,
            Some(DatagramMessage::Held(logs))
                if self.others.next(from).is_some() || self.left.contains(&from) =>
            {
                return self.hear_last(now, from, &logs);
            }
            Some(DatagramMessage::AskHeld) if self.others.next(from).is_some() => {
                return self.answer_last(from, source);
            }
            _ => {
                self.metrics.notes_dropped += 1;
                return;
            }
        };
        match note {
            DatagramMessage::Held(logs) => {
                logs.into_iter().for_each(|(sender, next)| self.handle_held(now, from, sender, next));
            }
            DatagramMessage::AskHeld => {
                let next = self.others.next(from).unwrap_or(0);
                self.note(from, &DatagramMessage::Held(vec![(from, next)]));
                // The question may overtake the chunk that it is about.
                if let Some(incoming) = self.incoming.get_mut(&from) {
                    incoming.owe();
                }
            }
            DatagramMessage::Repeat { sender: ALL_SENDERS, next: Some(lived_ms), .. } => {
                let age = Duration::from_millis(lived_ms);
                let own = self.is_fading(now, age);
                self.tell_greeting(now, Greeting { to: from, age, own, others: true, asks: false });
            }
            DatagramMessage::Repeat { sender, next, .. } => self.repeat(now, from, sender, next),
        }
    }

    /// The sender has left, and the news of that was quicker than this message. What it says of its own log still counts.
    fn hear_last(&mut self, now: Mono, from: MemberId, logs: &[(MemberId, u64)]) {
        let last = logs.iter().find(|(sender, _)| *sender == from).map(|(_, next)| *next);
        if let Some(last) = last.filter(|last| self.others.next(from).unwrap_or(0) < *last) {
            if self.left.contains(&from) {
                self.others.log(now, from).hear_last(last);
            }
            self.others.miss(now, from, from, last, BRING);
        }
    }

    /// The sender has left, and a responder there waits until its broadcast has reached all. The ring no longer has its address.
    fn answer_last(&mut self, from: MemberId, to: SocketAddr) {
        let held = DatagramMessage::Held(vec![(from, self.others.next(from).unwrap_or(0))]);
        self.metrics.notes_sent += 1;
        self.actions.push_back(MessengerAction::Send { to, message: held.encode() });
    }

    fn handle_held(&mut self, now: Mono, from: MemberId, sender: MemberId, next: u64) {
        if sender == self.me {
            let link = self.links.get(&from);
            let has_missed = |number| link.is_some_and(|link| link.queue.has_missed(number));
            self.urgent |= self.reached.held(from, next, has_missed);
            return;
        }
        let hears = self.hears(now, sender);
        let log = self.others.log(now, sender);
        // Other frames than those of the log may keep a stream fresh for minutes.
        if hears && self.ring.has(sender) && log.is_recent(now, SILENT) {
            // It brings the rest itself, unless it leaves or its stream breaks before.
            if sender == from {
                log.tell(next);
            } else if log.next.is_some() {
                log.overheard = log.overheard.max(next);
            }
            return;
        }
        if log.next.is_none_or(|known| known < next) {
            let brings = sender != from && self.ring.has(sender);
            let wait = match self.is_direct() {
                // It may have been skipped for this member, which is told so after a pause of the sender and one of who passes it on.
                false => ASK_AGAIN + self.skipped_pause() * 2,
                true if brings => BRING,
                true => ASK_AGAIN,
            };
            self.others.miss(now, sender, from, next, wait);
        }
    }

    /// The sender is gone, or its stream is. What it was known to have said is asked for, unless a stream still brings it.
    pub(super) fn miss_rest(&mut self, now: Mono, sender: MemberId) {
        let Some(log) = self.others.get_mut(sender) else { return };
        log.tell(log.overheard);
        if log.missing() > 0 {
            self.others.miss(now, sender, sender, 0, BRING);
        }
    }

    /// Sends a member what it lacks of this member's log, or of another log as far as this member has it. `next`: the number from which on;
    /// `None` if the member knows nothing of the sender.
    pub(super) fn repeat(&mut self, now: Mono, to: MemberId, sender: MemberId, next: Option<u64>) {
        let theirs = self.others.get(sender).filter(|log| sender != self.me && log.next.is_some());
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
            let Some(born) = link.born(sender) else { return self.wake(to) };
            if theirs.is_none_or(|log| log.whole) || self.born <= born {
                first = theirs.map_or(&self.own.kept, |log| &log.kept).first_since(born);
                link.queue.say(Head::Begin { sender, next: first }.encode());
            }
        }
        // Where members pass chunks on, one that keeps this log gets all of it, and others what they want.
        let all = self.ring.is_direct() || self.ring.keepers(sender).any(|keeper| keeper == to);
        let (from, max) = (next.unwrap_or(first), self.settings.queue_bytes_max);
        self.metrics.chunks_repeated += match theirs {
            Some(log) => link.repeat(self.me, (sender, from, log.late), log.chunks(), all, max),
            None => link.repeat(self.me, (sender, from, 0), self.own.kept.iter(), all, max),
        };
        link.queue.say(Head::End { sender, next: next.unwrap_or(0) }.encode());
        self.wake(to);
    }

    /// Asks other members for missing messages.
    pub(super) fn look_after_gaps(&mut self, now: Mono) {
        let comes = |id: &MemberId| {
            let is_new = self.others.gap_since(*id).is_some_and(|since| since + LAST > now);
            is_new && !self.ring.has(*id) && self.hears(now, *id)
        };
        let due: Vec<MemberId> = self.others.to_ask(now).filter(|id| !comes(id)).take(HELD_MAX).collect();
        for sender in due {
            if let Some((to, next)) = self.others.ask(now, sender, &self.ring) {
                self.metrics.asked += 1;
                self.note(to, &DatagramMessage::Repeat { sender, next, unused: 0 });
            }
        }
    }

    /// Gives up what nobody has brought in time.
    pub(super) fn skip_gaps(&mut self, to: &mut Delivery<'_>) {
        let (whole, over) = self.others.settled(to.now, self.settings.retention, &self.ring);
        let followed: Vec<_> = whole.into_iter().map(|sender| self.follow(sender, to)).collect();
        let skipped = over.into_iter().map(|sender| self.give_up(sender, to));
        let failed = followed.into_iter().chain(skipped).filter(Result::is_err).count();
        self.metrics.notes_dropped += failed as u64;
    }

    /// Gives up the first gap in the log of a sender, and all later gaps that nobody can fill any more.
    fn give_up(&mut self, sender: MemberId, to: &mut Delivery<'_>) -> Result<(), Malformed> {
        // If nobody could say where this member begins, all that it did not get counts as lost.
        self.others.log(to.now, sender).go_to(0);
        loop {
            self.skip(sender, to)?;
            // What is missing before a chunk is older than the chunk, so nobody keeps it longer.
            let retention = self.settings.retention;
            if !self.others.get(sender).is_some_and(|log| log.is_hopeless(to.now, retention)) {
                return Ok(());
            }
        }
    }
}
