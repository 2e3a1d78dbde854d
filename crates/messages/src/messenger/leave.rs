//! Leaving: what this member still has to say, and what others lack that have left.

use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::border::ToEngine;
use hearsay_proto::member::MemberId;

use super::Messenger;
use crate::chunk::Seal;
use crate::farewell::Farewell;
use crate::frames::DatagramMessage;
use crate::incoming::Incoming;
use crate::link::Link;

/// This long after the last news of the log of a member that has left, what nobody has brought counts as lost.
const LOST: Duration = Duration::from_secs(2);
/// The same if a stream of that member has not ended: it may bring more when this process reads it.
const LOST_LATER: Duration = Duration::from_secs(15);
/// A member that has sent a request within this time may have another one on its way.
const ASKS_FOR: Duration = Duration::from_secs(1);
/// So many members that have left are still listened to although nothing of their logs is known; the one that left first makes room.
const LEFT_MAX: usize = 1_024;

impl Messenger {
    /// This member leaves within `timeout`: answers to others may finish, and what comes later is refused. Returns whether answers to others or
    /// messages of this member are under way. The engine must hear what follows, from [`Messenger::take_for_engine`], before it leaves.
    pub fn leave(&mut self, now: Mono, timeout: Duration) -> bool {
        if self.farewell.is_none() {
            let is_saying = !self.ring.is_alone() && self.own.has_any();
            self.farewell = Some(Farewell::new(now, timeout, is_saying, self.own.end()));
            self.for_engine.push(ToEngine::Draining(is_saying));
            self.urgent = true;
        }
        let is_busy = self.exchange.leave(now, timeout);
        self.follow_exchange(now);
        is_busy
    }

    /// Looks whether the others have all that this member has said.
    pub(super) fn look_after_farewell(&mut self, now: Mono, seal: &dyn Seal) {
        if self.farewell.is_some() {
            self.flush(now, seal);
        }
        let Some(farewell) = &mut self.farewell else { return };
        let (end, may_write) = (self.own.end(), farewell.may_write(now));
        let step = farewell.step(now, end, &mut self.reached, &self.ring);
        if step.begins {
            self.mark();
            self.hurry_skipped();
        }
        for id in step.tells {
            self.note(id, &DatagramMessage::Held(vec![(self.me, end)]));
        }
        self.for_engine.extend(step.is_over.then_some(ToEngine::Draining(false)));
        let waits = |(id, link): (&MemberId, &Link)| self.ring.is_awaited(*id) && link.has_to_say();
        // An asker ends its stream when it hears of the leave. What it has sent until then must be refused, or it counts as perhaps run.
        let asks = |(id, incoming): (&MemberId, &Incoming)| {
            self.ring.is_awaited(*id) && incoming.requested.is_some_and(|at| now < at + ASKS_FOR)
        };
        let has_unsent = self.exchange.answers.has_unsent() || self.links.iter().any(waits);
        let writes = may_write && (has_unsent || self.incoming.iter().any(asks));
        self.for_engine.extend(self.farewell.as_mut().and_then(|farewell| farewell.set_writes(writes)));
    }

    /// Another member has left.
    pub(super) fn note_left(&mut self, id: MemberId) {
        if let Some(log) = self.others.get_mut(id) {
            log.has_left = true;
        }
        if self.others.next(id).is_none() {
            self.left.truncate(LEFT_MAX - 1);
            self.left.push_front(id);
        }
    }

    /// Reports what a member that has left said last, and nobody has. It may still come when a partition ends, and is delivered then.
    pub(super) fn report_lost(&mut self, now: Mono) {
        let mut gaps = self.others.gaps();
        gaps.retain(|sender| !self.ring.has(*sender));
        for sender in gaps {
            let is_open = self.incoming.get(&sender).is_some_and(Incoming::is_open);
            let pause = if is_open { LOST_LATER } else { LOST };
            let lost = self.others.get_mut(sender).map_or(0, |log| log.report(now, pause));
            self.lose(lost);
        }
    }
}
