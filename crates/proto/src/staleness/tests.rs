use std::net::SocketAddr;
use std::sync::Arc;

use super::*;
use crate::entry::Version;
use crate::lineage::{Lineage, are_related};
use crate::member::{Generation, Incarnation, Liveness, Member, Profile, Tags};
use crate::record::RecordHasher;
use crate::rng::Rng;
use crate::wire::{Activity, message_bytes};

const DAY: u32 = 86_400;
const HALF: u32 = DAY / 2;
const START: u64 = 1_700_000_000;

fn at(secs: u64) -> Now {
    Now { mono: Mono(secs * 1_000_000_000), wall: Wall((START + secs) * 1_000) }
}

fn second(secs: u64) -> Second {
    Second((START + secs) as u32)
}

fn member(id: u64) -> Member {
    let profile = Profile {
        name: Arc::from(format!("m{id}")),
        generation: Generation(START * 1_000),
        id: MemberId(id),
        revision: 0,
        address: SocketAddr::from(([127, 0, 0, 1], 7_000 + id as u16)),
        tags: Tags::new(),
    };
    Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
}

fn roster(me: u64, others: &[u64]) -> Roster {
    let forget = Duration::from_secs(u64::from(DAY));
    let mut roster = Roster::new(RecordHasher::new("t"), member(me), 1, 100, forget);
    for &id in others {
        roster.merge(at(0), &member(id));
    }
    roster
}

fn staleness() -> Staleness {
    Staleness::new(&Config::lan(), at(0))
}

fn summary(live_count: u16, began: u64, table: &[(u64, u64)]) -> HistorySummary {
    let table = table.iter().map(|&(id, t)| (MemberId(id), second(t))).collect();
    HistorySummary { live_count, began: second(began), up: second(began), table, activity: None }
}

/// The verdicts that `a` and `b` each compute.
fn both(a: u64, mine: &HistorySummary, b: u64, theirs: &HistorySummary) -> (Reconciliation, Reconciliation) {
    let (a, b) = (MemberId(a), MemberId(b));
    (compare(a, mine, b, theirs, HALF), compare(b, theirs, a, mine, HALF))
}

const LATE: u64 = 200_000;

#[test]
fn sync_times_of_a_common_peer_conflict_beyond_half_the_grace_period() {
    let near = u64::from(HALF);
    let mine = summary(2, 0, &[(1, LATE), (3, LATE)]);
    let other = summary(2, 0, &[(2, LATE), (3, LATE - near)]);
    assert_eq!(both(1, &mine, 2, &other), (Reconciliation::Agree, Reconciliation::Agree));
    let other = summary(2, 0, &[(2, LATE), (3, LATE - near - 1)]);
    let (a, b) = both(1, &mine, 2, &other);
    assert!(a != Reconciliation::Agree && b != Reconciliation::Agree && a != b);
}

#[test]
fn side_with_fewer_live_members_loses() {
    let mine = summary(3, 0, &[(9, LATE), (8, LATE), (7, LATE), (1, 10)]);
    let other = summary(2, 0, &[(1, LATE), (2, LATE), (9, 10)]);
    assert_eq!(both(9, &mine, 1, &other), (Reconciliation::Win, Reconciliation::Lose));
}

/// The filter of a cluster with this one ID.
fn lineage(id: u64) -> u64 {
    let mut lineage = Lineage::default();
    lineage.record_ids(second(0), &[id]);
    lineage.filter(second(0))
}

fn with_activity(summary: &HistorySummary, cluster_id: u64, [wrote, ran]: [u64; 2]) -> HistorySummary {
    let (wrote, ran, lineage) = (second(wrote), second(ran), lineage(cluster_id));
    HistorySummary {
        activity: Some(Activity { wrote, ran, lineage, forgotten: Vec::new() }),
        ..summary.clone()
    }
}

fn with_forgotten(mut summary: HistorySummary, members: &[(u32, u64)]) -> HistorySummary {
    summary.activity.as_mut().unwrap().forgotten = members.iter().map(|&(id, t)| (id, second(t))).collect();
    summary
}

#[test]
fn side_that_was_down_or_idle_loses_whatever_its_size() {
    const OLD: u64 = LATE - HALF as u64;
    let (win, lose) = (Reconciliation::Win, Reconciliation::Lose);
    let related =
        (summary(1, 0, &[(1, LATE), (2, 1_000)]), summary(2, 0, &[(2, LATE), (3, LATE), (1, 1_000)]));
    let forgotten = (summary(1, 0, &[(1, LATE)]), summary(2, 0, &[(2, LATE), (3, LATE)]));
    for (small, large) in [related, forgotten] {
        for (case, of_small, of_large, expected) in [
            ("the large side was down", [OLD, OLD], [900, 1_000], (win, lose)),
            ("it stopped soon after the split", [OLD, OLD], [9_000, 9_000], (win, lose)),
            ("it only idled", [5_000, 5_000], [900, OLD], (win, lose)),
            ("it had a short outage", [OLD, OLD], [OLD - 20_000, OLD - 20_000], (lose, win)),
            ("it rarely writes", [OLD, OLD], [5_000, OLD], (lose, win)),
            ("the small side only idled", [900, OLD], [5_000, 5_000], (lose, win)),
            ("neither wrote", [900, OLD], [900, 1_000], (lose, win)),
        ] {
            // Both sides have lost another member since, which does not date their split.
            let small = with_forgotten(with_activity(&small, 1, of_small), &[(8, 90_000), (2, 1_000)]);
            let large = with_forgotten(with_activity(&large, 1, of_large), &[(9, 90_000)]);
            assert_eq!(both(1, &small, 2, &large), expected, "{case}");
            let earlier_release = HistorySummary { activity: None, ..large };
            assert_eq!(both(1, &small, 2, &earlier_release), (lose, win), "{case}");
        }
    }
}

#[test]
fn related_sides_that_cannot_date_their_split_never_merge() {
    const OLD: u64 = LATE - HALF as u64;
    let (win, lose) = (Reconciliation::Win, Reconciliation::Lose);
    let working = with_activity(&summary(1, 0, &[(1, LATE)]), 1, [OLD, OLD]);
    for (case, of_large, expected) in [
        ("it was down", [900, 1_000], (win, lose)),
        ("it may have written after the split", [900, OLD], (lose, win)),
    ] {
        let large = with_activity(&summary(2, 0, &[(2, LATE), (3, LATE)]), 1, of_large);
        assert_eq!(both(1, &working, 2, &large), expected, "{case}");
        let mut merged = working.clone();
        merged.activity.as_mut().unwrap().lineage |= lineage(2);
        assert_eq!(both(1, &merged, 2, &large), (lose, win), "{case}, and the lineages only overlap");
    }
}

#[test]
fn lineage_omits_the_ids_of_a_current_meeting_and_keeps_those_of_earlier_ones() {
    let mut merged = Lineage::default();
    merged.record_ids(second(0), &[1]);
    merged.record_ids(second(100), &[1, 2]);
    let knows = |of: Lineage, since| [1, 2, 3].map(|id| are_related(of.filter(second(since)), lineage(id)));
    assert_eq!(knows(merged, 100), [true, false, false]);
    assert_eq!(knows(merged, 101), [true, true, false]);
    merged.record_ids(second(200), &[3]);
    assert_eq!(knows(merged, 0), [true, true, false]);
    assert!(are_related(0, lineage(1)));
    merged.adopt(second(300), lineage(2));
    assert_eq!(knows(merged, 300), [false, true, false], "a new member has only its source's state");
}

#[test]
fn only_the_last_forgotten_members_that_may_return_are_remembered() {
    let (mut a, r) = (staleness(), roster(1, &[]));
    for id in 2..100 {
        a.track_individually(MemberId(id), second(id), &r);
        a.handle_forgotten(MemberId(id), id % 2 == 0);
    }
    let mut restarted = staleness();
    restarted.restore_activity(at(LATE), &a.save_activity(at(LATE)));
    let expected = (0..FORGOTTEN_MAX as u32).map(|n| 98 - 2 * n).map(|id| (id, second(id.into())));
    assert_eq!(restarted.activity.summary(second(LATE), second(0)).forgotten, Vec::from_iter(expected));
}

#[test]
fn stray_process_that_writes_does_not_erase_a_quiet_cluster() {
    const OLD: u64 = LATE - HALF as u64;
    for (case, of_cluster, stray_began) in [
        ("the cluster was idle", [4_000, OLD], 5_000),
        ("the cluster was down", [6_000, 7_000], 5_000),
        ("the stray side is older than the cluster", [6_000, 7_000], 100),
        ("it started with the cluster", [6_000, 7_000], 2_000),
    ] {
        // The members of a stopped cluster return one by one.
        for (size, stray_size) in [(1, 1), (3, 1)] {
            let cluster = with_activity(&summary(size, 2_000, &[(2, LATE)]), 1, of_cluster);
            let stray = with_activity(&summary(stray_size, stray_began, &[(1, LATE)]), 2, [OLD, OLD]);
            assert_eq!(
                both(1, &stray, 2, &cluster),
                (Reconciliation::Agree, Reconciliation::Agree),
                "{case}"
            );
        }
    }
}

#[test]
fn forgotten_members_do_not_erase_a_cluster_that_began_without_them() {
    const OLD: u64 = LATE - HALF as u64;
    let (agree, win) =
        ((Reconciliation::Agree, Reconciliation::Agree), (Reconciliation::Win, Reconciliation::Lose));
    for (case, wrote) in [("it keeps writing", OLD), ("it wrote only at its start", 5_000)] {
        for (size, expected) in [(1, win), (2, agree), (3, agree)] {
            let cluster = with_activity(&summary(2, 5_000, &[(2, LATE)]), 1, [wrote, OLD]);
            let forgotten = with_activity(&summary(size, 100, &[(1, LATE)]), 2, [900, OLD]);
            assert_eq!(both(2, &cluster, 1, &forgotten), expected, "{case}, {size} forgotten");
        }
    }
}

#[test]
fn member_that_alone_returned_from_a_power_cut_beats_the_others() {
    const OLD: u64 = LATE - HALF as u64;
    let survivor = with_activity(&summary(1, 0, &[(1, LATE), (8, 1_000), (9, 1_000)]), 1, [OLD, OLD]);
    let others = with_activity(&summary(2, 0, &[(2, LATE), (8, 1_000), (9, 1_000)]), 1, [900, 1_000]);
    assert_eq!(both(1, &survivor, 2, &others), (Reconciliation::Win, Reconciliation::Lose));
}

#[test]
fn activity_counts_once_it_is_old_and_survives_restarts() {
    let mut log = ActivityLog::new(HALF);
    (0..100_000).step_by(100).for_each(|t| log.record_write(second(t), second(t)));
    let mut saved = log.save(second(100_000));
    assert!(saved.wrote.len() <= 16);
    for restart in [LATE - 600, LATE - 300, LATE] {
        log = ActivityLog::new(HALF);
        log.restore(second(restart), &saved);
        log.record_write(second(restart), second(restart));
        saved = log.save(second(restart));
    }
    let Activity { wrote, ran, .. } = log.summary(second(LATE), second(LATE));
    assert_eq!((wrote, ran), (second(99_900), second(100_000)));
}

#[test]
fn old_entries_of_another_side_are_no_activity() {
    let entry = |secs| {
        let version = Version { stamp: Stamp::at(at(secs).wall), writer: MemberId(2) };
        Entry { key: Arc::from(*b"k"), value: Arc::default(), version, tombstone: false, ttl_ms: None }
    };
    let mut merging = Staleness::new(&Config::lan(), at(LATE));
    merging.record_write(at(LATE), &entry(900));
    let saved = merging.save_activity(at(LATE));
    let mut restarted = Staleness::new(&Config::lan(), at(LATE + 9));
    [900, LATE + 5].into_iter().for_each(|secs| restarted.record_restored(at(LATE + 9), &entry(secs)));
    restarted.restore_activity(at(LATE + 9), &saved);
    assert_eq!(restarted.save_activity(at(LATE + 9)).wrote, [second(LATE + 5)]);
}

#[test]
fn state_of_a_release_without_activity_records_does_not_count_as_idle() {
    let wrote = |of: &Staleness| of.activity.summary(second(2 * LATE), second(0)).wrote;
    let mut from_peer = staleness();
    from_peer.merge_history(at(LATE), &summary(3, 0, &[(2, LATE)]), &roster(1, &[2]));
    assert_eq!(wrote(&from_peer), second(LATE - u64::from(HALF)));

    let mut from_disk = staleness();
    from_disk.record_running(at(LATE), second(5_000));
    let saved = from_disk.save_activity(at(LATE));
    assert_eq!(wrote(&from_disk), second(5_000));

    // A directory with records says when it wrote.
    let mut restarted = staleness();
    restarted.record_running(at(LATE), second(9_000));
    restarted.restore_activity(at(LATE), &saved);
    restarted.save_activity(at(LATE));
    assert_eq!(wrote(&restarted), second(5_000));
}

#[test]
fn tie_goes_to_the_side_with_the_smallest_id_for_any_pair() {
    let mine = |me| summary(2, 0, &[(me, LATE), (1, LATE), (5, LATE), (2, 10), (3, 10)]);
    let other = |me| summary(2, 0, &[(me, LATE), (2, LATE), (3, LATE), (1, 10), (5, 10)]);
    for (a, b) in [(1, 2), (1, 3), (5, 2), (5, 3)] {
        assert_eq!(both(a, &mine(a), b, &other(b)), (Reconciliation::Win, Reconciliation::Lose), "{a} {b}");
    }
}

#[test]
fn unrelated_histories_conflict_only_if_both_are_old() {
    let (old, young) = (0, LATE - 100);
    let mine = summary(1, old, &[(1, LATE)]);
    assert_eq!(
        both(1, &mine, 2, &summary(1, old, &[(2, LATE)])),
        (Reconciliation::Win, Reconciliation::Lose)
    );
    assert_eq!(
        both(1, &mine, 2, &summary(5, young, &[(2, LATE)])),
        (Reconciliation::Agree, Reconciliation::Agree)
    );
    let related = summary(1, old, &[(1, LATE), (2, LATE)]);
    assert_eq!(both(1, &mine, 2, &related), (Reconciliation::Agree, Reconciliation::Agree));
}

#[test]
fn long_gone_common_peer_prevents_a_conflict_only_if_both_were_down() {
    let mine = summary(1, 0, &[(1, LATE), (9, 1_000)]);
    let other = summary(1, 0, &[(2, LATE), (9, 1_500)]);
    let (a, b) = both(1, &mine, 2, &other);
    assert!(a != Reconciliation::Agree && b != Reconciliation::Agree && a != b);
    let up_since = |summary: &HistorySummary, secs| HistorySummary { up: second(secs), ..summary.clone() };
    let (mine, other) = (up_since(&mine, LATE - 60), up_since(&other, LATE - 60));
    assert_eq!(both(1, &mine, 2, &other), (Reconciliation::Agree, Reconciliation::Agree));
    let stopped = with_activity(&other, 1, [900, 1_500]);
    assert_eq!(both(1, &with_activity(&mine, 1, [900, 1_000]), 2, &stopped).0, Reconciliation::Agree);
    assert_eq!(both(1, &with_activity(&mine, 1, [90_000, 90_000]), 2, &stopped).0, Reconciliation::Win);
    let later = summary(1, 0, &[(2, LATE), (9, 1_000 + u64::from(HALF) / 4 + 1)]);
    let later = up_since(&later, LATE - 60);
    assert_ne!(
        both(1, &mine, 2, &later).0,
        Reconciliation::Agree,
        "it went on, and may have deleted, after the other was down"
    );
    // One side adopted the history of a member that kept running.
    assert_ne!(both(1, &mine, 2, &up_since(&other, 10)).0, Reconciliation::Agree);
}

#[test]
fn summary_round_trips_through_the_wire_format() {
    let mine = HistorySummary { up: second(9), ..summary(3, 7, &[(1, LATE), (2, 5)]) };
    for mine in [with_forgotten(with_activity(&mine, 1, [11, 12]), &[(3, 4)]), mine] {
        assert_eq!(HistorySummary::from_message(MemberId(1), mine.message(MemberId(1))), Some(mine));
    }
}

#[test]
fn summary_is_shorter_than_history_with_up_to_two_forgotten_members() {
    let plain = summary(3, 0, &[(1, LATE), (2, LATE), (3, LATE)]);
    let bytes = |of: &HistorySummary| message_bytes(&of.message(MemberId(1)));
    let ranked =
        |count| with_forgotten(with_activity(&plain, 1, [11, 12]), &[(4, 5), (6, 7), (8, 9)][..count]);
    assert_eq!(bytes(&plain), 77);
    assert_eq!([0, 1, 2, 3].map(|count| bytes(&ranked(count))), [58, 66, 74, 82]);
}

#[test]
fn match_advances_all_live_peers_but_no_dead_or_returned_ones() {
    let mut a = staleness();
    let mut r = roster(1, &[2, 3, 4]);
    assert_eq!(a.last_synced(at(500), MemberId(1), &r), Some(second(500)), "self is always now");
    a.handle_match(at(100), MemberId(2), second(97), &r);
    assert_eq!(a.last_synced(at(100), MemberId(4), &r), Some(second(97)));
    r.set_liveness(at(200).mono, MemberId(4), Liveness::Dead);
    a.handle_gone(at(200), MemberId(4), &r);
    a.handle_match(at(300), MemberId(2), second(297), &r);
    assert_eq!(a.last_synced(at(300), MemberId(4), &r), Some(second(97)), "stands still");
    r.set_liveness(at(400).mono, MemberId(4), Liveness::Alive);
    assert_eq!(a.last_synced(at(400), MemberId(4), &r), Some(second(97)), "until it is matched itself");
    a.handle_match(at(410), MemberId(4), second(407), &r);
    assert_eq!(a.last_synced(at(410), MemberId(4), &r), Some(second(407)));
}

#[test]
fn late_match_with_a_dead_peer_keeps_its_sync_time() {
    let mut a = staleness();
    let mut r = roster(1, &[2, 3]);
    r.set_liveness(at(100).mono, MemberId(3), Liveness::Dead);
    a.handle_gone(at(100), MemberId(3), &r);
    a.handle_match(at(105), MemberId(3), second(102), &r);
    assert_eq!(a.last_synced(at(105), MemberId(3), &r), Some(second(102)));
    assert_eq!(a.summary(at(105), &r).table.get(&MemberId(3)), Some(&second(102)));
}

#[test]
fn sync_time_of_a_dead_peer_predates_its_silence() {
    let mut a = staleness();
    let mut r = roster(1, &[2, 3]);
    a.handle_match(at(1_000), MemberId(2), second(1_000), &r);
    r.set_liveness(at(1_000).mono, MemberId(3), Liveness::Dead);
    a.handle_gone(at(1_000), MemberId(3), &r);
    let lan = Config::lan().detector;
    let silence = (lan.patience * 2 + lan.beat_period * 2).as_secs();
    assert_eq!(a.last_synced(at(1_001), MemberId(3), &r), Some(second(1_000 - silence)));
}

#[test]
fn old_entries_need_a_recent_match_or_a_history_exchange() {
    let mut a = staleness();
    let mut r = roster(1, &[2]);
    assert!(a.may_exchange_old(at(10), MemberId(2), &r));
    assert!(a.may_exchange_old(at(u64::from(DAY / 8)), MemberId(2), &r));
    assert!(!a.may_exchange_old(at(u64::from(DAY / 8) + 1), MemberId(2), &r));
    r.merge(at(20), &member(3));
    a.handle_new_member(MemberId(3));
    assert!(!a.may_exchange_old(at(20), MemberId(3), &r));
    assert!(a.next_request(at(20), MemberId(3), &r).is_some());
    assert!(a.next_request(at(21), MemberId(3), &r).is_none(), "one at a time");
    let (verdict, answer) = a.handle_history(at(22), MemberId(3), summary(1, 15, &[(3, 22)]), &r);
    assert_eq!((verdict, answer), (Reconciliation::Agree, None));
    assert!(a.may_exchange_old(at(22), MemberId(3), &r));
    assert!(
        a.may_exchange_old(at(82), MemberId(3), &r) && !a.may_exchange_old(at(83), MemberId(3), &r),
        "a match must follow"
    );
    a.handle_match(at(60), MemberId(3), second(57), &r);
    assert!(a.may_exchange_old(at(1_000), MemberId(3), &r));
}

#[test]
fn history_request_is_answered_but_a_response_is_not() {
    let (mut a, mut b) = (staleness(), staleness());
    let (ra, rb) = (roster(1, &[2]), roster(2, &[1]));
    let request = a.next_request(at(5), MemberId(2), &ra);
    let take = |m: Option<Message>, from| HistorySummary::from_message(MemberId(from), m.unwrap()).unwrap();
    let (_, answer) = b.handle_history(at(5), MemberId(1), take(request, 1), &rb);
    let answer = take(answer, 2);
    assert_eq!(a.handle_history(at(5), MemberId(2), answer.clone(), &ra).1, None);
    assert_eq!(b.handle_history(at(6), MemberId(1), answer.clone(), &rb).1, None, "nor one that comes late");
    assert!(b.handle_history(at(8), MemberId(1), answer, &rb).1.is_some());
}

#[test]
fn empty_joining_member_adopts_the_history_of_its_source() {
    let mut a = Staleness::new(&Config::lan(), at(99_998));
    let mut r = roster(1, &[]);
    for id in [2, 3] {
        r.merge(at(99_999), &member(id));
        a.handle_new_member(MemberId(id));
    }
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    assert!(
        a.accepts_old(at(99_999), MemberId(2), true, &r)
            && !a.accepts_old(at(99_999), MemberId(2), false, &r)
    );
    let source = summary(3, 0, &[(2, 100_000), (3, 99_990), (7, 50_000)]);
    assert_eq!(a.handle_history(at(100_000), MemberId(2), source, &r).0, Reconciliation::Agree);
    assert!(a.may_exchange_old(at(100_001), MemberId(3), &r));
    assert_eq!(a.last_synced(at(100_001), MemberId(7), &r), Some(second(50_000)));
    assert_eq!(a.summary(at(100_001), &r).began, second(0));
    a.handle_joined();
    assert!(!a.accepts_old(at(300_000), MemberId(2), true, &r), "no longer by a page alone");
}

#[test]
fn pulling_member_exchanges_history_only_with_its_source() {
    let mut a = Staleness::new(&Config::lan(), at(LATE));
    let mut r = roster(1, &[]);
    for id in [2, 3] {
        r.merge(at(LATE), &member(id));
        a.handle_new_member(MemberId(id));
    }
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    // Old entries have arrived, but the source's HISTORY has not. Member 3, from the other side of a
    // partition, must not be cleared against the empty history.
    a.handle_accepted(Stamp::at(Wall(START * 1_000)));
    let other = summary(1, 0, &[(1, LATE), (3, LATE)]);
    let (verdict, answer) = a.handle_history(at(LATE), MemberId(3), other.clone(), &r);
    assert_eq!((verdict, answer), (Reconciliation::Later, None));
    assert!(!a.may_exchange_old(at(LATE), MemberId(3), &r));
    a.handle_joined();
    assert_eq!(
        a.history_partner(MemberId(3)),
        MemberId(2),
        "a short PULL is complete before its HISTORY comes"
    );
    let source = summary(2, 0, &[(2, LATE), (3, 0), (4, LATE), (5, LATE)]);
    assert_eq!(a.handle_history(at(LATE), MemberId(2), source, &r).0, Reconciliation::Agree);
    assert_eq!(a.history_partner(MemberId(3)), MemberId(3));
    assert_ne!(a.handle_history(at(LATE + 5), MemberId(3), other, &r).0, Reconciliation::Agree);
}

#[test]
fn history_received_during_a_takeover_is_postponed_for_up_to_5_s() {
    let r = roster(1, &[2, 3]);
    for (after, is_handled) in [(1, true), (6, false)] {
        let mut a = Staleness::new(&Config::lan(), at(LATE));
        a.handle_pull(at(LATE), MemberId(2), false, &r);
        a.handle_history(at(LATE), MemberId(3), summary(1, 0, &[(3, LATE)]), &r);
        a.handle_joined();
        assert!(a.take_postponed(at(LATE), &r).is_none());
        a.handle_no_entries(at(LATE), MemberId(2));
        let from = a.take_postponed(at(LATE + after), &r).map(|(from, _)| from);
        assert_eq!(from, is_handled.then_some(MemberId(3)));
        assert!(a.take_postponed(at(LATE + after), &r).is_none());
    }
}

#[test]
fn postponed_history_is_dropped_when_its_sender_becomes_the_source() {
    let (mut a, r) = (Staleness::new(&Config::lan(), at(LATE)), roster(1, &[2, 3]));
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_history(at(LATE), MemberId(3), summary(1, 0, &[(3, LATE)]), &r);
    a.handle_source(MemberId(3));
    assert!(a.take_postponed(at(LATE), &r).is_none());
}

#[test]
fn conflict_loser_awaits_the_history_of_a_winner_without_entries() {
    let (mut a, r) = (staleness(), roster(1, &[2, 3]));
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_joined();
    a.handle_no_entries(at(LATE), MemberId(2));
    assert_eq!(a.history_partner(MemberId(3)), MemberId(2));
}

#[test]
fn request_right_after_a_response_is_answered() {
    let (mut a, r) = (staleness(), roster(1, &[2]));
    assert!(a.next_request(at(1), MemberId(2), &r).is_some());
    let answers = [(); 2]
        .map(|()| a.handle_history(at(1), MemberId(2), summary(2, 0, &[(1, 1), (2, 1)]), &r).1.is_some());
    assert_eq!(answers, [false, true]);
}

#[test]
fn takeover_finishes_without_history_if_the_source_is_gone_or_silent() {
    let r = roster(1, &[2]);
    let pulled = || {
        let mut a = Staleness::new(&Config::lan(), at(LATE));
        a.handle_pull(at(LATE), MemberId(2), false, &r);
        assert!(a.next_request(at(LATE), MemberId(2), &r).is_some());
        a.handle_gone(at(LATE), MemberId(9), &r);
        a.handle_joined();
        assert_eq!(a.history_partner(MemberId(3)), MemberId(2));
        a
    };
    let mut gone = pulled();
    gone.handle_gone(at(LATE + 1), MemberId(2), &r);
    assert_eq!(gone.history_partner(MemberId(3)), MemberId(3));
    let mut silent = pulled();
    assert!(silent.next_request(at(LATE + 9), MemberId(2), &r).is_none());
    assert_eq!(silent.history_partner(MemberId(3)), MemberId(2));
    assert!(silent.next_request(at(LATE + 10), MemberId(2), &r).is_some());
    assert_eq!(silent.history_partner(MemberId(3)), MemberId(3));
}

#[test]
fn a_restarted_member_judges_its_absence_by_the_stored_table() {
    let met = |stored: &[(MemberId, Second)]| {
        let mut a = Staleness::new(&Config::lan(), at(LATE));
        a.handle_accepted(Stamp::at(Wall(START * 1_000)));
        a.restore(at(LATE), stored, &roster(1, &[]));
        let r = roster(1, &[2]);
        a.handle_new_member(MemberId(2));
        // Member 11 is this member's previous instance.
        a.handle_history(at(LATE), MemberId(2), summary(2, 0, &[(2, LATE), (3, LATE), (11, LATE - 60)]), &r).0
    };
    let row = |id, secs| (MemberId(id), second(secs));
    assert_eq!(met(&[row(2, 100), row(11, 100)]), Reconciliation::Lose);
    assert_eq!(met(&[row(2, LATE - 100), row(11, LATE - 60)]), Reconciliation::Agree);
}

#[test]
fn entries_become_old_at_half_the_grace_period() {
    let a = staleness();
    let now = at(LATE);
    let edge = Stamp::at(Wall((START + LATE - u64::from(HALF)) * 1_000 + 999));
    assert!(a.is_old(now, edge) && !a.is_old(now, Stamp::at(Wall(edge.wall().0 + 1))));
    assert!(edge <= a.newest_old_stamp(now) && Stamp::at(Wall(edge.wall().0 + 1)) > a.newest_old_stamp(now));
}

#[test]
fn disabled_check_allows_old_entries_with_any_peer() {
    let mut config = Config::lan();
    config.anti_entropy.stale_check = false;
    let mut a = Staleness::new(&config, at(0));
    let r = roster(1, &[2]);
    a.handle_new_member(MemberId(2));
    assert!(
        a.may_exchange_old(at(1_000_000), MemberId(2), &r)
            && a.next_request(at(1), MemberId(2), &r).is_none()
    );
}

#[test]
fn takeover_adopts_the_sync_times_of_the_source() {
    let r = roster(1, &[2, 3]);
    let mut a = Staleness::new(&Config::lan(), at(LATE));
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_history(at(LATE), MemberId(2), summary(1, 0, &[(2, LATE), (3, 5_000)]), &r);
    a.handle_joined();
    let last_synced = |id| a.last_synced(at(LATE + 1), MemberId(id), &r);
    assert_eq!((last_synced(2), last_synced(3)), (Some(second(LATE)), Some(second(5_000))));
    let own = a.summary(at(LATE + 1), &r);
    assert_eq!((own.began, own.up), (second(0), second(0)), "its past is the source's");
}

#[test]
fn stalled_pull_stops_accepting_old_entries() {
    let mut a = staleness();
    let r = roster(1, &[2]);
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_accepted(Stamp::at(Wall((START + LATE - 100) * 1_000)));
    let other = summary(3, 0, &[(2, LATE + u64::from(DAY)), (3, LATE + u64::from(DAY))]);
    let later = at(LATE + u64::from(DAY));
    assert!(a.accepts_old(at(LATE + u64::from(HALF) / 2), MemberId(2), true, &r));
    assert!(!a.accepts_old(later, MemberId(2), true, &r), "what it held has outlived its tombstones");
    assert_eq!(a.handle_history(later, MemberId(2), other, &r).0, Reconciliation::Lose);
}

#[test]
fn match_after_a_long_absence_advances_only_that_peer() {
    let mut a = staleness();
    let r = roster(1, &[2, 3]);
    a.handle_match(at(100), MemberId(2), second(97), &r);
    a.handle_match(at(LATE), MemberId(2), second(LATE - 3), &r);
    let last_synced = |id| a.last_synced(at(LATE), MemberId(id), &r);
    assert_eq!((last_synced(2), last_synced(3)), (Some(second(LATE - 3)), Some(second(97))));
}

#[test]
fn takeover_without_old_entries_discards_the_restored_table() {
    let r = roster(1, &[2, 3]);
    let mut a = Staleness::new(&Config::lan(), at(LATE));
    a.restore(at(LATE), &[(MemberId(3), second(LATE - 20))], &r);
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_history(at(LATE), MemberId(2), summary(1, 0, &[(2, LATE), (3, 7_000)]), &r);
    assert_eq!(a.last_synced(at(LATE), MemberId(3), &r), Some(second(7_000)));
}

#[test]
fn history_is_old_after_half_the_grace_period_until_a_rejoin() {
    let a = Staleness::new(&Config::lan(), at(100));
    assert!(!a.has_old_history(at(100 + u64::from(HALF))));
    assert!(
        a.has_old_history(at(101 + u64::from(HALF))),
        "it may have seen deletes that nobody holds any more"
    );
    let (mut a, r) = (a, roster(1, &[2]));
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    assert!(!a.has_old_history(at(LATE + 1)), "a rejoin begins anew");
}

/// A simple reference model of a [`HistorySummary`]. `synced` is indexed by member ID.
#[derive(Clone, Copy)]
struct Side {
    id: usize,
    live_count: u16,
    began: u64,
    up: u64,
    synced: [Option<u64>; 7],
}

impl Side {
    fn draw(rng: &mut Rng, id: usize) -> Side {
        let (half, quarter) = (u64::from(HALF), u64::from(HALF) / 4);
        let ages = [0, 1, quarter, quarter + 1, half, half + 1, half + quarter, 2 * half];
        let mut second = || LATE - ages[rng.below(ages.len())];
        let (up, oldest) = (second(), second());
        let mut synced = [(); 7].map(|()| Some(second()));
        for known in &mut synced {
            if rng.chance(0.6) {
                *known = None;
            }
        }
        synced[id] = Some(LATE);
        Side { id, live_count: 1 + rng.below(2) as u16, began: oldest.min(up), up, synced }
    }

    fn summary(&self) -> HistorySummary {
        let table = (1..7).filter_map(|id| Some((id as u64, self.synced[id]?))).collect::<Vec<_>>();
        HistorySummary { up: second(self.up), ..summary(self.live_count, self.began, &table) }
    }
}

/// Returns the applicable row of the decision table in `docs/protocol/deletes.md`, and whether `a` would win
/// a conflict.
fn decide(a: &Side, b: &Side) -> (usize, bool) {
    let half = u64::from(HALF);
    let is_recent = |t: Option<u64>| t.is_some_and(|t| t + half >= LATE);
    let known_to_both = || (1..7).filter_map(|id| Some((a.synced[id]?, b.synced[id]?)));
    let are_old = a.began + half < LATE && b.began + half < LATE;
    let share_recent_peer = (1..7).any(|id| is_recent(a.synced[id]) && is_recent(b.synced[id]));
    let were_down_together = is_recent(Some(a.up))
        && is_recent(Some(b.up))
        && known_to_both().all(|(x, y)| x.abs_diff(y) <= half / 4);
    let row = if known_to_both().any(|(x, y)| x.abs_diff(y) > half) {
        0
    } else if are_old && known_to_both().next().is_none() {
        1
    } else if are_old && !share_recent_peer && !were_down_together {
        2
    } else {
        3
    };
    let seen_only_by_one = |id: &usize| is_recent(a.synced[*id]) != is_recent(b.synced[*id]);
    let newest = |of: &Side, with: &Side| (1..7).filter_map(|id| with.synced[id].and(of.synced[id])).max();
    let kept_running =
        |of, other| newest(of, other).unwrap_or(0).saturating_sub(newest(other, of).unwrap_or(0)) > half / 4;
    let wins = match (a.live_count, kept_running(a, b)).cmp(&(b.live_count, kept_running(b, a))) {
        std::cmp::Ordering::Equal => match (1..7).find(seen_only_by_one) {
            Some(id) => is_recent(a.synced[id]),
            None => a.id < b.id,
        },
        order => order.is_gt(),
    };
    (row, wins)
}

#[test]
fn compare_matches_the_reference_model_for_every_row() {
    let (mut rng, mut rows) = (Rng::from_number(1), [[0; 2]; 4]);
    for _ in 0..50_000 {
        let a = 1 + rng.below(6);
        let b = 1 + (a + rng.below(5)) % 6;
        let (a, b) = (Side::draw(&mut rng, a), Side::draw(&mut rng, b));
        let (row, wins) = decide(&a, &b);
        let expected = match (row, wins) {
            (3, _) => (Reconciliation::Agree, Reconciliation::Agree),
            (_, true) => (Reconciliation::Win, Reconciliation::Lose),
            (_, false) => (Reconciliation::Lose, Reconciliation::Win),
        };
        let (mine, theirs) = (a.summary(), b.summary());
        let found = both(a.id as u64, &mine, b.id as u64, &theirs);
        assert_eq!(found, expected, "row {row} of {mine:?} and {theirs:?}");
        rows[row][usize::from(wins)] += 1;
    }
    assert!(rows.iter().flatten().all(|&count| count > 50), "each row in both directions: {rows:?}");
}

/// A reference model of [`Takeover`], with independent flags instead of states.
#[derive(Default)]
struct TakeoverModel {
    source: Option<MemberId>,
    pulls: bool,
    accepts_old_pages: bool,
    awaits_history: bool,
}

impl TakeoverModel {
    fn settle(&mut self) {
        if !self.pulls && !self.awaits_history {
            self.source = None;
        }
    }
}

#[test]
fn takeover_matches_the_reference_model() {
    let mut rng = Rng::from_number(1);
    let (mut takeover, mut model) =
        (Takeover::new(second(100)), TakeoverModel { accepts_old_pages: true, ..TakeoverModel::default() });
    for step in 0..10_000 {
        let id = MemberId(1 + rng.below(3) as u64);
        match rng.below(6) {
            0 => {
                let is_old = rng.chance(0.5);
                takeover.begin(id, is_old, second(100));
                model = TakeoverModel {
                    source: Some(id),
                    pulls: true,
                    accepts_old_pages: !is_old,
                    awaits_history: !is_old,
                };
            }
            1 => {
                takeover.change_source(id);
                (model.source, model.pulls) = (Some(id), true);
            }
            2 => {
                takeover.handle_complete();
                (model.pulls, model.accepts_old_pages) = (false, false);
                model.settle();
            }
            3 if model.awaits_history => {
                takeover.handle_history_arrived();
                model.awaits_history = false;
                model.settle();
            }
            _ => {
                takeover.handle_history_lost(id);
                if model.source == Some(id) {
                    model.awaits_history &= model.pulls;
                    model.settle();
                }
            }
        }
        assert_eq!(takeover.source(), model.source, "step {step}");
        assert_eq!(takeover.accepts_old_pages(second(100)), model.accepts_old_pages, "step {step}");
        assert_eq!(takeover.awaits_history(second(100)), model.awaits_history, "step {step}");
        assert!(!takeover.accepts_old_pages(second(101)) && !takeover.awaits_history(second(101)));
    }
}

#[test]
fn a_side_keeps_its_size_for_a_minute_after_a_loss_or_a_restart() {
    let (mut a, alone) = (staleness(), roster(1, &[]));
    a.handle_gone(at(100), MemberId(2), &alone);
    assert_eq!([159, 160].map(|secs| a.summary(at(secs), &alone).live_count), [2, 1]);

    let mut resumed = staleness();
    resumed.handle_gone(at(LATE), MemberId(2), &alone);
    assert_eq!(resumed.summary(at(LATE), &alone).live_count, 1);

    // 6 and 7 are this member's own earlier processes.
    let saved = [(6, 998), (7, 1_000), (8, 996), (9, 996), (10, 980)];
    let saved = saved.map(|(id, t)| (MemberId(id), second(t)));
    for (restart, expected) in [(1_005, [3, 1]), (LATE, [1, 1])] {
        let mut a = Staleness::new(&Config::lan(), at(restart));
        a.restore(at(restart), &saved, &alone);
        [8, 9, 10].into_iter().for_each(|id| a.restore_peer(MemberId(id)));
        assert_eq!([59, 60].map(|secs| a.summary(at(restart + secs), &alone).live_count), expected);
    }
}
