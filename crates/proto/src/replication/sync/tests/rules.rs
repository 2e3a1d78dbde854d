//! Tests the individual rules: settling, confirmation, member repair and faults.

use super::*;

#[test]
fn session_ignores_writes_after_the_settled_second() {
    let mut net = Net::new(2, 0.0, 6);
    net.differ(1_000, 0);
    let now = net.now();
    for k in 0..50u8 {
        // Only one peer has these new keys and new versions, as if gossip were still delivering them.
        let key = if k < 25 { vec![b'x', k] } else { entry(usize::from(k), 0).key.to_vec() };
        net.peers[0].store.set(now, &key, Arc::from(&b"young"[..]), None, MemberId(1000)).unwrap();
    }
    net.put(1, &entry(5_000, 0));
    net.reset();
    assert_eq!(net.compare(0, 1, true).1, Compared::Differ);
    net.run(Duration::from_secs(1));
    assert_eq!(net.by_kind["record"].0, 1, "{:?}", net.by_kind);
    assert_eq!(net.peers[0].ended, [(Tree::Entries, 1, true)]);
    assert_eq!(net.compare(0, 1, true).1, Compared::Equal);
    net.run(Duration::from_secs(4));
    net.compare(0, 1, true);
    net.run(Duration::from_secs(1));
    let ended = net.peers[0].ended.clone();
    let left = net.peers[0].store.len() - net.peers[1].store.len();
    assert!(
        net.is_equal(),
        "settled now: {ended:?} {left} {:?} {:?}",
        net.by_kind,
        net.peers[0].sync.metrics()
    );
}

#[test]
fn a_difference_is_confirmed_before_a_session() {
    let mut net = Net::new(2, 0.0, 7);
    net.differ(500, 1);
    let began = net.now_us;
    net.compare(0, 1, false);
    net.run(Duration::from_millis(950));
    assert_eq!((net.peers[0].beats.len(), net.datagrams), (0, 0));
    net.compare(0, 1, false);
    net.run(Duration::from_millis(60));
    assert_eq!(net.peers[0].beats.len(), 0, "the second difference confirmed the first");
    net.run(Duration::from_millis(500));
    assert!(net.is_equal());
    assert_eq!(net.peers[0].ended, [(Tree::Entries, 1, true)]);
    // The peer gets an extra BEAT one second after a session that transferred records.
    net.run(Duration::from_secs(1));
    assert_eq!(net.peers[0].beats, [MemberId(1001)]);
    assert!(net.now_us - began < 3_000_000);

    // Without a second comparison a BEAT follows after 1 s. If the roots are equal then, no session starts.
    let mut net = Net::new(2, 0.0, 8);
    net.differ(500, 1);
    net.compare(0, 1, false);
    net.run(Duration::from_millis(1_010));
    assert_eq!(net.peers[0].beats, [MemberId(1001)]);
    let missing = entry(500, 0);
    net.put(1, &missing);
    net.compare(0, 1, false);
    net.run(Duration::from_secs(5));
    assert_eq!((net.datagrams, net.peers[0].beats.len()), (0, 1));
}

/// A member that reports no entry root, as the harness does for a full store, starts no session.
#[test]
fn a_full_store_is_not_compared() {
    let mut config = Config::lan();
    config.limits.entries_max = 100;
    let mut net = Net::with(config, 2, 0.0, 9);
    for k in 0..100 {
        net.put(0, &entry(k, 0));
        net.put(1, &entry(k + 50, 0));
    }
    assert_eq!(net.compare(0, 1, true), (Compared::Equal, Compared::Not));
    net.run(Duration::from_secs(1));
    assert_eq!(net.datagrams, 0);
}

#[test]
fn member_lists_converge_through_statements_and_records() {
    for loss in [0.0, 0.2] {
        let mut net = Net::new(2, loss, 10);
        let now = net.now();
        // 300 members on both sides; 20 known to one side only; 10 newer on one side; 5 dead in one view.
        for i in 2..302 {
            for p in &mut net.peers {
                assert_eq!(p.member_table.merge(now, &member(i)), Merged::New);
            }
        }
        for i in 302..322 {
            net.peers[i % 2].member_table.merge(now, &member(i));
        }
        for i in 2..12u64 {
            let id = MemberId(1000 + i);
            net.peers[i as usize % 2]
                .member_table
                .merge_status(now.mono, id, Incarnation(3), Liveness::Alive)
                .unwrap();
        }
        for i in 20..25u64 {
            net.peers[0].member_table.set_liveness(now.mono, MemberId(1000 + i), Liveness::Dead);
            net.peers[1]
                .member_table
                .merge_status(now.mono, MemberId(1000 + i), Incarnation(1), Liveness::Alive)
                .unwrap();
        }
        net.reset();
        let mut rounds = 0;
        while net.peers[0].member_table.root() != net.peers[1].member_table.root() {
            net.compare(rounds % 2, 1 - rounds % 2, true);
            net.run(Duration::from_millis(500));
            rounds += 1;
            assert!(rounds < 8);
        }
        println!("members, loss {loss}: {rounds} rounds, {} datagrams, {} B", net.datagrams, net.bytes);
        assert_eq!(net.peers[0].member_table.live_count(), 322);
        if loss == 0.0 {
            assert_eq!(rounds, 1);
            assert!(
                net.peers[0]
                    .ended
                    .iter()
                    .any(|(tree, transferred, _)| *tree == Tree::Members && *transferred > 20)
            );
        }
    }
}

#[test]
fn far_apart_member_lists_are_listed_without_a_walk() {
    let mut net = Net::new(2, 0.0, 11);
    let now = net.now();
    for i in 2..1_000 {
        net.peers[1].member_table.merge(now, &member(i));
        if i < 500 {
            net.peers[0].member_table.merge(now, &member(i));
        }
    }
    net.reset();
    assert_eq!(net.compare(0, 1, false).0, Compared::Far);
    net.run(Duration::from_secs(1));
    assert_eq!(net.peers[0].member_table.root(), net.peers[1].member_table.root());
    assert!(!net.by_kind.contains_key("walk"));
    println!("500 of 1000 members missing: {} datagrams, {} B, {:?}", net.datagrams, net.bytes, net.by_kind);
}

#[test]
fn a_silent_peer_ends_the_session_and_a_flood_is_dropped() {
    let mut net = Net::new(2, 1.0, 12);
    net.differ(1_000, 10);
    net.compare(0, 1, true);
    net.run(Duration::from_secs(10));
    assert_eq!(net.peers[0].ended, [(Tree::Entries, 0, false)]);
    assert_eq!(net.datagrams, 4, "one request, three repeats");
    let metrics = net.peers[0].sync.metrics();
    assert_eq!((metrics.sessions, metrics.sessions_failed, metrics.sessions_useless), (1, 1, 0));

    let settled = net.settled();
    for seq in 0..2_084 {
        let items = vec![WalkItem { level: 0, index: 0, children: [0; 16] }];
        net.receive(0, 1, Message::Walk { seq, tree: Tree::Entries, settled, salt: 1, items });
        net.drain(1);
    }
    assert_eq!(net.peers[1].sync.metrics().requests_dropped, 36);

    // A request for a second that the change log has forgotten gets BUSY.
    net.run(Duration::from_secs(2));
    net.loss = 0.0;
    let old = net.settled().minus(30);
    net.receive(0, 1, Message::List { seq: 1, tree: Tree::Entries, settled: old, ranges: Vec::new() });
    let (now, max_payload) = (net.now(), net.config.max_payload());
    assert_eq!(
        net.peers[1].poll_action(now, max_payload),
        Some(SyncAction::Send {
            to: MemberId(1000),
            messages: vec![Message::Busy { tree: Some(Tree::Entries), id: None }],
        })
    );
}

#[test]
fn slow_sessions_converge_despite_random_diffs() {
    let mut rng = Rng::from_number(13);
    for seed in 0..30 {
        let mut net = Net::new(2, 0.1, seed);
        net.differ(3_000, 60);
        net.compare(0, 1, true);
        for _ in 0..40 {
            net.run(Duration::from_millis(3));
            let seq = net.peers[0].sync.seq.wrapping_sub(1 + rng.below(3) as u32);
            let items = (0..rng.below(4))
                .map(|_| {
                    let level = rng.below(4) as u8;
                    DiffItem {
                        level,
                        index: rng.below(1 << (4 * level)) as u16,
                        bitmap: rng.u32() as u16,
                        children: vec![[rng.u32(); 16]; rng.below(3)],
                    }
                })
                .collect();
            let settled = net.settled();
            net.receive(1, 0, Message::Diff { seq, tree: Tree::Entries, settled, items });
            net.drain(0);
        }
        net.run(Duration::from_secs(5));
        for round in 0..12 {
            net.compare(round % 2, 1 - round % 2, true);
            net.run(Duration::from_secs(2));
        }
        assert!(net.is_equal(), "seed {seed}");
        assert!(net.peers[0].sync.session.is_none());
    }
}

#[test]
fn handle_gone_ends_the_session_with_that_peer() {
    let mut net = Net::new(2, 0.0, 14);
    net.differ(1_000, 100);
    net.compare(0, 1, true);
    net.run(Duration::from_millis(25));
    let now = net.now();
    net.peers[0].sync.handle_gone(now, MemberId(1001));
    assert!(net.peers[0].sync.session.is_none() && net.peers[0].sync.fetches.is_empty());
    net.network.retain(|_| false);
    net.peers[1].sync.handle_gone(now, MemberId(1000));
    net.run(Duration::from_secs(5));
    assert_eq!(net.peers[0].sync.deadline(), Mono::FAR);
}

/// The peer announces an older version of an entry, so this member announces its own.
#[test]
fn lost_announcement_of_a_newer_version_is_retried() {
    let mut net = Net::new(2, 0.0, 31);
    net.differ(300, 0);
    net.put(0, &entry(7, 9));
    net.put(1, &entry(7, 5));
    net.lose_next = Some(|from, messages| {
        from == 0 && messages.iter().any(|m| matches!(m, Message::IHave { repair: true, .. }))
    });
    net.compare(0, 1, true);
    net.run(Duration::from_secs(1));
    assert!(net.lose_next.is_none(), "the announcement was sent");
    assert!(net.is_equal());
    let announced = net.by_kind["ihave"].0;
    net.run(Duration::from_secs(5));
    assert_eq!(net.by_kind["ihave"].0, announced, "the retries stop");
}

/// Both sides of a partition wrote a key long ago. The announcer receives the newer version before the older
/// one is requested, and its change log has forgotten the older one.
#[test]
fn replaced_version_is_requested_only_once() {
    let mut net = Net::new(2, 0.0, 32);
    net.differ(300, 0);
    net.put(1, &entry(400, 2));
    let gone = net.hasher.entry_rumor(&entry(400, 1));
    net.receive(1, 0, Message::IHave { repair: true, large: false, ids: vec![gone] });
    net.drain(0);
    net.run(Duration::from_secs(10));
    assert_eq!(net.by_kind["want"].0, 1);
    assert!(net.peers[0].sync.fetches.is_empty());
    // The next comparison finds the version that has replaced it.
    net.compare(0, 1, true);
    net.run(Duration::from_secs(1));
    assert!(net.is_equal());
}

/// A peer may get the records from another member, and then never send the WANTs that it promised.
#[test]
fn session_waiting_only_for_wants_ends_after_eight_timeouts() {
    let mut net = Net::new(2, 0.0, 33);
    net.differ(300, 10);
    net.compare(0, 1, true);
    while net.peers[0].sync.session.is_none() {
        net.run(Duration::from_millis(1));
    }
    net.peers[0].sync.session.as_mut().unwrap().wants_expected += 10;
    let last = 8 * net.peers[0].sync.response_timeout();
    net.run(last - Duration::from_millis(10));
    assert!(net.is_equal() && net.peers[0].sync.session.is_some());
    net.run(Duration::from_millis(30));
    assert_eq!(net.peers[0].ended, [(Tree::Entries, 10, true)]);
}

#[test]
fn session_is_incomplete_if_a_large_record_does_not_fit() {
    for is_store_full in [false, true] {
        let mut net = Net::new(2, 0.0, 15);
        net.differ(1_000, 10);
        net.compare(0, 1, true);
        while net.peers[0].sync.session.is_none() {
            net.run(Duration::from_micros(100));
        }
        if is_store_full {
            net.peers[0].sync.handle_store_full();
        }
        net.run(Duration::from_secs(1));
        assert_eq!((net.peers[0].ended.len(), net.peers[0].completed), (1, usize::from(!is_store_full)));
    }
}

/// Runs a session from member 0 to member 1 until it is waiting for records, and returns their IDs.
fn await_records(net: &mut Net) -> Vec<RumorId> {
    net.differ(300, 0);
    let missing: Vec<_> = (400..410).map(|key| entry(key, 0)).collect();
    missing.iter().for_each(|entry| net.put(1, entry));
    net.compare(0, 1, true);
    while net.peers[0].sync.fetches.outstanding_count(net.peers[1].id) < missing.len() {
        net.run(Duration::from_micros(50));
    }
    missing.iter().map(|entry| net.hasher.entry_rumor(entry)).collect()
}

#[test]
fn session_waits_for_records_that_another_peer_also_announces() {
    let mut net = Net::new(3, 0.0, 34);
    let ids = await_records(&mut net);
    net.receive(2, 0, Message::IHave { repair: true, large: false, ids });
    while net.peers[0].completed == 0 {
        net.run(Duration::from_micros(50));
        assert!(net.peers[0].sync.session.is_some() || net.peers[0].completed == 1);
    }
    assert_eq!(net.peers[0].store.len(), 310);
}

#[test]
fn session_is_incomplete_if_a_record_was_abandoned() {
    let mut net = Net::new(2, 0.0, 35);
    await_records(&mut net);
    net.loss = 1.0;
    net.network.retain(|(_, _, messages)| messages.iter().all(|m| !matches!(kind(m), "want" | "record")));
    while net.peers[0].sync.session.is_some() {
        // The peer keeps the session alive with other messages.
        net.receive(1, 0, Message::IHave { repair: true, large: false, ids: Vec::new() });
        net.run(Duration::from_millis(10));
    }
    assert!(net.peers[0].store.len() < 310);
    assert_eq!(net.peers[0].completed, 0);
}
