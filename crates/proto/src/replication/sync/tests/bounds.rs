//! Tests the limits of anti-entropy, and that a responder keeps no state.

use super::*;
use crate::replication::sync::fetch::{FAR_STREAM_WINDOW, FAST_RESPONSE_TIME, FetchQueue};

fn ids(count: u32) -> Vec<RumorId> {
    (0..count).map(|tag| RumorId { bucket: (tag % 7) as u16, tag }).collect()
}

#[test]
fn fetch_window_and_queue_are_bounded() {
    let (peer, wait) = (MemberId(5), Duration::from_millis(20));
    let now = Mono(1_000_000_000);
    let mut fetches = FetchQueue::new(512, 1_000);
    fetches.add(peer, &ids(2_000));
    assert_eq!((fetches.outstanding_count(peer), fetches.dropped), (1_000, 1_000), "the newest are dropped");
    let requested = fetches.refill_window(now, |_| wait).remove(&peer).unwrap();
    assert_eq!(requested, ids(512));
    assert!(fetches.refill_window(now, |_| wait).is_empty());
    for id in &requested[..256] {
        assert_eq!(fetches.arrived(now, *id), Some(peer));
    }
    let more = fetches.refill_window(now + FAST_RESPONSE_TIME, |_| wait).remove(&peer).unwrap();
    assert_eq!(more, ids(768)[512..], "the window is refilled once half has arrived");
    // A record that another peer announces later is reassigned to that peer, not requested twice.
    fetches.add(MemberId(6), &requested[256..]);
    assert_eq!((fetches.outstanding_count(peer), fetches.outstanding_count(MemberId(6))), (1_000 - 512, 256));
    let late = now + FAST_RESPONSE_TIME + wait;
    let again = fetches.handle_timeout(late, |_| wait);
    assert_eq!((again.get(&peer).unwrap().len(), again.get(&MemberId(6)).unwrap().len()), (256, 256));
}

#[test]
fn only_the_stream_to_a_far_peer_has_the_large_window() {
    let (far, near, wait) = (MemberId(5), MemberId(6), Duration::from_secs(4));
    let (now, all) = (Mono(1_000_000_000), ids(30_000));
    let mut fetches = FetchQueue::new(512, 65_536);
    fetches.far_streams.insert(far);
    fetches.add(far, &all[..17_000]);
    fetches.add(near, &all[17_000..]);
    assert_eq!(fetches.refill_window(now, |_| wait)[&far], all[..FAR_STREAM_WINDOW]);
    for id in &all[..2_048] {
        assert!(fetches.refill_window(now, |_| wait).is_empty());
        fetches.arrived(now, *id);
    }
    let more = fetches.refill_window(now + wait, |_| wait);
    assert_eq!((&more[&far][..], more.get(&near)), (&all[FAR_STREAM_WINDOW..17_000], None));
    fetches.forget(far);
    assert_eq!(fetches.refill_window(now + wait * 2, |_| wait)[&near].len(), 512);
}

#[test]
fn response_is_capped_at_eight_datagrams_and_the_rest_is_requested_again() {
    let mut net = Net::new(2, 0.0, 21);
    for k in 0..6_000 {
        net.put(1, &entry(k, 0));
    }
    let (now, settled, from) = (net.now(), net.settled(), net.peers[0].id);
    let everything = vec![ListRange { first: 0, last: u16::MAX, tags: Vec::new() }];
    let p = &mut net.peers[1];
    let mut both = TestReplicas(&mut p.store, &p.member_table, &mut p.index);
    let list = Message::List { seq: 1, tree: Tree::Entries, settled, ranges: everything };
    p.sync.handle_message(now, from, &list, None, &mut both);
    let mut offered = 0;
    let mut datagrams = 0;
    while let Some(SyncAction::Send { messages, .. }) = p.poll_action(now, net.config.max_payload()) {
        datagrams += 1;
        for message in messages {
            if let Message::IHave { ids, .. } = message {
                offered += ids.len();
            }
        }
    }
    assert_eq!(datagrams, 8);
    assert!((1_000..2_000).contains(&offered), "{offered} ids");
    net.reset();
    net.compare(0, 1, true);
    net.run(Duration::from_secs(20));
    assert!(net.is_equal());
}

/// A fresh responder gives the same response to a WALK as one that has seen it before.
#[test]
fn walk_response_depends_only_on_the_view() {
    let mut net = Net::new(2, 0.0, 22);
    net.differ(5_000, 9);
    net.compare(0, 1, true);
    let walk = loop {
        net.run(Duration::from_micros(100));
        if let Some((_, _, messages)) = net.network.in_flight().next() {
            break messages[0].clone();
        }
    };
    assert!(matches!(walk, Message::Walk { .. }), "{walk:?}");
    let (now, from) = (net.now(), net.peers[0].id);
    let mut fresh = Reconciler::new(&net.config, &mut Rng::from_number(99));
    let p = &mut net.peers[1];
    let mut answers = Vec::new();
    for _ in 0..2 {
        for _ in 0..2 {
            let mut both = TestReplicas(&mut p.store, &p.member_table, &mut p.index);
            p.sync.handle_message(now, from, &walk, None, &mut both);
            answers.push(p.poll_action(now, net.config.max_payload()).unwrap());
        }
        std::mem::swap(&mut p.sync, &mut fresh);
    }
    assert!(answers.iter().all(|answer| *answer == answers[0]));
    assert!(
        matches!(&answers[0], SyncAction::Send { messages, .. } if matches!(messages[..], [Message::Diff { .. }]))
    );
}

#[test]
fn one_session_runs_at_a_time_and_quick_ones_start_immediately() {
    let mut net = Net::new(3, 0.0, 23);
    net.differ(500, 3);
    net.peers[2].store = Store::new(&net.config, net.hasher.clone());
    net.compare(0, 1, true);
    net.compare(0, 2, true);
    net.run(Duration::from_millis(21));
    let requested: Vec<usize> =
        net.network.in_flight().filter(|(from, ..)| *from == 0).map(|(_, to, _)| *to).collect();
    assert!(
        net.peers[0].sync.metrics().sessions <= 1 && requested.iter().all(|to| *to == requested[0]),
        "{requested:?}"
    );
    assert!(net.datagrams > 0, "a quick session starts within 20 ms");
    net.run(Duration::from_secs(30));
    let metrics = net.peers[0].sync.metrics();
    assert!(
        metrics.sessions >= 1 && net.peers[0].ended.iter().all(|(_, _, uninterrupted)| *uninterrupted),
        "{metrics:?}"
    );
}
