//! A few members with a network between them.

use hearsay_base::MemberId;
use hearsay_locks::types::{LockEvent, MS, Time};
use hearsay_locks::{Body, LockMessage, Locks};

use crate::common::three_members;

pub const SECOND: Time = 1_000 * MS;
pub const DELAY: Time = 45 * MS;
pub const TICK: Time = 5 * MS;

/// At first three members that see each other, and the messages under way: when each arrives, from whom and to whom.
pub struct Net {
    pub now: Time,
    pub members: Vec<Locks>,
    /// Whether a message from one member arrives at another one, both by their index.
    pub passes: fn(usize, usize, &Body) -> bool,
    /// A member that stands still, and loses what is sent to it.
    pub still: Option<usize>,
    under_way: Vec<(Time, usize, usize, LockMessage)>,
}

impl Net {
    pub fn new() -> Net {
        let now = 60 * SECOND;
        let members = three_members(now).into();
        Net { now, members, passes: |_, _, _| true, still: None, under_way: Vec::new() }
    }

    /// Lets this time pass, and returns what the first member tells its user.
    pub fn run(&mut self, time: Time) -> Vec<LockEvent> {
        let until = self.now + time;
        let mut told = Vec::new();
        while self.now < until {
            self.now += TICK;
            let now = self.now;
            for (_, from, to, message) in self.under_way.extract_if(.., |(at, ..)| *at <= now) {
                // Somebody who does not run here answers nothing.
                if let Some(member) = self.members.get_mut(to).filter(|_| self.still != Some(to))
                    && (self.passes)(from, to, &message.body)
                {
                    member.handle(now, MemberId(from as u64 + 1), message);
                }
            }
            for (from, member) in self.members.iter_mut().enumerate() {
                if self.still == Some(from) {
                    continue;
                }
                member.handle_timeout(now);
                while let Some((to, message)) = member.poll_message() {
                    self.under_way.push((now + DELAY, from, to.0 as usize - 1, message));
                }
            }
            told.extend(std::iter::from_fn(|| self.members[0].poll_event()));
        }
        told
    }
}
