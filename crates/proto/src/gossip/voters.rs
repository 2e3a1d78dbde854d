//! Lists the lock voters for the user.

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::types::Presence;

use super::Gossip;
use super::placement::{Host, zone_of};
use crate::shared::member::MemberId;

/// A lock voter, as this member sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voter {
    pub id: MemberId,
    /// `None` if this member has no record of the voter. The address and the host are then `None` too.
    pub name: Option<Arc<str>>,
    pub address: Option<SocketAddr>,
    pub zone: Option<String>,
    /// Identifies the voter's machine: its host hash, or else its IP address.
    pub host: Option<String>,
    pub is_coordinator: bool,
    pub presence: Presence,
}

impl Gossip {
    /// The current lock voters as far as this member knows: the coordinator first, then the others by name.
    /// Empty before the first lock.
    pub fn voters(&self) -> Vec<Voter> {
        let Some(state) = self.locks_state() else { return Vec::new() };
        let describe = |voter: &hearsay_locks::VoterState| {
            let profile = self.member_table.profile(voter.id);
            let record = self.forming.record_of(voter.id);
            Voter {
                id: voter.id,
                name: self.name_of(voter.id).or(record.as_ref().map(|record| record.name.clone())),
                address: profile.map(|p| p.address).or(record.map(|record| record.address)),
                zone: profile.and_then(|p| zone_of(p)).map(str::to_owned),
                host: profile.map(|p| Host::of(p).label()),
                is_coordinator: voter.id == state.coordinator,
                presence: voter.presence,
            }
        };
        let mut voters: Vec<Voter> = state.voters.iter().map(describe).collect();
        voters.sort_by(|a, b| (!a.is_coordinator, &a.name).cmp(&(!b.is_coordinator, &b.name)));
        voters
    }
}
