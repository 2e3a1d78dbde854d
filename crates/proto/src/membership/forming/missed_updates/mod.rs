//! Protects the updates that this member may have missed while the voters change (`U13`).
//!
//! Until it has caught up, this member is *stale*, and the locks try to keep stale members from forming a quorum
//! (`L27`). Where they cannot, updates also need a quorum of the voters from the absence, or a current voter that is
//! not stale. If those have exited, and no directory can be awaited, this member reports a possible loss.

mod absence;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_locks::types::Term;

use self::absence::Absence;
use crate::shared::member::{Incarnation, MemberId};
use crate::shared::moment::Moment;
use crate::shared::roster::Roster;
use crate::time::{Mono, Now, Second};

/// How long `health()` reports a loss.
const REPORT_TTL: Duration = Duration::from_secs(3_600);

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct MissedUpdates {
    pending: Option<Box<Pending>>,
    /// Follows the voters' directories after an absence, whereas `pending` follows their processes.
    saved_absence: Option<Absence>,
    /// The snapshot in which this member must match a voter before it becomes one (`U8`).
    votes_from: Option<Moment>,
    /// Since when voters that could continue without this member have been suspect or dead.
    cut_off_since: Option<Mono>,
    /// The newest incarnation of this member that a peer has suspected, and when this member first heard of that.
    suspected: Option<(Incarnation, Mono)>,
    /// Whether this member is copying a stale peer. That becomes an absence once it is synced and knows the voters.
    has_stale_source: bool,
    has_seen_update: bool,
    lost_at: Option<Mono>,
    /// The change counter of the member table at the last check.
    checked_changes: u64,
}

#[cfg_attr(feature = "explore", derive(Clone))]
struct Pending {
    absence: Absence,
    /// Whether `absence` has a replaced or inherited term, whose quorums need not have the updates.
    has_later_term: bool,
    /// The voters of later terms whose last datagram said that they are synced and not stale.
    /// The value is false for one that lacks entries for another reason, so that a match with it proves nothing.
    vouchers: BTreeMap<MemberId, bool>,
    /// False if directories can be awaited instead, or if the loss is known already.
    reports_loss: bool,
    /// Whether the missed updates were on members that respond, at the last check.
    is_reachable: bool,
    /// The unreachable voters that updates wait for.
    awaited: Vec<MemberId>,
    /// When `awaited` was last empty.
    unblocked_at: Mono,
    /// The last snapshot that has led to a comparison with the voters.
    compared: Second,
}

impl Pending {
    fn is_later_voter(&self, id: MemberId, term: &Term) -> bool {
        let earlier = &self.absence.term;
        self.has_later_term && earlier.voters.contains(&id)
            || term.group == earlier.group && term != earlier && term.voters.contains(&id)
    }
}

impl MissedUpdates {
    /// Records that the voters of `term` may have confirmed updates without this member, up to now.
    pub(super) fn record_absence(&mut self, now: Now, term: &Term, reports_loss: bool) {
        let pending = self.pending.get_or_insert_with(|| {
            Box::new(Pending {
                absence: Absence::new(now, term),
                has_later_term: false,
                vouchers: BTreeMap::new(),
                reports_loss,
                is_reachable: true,
                awaited: Vec::new(),
                unblocked_at: now.mono,
                compared: Second(0),
            })
        });
        pending.absence.extend(now);
        pending.reports_loss |= reports_loss;
    }

    /// Records whether voters that could continue without this member are unreachable. Returns for how long they
    /// had been until now.
    fn track_cut_off(&mut self, now: Mono, is_cut_off: bool) -> Option<Duration> {
        let before = self.cut_off_since;
        self.cut_off_since = is_cut_off.then(|| before.unwrap_or(now));
        before.map(|since| now.since(since))
    }

    /// Records a peer's suspicion of this member. Returns for how long that suspicion has been known.
    fn track_suspicion(&mut self, now: Mono, incarnation: Incarnation) -> Duration {
        self.suspected.take_if(|(known, _)| *known < incarnation);
        now.since(self.suspected.get_or_insert((incarnation, now)).1)
    }

    /// Whether this member may accept an invitation to vote (`U8`).
    pub fn may_vote(&self) -> bool {
        self.votes_from.is_none()
    }

    fn record_absence_from_saved_voters(&mut self, now: Now, term: &Term) {
        self.saved_absence.get_or_insert_with(|| Absence::new(now, term)).extend(now);
    }

    /// Whether this member would have to wait for the directories of the saved voters if those exited now.
    pub(super) fn may_need_directories(&self) -> bool {
        self.saved_absence.is_some()
    }

    /// Once only directories may have the missed updates, returns the voters that an operator has given up.
    pub(super) fn take_need_for_directories(&mut self, roster: &Roster) -> Option<Vec<MemberId>> {
        self.saved_absence.take_if(|absence| !absence.is_covered(roster)).map(|absence| absence.given_up)
    }

    /// While this member may need directories: the time since its return, and the voters that it has yet to match.
    pub(super) fn check_saved_voters(
        &mut self,
        now: Mono,
        roster: &Roster,
    ) -> Option<(Duration, Vec<MemberId>)> {
        self.saved_absence.take_if(|absence| absence.is_over(roster));
        self.saved_absence.as_ref().map(|absence| (absence.age(now), absence.unmerged(roster)))
    }

    /// Whether this member may have missed updates that no reachable member has.
    pub(super) fn blocks_updates(&self, roster: &Roster) -> bool {
        self.awaited().is_some()
            || self.saved_absence.as_ref().is_some_and(|absence| !absence.is_covered(roster))
    }

    pub fn record_stale_source(&mut self) {
        self.has_stale_source = true;
    }

    /// Starts the catch-up of a synced member that has copied a stale peer.
    pub fn inherit_absence(&mut self, now: Now, term: &Term, roster: &Roster) {
        if !std::mem::take(&mut self.has_stale_source) {
            return;
        }
        let is_voter = term.voters.contains(&roster.my_id());
        if is_voter && self.pending.is_none() {
            // An unsynced member gets a vote only as a last resort, so an up-to-date voter is unlikely to exist.
            self.lost_at = Some(now.mono);
        }
        self.record_absence(now, term, true);
        if let Some(pending) = &mut self.pending {
            // The peer's absence may have begun in an earlier term.
            pending.has_later_term |= !is_voter;
        }
    }

    /// Whether this member may have missed updates.
    pub fn is_stale(&self) -> bool {
        self.pending.is_some() || self.has_stale_source
    }

    /// Whether this member's own updates must wait for a voter that is not stale. A stale voter answers as soon as
    /// it reaches the members that have the updates, but this member cannot tell whether its round includes them.
    pub fn needs_voucher(&self, roster: &Roster) -> bool {
        self.pending.as_ref().is_some_and(|pending| {
            pending.has_later_term && !pending.vouchers.keys().any(|id| roster.is_alive(*id))
        })
    }

    /// The time since this member returned or copied a stale peer; `None` once it has caught up.
    pub fn stale_for(&self, now: Mono) -> Option<Duration> {
        self.pending.as_ref().map(|pending| pending.absence.age(now))
    }

    /// Whether this member knows that the cluster uses updates.
    pub fn has_seen_update(&self) -> bool {
        self.has_seen_update
    }

    pub fn record_update(&mut self) {
        self.has_seen_update = true;
    }

    /// Records whether a peer says that it has all updates. Before the `term` changes, a quorum is better evidence,
    /// because the peer may not have noticed its own absence.
    pub fn record_sender(&mut self, id: MemberId, is_up_to_date: bool, is_partial: bool, term: &Term) {
        let Some(pending) = &mut self.pending else { return };
        if is_up_to_date && pending.is_later_voter(id, term) {
            pending.vouchers.insert(id, !is_partial);
        } else {
            pending.vouchers.remove(&id);
        }
    }

    pub(super) fn record_match(&mut self, now: Now, peer: MemberId, settled: Second) {
        if let Some(absence) = &mut self.saved_absence {
            absence.record_match(now, peer, settled);
        }
        self.pending.take_if(|pending| {
            pending.vouchers.get(&peer) == Some(&true) && pending.absence.precedes(now, settled)
        });
        if let Some(pending) = self.pending.as_mut().filter(|pending| !pending.has_later_term) {
            pending.absence.record_match(now, peer, settled);
        }
    }

    /// The voters to compare entries with, after a match with any peer in the snapshot `settled`. Asking earlier
    /// would make the voters repair every returning member of a large cluster.
    pub fn take_comparisons(&mut self, now: Now, settled: Second, roster: &Roster) -> Vec<MemberId> {
        let is_due = |pending: &Pending| {
            pending.is_reachable && settled != pending.compared && pending.absence.precedes(now, settled)
        };
        let Some(pending) = self.pending.as_mut().filter(|pending| is_due(pending)) else {
            return Vec::new();
        };
        pending.compared = settled;
        let voucher =
            pending.vouchers.iter().find(|(id, is_complete)| **is_complete && roster.is_alive(**id));
        voucher.map_or_else(|| pending.absence.unmerged(roster), |(id, _)| vec![*id])
    }

    /// Records that an operator has removed the member `id`, and so knows of the loss.
    pub(super) fn record_removal(&mut self, id: MemberId, is_saved: bool) {
        if let Some(absence) =
            self.saved_absence.as_mut().filter(|absence| is_saved && !absence.given_up.contains(&id))
        {
            absence.given_up.push(id);
        }
        if let Some(pending) = &mut self.pending {
            pending.reports_loss &= !pending.absence.term.voters.contains(&id);
        }
    }

    pub(super) fn give_up_all(&mut self) {
        (self.pending, self.has_stale_source) = (None, false);
    }

    /// Whether the member table has changed since the last call.
    pub fn take_roster_change(&mut self, roster: &Roster) -> bool {
        std::mem::replace(&mut self.checked_changes, roster.changes()) != roster.changes()
    }

    /// Checks whether updates can run in the current `term`, and whether the missed updates may be lost.
    /// `may_return` is whether a member that is not live may still be running.
    pub fn check(
        &mut self,
        now: Mono,
        term: Option<&Term>,
        roster: &Roster,
        may_return: impl Fn(MemberId) -> bool,
    ) {
        let me = roster.my_id();
        self.pending.take_if(|pending| pending.absence.is_over(roster));
        let Some(pending) = self.pending.as_deref_mut() else { return };
        let absence = &mut pending.absence;
        let term = &term.unwrap_or(&absence.term).clone();
        let is_same_group = term.group == absence.term.group;
        // A non-voter does not wait for replaced voters. If a current voter is stale, that voter blocks updates.
        let still_votes = |id| term.voters.contains(&id);
        if is_same_group && !still_votes(me) && !absence.is_covered_by(|id| id == me || still_votes(id)) {
            absence.replace_term(term);
            pending.has_later_term = true;
        }
        pending.vouchers.retain(|id, _| still_votes(*id) || absence.term.voters.contains(id));
        // A suspect does not count, because a round that this member answers now may finish after its death.
        pending.is_reachable = absence.is_covered_by(|id| roster.is_alive(id))
            || pending.vouchers.keys().any(|id| roster.is_alive(*id));
        let is_exposed = !pending.is_reachable && absence.term != *term;
        let is_awaited = |id: &MemberId| {
            is_exposed && !roster.is_alive(*id) && (roster.is_live(*id) || is_same_group && may_return(*id))
        };
        pending.awaited = absence.outstanding(roster).filter(is_awaited).collect();
        if pending.awaited.is_empty() {
            pending.unblocked_at = now;
        }
        let is_lost = is_exposed
            && pending.awaited.is_empty()
            && term.is_quorum(&BTreeSet::new(), |id| roster.is_live(id));
        if is_lost && std::mem::take(&mut pending.reports_loss) {
            self.lost_at = Some(now);
        }
        // The remaining voters are too few to be sure, but any of them may still have the updates, even a stale one.
        pending.is_reachable |= is_lost;
        pending.has_later_term &= !is_lost;
        if is_lost && absence.unmerged(roster).is_empty() {
            self.pending = None;
        }
    }

    /// The unreachable voters that updates wait for, and since when. A cluster without updates waits for nobody.
    pub fn awaited(&self) -> Option<(&[MemberId], Mono)> {
        let pending = self.pending.as_ref().filter(|_| self.has_seen_update)?;
        (!pending.awaited.is_empty()).then_some((&pending.awaited, pending.unblocked_at))
    }

    /// The time since the last possible loss; `None` after an hour.
    pub fn lost_ago(&self, now: Mono) -> Option<Duration> {
        self.lost_at.map(|at| now.since(at)).filter(|ago| *ago < REPORT_TTL)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::shared::member::{Generation, Incarnation, Liveness, Member, Profile, Tags};
    use crate::shared::record::RecordHasher;
    use crate::time::Wall;

    const RETURN: Now = Now { mono: Mono(0), wall: Wall(100_000) };
    const LATER: Second = Second(101);

    fn term(voters: &[u64]) -> Term {
        let voters: Vec<MemberId> = voters.iter().copied().map(MemberId).collect();
        Term { group: 1, number: 1, coordinator: voters[0], voters, base: 1, merged_into: None }
    }

    /// A member that was absent from the voters 1 to 3.
    fn returned() -> MissedUpdates {
        let mut catch_up = MissedUpdates::default();
        catch_up.record_absence(RETURN, &term(&[1, 2, 3]), true);
        catch_up
    }

    /// The member table of the first of the `alive` members.
    fn roster(alive: &[u64]) -> Roster {
        let member = |id: u64| {
            let profile = Arc::new(Profile {
                name: format!("m{id}").into(),
                generation: Generation(1),
                id: MemberId(id),
                revision: 0,
                address: ([10, 0, 0, id as u8], 7946).into(),
                tags: Tags::new(),
            });
            Member { profile, incarnation: Incarnation(0), liveness: Liveness::Alive }
        };
        let mut roster = Roster::new(RecordHasher::new("test"), member(alive[0]), 7, 64, REPORT_TTL);
        alive[1..].iter().for_each(|id| _ = roster.merge(RETURN, &member(*id)));
        roster
    }

    /// Runs a check on the first of the `alive` members, and returns whom it waits for. Only member 1 has exited.
    fn check(catch_up: &mut MissedUpdates, secs: u64, voters: &[u64], alive: &[u64]) -> Vec<u64> {
        let roster = roster(alive);
        catch_up.check(Mono(0) + Duration::from_secs(secs), Some(&term(voters)), &roster, |id| id.0 != 1);
        catch_up.awaited().map_or(Vec::new(), |(ids, _)| ids.iter().map(|id| id.0).collect())
    }

    #[test]
    fn a_cluster_without_updates_waits_for_nobody() {
        let mut catch_up = returned();
        assert!(check(&mut catch_up, 1, &[2, 3], &[2]).is_empty());
        catch_up.record_update();
        assert_eq!(check(&mut catch_up, 1, &[2, 3], &[2]), [3]);
    }

    #[test]
    fn a_copy_of_a_stale_member_awaits_a_voucher_or_reports_a_possible_loss() {
        for (voters, is_voter) in [(&[2][..], false), (&[4], true), (&[2, 4], true)] {
            let (mut catch_up, roster) = (MissedUpdates::default(), roster(&[4, 2]));
            catch_up.record_stale_source();
            catch_up.inherit_absence(RETURN, &term(voters), &roster);
            assert_eq!((catch_up.needs_voucher(&roster), catch_up.lost_at.is_some()), (!is_voter, is_voter));
        }
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_prolong_the_absence() {
        let now = Now { mono: Mono(0) + Duration::from_secs(5), wall: Wall(25_000) };
        for (settled, is_stale) in [(20, true), (21, false)] {
            let mut catch_up = returned();
            catch_up.record_match(now, MemberId(3), Second(settled));
            check(&mut catch_up, 5, &[1, 2, 3], &[2, 3]);
            assert_eq!(catch_up.is_stale(), is_stale);
        }
    }

    #[test]
    fn a_non_voter_does_not_catch_up_from_a_stale_coordinator() {
        let mut catch_up = returned();
        catch_up.record_update();
        for (voters, awaited) in [(&[2, 3][..], &[3][..]), (&[2], &[])] {
            check(&mut catch_up, 1, voters, &[4, 2, 3]);
            catch_up.record_sender(MemberId(2), false, false, &term(voters));
            catch_up.record_match(RETURN, MemberId(2), LATER);
            assert_eq!(check(&mut catch_up, 2, voters, &[4, 2]), awaited);
            assert!(catch_up.is_stale());
        }
    }

    #[test]
    fn only_a_complete_voter_stands_in_for_the_earlier_voters() {
        for (is_up_to_date, is_partial) in [(false, false), (true, true), (true, false)] {
            let (mut catch_up, voters) = (returned(), [2, 4, 5]);
            catch_up.record_update();
            catch_up.record_sender(MemberId(4), is_up_to_date, is_partial, &term(&voters));
            assert_eq!(check(&mut catch_up, 1, &voters, &voters).is_empty(), is_up_to_date);
            catch_up.record_match(RETURN, MemberId(4), LATER);
            assert_eq!(check(&mut catch_up, 2, &voters, &[2, 5]).is_empty(), is_up_to_date && !is_partial);
            assert_eq!(catch_up.lost_at, None);
        }
    }
}
