//! Decides whether an operator may recover a lost quorum, and what the recovery gives up (`L24`).
//!
//! The *initiator* polls all reachable members for a [`QuorumReport`]. It has no timers: the operator's call
//! repeats [`Recovery::step`], so an abandoned call leaves nothing running.
//!
//! A report has room for a limited number of lost processes, voters first. A preview on a member that joined
//! after a larger loss can therefore omit non-voters, and warns of that.

mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_locks::types::{Term, key_of};

use crate::shared::member::MemberId;
use crate::shared::wire::{ForcedTerm, LostProcess, QuorumReport};
use crate::time::Mono;

/// Minimum time between two requests to one member.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a report counts, from when it was requested.
const REPORT_TTL: Duration = Duration::from_secs(3);
/// Maximum requests per step, so that the reports fit in the socket's buffer.
pub const REQUESTS_PER_STEP_MAX: usize = 64;
/// How long lost processes and seeds have to answer. A join request needs two round trips.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long another call can finish an interrupted announcement.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

/// One call of an operator.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryCall {
    /// When the call began. Earlier reports do not count.
    pub since: Mono,
    /// The ID of the plan that the operator has confirmed; `None` for a preview.
    pub confirmed: Option<u64>,
}

/// What a recovery gives up.
#[derive(Clone, PartialEq, Debug)]
pub struct RecoveryPlan {
    /// A checksum of what is given up, and of the terms that are replaced.
    pub id: u64,
    /// The missing voters first.
    pub lost: Vec<LostProcess>,
    /// The number of members that continue.
    pub members: usize,
    /// The peers whose reports had no room for all their lost processes.
    pub truncated: Vec<MemberId>,
}

/// How far a [`RecoveryCall`] has got.
#[derive(Clone, PartialEq, Debug)]
pub enum RecoveryStatus {
    /// These members have not reported yet, or reach other members than the initiator does. Empty while
    /// the lost processes have time to answer.
    Polling(Vec<MemberId>),
    /// The reachable members have a quorum, or can bootstrap one.
    NotNeeded,
    /// The operator has not confirmed this plan.
    Unconfirmed(RecoveryPlan),
    /// The forced term has begun, and these members have not acknowledged it yet.
    Announcing(Vec<MemberId>),
    Recovered(RecoveryPlan),
}

/// What to do after a step.
#[derive(PartialEq, Debug)]
pub enum RecoveryAction {
    /// Request a report from these members, which must first adopt the `forced` term.
    Poll { to: Vec<MemberId>, forced: Option<ForcedTerm> },
    /// Force a term, and pass it to [`Recovery::record_forced`].
    Force { plan: RecoveryPlan, known: Vec<Term>, base: u64, candidates: Vec<MemberId> },
}

#[cfg_attr(feature = "explore", derive(Clone))]
struct Forced {
    at: Mono,
    plan: RecoveryPlan,
    term: Term,
    view: u64,
    is_announced: bool,
}

impl Forced {
    /// Whether an earlier call has left the announcement unfinished, and `call` can finish it among the members of `view`.
    fn is_interrupted(&self, now: Mono, call: RecoveryCall, view: u64) -> bool {
        if self.is_announced || self.view != view {
            return false;
        }
        self.at < call.since && now < self.at + RESUME_TIMEOUT
    }
}

/// A confirmed call's check that the lost processes do not answer. After a partition has healed, they stay
/// listed as dead for a while.
#[cfg_attr(feature = "explore", derive(Clone))]
struct Probe {
    started: Mono,
    until: Mono,
    ping_at: Mono,
    /// The processes that were polled or pinged, and whether each has sent anything since.
    has_answered: BTreeMap<MemberId, bool>,
}

/// The initiator's state. Its tables have at most one row for each peer or lost process.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct Recovery {
    polled_at: BTreeMap<MemberId, Mono>,
    /// Each report with the time of its request.
    reports: BTreeMap<MemberId, (Mono, QuorumReport)>,
    forced: Option<Forced>,
    probe: Option<Probe>,
    pings: Option<Vec<SocketAddr>>,
}

/// A checksum of a set of members. Their IDs are random, so a sum is enough.
pub fn checksum(ids: impl IntoIterator<Item = MemberId>) -> u64 {
    ids.into_iter().fold(0x9e37_79b9_7f4a_7c15, |sum, id| sum.wrapping_add(id.0))
}

impl Recovery {
    pub fn handle_report(&mut self, from: MemberId, asked: Mono, report: QuorumReport) {
        let was_requested = self.polled_at.get(&from).is_some_and(|at| asked <= *at);
        if was_requested && self.reports.get(&from).is_none_or(|(known, _)| *known <= asked) {
            self.reports.insert(from, (asked, report));
        }
    }

    /// Records a datagram from any process.
    pub fn handle_sender(&mut self, id: MemberId) {
        if let Some(has_answered) = self.probe.as_mut().and_then(|probe| probe.has_answered.get_mut(&id)) {
            *has_answered = true;
        }
    }

    /// The addresses to ping after a step. Unless it is `None`, the seeds must be contacted too.
    pub fn take_pings(&mut self) -> Option<Vec<SocketAddr>> {
        self.pings.take()
    }

    /// Whether no peer has answered the call, although they have had time to.
    pub fn is_unanswered(&self, now: Mono, call: RecoveryCall) -> bool {
        now >= call.since + REPORT_TTL && self.reports.values().all(|(asked, _)| *asked < call.since)
    }

    fn forced_by(&self, call: RecoveryCall) -> Option<&Forced> {
        self.forced.as_ref().filter(|f| f.at >= call.since && call.confirmed == Some(f.plan.id))
    }

    pub fn record_forced(&mut self, at: Mono, plan: RecoveryPlan, term: Term, view: u64) {
        self.polled_at.clear();
        self.probe = None;
        self.forced = Some(Forced { at, plan, term, view, is_announced: false });
    }

    /// Advances a call. `own` is the report of the initiator `me`, which reaches `peers` and waits for the
    /// `missing` seeds and storage directories.
    pub fn step(
        &mut self,
        now: Mono,
        call: RecoveryCall,
        (me, own): (MemberId, &QuorumReport),
        peers: &BTreeSet<MemberId>,
        missing: &[String],
    ) -> (RecoveryStatus, Option<RecoveryAction>) {
        self.polled_at.retain(|id, _| peers.contains(id));
        self.reports.retain(|id, _| peers.contains(id));
        if let Some(forced) = self.forced.as_mut().filter(|forced| forced.is_interrupted(now, call, own.view))
        {
            if call.confirmed != Some(forced.plan.id) {
                return (RecoveryStatus::Unconfirmed(forced.plan.clone()), None);
            }
            forced.at = now;
        }
        if let Some(forced) = self.forced_by(call) {
            let has_followed = |(asked, report): &(Mono, QuorumReport)| {
                *asked > forced.at && report.term.as_ref().is_some_and(|t| t.number >= forced.term.number)
            };
            let awaited = self.peers_without(peers, has_followed);
            if awaited.is_empty() {
                let plan = forced.plan.clone();
                self.forced = self.forced.take().map(|forced| Forced { is_announced: true, ..forced });
                return (RecoveryStatus::Recovered(plan), None);
            }
            let forced = Some(ForcedTerm { term: forced.term.clone(), view: forced.view });
            let to = self.take_due(now, awaited.iter().copied());
            return (RecoveryStatus::Announcing(awaited), Some(RecoveryAction::Poll { to, forced }));
        }
        let is_fresh = |asked: Mono| asked >= call.since && now < asked + REPORT_TTL;
        let fresh = self.reports.iter().filter(|(_, (asked, _))| is_fresh(*asked));
        let reports: Reports<'_> = fresh.map(|(id, (_, report))| (*id, report)).chain([(me, own)]).collect();
        let known = newest_terms(&reports);
        let plan = plan(&reports, &known, missing);
        // The probe runs during the poll, so that an isolated member does not wait for one after the other.
        let mut probing = None;
        if call.confirmed.is_some() {
            self.probe.take_if(|probe| probe.started < call.since);
            let probe = self.probe.get_or_insert_with(|| Probe::new(now));
            self.pings = probe.step(now, peers, &plan.lost);
            probing = probe.awaited(now, &plan.lost);
        }
        // A peer with another view may reach a quorum that the initiator does not.
        let awaited =
            self.peers_without(peers, |(asked, report)| is_fresh(*asked) && report.view == own.view);
        if !awaited.is_empty() {
            let to = self.take_due(now, peers.iter().copied());
            return (RecoveryStatus::Polling(awaited), Some(RecoveryAction::Poll { to, forced: None }));
        }
        if !needs_recovery(&reports, &known, &plan) {
            return (RecoveryStatus::NotNeeded, None);
        }
        if call.confirmed != Some(plan.id) {
            return (RecoveryStatus::Unconfirmed(plan), None);
        }
        if let Some(answered) = probing {
            let to = self.take_due(now, peers.iter().copied());
            return (RecoveryStatus::Polling(answered), Some(RecoveryAction::Poll { to, forced: None }));
        }
        debug_assert_eq!(reports.len(), peers.len() + 1, "a forced term needs the tokens of every member");
        let base = reports.values().map(|report| report.token_floor).max().unwrap_or(0);
        let candidates = eligible_voters(&reports).map(|(id, _)| id).filter(|id| *id != me).collect();
        let status = RecoveryStatus::Announcing(peers.iter().copied().collect());
        (status, Some(RecoveryAction::Force { plan, known, base, candidates }))
    }

    fn peers_without(
        &self,
        peers: &BTreeSet<MemberId>,
        counts: impl Fn(&(Mono, QuorumReport)) -> bool,
    ) -> Vec<MemberId> {
        peers.iter().copied().filter(|id| !self.reports.get(id).is_some_and(&counts)).collect()
    }

    /// Chooses the peers to poll now, the least recently polled first.
    fn take_due(&mut self, now: Mono, peers: impl Iterator<Item = MemberId>) -> Vec<MemberId> {
        let is_due = |id: &MemberId| self.polled_at.get(id).is_none_or(|at| now >= *at + RETRY_INTERVAL);
        let mut due: Vec<MemberId> = peers.filter(is_due).collect();
        due.sort_by_key(|id| self.polled_at.get(id).copied());
        due.truncate(REQUESTS_PER_STEP_MAX);
        self.polled_at.extend(due.iter().map(|id| (*id, now)));
        due
    }
}

impl Probe {
    fn new(now: Mono) -> Probe {
        Probe { started: now, until: now + PROBE_TIMEOUT, ping_at: now, has_answered: BTreeMap::new() }
    }

    /// Returns the addresses to ping, if a round is due.
    fn step(
        &mut self,
        now: Mono,
        peers: &BTreeSet<MemberId>,
        lost: &[LostProcess],
    ) -> Option<Vec<SocketAddr>> {
        if lost.iter().any(|process| !self.has_answered.contains_key(&process.id)) {
            (self.until, self.ping_at) = (now + PROBE_TIMEOUT, now);
        }
        for id in lost.iter().map(|process| process.id).chain(peers.iter().copied()) {
            self.has_answered.entry(id).or_default();
        }
        if now < self.ping_at {
            return None;
        }
        self.ping_at = now + RETRY_INTERVAL;
        let records = lost.iter().filter_map(|process| process.record.as_ref());
        Some(records.map(|record| record.address).take(REQUESTS_PER_STEP_MAX).collect())
    }

    /// The lost processes that have answered. `None` once the time is up and none has.
    fn awaited(&self, now: Mono, lost: &[LostProcess]) -> Option<Vec<MemberId>> {
        let ids = lost.iter().map(|process| process.id);
        let answered: Vec<MemberId> = ids.filter(|id| self.has_answered.get(id) == Some(&true)).collect();
        (now < self.until || !answered.is_empty()).then_some(answered)
    }
}

type Reports<'a> = BTreeMap<MemberId, &'a QuorumReport>;

/// The newest term of each group.
fn newest_terms(reports: &Reports<'_>) -> Vec<Term> {
    let mut terms: Vec<&Term> = reports.values().filter_map(|report| report.term.as_ref()).collect();
    terms.sort_by_key(|term| (term.group, std::cmp::Reverse(term.number)));
    terms.dedup_by_key(|term| term.group);
    terms.into_iter().cloned().collect()
}

fn has_quorum(term: &Term, reports: &Reports<'_>) -> bool {
    let votes = |report: &&QuorumReport| {
        !report.is_blocked && report.term.as_ref().is_none_or(|known| known.group == term.group)
    };
    term.is_quorum(&BTreeSet::new(), |id| reports.get(&id).is_some_and(votes))
}

/// The members that may vote in a forced term: the synced ones, or all if none is synced.
fn eligible_voters<'a>(reports: &'a Reports<'_>) -> impl Iterator<Item = (MemberId, &'a QuorumReport)> {
    let is_any_synced = reports.values().any(|report| report.is_synced);
    reports
        .iter()
        .filter(move |(_, report)| report.is_synced == is_any_synced)
        .map(|(id, report)| (*id, *report))
}

/// Whether the members that sent `reports` can get a quorum only from an operator.
fn needs_recovery(reports: &Reports<'_>, known: &[Term], plan: &RecoveryPlan) -> bool {
    // A new cluster that has all its seeds is about to bootstrap.
    let is_new = known.is_empty() && plan.lost.is_empty();
    if is_new && reports.values().all(|report| !report.lacks_seeds) {
        return false;
    }
    if known.iter().any(|term| has_quorum(term, reports)) {
        return false;
    }
    !eligible_voters(reports).all(|(_, report)| report.can_bootstrap)
}

/// Merges the reports, because a member has no record of processes that were lost before it joined.
fn plan(reports: &Reports<'_>, known: &[Term], missing: &[String]) -> RecoveryPlan {
    let mut lost: BTreeMap<MemberId, LostProcess> = BTreeMap::new();
    for process in reports.values().flat_map(|report| &report.lost) {
        let merged = lost.entry(process.id).or_insert_with(|| process.clone());
        merged.is_voter |= process.is_voter;
        merged.has_exited |= process.has_exited;
        merged.record = merged.record.take().or_else(|| process.record.clone());
    }
    // Without lost processes, only the live members tell one cluster or side of a partition from another.
    let ids =
        if lost.is_empty() { checksum(reports.keys().copied()) } else { checksum(lost.keys().copied()) };
    // Skip the seeds that are listed as processes, so that members with different seeds agree on the ID.
    let listed: BTreeSet<SocketAddr> =
        lost.values().filter_map(|p| Some(p.record.as_ref()?.address)).collect();
    let unlisted =
        missing.iter().filter(|name| !name.parse::<SocketAddr>().is_ok_and(|at| listed.contains(&at)));
    let terms = known.iter().map(|term| format!("{} {}", term.group, term.number));
    let id = terms
        .chain(unlisted.cloned())
        .fold(ids, |sum, text| sum.wrapping_add(key_of(text.as_bytes()) as u64));
    let truncated = reports.iter().filter(|(_, report)| report.is_truncated).map(|(id, _)| *id).collect();
    let mut lost: Vec<LostProcess> = lost.into_values().collect();
    lost.sort_by_key(|process| (!process.is_voter, process.record.as_ref().map(|r| r.name.clone())));
    RecoveryPlan { id, lost, members: reports.len(), truncated }
}
