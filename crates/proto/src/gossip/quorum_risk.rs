//! Finds a zone or host whose loss would leave the lock voters without a quorum.

use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::Voting;
use hearsay_locks::types::Presence;

use super::Gossip;
use super::placement::{Host, voting_of, zone_of};
use crate::health::scan_interval;
use crate::shared::member::Profile;
use crate::time::{Mono, Now};

/// How long a [`QuorumRisk`] must last before it is reported. Brief risks are normal while members start or
/// are replaced.
const QUORUM_RISK_REPORT_DELAY: Duration = Duration::from_secs(10);

/// A zone or host whose loss would leave the remaining voters without a quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuorumRisk {
    /// Describes the zone or host and its voters, for the user.
    pub detail: String,
    /// The number of live voters in that zone or host.
    pub voters_there: usize,
    /// The total number of voters.
    pub voters: usize,
}

/// The result of the last search for a risk.
#[derive(Default)]
pub(super) struct RiskScan {
    /// The current risk, and when it was first seen.
    risk: Option<(QuorumRisk, Mono)>,
    next_scan_at: Mono,
}

impl Gossip {
    /// A zone or host whose loss would make locks unavailable, once that risk has lasted for
    /// [`QUORUM_RISK_REPORT_DELAY`]. Call it every few seconds.
    pub fn quorum_risk(&mut self, now: Now) -> Option<QuorumRisk> {
        if now.mono >= self.risk_scan.next_scan_at {
            let since = self.risk_scan.risk.as_ref().map_or(now.mono, |(_, since)| *since);
            let risk = self.zone_at_risk().or_else(|| self.host_at_risk()).map(|risk| (risk, since));
            self.risk_scan = RiskScan { risk, next_scan_at: now.mono + scan_interval(&self.member_table) };
        }
        let (risk, since) = self.risk_scan.risk.as_ref()?;
        (*since + QUORUM_RISK_REPORT_DELAY <= now.mono).then(|| risk.clone())
    }

    fn zone_at_risk(&self) -> Option<QuorumRisk> {
        self.domain_at_risk(zone_of, |zone| format!("the zone {zone:?}"))
    }

    fn host_at_risk(&self) -> Option<QuorumRisk> {
        let me = self.member_table.me();
        let host_of = |profile: &Profile| {
            Some(match Host::of(profile) {
                Host::Address(address) if address.is_loopback() => Host::of(&me.profile),
                host => host,
            })
        };
        self.domain_at_risk(host_of, |host| format!("the host {}", host.label()))
    }

    /// Finds a zone or machine whose loss would leave the lock voters without a quorum, while live members
    /// elsewhere would still need locks.
    fn domain_at_risk<'a, D: PartialEq>(
        &'a self,
        domain_of: impl Fn(&'a Profile) -> Option<D>,
        label: impl Fn(&D) -> String,
    ) -> Option<QuorumRisk> {
        let state = self.locks_state().filter(|state| state.can_decide)?;
        let live = state.voters.iter().filter(|voter| voter.presence == Presence::Alive);
        let live: Vec<&Profile> =
            live.filter_map(|voter| self.member_table.profile(voter.id)).map(Arc::as_ref).collect();
        let mut domains: Vec<D> = live.iter().filter_map(|profile| domain_of(profile)).collect();
        domains.dedup();
        domains.into_iter().find_map(|domain| {
            let is_there = |profile: &&'a Profile| domain_of(profile).as_ref() == Some(&domain);
            let (there, rest): (Vec<&Profile>, Vec<&Profile>) = live.iter().copied().partition(is_there);
            let is_elsewhere = |profile| {
                voting_of(profile) != Voting::Declines
                    && domain_of(profile).is_some_and(|other| other != domain)
            };
            if state.is_quorum(|id| rest.iter().any(|profile| profile.id == id))
                || !self.member_table.live_profiles().any(is_elsewhere)
            {
                return None;
            }
            let mut names: Vec<&str> = there.iter().map(|profile| &*profile.name).collect();
            names.sort_unstable();
            let detail = format!("{} ({})", label(&domain), names.join(", "));
            Some(QuorumRisk { detail, voters_there: there.len(), voters: state.voters.len() })
        })
    }
}
