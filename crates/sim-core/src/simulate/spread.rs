//! Measures how writes, broadcasts and queries reach all members.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_proto::Event;
use hearsay_proto::member::Tags;
use serde_json::json;

use super::{AT_MOST, Bench, Figures, IDLE, NEVER, Request, load, quantiles};
use crate::observe::Meter;
use crate::world::World;

/// Time between two writes. A write that takes longer is late, and delays the next one.
const WRITE_EVERY: Duration = Duration::from_secs(2);
/// How often it is checked which members have a write.
const CHECK_EVERY: Duration = Duration::from_micros(250);
const CHECK_LATE_EVERY: Duration = Duration::from_millis(10);

impl Bench {
    pub(super) fn rumor(&mut self) -> Figures {
        let value_bytes = self.request.bytes;
        self.spread(
            |world, writer, number| {
                let value: Vec<u8> = (0..value_bytes).map(|i| (i + number) as u8).collect();
                let key = format!("key/{number}");
                world.write(writer, &key, value);
                key
            },
            |world, host, key| world.get(host, key).is_some(),
        )
    }

    pub(super) fn broadcast(&mut self) -> Figures {
        let payload_bytes = self.request.bytes;
        for host in 0..self.request.members {
            self.world.subscribe(host, "t");
        }
        self.spread(
            |world, sender, number| {
                let from = world.message_events.len();
                let payload = vec![number as u8; payload_bytes];
                if world.publish(sender, "t", &payload).is_none() {
                    world.checker.fail(format!("broadcast {number} refused"));
                }
                (BTreeSet::<u32>::new(), from)
            },
            |world, host, (heard, read)| {
                for (_, host, event) in world.message_events.iter().skip(*read) {
                    if matches!(event, Event::BroadcastReceived { .. }) {
                        heard.insert(*host);
                    }
                }
                *read = world.message_events.len();
                heard.contains(&(host as u32))
            },
        )
    }

    /// Measures how something spreads again and again. `act` lets a host write or send it, and returns what
    /// `has` needs to tell whether another host has it.
    fn spread<T>(
        &mut self,
        act: impl Fn(&mut World, usize, usize) -> T,
        has: impl Fn(&World, usize, &mut T) -> bool,
    ) -> Figures {
        let Request { members, count: times, .. } = self.request;
        let meter = Meter::start(&mut self.world, IDLE);
        let copies = |world: &World| -> u64 {
            let messenger = world.up().filter_map(|host| world.messenger(host));
            world.records_sent() + messenger.map(|messenger| messenger.metrics().chunks_received).sum::<u64>()
        };
        let copies_from = copies(&self.world);
        let (mut half, mut most, mut all) = (Vec::new(), Vec::new(), Vec::new());
        let mut late = 0;
        for number in 0..times {
            let writer = self.rng.below(members);
            let start = self.world.now;
            let mut begun = act(&mut self.world, writer, number);
            let mut missing: Vec<usize> = (0..members).filter(|&h| h != writer).collect();
            let others = missing.len();
            // How many members still lack the write or broadcast when this percentage has it.
            let without = |percent: usize| others - (others * percent).div_ceil(100);
            loop {
                let before = missing.len();
                missing.retain(|&host| !has(&self.world, host, &mut begun));
                let passed = self.world.now.since(start);
                for (share, list) in [(50, &mut half), (99, &mut most), (100, &mut all)] {
                    if before > without(share) && missing.len() <= without(share) {
                        list.push(passed.as_secs_f64() * 1e3);
                    }
                }
                if missing.is_empty() || passed >= AT_MOST || self.world.is_stopped() {
                    break;
                }
                self.world.run(if passed < WRITE_EVERY { CHECK_EVERY } else { CHECK_LATE_EVERY });
            }
            for list in [&mut half, &mut most, &mut all] {
                list.resize(number + 1, NEVER);
            }
            late += usize::from(self.world.now.since(start) > WRITE_EVERY);
            self.world.run(WRITE_EVERY.saturating_sub(self.world.now.since(start)));
        }
        let (bytes_per_write, datagrams_per_write) = meter.per(&self.world, times);
        let copies = (copies(&self.world) - copies_from) as f64 / (members * times.max(1)) as f64;
        let every = Duration::from_millis(100);
        self.world.expect(AT_MOST, every, "equal roots after the last write", World::roots_equal);
        vec![
            ("halfMs", quantiles(half)),
            ("mostMs", quantiles(most)),
            ("allMs", quantiles(all)),
            ("late", json!(late)),
            ("copies", json!(copies)),
            ("bytesPerWrite", json!(bytes_per_write)),
            ("datagramsPerWrite", json!(datagrams_per_write)),
            ("idle", load(meter.idle)),
        ]
    }

    pub(super) fn query(&mut self) -> Figures {
        let Request { members, count: queries, .. } = self.request;
        for host in 0..members {
            self.world.respond(host, "q");
        }
        let meter = Meter::start(&mut self.world, IDLE);
        let (mut times, mut silent) = (Vec::new(), 0);
        for _ in 0..queries {
            let (asker, start) = (self.rng.below(members), self.world.now);
            let answers = self.world.ask_all(asker, &Tags::new(), Duration::from_secs(2), CHECK_EVERY);
            match answers.ended {
                Some((took, 0)) => times.push(took.as_secs_f64() * 1e3),
                ended => {
                    times.push(NEVER);
                    silent += ended.map_or(0, |(_, silent)| silent);
                }
            }
            self.world.run(WRITE_EVERY.saturating_sub(self.world.now.since(start)));
        }
        let (bytes_per_query, _) = meter.per(&self.world, queries);
        vec![
            ("allMs", quantiles(times)),
            ("silent", json!(silent)),
            ("bytesPerQuery", json!(bytes_per_query)),
            ("idle", load(meter.idle)),
        ]
    }
}
