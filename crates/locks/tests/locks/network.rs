//! A simulated network with a fixed delay.

use hearsay_base::MemberId;
use hearsay_base::testing::Network;
use hearsay_locks::types::{LockEvent, MS, Time};
use hearsay_locks::{Body, LockMessage, Locks};

use crate::common::three_members;

pub const SECOND: Time = 1_000 * MS;
pub const DELAY: Time = 45 * MS;
pub const TICK: Time = 5 * MS;

/// A simulated cluster, initially of three members.
pub struct Net {
    pub now: Time,
    pub members: Vec<Locks>,
    /// Decides whether a message is delivered, given the indexes of its sender and its recipient.
    pub delivers: fn(usize, usize, &Body) -> bool,
    /// The index of a paused member. Messages to it are dropped.
    pub paused: Option<usize>,
    /// The sender's index and the body of each message that was sent.
    pub sent: Vec<(usize, Body)>,
    /// Each packet holds a sender, a recipient and a message.
    network: Network<(usize, usize, LockMessage), Time>,
}

impl Net {
    pub fn new() -> Net {
        let now = 60 * SECOND;
        let members = three_members(now).into();
        Net {
            now,
            members,
            delivers: |_, _, _| true,
            paused: None,
            sent: Vec::new(),
            network: Network::default(),
        }
    }

    /// Advances the clock by `time`, and returns the first member's events.
    pub fn run(&mut self, time: Time) -> Vec<LockEvent> {
        let until = self.now + time;
        let mut events = Vec::new();
        while self.now < until {
            self.now += TICK;
            let now = self.now;
            while let Some((_, (from, to, message))) = self.network.pop_due(now) {
                // Messages to members that are not simulated are dropped.
                if let Some(member) = self.members.get_mut(to).filter(|_| self.paused != Some(to))
                    && (self.delivers)(from, to, &message.body)
                {
                    member.handle(now, MemberId(from as u64 + 1), message);
                }
            }
            for (from, member) in self.members.iter_mut().enumerate() {
                if self.paused == Some(from) {
                    continue;
                }
                member.handle_timeout(now);
                while let Some((to, message)) = member.poll_message() {
                    self.sent.push((from, message.body.clone()));
                    self.network.send(now + DELAY, (from, to.0 as usize - 1, message));
                }
            }
            events.extend(std::iter::from_fn(|| self.members[0].poll_event()));
        }
        events
    }
}
