//! The cost of thousands of lock requests made at the same instant.

use std::collections::VecDeque;

use hearsay_base::MemberId;
use hearsay_locks::types::{LockEvent, MS, Time};
use hearsay_locks::{LockMessage, Locks};

use crate::common::three_members;

const SECOND: Time = 1_000 * MS;

/// Three connected members. The network delivers up to 100 messages per millisecond, in order.
struct Net {
    now: Time,
    members: [Locks; 3],
    in_flight: VecDeque<(usize, usize, LockMessage)>,
}

impl Net {
    fn new() -> Net {
        let now = 60 * SECOND;
        Net { now, members: three_members(now), in_flight: VecDeque::new() }
    }

    /// Advances one millisecond: delivers messages and runs timers. Returns the members' events.
    fn step(&mut self) -> Vec<(usize, LockEvent)> {
        self.now += MS;
        for _ in 0..self.in_flight.len().min(100) {
            let Some((from, to, message)) = self.in_flight.pop_front() else { break };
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
                self.in_flight.push_back((from, to.0 as usize - 1, message));
            }
        }
    }
}

/// Each member requests `count` distinct locks concurrently, and releases each when it is granted. Returns
/// how many keys the coordinator visited, and how many locks were lost or rejected.
fn burst(count: u128) -> (u64, usize) {
    let mut net = Net::new();
    let first = net.members[0].lock(net.now, 0, 60 * SECOND).unwrap();
    (0..5_000).for_each(|_| drop(net.step()));
    net.members[0].release(net.now, first);
    (0..5_000).for_each(|_| drop(net.step()));
    let (mut done, mut failed) = (0, 0);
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
    (net.members.iter().map(Locks::keys_visited).sum(), failed)
}

#[test]
fn slow_work_per_lock_does_not_grow_with_the_size_of_a_burst() {
    let ((few, few_failed), (many, many_failed)) = (burst(500), burst(4_000));
    assert_eq!((few_failed, many_failed), (0, 0), "no lock is lost or rejected");
    assert!(few >= 3 * 500, "each key is visited at least once, but the count is {few}");
    // Eight times as many locks need about eight times as many visits. If each message made the coordinator
    // scan all keys, the factor would be 64.
    assert!(many < few * 16, "{few} and {many} visits");
}
