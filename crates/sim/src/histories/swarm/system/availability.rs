//! Checks that each feature works again in time when the guarantees promise it, and that `health()` names a
//! cause while it does not.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::time::Mono;

use super::health::{Code, Health};
use crate::histories::Figures;

/// A feature works again within this time. If faults keep it unavailable for longer, a problem is reported.
pub const RECOVERS_WITHIN: Duration = Duration::from_secs(60);
/// A member without room pauses its repair for up to this long (`S12`).
const REPAIR_PAUSE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Feature {
    /// The member gets a free lock.
    Lock,
    /// An update of this key resolves.
    Update(usize),
    /// The member gets the writes and deletes that other members have.
    State,
    /// The same for the keys that it holds, for which it needs no room.
    HeldKeys,
    /// The member receives broadcasts.
    Messages,
}

impl Feature {
    pub const ALL: [Feature; 6] = [
        Feature::Lock,
        Feature::Update(0),
        Feature::Update(1),
        Feature::State,
        Feature::HeldKeys,
        Feature::Messages,
    ];

    fn guarantee(self) -> &'static str {
        match self {
            Feature::Lock => "lock availability",
            Feature::Update(_) => "availability of updates",
            Feature::State => "repair",
            Feature::HeldKeys => "repair of held keys",
            Feature::Messages => "broadcast",
        }
    }

    /// Whether this problem tells an operator why the feature is unavailable.
    fn is_explained_by(self, code: Code) -> bool {
        match code {
            Code::NotReady | Code::Isolated | Code::SeedSilent | Code::StateIncomplete => true,
            Code::MemberUnreachable | Code::Overload => true,
            Code::NoLockQuorum => matches!(self, Feature::Lock | Feature::Update(_)),
            Code::UpdatesWaiting | Code::UpdateValueMissing | Code::WritesRefused => {
                matches!(self, Feature::Update(_))
            }
            Code::StoreFull => self != Feature::Lock,
            Code::MemberDead | Code::StateBehind | Code::StateDiffers => self == Feature::State,
            Code::StoreFilling | Code::QuorumAtRisk | Code::LockGroupsMerged | Code::Other => false,
        }
    }
}

#[derive(Clone, Copy)]
struct Status {
    /// When the feature last worked, or when the application began or resumed to use it.
    worked_at: Mono,
    promised_since: Option<Mono>,
    is_reported: bool,
}

#[derive(Default)]
pub struct Availability {
    statuses: BTreeMap<(usize, Feature), Status>,
    /// When each feature last worked on the current process of each host.
    successes: BTreeMap<(usize, Feature), Mono>,
    /// When each host last had no room.
    full_at: BTreeMap<usize, Mono>,
    pub figures: Figures,
}

impl Availability {
    pub fn record_success(&mut self, host: usize, feature: Feature, at: Mono) {
        self.successes.insert((host, feature), at);
        if let Some(status) = self.statuses.get_mut(&(host, feature)).filter(|status| at > status.worked_at) {
            (status.worked_at, status.is_reported) = (at, false);
        }
    }

    pub fn has_worked_since(&self, host: usize, feature: Feature, since: Mono) -> bool {
        self.successes.get(&(host, feature)).is_some_and(|at| *at > since)
    }

    pub fn record_full(&mut self, host: usize, now: Mono) {
        self.full_at.insert(host, now);
    }

    /// Stops the clocks of a host whose application does not run.
    pub fn suspend(&mut self, host: usize) {
        self.statuses.retain(|(of, _), _| *of != host);
    }

    /// Checks one feature of a running application. `witnesses` are the members whose problems can explain a
    /// failure.
    ///
    /// # Errors
    /// The violated guarantee.
    pub fn check(
        &mut self,
        now: Mono,
        (host, feature): (usize, Feature),
        is_promised: bool,
        health: &Health,
        witnesses: &[usize],
    ) -> Result<(), String> {
        let new = Status { worked_at: now, promised_since: None, is_reported: false };
        let status = self.statuses.entry((host, feature)).or_insert(new);
        status.promised_since = is_promised.then(|| status.promised_since.unwrap_or(now));
        let (guarantee, worked_at) = (feature.guarantee(), status.worked_at);
        let describe = || format!("{feature:?} on host {host} at {now:?}, last at {worked_at:?}; {health}");
        if let Some(since) = status.promised_since.map(|since| since.max(worked_at)) {
            let was_full = self.full_at.get(&host).is_some_and(|at| *at + REPAIR_PAUSE >= since);
            let is_repair = matches!(feature, Feature::State | Feature::HeldKeys);
            let bound = if was_full && is_repair { RECOVERS_WITHIN + REPAIR_PAUSE } else { RECOVERS_WITHIN };
            if now.since(since) > bound {
                return Err(format!(
                    "{guarantee}: no recovery within {bound:?} of the last fault that hinders it: {}",
                    describe()
                ));
            }
        }
        // Problems of message streams come from the runtime, and `State` covers the held keys.
        if now.since(worked_at) <= RECOVERS_WITHIN || matches!(feature, Feature::Messages | Feature::HeldKeys)
        {
            return Ok(());
        }
        let mut reported = witnesses.iter().flat_map(|witness| health.recent(*witness, now));
        // An update waits for every live member, and a lock for the coordinator.
        let waits_for_overloaded = feature != Feature::State && health.is_any_overloaded();
        if !waits_for_overloaded && !reported.any(|code| feature.is_explained_by(code)) {
            return Err(format!(
                "{guarantee}: silent failure, as health() names no cause of it: {}",
                describe()
            ));
        }
        if !std::mem::replace(&mut status.is_reported, true) {
            self.figures.count("long outages that health() explained", 1);
        }
        Ok(())
    }
}
