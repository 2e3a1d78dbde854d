//! Runs the scenarios with 5, 50 and 200 members, and checks their figures. Times are virtual.

use std::time::Duration;

use crate::scenarios::update::Updates;
use crate::scenarios::{self, Settings};
use crate::table::Row;
use crate::{World, sample};

const SIZES: [usize; 3] = [5, 50, 200];

/// The row, if nothing failed.
fn well(row: Row) -> Row {
    assert!(row.pass, "{row}");
    row
}

fn each(seeds: std::ops::Range<u64>, check: impl Fn(&Settings)) {
    for members in SIZES {
        for seed in seeds.clone().take(if members < 200 { usize::MAX } else { sample(1, usize::MAX) }) {
            check(&Settings::lan(members, seed));
        }
    }
}

#[test]
fn members_join_and_then_cost_little() {
    each(1..3, |settings| {
        let row = well(scenarios::join(settings));
        // The members start within 2 s, and may need 1 s more.
        let row = row.limit("ms to full views", 3_000.0).limit("ms from then to equal roots", 3_000.0);
        let row = row.limit("bytes sent by the seed", 150_000.0).limit("idle datagrams/s", 2.5);
        let row = well(row.limit("idle B/s", 132.0));
        assert!(row.value("idle B/s") >= 50.0, "nothing was sent: {row}");
    });
}

#[test]
fn joins_survive_loss() {
    for members in SIZES {
        let settings = Settings { loss: 0.05, duplicate: 0.02, reorder: 0.02, ..Settings::lan(members, 1) };
        well(scenarios::join(&settings).limit("ms to full views", 7_000.0));
    }
}

#[test]
fn rumors_reach_everybody() {
    // Mean time until the last member has a write, and copies per member.
    for (members, loss, mean_ms) in [(5, 0.0, 2.0), (50, 0.0, 3.0), (200, 0.0, 4.0), (50, 0.05, 10.0)] {
        let row = Updates::new(Settings { loss, ..Settings::lan(members, 1) }, 20).run();
        let row = row.limit("late", 0.0).limit("incomplete", 0.0).limit("mean ms to all", mean_ms);
        assert!(well(row.limit("copies", 1.4)).value("copies") >= 0.7);
    }
}

#[test]
fn crashes_are_detected_in_time() {
    each(1..4, |settings| {
        well(scenarios::crash(settings).limit("s to the first suspicion", 2.9).limit("until all know", 1.0));
    });
}

#[test]
fn broadcasts_come_once_and_in_order() {
    for (members, loss) in [(5, 0.0), (50, 0.0), (5, 0.2), (50, 0.2)] {
        for seed in 1..3 {
            let row = well(scenarios::broadcast(&Settings { loss, ..Settings::lan(members, seed) }));
            // As fast as a write.
            assert!(loss > 0.0 || row.value("mean ms until all have one") <= 10.0, "{row}");
        }
    }
}

#[test]
fn queries_are_answered_by_each_that_they_ask() {
    for (members, loss) in [(5, 0.0), (50, 0.0), (200, 0.0), (5, 0.2), (50, 0.2)] {
        for seed in 1..3 {
            let row = well(scenarios::query(&Settings { loss, ..Settings::lan(members, seed) }));
            assert!(loss > 0.0 || row.value("most") <= 600.0, "{row}");
        }
    }
}

#[test]
fn restarts_bring_the_state_back() {
    for members in [3, 20] {
        let row = scenarios::restart(&Settings::lan(members, 1));
        let row = well(
            row.limit("ms from the first start to full views", 4_000.0).limit("bytes per member", 20_000.0),
        );
        // A full copy has 3,000 entries of at least 104 B. A member that comes back with its disk must need
        // far less for 30 changes.
        let copy = row.value("bytes with an empty disk");
        assert!(copy >= 312_000.0 && row.value("bytes for it") * 10.0 <= copy, "{row}");
    }
}

#[test]
fn members_merge_after_a_partition() {
    let cases = [(5, 12.0, 6.0, 8.0), (50, 13.0, 4.0, 6.0), (200, 14.0, 4.0, 6.0)];
    for (members, buried, views, roots) in cases.into_iter().take(sample(2, 3)) {
        let row = scenarios::partition_heal(&Settings::lan(members, 1));
        let row = row.limit("s until buried", buried).limit("s from the heal to full views", views);
        well(row.limit("to equal roots", roots).limit("most bytes in a second", 256_000.0 * 1.3));
    }
}

#[test]
fn runs_of_one_seed_are_byte_identical() {
    let rows = [5, sample(40, 200)].map(|members| well(scenarios::replay(&Settings::lan(members, 7))));
    assert!(rows.iter().all(|row| row.value("steps") > 1_000.0), "{rows:?}");
    // Another seed must give another trace: otherwise equal traces would prove nothing.
    assert_ne!(scenarios::replay(&Settings::lan(5, 8)).exposure, rows[0].exposure);
}

#[test]
fn members_converge_after_random_faults() {
    for seed in 1_000..sample(1_020, 1_060) {
        let case = crate::histories::swarm::draw(seed);
        let figures = case.run().unwrap_or_else(|failure| panic!("{failure}\n{}", case.reproduction()));
        assert!(figures.of("steps") > 0);
    }
    let case = crate::histories::swarm::draw(1_003);
    assert_eq!(case.trace(), case.trace());
}

#[test]
fn members_that_join_together_get_the_entries_of_one_that_was_there() {
    const KEYS: usize = 10_000;
    let mut world = Settings::lan(6, 1).world();
    world.start(0, &[]);
    for key in 0..KEYS {
        let key = format!("key/{key:08}");
        world.command(0, |g, now| g.set(now, key.as_bytes(), [7u8; 100].into(), None).is_ok());
    }
    world.run(Duration::from_secs(6));
    let from = world.bytes_sent();
    for host in 1..6 {
        world.start(host, &[0]);
    }
    let whole = |w: &World| w.up().all(|h| w.gossip(h).is_some_and(|g| g.len() == KEYS));
    let took = world.run_until(Duration::from_secs(60), Duration::from_millis(20), whole);
    assert!(took.is_some_and(|t| t <= Duration::from_secs(3)), "{took:?}");
    let floor = 5 * KEYS * (12 + 100 + 19);
    let sent = (world.bytes_sent() - from) as usize;
    assert!(sent < floor * 6 / 5, "{sent} over {floor}");
    assert!(world.checker.failures.is_empty(), "{:?}", world.checker.failures);
}
