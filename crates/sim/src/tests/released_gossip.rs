//! Tests that each gossip style sends the same packets as the released options that it replaces.
//!
//! `released_gossip.csv` has a row for each combination of `gossip.mode`, `gossip.flush` and `gossip.rumor`,
//! with the style that it selects. `__test__/options/gossip.spec.ts` checks that those options reach the engine
//! as that style.
//!
//! The digests come from release 813efcb2. To reproduce them, add both files to the tests of that commit, and
//! set `gossip.mode` from the first column instead of `gossip.style`. The test then passes there too. If you
//! change the packets on purpose, take the new digests from the failure, and update this paragraph.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::Config;

use crate::world::World;

const MEMBERS: usize = 8;
/// The last members keep the default options, because some settings only affect peers of another style.
const DEFAULT_MEMBERS: usize = 2;

/// Small, rewritten and large values, and a write just before a leave, on a network without faults.
fn play(world: &mut World) {
    world.start_whole(MEMBERS);
    world.run(Duration::from_millis(500));
    for host in 0..MEMBERS {
        world.write(host, &format!("small/{host}"), [host as u8; 64]);
        world.write(0, "rewritten", [host as u8]);
        world.run(Duration::from_millis(70));
    }
    world.write(1, "large", [1; 3_000]);
    world.run(Duration::from_secs(1));
    world.write(2, "last", [1]);
    world.leave(2, Duration::from_secs(1));
    world.run(Duration::from_secs(2));
}

/// Hashes the time, sender, receiver and content of every datagram, and each member's total of bytes, which
/// includes its streams.
fn digest(config: &Config) -> String {
    let mut world = World::new(1987, MEMBERS, Config::lan());
    for host in 0..MEMBERS - DEFAULT_MEMBERS {
        world.configure(host, config.clone());
    }
    let hasher = Rc::new(RefCell::new(blake3::Hasher::new()));
    let tapped = Rc::clone(&hasher);
    world.tap = Some(Box::new(move |at, from, to, datagram| {
        let head = format!("{} {from} {to} {}:", at.0, datagram.len());
        tapped.borrow_mut().update(head.as_bytes()).update(datagram);
    }));
    play(&mut world);
    assert!(world.checker.failures.is_empty(), "{:?}", world.checker.failures);
    let hash = hasher.borrow_mut().update(format!("{:?}", world.bytes_by_host()).as_bytes()).finalize();
    hash.to_hex()[..16].to_owned()
}

#[test]
fn each_style_sends_the_packets_of_its_released_options() {
    let mut changed = Vec::new();
    for row in include_str!("released_gossip.csv").lines().skip(1) {
        let [mode, flush, rumor, style, released] = row.split(',').collect::<Vec<_>>()[..] else {
            panic!("malformed row: {row}");
        };
        let mut config = Config::lan();
        for (path, text) in [("gossip.style", style), ("gossip.flush", flush), ("gossip.rumor", rumor)] {
            assert_eq!(config.set(path, text), Ok(()), "{row}");
        }
        let actual = digest(&config);
        if actual != released {
            changed.push([mode, flush, rumor, style, &actual].join(","));
        }
    }
    assert!(changed.is_empty(), "these rows have other packets now:\n{}", changed.join("\n"));
}
