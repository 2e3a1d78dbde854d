//! Thousands of locks that members ask for in one turn.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use hearsay_base::MemberId;
use hearsay_locks::types::{LockEvent, MS, Time};
use hearsay_locks::{LockMessage, Locks};

use crate::common::three_members;

const SECOND: Time = 1_000 * MS;

/// Three members that see each other. Messages arrive one after the other, a few in each millisecond.
struct Net {
    now: Time,
    members: [Locks; 3],
    under_way: VecDeque<(usize, usize, LockMessage)>,
}

impl Net {
    fn new() -> Net {
        let now = 60 * SECOND;
        Net { now, members: three_members(now), under_way: VecDeque::new() }
    }

    /// Delivers what is under way for a millisecond, and does what is due. Returns what the members tell their users.
    fn step(&mut self) -> Vec<(usize, LockEvent)> {
        self.now += MS;
        for _ in 0..self.under_way.len().min(100) {
            let Some((from, to, message)) = self.under_way.pop_front() else { break };
            self.members[to].handle(self.now, MemberId(from as u64 + 1), message);
            self.collect();
        }
        for member in &mut self.members {
            if member.deadline() <= self.now {
                member.handle_timeout(self.now);
            }
        }
        self.collect();
        let events = self.members.iter_mut().enumerate();
        events
            .flat_map(|(i, m)| std::iter::from_fn(|| m.poll_event()).map(move |e| (i, e)).collect::<Vec<_>>())
            .collect()
    }

    fn collect(&mut self) {
        for (from, member) in self.members.iter_mut().enumerate() {
            while let Some((to, message)) = member.poll_message() {
                self.under_way.push_back((from, to.0 as usize - 1, message));
            }
        }
    }
}

/// Each member asks for `count` locks of its own at once, and gives each back when it has it. Returns how long the members worked, and
/// how many locks were lost or refused.
fn burst(count: u128) -> (Duration, usize) {
    let mut net = Net::new();
    let first = net.members[0].lock(net.now, 0, 60 * SECOND).unwrap();
    (0..5_000).for_each(|_| drop(net.step()));
    net.members[0].release(net.now, first);
    (0..5_000).for_each(|_| drop(net.step()));
    let (mut done, mut failed) = (0, 0);
    let began = Instant::now();
    for key in 1..=count {
        for (i, member) in net.members.iter_mut().enumerate() {
            member.lock(net.now, key * 3 + i as u128, 60 * SECOND).unwrap();
        }
        net.collect();
    }
    while done + failed < 3 * count as usize {
        for (i, event) in net.step() {
            match event {
                LockEvent::Granted { request, .. } => {
                    done += 1;
                    net.members[i].release(net.now, request);
                }
                _ => failed += 1,
            }
        }
    }
    (began.elapsed(), failed)
}

#[test]
fn a_lock_costs_as_much_among_thousands_as_among_hundreds() {
    let (mut few, mut many) = (Duration::MAX, Duration::MAX);
    for _ in 0..3 {
        let (hundreds, thousands) = (burst(500), burst(4_000));
        assert_eq!((hundreds.1, thousands.1), (0, 0), "nobody lost a lock");
        (few, many) = (few.min(hundreds.0), many.min(thousands.0));
    }
    // Eight times as many take eight times as long, or a little more. If the keeper looked at all keys with each message, they would take a
    // hundred times as long.
    assert!(many < few * 30, "{few:?} and {many:?}");
}
