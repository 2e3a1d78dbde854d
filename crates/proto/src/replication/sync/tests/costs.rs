//! Tests that sessions converge and what they cost, with and without packet loss.

use super::*;

/// Compares and repairs until both replicas are equal. Returns the number of rounds, datagrams, bytes and
/// milliseconds.
fn repair(n: usize, d: usize, loss: f64, seed: u64) -> (usize, u64, u64, u64) {
    let mut net = Net::new(2, loss, seed);
    net.differ(n, d);
    let began = net.now_us;
    for round in 0..40 {
        if net.is_equal() {
            return (round, net.datagrams, net.bytes, (net.now_us - began) / 1000);
        }
        net.compare(round % 2, (round + 1) % 2, true);
        net.run(Duration::from_secs(1));
    }
    panic!("N {n}, d {d}, loss {loss}, seed {seed}: not equal after 40 rounds");
}

#[test]
fn slow_sessions_make_two_replicas_equal() {
    println!("N, d: rounds, datagrams, bytes");
    for n in [100, 10_000] {
        for d in [0, 1, 10, 100, 1000] {
            let (rounds, datagrams, bytes, _) = repair(n, d, 0.0, 1);
            println!("{n}, {d}: {rounds}, {datagrams}, {bytes}");
            assert_eq!(rounds, usize::from(d > 0), "one session repairs everything");
            assert_eq!(d == 0, datagrams == 0);
        }
    }
}

/// A session takes at most 1.5 times the bytes that are expected for this number of differences.
#[test]
fn slow_session_bytes_stay_within_the_expected_cost() {
    println!("N = 10^5, d: datagrams, bytes");
    for (d, max) in [(10, 3_800), (100, 30_000), (1000, 250_000)] {
        let (rounds, datagrams, bytes, ms) = repair(100_000, d, 0.0, 1);
        println!("{d}: {datagrams}, {bytes}, {ms} ms");
        assert_eq!(rounds, 1);
        assert!(bytes < max * 3 / 2, "{d}: {bytes}");
    }
}

#[test]
fn slow_long_walk_stays_within_the_peers_rate_limit() {
    let mut net = Net::new(2, 0.0, 1);
    net.differ(100_000, 3_000);
    net.compare(0, 1, true);
    net.run(Duration::from_secs(20));
    assert!(net.is_equal());
    let requests = net.by_kind["walk"].0 + net.by_kind["list"].0;
    println!("3,000 differences in 10^5: {requests} requests, {} B", net.bytes);
    assert!(requests > 64, "{requests}");
    assert_eq!(net.peers.iter().map(|p| p.sync.metrics().requests_dropped).sum::<u64>(), 0);
}

#[test]
fn three_members_converge_through_pairwise_sessions() {
    for (seed, loss) in [(1, 0.0), (2, 0.2)] {
        let mut net = Net::new(3, loss, seed);
        net.differ(2_000, 100);
        for k in 0..40 {
            net.put(2, &entry(900_000 + k, 0));
        }
        let mut rounds = 0;
        while !net.is_equal() {
            rounds += 1;
            assert!(rounds <= 12, "loss {loss}: {rounds} rounds");
            for (a, b) in [(0, 1), (1, 2), (2, 0)] {
                net.compare(a, b, true);
            }
            net.run(Duration::from_secs(1));
        }
        println!("three members, loss {loss}: {rounds} rounds, {} datagrams, {} B", net.datagrams, net.bytes);
        assert_eq!(net.peers[0].store.len(), net.peers[2].store.len());
    }
}

#[test]
fn an_empty_member_gets_everything() {
    let mut net = Net::new(2, 0.05, 4);
    for k in 0..20_000 {
        net.put(1, &entry(k, 0));
    }
    net.reset();
    for _ in 0..10 {
        net.compare(0, 1, true);
        net.run(Duration::from_secs(2));
    }
    assert!(net.is_equal());
    println!("20,000 records to an empty member: {} datagrams, {} B", net.datagrams, net.bytes);
    assert!(net.bytes < 20_000 * 170, "{}", net.bytes);
}

#[test]
fn replicas_converge_under_a_small_bandwidth_budget() {
    let mut config = Config::lan();
    config.bytes_per_second_max = 100_000;
    let mut net = Net::with(config, 2, 0.0, 5);
    net.differ(1_000, 2_000);
    let began = net.now_us;
    while !net.is_equal() {
        net.compare(0, 1, true);
        net.run(Duration::from_secs(1));
        let seconds = (net.now_us - began) / 1_000_000;
        assert!(seconds < 60, "not equal after {seconds} s");
        // Repair gets a quarter of each side's budget, plus unused bandwidth and the initial burst.
        assert!(net.bytes < (seconds + 1) * 250_000, "{} B in {seconds} s", net.bytes);
    }
    println!("2,000 differences at 100 kB/s: {} s, {} B", (net.now_us - began) / 1_000_000, net.bytes);
}

#[test]
fn slow_replicas_converge_with_20_percent_loss() {
    println!("N, d: mean rounds, datagrams, bytes over 10 seeds at 20 %");
    for n in [100, 10_000] {
        for d in [1, 10, 100, 1000] {
            let mut sum = (0, 0, 0);
            for seed in 0..10 {
                let (rounds, datagrams, bytes, _) = repair(n, d, 0.2, seed);
                assert!(rounds <= 8, "N {n}, d {d}, seed {seed}: {rounds} rounds");
                sum = (sum.0 + rounds, sum.1 + datagrams, sum.2 + bytes);
            }
            println!("{n}, {d}: {}, {}, {}", sum.0 as f64 / 10.0, sum.1 / 10, sum.2 / 10);
        }
    }
}

#[test]
fn slow_one_difference_in_a_hundred_thousand_keys_costs_a_kilobyte() {
    for kind in [0, 2, 4] {
        let mut net = Net::new(2, 0.0, 3);
        net.differ(100_000, 0);
        match kind {
            0 => net.put(0, &entry(100_001, 0)),
            2 => net.put(1, &entry(100_001, 0)),
            _ => net.put(1, &entry(77, 5)),
        }
        net.reset();
        net.compare(0, 1, true);
        net.run(Duration::from_secs(1));
        println!("10^5, 1 ({kind}): {} datagrams, {} B, {:?}", net.datagrams, net.bytes, net.by_kind);
        assert!(net.is_equal());
        assert!(net.datagrams <= 8, "{}", net.datagrams);
        assert!(net.bytes <= 1000, "{}", net.bytes);
    }
}

#[test]
fn records_that_wait_for_bandwidth_are_sent_once() {
    let mut config = Config::lan();
    config.bytes_per_second_max = 400_000;
    let mut net = Net::with(config, 2, 0.0, 6);
    for k in 0..5_000 {
        net.put(1, &entry(k, 0));
    }
    net.reset();
    net.compare(0, 1, true);
    net.run(Duration::from_secs(10));
    assert!(net.is_equal());
    let sent = net.by_kind["record"].0;
    assert!((5_000..5_050).contains(&sent), "{sent} records");
}

/// During a partition, one member overwrites keys that both had before.
#[test]
fn only_the_newer_version_is_sent() {
    for writer in [0, 1] {
        let mut net = Net::new(2, 0.0, 7);
        net.differ(2_000, 0);
        net.synced = Some(Wall(START_MS).second());
        for k in (0..2_000).step_by(10) {
            let stamp = Stamp::at(Wall(START_MS + 100_000));
            let version = Version { stamp, writer: MemberId(1000) };
            net.put(writer, &Arc::new(Entry { version, ..(*entry(k, 0)).clone() }));
        }
        net.reset();
        net.compare(0, 1, true);
        net.run(Duration::from_secs(2));
        assert!(net.is_equal());
        assert_eq!(net.by_kind["record"].0, 200, "member {writer} wrote");
    }
}
