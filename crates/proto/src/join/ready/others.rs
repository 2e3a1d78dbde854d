//! What a member that is not ready knows of the others. Only one that is ready can vouch for the state. If none is, they are all new, and
//! each has to compare its entries with those of all others (`J1`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::sources::Sources;
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::Mono;

/// In a larger cluster in which nobody is ready, equality with so many members suffices.
const EQUAL_MAX: usize = 64;
/// So many sessions count as equal roots, which may never come while keys change all the time. One does not, because a newer version may
/// follow its end (`S5`).
const SESSIONS: u8 = 5;
/// So many members are compared with at a time.
const COMPARED_MAX: usize = 16;
/// Time between two comparisons with the same member: at first, if the bandwidth allows it, and once this member has waited for [`FAST_COMPARE_TTL`].
const COMPARE_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
const FAST_COMPARE_TTL: Duration = Duration::from_secs(2);
/// Bytes of the answer to a comparison, with all headers.
const ANSWER_BYTES: usize = 64;
/// If nobody is ready, equality with one member suffices once no other one has differed for this long. The rest may be out of reach for good.
const NO_DIFFERENCE_DELAY: Duration = Duration::from_secs(8);
/// It does after this time in any case, because a difference may stay for good as well.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Others {
    pub(super) sources: Sources,
    /// Whether one of the dead `sources` may still be running.
    pub(super) awaits: bool,
    /// Whether each member has said that it is ready.
    ready: BTreeMap<MemberId, bool>,
    /// How many sessions with each member have ended since it last said the opposite.
    sessions: BTreeMap<MemberId, u8>,
    /// Members whose entries have equalled those of this one, or were pulled, while they were not ready.
    equal: BTreeSet<MemberId>,
    /// Whether the entries have equalled those of any such member, as of whatever second.
    pub(super) has_matched: bool,
    /// Since when this member is among others.
    since: Option<Mono>,
    /// When a comparison last found a difference.
    pub(super) differed_at: Mono,
    /// When a member with more state last may have been running.
    blocked_at: Mono,
    compare_at: Mono,
    /// When something may have changed that [`Others::suffice`] looks at.
    pub(super) check_at: Mono,
}

impl Others {
    pub(super) fn record(&mut self, id: MemberId, is_ready: bool) {
        if self.ready.insert(id, is_ready) != Some(is_ready) {
            self.sessions.remove(&id);
        }
    }

    pub(super) fn is_ready(&self, id: MemberId) -> bool {
        self.ready.get(&id) != Some(&false)
    }

    /// A session with this member has ended. Returns whether that counts as equal roots.
    pub(super) fn record_session(&mut self, id: MemberId) -> bool {
        (self.check_at, self.compare_at) = (Mono(0), Mono(0));
        let sessions = self.sessions.entry(id).or_default();
        *sessions = sessions.saturating_add(1);
        *sessions >= SESSIONS
    }

    /// The entries equal those of a member that is not ready. `is_present`: as of the start of this member or later.
    pub(super) fn record_equal(&mut self, id: MemberId, is_present: bool) {
        self.has_matched = true;
        if is_present && self.equal.insert(id) {
            self.check_at = Mono(0);
        }
    }

    /// Whether a member with the whole state is or was in the cluster, so that equal entries with an unsynced one say little.
    pub(super) fn knows_source(&self) -> bool {
        self.awaits || self.sources.had_synced
    }

    fn ready_ones<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = MemberId> + 'a {
        self.ready.iter().filter(|(id, is_ready)| **is_ready && roster.is_living(**id)).map(|(id, _)| *id)
    }

    /// Whether nobody is ready, and this member has all that the others have. `has_met`: no member is left to be found at its seeds.
    pub(super) fn suffice(&mut self, now: Mono, has_met: bool, roster: &Roster) -> bool {
        let since = self.blocked_at.max(*self.since.get_or_insert(now));
        self.ready.retain(|id, _| roster.is_living(*id));
        self.sessions.retain(|id, _| roster.is_living(*id));
        self.equal.retain(|id| roster.is_living(*id));
        if self.awaits || now < self.sources.awaited_until || self.ready_ones(roster).next().is_some() {
            // The others may copy more, so their entries are compared again once no synced member is left.
            self.equal.clear();
            self.blocked_at = now;
            return false;
        }
        let has_all = has_met && self.equal.len() >= roster.living().saturating_sub(1).min(EQUAL_MAX);
        let has_waited =
            (since.max(self.differed_at) + NO_DIFFERENCE_DELAY).min(since + READY_TIMEOUT) <= now;
        has_all || self.has_matched && has_waited && self.sources.are_all_unsynced(roster)
    }

    /// The members with which to compare the entries now: one that is ready, or else those that were not equal yet. `answer_rate`: the
    /// bytes a second with which a member may answer all others.
    pub(super) fn take_due(
        &mut self,
        now: Mono,
        answer_rate: f64,
        roster: &Roster,
        rng: &mut Rng,
    ) -> Vec<MemberId> {
        let is_due = self.compare_at <= now;
        if is_due {
            let is_soon = self.since.is_none_or(|since| now < since + FAST_COMPARE_TTL);
            let affordable = Duration::from_secs_f64((roster.living() * ANSWER_BYTES) as f64 / answer_rate);
            self.compare_at = now
                + if is_soon {
                    affordable.clamp(COMPARE_INTERVAL.0, COMPARE_INTERVAL.1)
                } else {
                    COMPARE_INTERVAL.1
                };
        }
        self.check_at = self.compare_at;
        let ready: Vec<MemberId> = self.ready_ones(roster).collect();
        match ready.get(rng.below(ready.len())) {
            _ if !is_due => Vec::new(),
            Some(id) => vec![*id],
            None => roster.pick(rng, COMPARED_MAX, |id| !self.equal.contains(&id)),
        }
    }
}
