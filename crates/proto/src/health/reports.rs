//! Connectivity problems that other processes have reported, and dead members that have no replacement.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::replaced::replaced_members;
use super::{live_peers, scan_interval};
use crate::shared::member::{Liveness, MemberId};
use crate::shared::member_table::MemberTable;
use crate::tables::Recent;
use crate::time::{Mono, Now};

/// Maximum number of stored connectivity reports of each kind. A full table evicts its oldest report.
const REPORTS_MAX: usize = 64;

/// How long a report of a connectivity problem stays valid. Its sender repeats it every 30 s while the
/// problem lasts.
const REPORT_TTL: Duration = Duration::from_secs(90);

/// Maximum dead members that a health report names.
const LOST_MEMBERS_MAX: usize = 64;

/// A dead member that has no replacement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lost {
    pub id: MemberId,
    pub name: Arc<str>,
    pub address: SocketAddr,
    /// Time since this member learned of the death.
    pub lasting: Duration,
}

/// The current connectivity problems and lost members. `HealthSignals` documents the fields of the same
/// names.
pub struct Findings {
    pub lost: Vec<Lost>,
    pub no_stream: Vec<Arc<str>>,
    pub no_datagram: Vec<(Arc<str>, SocketAddr)>,
    pub refused_as_full: Vec<(Option<Arc<str>>, SocketAddr)>,
}

/// The addresses and names of the live members.
#[derive(Default)]
struct LiveAddresses {
    addresses: BTreeSet<SocketAddr>,
    names: BTreeSet<Arc<str>>,
}

impl LiveAddresses {
    fn of(member_table: &MemberTable) -> LiveAddresses {
        LiveAddresses {
            addresses: member_table.live_profiles().map(|p| p.address).collect(),
            names: member_table.live_profiles().map(|p| Arc::clone(&p.name)).collect(),
        }
    }

    /// Whether a live member has this address or this name.
    fn has(&self, address: &SocketAddr, name: &Arc<str>) -> bool {
        self.addresses.contains(address) || self.names.contains(name)
    }
}

/// Connectivity problems that other processes have recently reported to this member.
pub struct Reports {
    /// Members that cannot open a stream to this one.
    no_stream: Recent<MemberId>,
    /// The names of processes whose streams arrive here, but whose datagrams do not.
    no_datagram: Recent<SocketAddr, Arc<str>>,
    /// Joins that failed because the cluster had reached `limits.membersMax`, by address. The value is the
    /// name of a process that this member rejected, or `None` for a seed that rejected this member.
    full: Recent<SocketAddr, Option<Arc<str>>>,
    lost: Mutex<LostCache>,
}

/// The result of [`find_lost`], which reads the whole member table. Health is checked every second, and a dead
/// member stays in the table for a day.
#[derive(Default)]
struct LostCache {
    /// This member's ID and the table's change counter when `members` was computed.
    version: Option<(MemberId, u64)>,
    next_scan_at: Mono,
    members: Vec<(MemberId, Mono)>,
}

impl Default for Reports {
    fn default() -> Reports {
        Reports {
            no_stream: Recent::new(REPORTS_MAX, REPORT_TTL),
            no_datagram: Recent::new(REPORTS_MAX, REPORT_TTL),
            full: Recent::new(REPORTS_MAX, REPORT_TTL),
            lost: Mutex::default(),
        }
    }
}

impl Reports {
    /// Records that `from` cannot open a stream to this member.
    pub fn record_no_stream(&mut self, now: Mono, from: MemberId) {
        self.no_stream.insert(now, from, ());
    }

    /// Drops the report of a member that has opened a stream to this one, or is gone.
    pub fn forget_no_stream(&mut self, id: MemberId) {
        self.no_stream.remove(&id);
    }

    /// Drops the report about an address from which a member has joined or returned.
    pub fn forget_no_datagram(&mut self, address: SocketAddr) {
        self.no_datagram.remove(&address);
    }

    /// Records that the datagrams of a process do not arrive here.
    pub fn record_no_datagram(&mut self, now: Mono, address: SocketAddr, name: Arc<str>) {
        self.no_datagram.insert(now, address, name);
    }

    /// Records a join that failed because the cluster is full. `name` is the process that this member
    /// rejected, or `None` if the seed at `address` rejected this member.
    pub fn record_refused_as_full(&mut self, now: Mono, address: SocketAddr, name: Option<Arc<str>>) {
        self.full.insert(now, address, name);
    }

    pub(super) fn was_refused_as_full(&self, now: Mono, address: &SocketAddr) -> bool {
        self.full.iter(now).any(|(at, _)| at == address)
    }

    /// Returns the current connectivity problems, except those of processes that have joined since.
    /// `is_unjoinable` selects addresses that cannot join for another reason, so that they are not reported
    /// as losing datagrams.
    pub fn findings(
        &self,
        now: Now,
        member_table: &MemberTable,
        is_unjoinable: impl Fn(&SocketAddr) -> bool,
    ) -> Findings {
        let live = self.live_addresses(member_table);
        let name_of = |id: MemberId| member_table.profile(id).map(|profile| profile.name.clone());
        Findings {
            lost: self.lost_members(now, member_table),
            no_stream: self.no_stream.iter(now.mono).filter_map(|(id, ())| name_of(*id)).collect(),
            no_datagram: (self.no_datagram.iter(now.mono))
                .filter(|(address, name)| !is_unjoinable(address) && !live.has(address, name))
                .map(|(address, name)| (name.clone(), *address))
                .collect(),
            refused_as_full: (self.full.iter(now.mono))
                .filter(|(address, name)| match name {
                    Some(name) => !live.has(address, name),
                    None => live_peers(member_table) == 0,
                })
                .map(|(address, name)| (name.clone(), *address))
                .collect(),
        }
    }

    /// Collects the addresses and names of the live members. Skips the work if there is no report to compare
    /// them with.
    fn live_addresses(&self, member_table: &MemberTable) -> LiveAddresses {
        let has_no_reports =
            self.no_datagram.iter(Mono(0)).next().is_none() && self.full.iter(Mono(0)).next().is_none();
        if has_no_reports { LiveAddresses::default() } else { LiveAddresses::of(member_table) }
    }

    fn lost_members(&self, now: Now, member_table: &MemberTable) -> Vec<Lost> {
        let mut cache = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
        let version = Some((member_table.my_id(), member_table.changes()));
        if cache.version != version && now.mono >= cache.next_scan_at {
            let next_scan_at = now.mono + scan_interval(member_table);
            *cache = LostCache { version, next_scan_at, members: find_lost(now, member_table) };
        }
        let lost = cache.members.iter().filter_map(|(id, since)| {
            let profile = member_table.profile(*id).filter(|_| !member_table.is_live(*id))?;
            Some(Lost {
                id: *id,
                name: Arc::clone(&profile.name),
                address: profile.address,
                lasting: now.mono.since(*since),
            })
        });
        lost.collect()
    }

    /// The name, length and limit of each table.
    pub(super) fn tables(&self) -> [(&'static str, usize, usize); 3] {
        [
            self.no_stream.size("reports of streams"),
            self.no_datagram.size("reports of datagrams"),
            self.full.size("refusals of newcomers"),
        ]
    }
}

/// The dead members without a replacement, most recent first, each with the time of its death.
fn find_lost(now: Now, member_table: &MemberTable) -> Vec<(MemberId, Mono)> {
    if member_table.dead() == 0 {
        return Vec::new();
    }
    let replaced = replaced_members(now, member_table);
    let mut vacant: BTreeSet<SocketAddr> =
        member_table.dead_ids().filter_map(|id| Some(member_table.profile(id)?.address)).collect();
    for profile in member_table.live_profiles() {
        vacant.remove(&profile.address);
    }
    let is_lost = |id| {
        member_table.liveness(id) == Some(Liveness::Dead)
            && !replaced.contains(&id)
            && member_table.profile(id).is_some_and(|profile| vacant.contains(&profile.address))
    };
    member_table.gone().filter(|(id, _)| is_lost(*id)).take(LOST_MEMBERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::member::{Generation, Incarnation, Member, Profile, Tags};
    use crate::shared::record::RecordHasher;

    fn member(id: u16) -> Member {
        let (name, address) = (Arc::from(format!("m{id}")), SocketAddr::from(([127, 0, 0, 1], id)));
        let (id, generation) = (MemberId(id.into()), Generation(1));
        let profile = Arc::new(Profile { name, generation, id, revision: 0, address, tags: Tags::new() });
        Member { profile, incarnation: Incarnation(0), liveness: Liveness::Alive }
    }

    #[test]
    fn lost_members_are_searched_again_only_after_the_member_table_changes() {
        let now = Now { mono: Mono(0), wall: crate::time::Wall(1_700_000_000_000) };
        let mut member_table =
            MemberTable::new(RecordHasher::new("test"), member(1), 7, 16, Duration::from_secs(60));
        let add_dead = |member_table: &mut MemberTable, id| {
            member_table.merge(now, &member(id));
            member_table.set_liveness(now.mono, MemberId(id.into()), Liveness::Dead);
        };
        add_dead(&mut member_table, 2);
        let reports = Reports::default();
        let count = |member_table: &MemberTable| reports.findings(now, member_table, |_| false).lost.len();
        assert_eq!(count(&member_table), 1);
        // Another search would restore the list.
        reports.lost.lock().unwrap().members.clear();
        assert_eq!(count(&member_table), 0);
        add_dead(&mut member_table, 3);
        assert_eq!(count(&member_table), 2);
    }
}
