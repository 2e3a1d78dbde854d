use std::net::SocketAddr;
use std::sync::Arc;

use super::*;
use crate::rng::Rng;
use crate::shared::member::{Generation, Incarnation, Liveness, Member, Profile, Tags};
use crate::shared::record::RecordHasher;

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

fn member_table(me: u64, others: &[u64]) -> MemberTable {
    let forget = Duration::from_secs(u64::from(DAY));
    let mut member_table = MemberTable::new(RecordHasher::new("t"), member(me), 1, 100, forget);
    for &id in others {
        member_table.merge(at(0), &member(id));
    }
    member_table
}

fn long_absence() -> LongAbsence {
    LongAbsence::new(&Config::lan(), at(0))
}

fn summary(began: u64, table: &[(u64, u64)]) -> HistorySummary {
    let table = table.iter().map(|&(id, t)| (MemberId(id), second(t))).collect();
    HistorySummary { began: second(began), up: second(began), table }
}

/// Whether the histories conflict, on which `a` and `b` must agree.
fn conflicts(a: u64, mine: &HistorySummary, b: u64, theirs: &HistorySummary) -> bool {
    let (a, b) = (MemberId(a), MemberId(b));
    let verdict = conflict(a, mine, b, theirs, HALF);
    assert_eq!(verdict, conflict(b, theirs, a, mine, HALF));
    verdict
}

const LATE: u64 = 200_000;

#[test]
fn sync_times_of_a_common_peer_conflict_beyond_half_the_grace_period() {
    let near = u64::from(HALF);
    let mine = summary(0, &[(1, LATE), (3, LATE)]);
    let other = summary(0, &[(2, LATE), (3, LATE - near)]);
    assert!(!conflicts(1, &mine, 2, &other));
    let other = summary(0, &[(2, LATE), (3, LATE - near - 1)]);
    assert!(conflicts(1, &mine, 2, &other));
}

#[test]
fn unrelated_histories_conflict_only_if_both_are_old() {
    let (old, young) = (0, LATE - 100);
    let mine = summary(old, &[(1, LATE)]);
    assert!(conflicts(1, &mine, 2, &summary(old, &[(2, LATE)])));
    assert!(!conflicts(1, &mine, 2, &summary(young, &[(2, LATE)])));
    let related = summary(old, &[(1, LATE), (2, LATE)]);
    assert!(!conflicts(1, &mine, 2, &related));
}

#[test]
fn long_gone_common_peer_prevents_a_conflict_only_if_both_were_down() {
    let mine = summary(0, &[(1, LATE), (9, 1_000)]);
    let other = summary(0, &[(2, LATE), (9, 1_500)]);
    assert!(conflicts(1, &mine, 2, &other));
    let up_since = |summary: &HistorySummary, secs| HistorySummary { up: second(secs), ..summary.clone() };
    let (mine, other) = (up_since(&mine, LATE - 60), up_since(&other, LATE - 60));
    assert!(!conflicts(1, &mine, 2, &other));
    let later = summary(0, &[(2, LATE), (9, 1_000 + u64::from(HALF) / 4 + 1)]);
    let later = up_since(&later, LATE - 60);
    assert!(conflicts(1, &mine, 2, &later), "it went on, and may have deleted, after the other was down");
    // One side adopted the history of a member that kept running.
    assert!(conflicts(1, &mine, 2, &up_since(&other, 10)));
}

#[test]
fn summary_round_trips_through_the_wire_format() {
    let mine = HistorySummary { up: second(9), ..summary(7, &[(1, LATE), (2, 5)]) };
    assert_eq!(HistorySummary::from_message(MemberId(1), mine.message(MemberId(1))), Some(mine));
}

#[test]
fn match_advances_all_live_peers_but_no_dead_or_returned_ones() {
    let mut a = long_absence();
    let mut r = member_table(1, &[2, 3, 4]);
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
    let mut a = long_absence();
    let mut r = member_table(1, &[2, 3]);
    r.set_liveness(at(100).mono, MemberId(3), Liveness::Dead);
    a.handle_gone(at(100), MemberId(3), &r);
    a.handle_match(at(105), MemberId(3), second(102), &r);
    assert_eq!(a.last_synced(at(105), MemberId(3), &r), Some(second(102)));
    assert_eq!(a.summary(at(105), &r).table.get(&MemberId(3)), Some(&second(102)));
}

#[test]
fn sync_time_of_a_dead_peer_predates_its_silence() {
    let mut a = long_absence();
    let mut r = member_table(1, &[2, 3]);
    a.handle_match(at(1_000), MemberId(2), second(1_000), &r);
    r.set_liveness(at(1_000).mono, MemberId(3), Liveness::Dead);
    a.handle_gone(at(1_000), MemberId(3), &r);
    let lan = Config::lan().detector;
    let silence = (lan.patience * 2 + lan.beat_period * 2).as_secs();
    assert_eq!(a.last_synced(at(1_001), MemberId(3), &r), Some(second(1_000 - silence)));
}

#[test]
fn old_entries_need_a_recent_match_or_a_history_exchange() {
    let mut a = long_absence();
    let mut r = member_table(1, &[2]);
    assert!(a.may_exchange_old(at(10), MemberId(2), &r));
    assert!(a.may_exchange_old(at(u64::from(DAY / 8)), MemberId(2), &r));
    assert!(!a.may_exchange_old(at(u64::from(DAY / 8) + 1), MemberId(2), &r));
    r.merge(at(20), &member(3));
    a.handle_new_member(MemberId(3));
    assert!(!a.may_exchange_old(at(20), MemberId(3), &r));
    assert!(a.next_request(at(20), MemberId(3), &r).is_some());
    assert!(a.next_request(at(21), MemberId(3), &r).is_none(), "one at a time");
    let (verdict, answer) = a.handle_history(at(22), MemberId(3), summary(15, &[(3, 22)]), &r);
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
    let (mut a, mut b) = (long_absence(), long_absence());
    let (ra, rb) = (member_table(1, &[2]), member_table(2, &[1]));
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
    let mut a = LongAbsence::new(&Config::lan(), at(99_998));
    let mut r = member_table(1, &[]);
    for id in [2, 3] {
        r.merge(at(99_999), &member(id));
        a.handle_new_member(MemberId(id));
    }
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    assert!(
        a.accepts_old(at(99_999), MemberId(2), true, &r)
            && !a.accepts_old(at(99_999), MemberId(2), false, &r)
    );
    let source = summary(0, &[(2, 100_000), (3, 99_990), (7, 50_000)]);
    assert_eq!(a.handle_history(at(100_000), MemberId(2), source, &r).0, Reconciliation::Agree);
    assert!(a.may_exchange_old(at(100_001), MemberId(3), &r));
    assert_eq!(a.last_synced(at(100_001), MemberId(7), &r), Some(second(50_000)));
    assert_eq!(a.summary(at(100_001), &r).began, second(0));
    a.handle_joined();
    assert!(!a.accepts_old(at(300_000), MemberId(2), true, &r), "no longer by a page alone");
}

#[test]
fn pulling_member_exchanges_history_only_with_its_source() {
    let mut a = LongAbsence::new(&Config::lan(), at(LATE));
    let mut r = member_table(1, &[]);
    for id in [2, 3] {
        r.merge(at(LATE), &member(id));
        a.handle_new_member(MemberId(id));
    }
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    // Old entries have arrived, but the source's HISTORY has not. Member 3, from the other side of a
    // partition, must not be cleared against the empty history.
    a.handle_accepted(Stamp::at(Wall(START * 1_000)));
    let other = summary(0, &[(1, LATE), (3, LATE)]);
    let (verdict, answer) = a.handle_history(at(LATE), MemberId(3), other.clone(), &r);
    assert_eq!((verdict, answer), (Reconciliation::Later, None));
    assert!(!a.may_exchange_old(at(LATE), MemberId(3), &r));
    a.handle_joined();
    assert_eq!(
        a.history_partner(MemberId(3)),
        MemberId(2),
        "a short PULL is complete before its HISTORY comes"
    );
    let source = summary(0, &[(2, LATE), (3, 0), (4, LATE), (5, LATE)]);
    assert_eq!(a.handle_history(at(LATE), MemberId(2), source, &r).0, Reconciliation::Agree);
    assert_eq!(a.history_partner(MemberId(3)), MemberId(3));
    assert_ne!(a.handle_history(at(LATE + 5), MemberId(3), other, &r).0, Reconciliation::Agree);
}

#[test]
fn history_received_during_a_takeover_is_postponed_for_up_to_5_s() {
    let r = member_table(1, &[2, 3]);
    for (after, is_handled) in [(1, true), (6, false)] {
        let mut a = LongAbsence::new(&Config::lan(), at(LATE));
        a.handle_pull(at(LATE), MemberId(2), false, &r);
        a.handle_history(at(LATE), MemberId(3), summary(0, &[(3, LATE)]), &r);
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
    let (mut a, r) = (LongAbsence::new(&Config::lan(), at(LATE)), member_table(1, &[2, 3]));
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_history(at(LATE), MemberId(3), summary(0, &[(3, LATE)]), &r);
    a.handle_source(MemberId(3));
    assert!(a.take_postponed(at(LATE), &r).is_none());
}

#[test]
fn an_old_member_awaits_the_history_of_a_source_without_entries() {
    let (mut a, r) = (long_absence(), member_table(1, &[2, 3]));
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_joined();
    a.handle_no_entries(at(LATE), MemberId(2));
    assert_eq!(a.history_partner(MemberId(3)), MemberId(2));
}

#[test]
fn request_right_after_a_response_is_answered() {
    let (mut a, r) = (long_absence(), member_table(1, &[2]));
    assert!(a.next_request(at(1), MemberId(2), &r).is_some());
    let answers =
        [(); 2].map(|()| a.handle_history(at(1), MemberId(2), summary(0, &[(1, 1), (2, 1)]), &r).1.is_some());
    assert_eq!(answers, [false, true]);
}

/// The source has seen at most this member's empty history, which permits no exchange of old entries.
#[test]
fn second_history_of_the_source_is_answered_with_the_adopted_history() {
    for has_send_failed in [false, true] {
        let (mut a, r) = (LongAbsence::new(&Config::lan(), at(LATE)), member_table(1, &[2]));
        a.handle_pull(at(LATE), MemberId(2), false, &r);
        assert!(a.next_request(at(LATE), MemberId(2), &r).is_some());
        if has_send_failed {
            a.handle_send_failed(MemberId(2));
        }
        let began = [(); 2].map(|()| {
            let (_, answer) = a.handle_history(at(LATE), MemberId(2), summary(7, &[(2, LATE)]), &r);
            Some(HistorySummary::from_message(MemberId(1), answer?)?.began)
        });
        assert_eq!(began, [None, Some(second(7))], "send failed: {has_send_failed}");
    }
}

#[test]
fn takeover_finishes_without_history_if_the_source_is_gone_or_silent() {
    let r = member_table(1, &[2]);
    let pulled = || {
        let mut a = LongAbsence::new(&Config::lan(), at(LATE));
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
        let mut a = LongAbsence::new(&Config::lan(), at(LATE));
        a.handle_accepted(Stamp::at(Wall(START * 1_000)));
        a.restore(stored, &member_table(1, &[]));
        let r = member_table(1, &[2]);
        a.handle_new_member(MemberId(2));
        // Member 11 is this member's previous instance.
        a.handle_history(at(LATE), MemberId(2), summary(0, &[(2, LATE), (3, LATE), (11, LATE - 60)]), &r).0
    };
    let row = |id, secs| (MemberId(id), second(secs));
    assert_eq!(met(&[row(2, 100), row(11, 100)]), Reconciliation::Merge);
    assert_eq!(met(&[row(2, LATE - 100), row(11, LATE - 60)]), Reconciliation::Agree);
}

#[test]
fn entries_become_old_at_half_the_grace_period() {
    let a = long_absence();
    let now = at(LATE);
    let edge = Stamp::at(Wall((START + LATE - u64::from(HALF)) * 1_000 + 999));
    assert!(a.is_old(now, edge) && !a.is_old(now, Stamp::at(Wall(edge.wall().0 + 1))));
    assert!(edge <= a.newest_old_stamp(now) && Stamp::at(Wall(edge.wall().0 + 1)) > a.newest_old_stamp(now));
}

#[test]
fn disabled_check_allows_old_entries_with_any_peer() {
    let mut config = Config::lan();
    config.anti_entropy.long_absence_check = false;
    let mut a = LongAbsence::new(&config, at(0));
    let r = member_table(1, &[2]);
    a.handle_new_member(MemberId(2));
    assert!(
        a.may_exchange_old(at(1_000_000), MemberId(2), &r)
            && a.next_request(at(1), MemberId(2), &r).is_none()
    );
}

#[test]
fn takeover_adopts_the_sync_times_of_the_source() {
    let r = member_table(1, &[2, 3]);
    let mut a = LongAbsence::new(&Config::lan(), at(LATE));
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_history(at(LATE), MemberId(2), summary(0, &[(2, LATE), (3, 5_000)]), &r);
    a.handle_joined();
    let last_synced = |id| a.last_synced(at(LATE + 1), MemberId(id), &r);
    assert_eq!((last_synced(2), last_synced(3)), (Some(second(LATE)), Some(second(5_000))));
    let own = a.summary(at(LATE + 1), &r);
    assert_eq!((own.began, own.up), (second(0), second(0)), "its past is the source's");
}

#[test]
fn stalled_pull_stops_accepting_old_entries() {
    let mut a = long_absence();
    let r = member_table(1, &[2]);
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_accepted(Stamp::at(Wall((START + LATE - 100) * 1_000)));
    let other = summary(0, &[(2, LATE + u64::from(DAY)), (3, LATE + u64::from(DAY))]);
    let later = at(LATE + u64::from(DAY));
    assert!(a.accepts_old(at(LATE + u64::from(HALF) / 2), MemberId(2), true, &r));
    assert!(!a.accepts_old(later, MemberId(2), true, &r), "what it held has outlived its tombstones");
    assert_eq!(a.handle_history(later, MemberId(2), other, &r).0, Reconciliation::Merge);
}

#[test]
fn match_after_a_long_absence_advances_only_that_peer() {
    let mut a = long_absence();
    let r = member_table(1, &[2, 3]);
    a.handle_match(at(100), MemberId(2), second(97), &r);
    a.handle_match(at(LATE), MemberId(2), second(LATE - 3), &r);
    let last_synced = |id| a.last_synced(at(LATE), MemberId(id), &r);
    assert_eq!((last_synced(2), last_synced(3)), (Some(second(LATE - 3)), Some(second(97))));
}

#[test]
fn takeover_without_old_entries_discards_the_restored_table() {
    let r = member_table(1, &[2, 3]);
    let mut a = LongAbsence::new(&Config::lan(), at(LATE));
    a.restore(&[(MemberId(3), second(LATE - 20))], &r);
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    a.handle_history(at(LATE), MemberId(2), summary(0, &[(2, LATE), (3, 7_000)]), &r);
    assert_eq!(a.last_synced(at(LATE), MemberId(3), &r), Some(second(7_000)));
}

#[test]
fn history_is_old_after_half_the_grace_period_until_a_download() {
    let a = LongAbsence::new(&Config::lan(), at(100));
    assert!(!a.has_old_history(at(100 + u64::from(HALF))));
    assert!(
        a.has_old_history(at(101 + u64::from(HALF))),
        "it may have seen deletes that nobody holds any more"
    );
    let (mut a, r) = (a, member_table(1, &[2]));
    a.handle_pull(at(LATE), MemberId(2), false, &r);
    assert!(!a.has_old_history(at(LATE + 1)), "a download begins anew");
}

/// A simple reference model of a [`HistorySummary`]. `synced` is indexed by member ID.
#[derive(Clone, Copy)]
struct Side {
    id: usize,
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
        Side { id, began: oldest.min(up), up, synced }
    }

    fn summary(&self) -> HistorySummary {
        let table = (1..7).filter_map(|id| Some((id as u64, self.synced[id]?))).collect::<Vec<_>>();
        HistorySummary { up: second(self.up), ..summary(self.began, &table) }
    }
}

/// Returns which case of `summary::conflict` applies: 0 to 2 are conflicts.
fn decide(a: &Side, b: &Side) -> usize {
    let half = u64::from(HALF);
    let is_recent = |t: Option<u64>| t.is_some_and(|t| t + half >= LATE);
    let known_to_both = || (1..7).filter_map(|id| Some((a.synced[id]?, b.synced[id]?)));
    let are_old = a.began + half < LATE && b.began + half < LATE;
    let share_recent_peer = (1..7).any(|id| is_recent(a.synced[id]) && is_recent(b.synced[id]));
    let were_down_together = is_recent(Some(a.up))
        && is_recent(Some(b.up))
        && known_to_both().all(|(x, y)| x.abs_diff(y) <= half / 4);
    if known_to_both().any(|(x, y)| x.abs_diff(y) > half) {
        0
    } else if are_old && known_to_both().next().is_none() {
        1
    } else if are_old && !share_recent_peer && !were_down_together {
        2
    } else {
        3
    }
}

#[test]
fn compare_matches_the_reference_model_for_every_row() {
    let (mut rng, mut rows) = (Rng::from_number(1), [0; 4]);
    for _ in 0..50_000 {
        let a = 1 + rng.below(6);
        let b = 1 + (a + rng.below(5)) % 6;
        let (a, b) = (Side::draw(&mut rng, a), Side::draw(&mut rng, b));
        let row = decide(&a, &b);
        let (mine, theirs) = (a.summary(), b.summary());
        let found = conflicts(a.id as u64, &mine, b.id as u64, &theirs);
        assert_eq!(found, row < 3, "row {row} of {mine:?} and {theirs:?}");
        rows[row] += 1;
    }
    assert!(rows.iter().all(|&count| count > 50), "each row: {rows:?}");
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
