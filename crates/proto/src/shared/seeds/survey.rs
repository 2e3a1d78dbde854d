//! Matches the seeds and the saved peers with the live members (`J11`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::{SeedAddress, Seeds};
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;

/// Returns a function that finds the live peer at an address.
fn peer_finder(member_table: &MemberTable) -> impl Fn(&SeedAddress) -> Option<MemberId> + '_ {
    let by_address = std::cell::LazyCell::new(|| {
        let peers = member_table.live_profiles().filter(|profile| profile.id != member_table.my_id());
        peers.map(|profile| (profile.address, profile.id)).collect::<BTreeMap<_, _>>()
    });
    move |target| {
        target
            .answered_by
            .filter(|id| member_table.is_live(*id))
            .or_else(|| by_address.get(&target.address).copied())
    }
}

/// What the member table and DNS show about one seed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sighting<'a> {
    /// The address of the worker whose port this member shares.
    PortOwner(SocketAddr),
    Member(SocketAddr),
    /// An address without a live member.
    Unoccupied(SocketAddr),
    /// A name for which DNS has no address.
    Unlisted(&'a str),
    /// A name whose lookup failed.
    Unresolved(&'a str),
}

impl Seeds {
    /// Lists the seeds other than this member.
    ///
    /// A member counts once, however many addresses lead to it. For the same reason, only IPv4 counts if a
    /// name has both IPv4 and IPv6 addresses.
    pub fn survey(&self, member_table: &MemberTable) -> Vec<Sighting<'_>> {
        let (me, peer_at) = (member_table.me().address(), peer_finder(member_table));
        let mut peers: BTreeMap<SocketAddr, Option<MemberId>> = BTreeMap::new();
        for host in &self.hosts {
            let has_ipv4 = host.targets.iter().any(|t| t.address.is_ipv4());
            let counted = host.targets.iter().filter(|t| t.address.is_ipv4() || !has_ipv4);
            for target in counted.filter(|t| !self.is_mine(me, t)) {
                let peer = peers.entry(target.address).or_default();
                *peer = peer.or_else(|| peer_at(target));
            }
        }
        let mut seen = BTreeSet::new();
        let addresses = peers.into_iter().filter_map(|(address, peer)| match peer {
            Some(id) if self.is_port_owner(id, member_table) => Some(Sighting::PortOwner(address)),
            Some(id) => seen.insert(id).then_some(Sighting::Member(address)),
            None => Some(Sighting::Unoccupied(address)),
        });
        let names = self.hosts.iter().filter(|host| host.unresolved).map(|host| {
            if host.vacant { Sighting::Unlisted(&host.name) } else { Sighting::Unresolved(&host.name) }
        });
        addresses.chain(names).collect()
    }

    /// The seed addresses that led back to this member.
    pub fn looped(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.hosts.iter().flat_map(|host| &host.targets).filter(|t| t.loops).map(|t| t.address)
    }

    /// The seed addresses at which a member with another IP address has responded.
    pub fn forwarded<'a>(&'a self, member_table: &'a MemberTable) -> impl Iterator<Item = SocketAddr> + 'a {
        let is_forwarded = |t: &&SeedAddress| {
            t.answered_by
                .and_then(|id| member_table.profile(id))
                .is_some_and(|peer| peer.address.ip() != t.address.ip())
        };
        self.hosts.iter().flat_map(|host| &host.targets).filter(is_forwarded).map(|t| t.address)
    }

    /// The live peers at seed addresses.
    pub fn live_seeds(&self, member_table: &MemberTable) -> BTreeSet<MemberId> {
        self.hosts.iter().flat_map(|host| &host.targets).filter_map(peer_finder(member_table)).collect()
    }

    /// Whether the member `id` owns this member's configured port. An owner that has restarted may have
    /// contacted this member first, and is then known only by its address.
    fn is_port_owner(&self, id: MemberId, member_table: &MemberTable) -> bool {
        let port =
            self.port_owner.map(|owner| SocketAddr::new(member_table.me().address().ip(), owner.port()));
        Some(id) == self.port_owner_id
            || member_table.profile(id).is_some_and(|peer| Some(peer.address) == port)
    }

    /// Whether a seed or a saved peer has responded or is live, other than the owner of this member's port.
    ///
    /// A saved peer that kept running on this machine does not count either, because it may be a worker that
    /// is waiting for the same seeds. If it has the state, this member becomes synced by copying that.
    pub fn has_found_peer(&self, member_table: &MemberTable) -> bool {
        let (me, peer_at) = (member_table.me().address(), peer_finder(member_table));
        self.other_addresses(me).any(|target| {
            let sibling = target.saved_peer.filter(|_| target.address.ip() == me.ip()).map(|(id, _)| id);
            let found = target.answered_by.or_else(|| peer_at(target));
            found.is_some_and(|id| Some(id) != sibling && !self.is_port_owner(id, member_table))
        })
    }

    /// For each saved peer, the live member that has replaced it. Empty if a saved peer is still running,
    /// because the cluster has then not restarted. Peers on this machine are left out unless `includes_local`,
    /// and so are the peers that had `left`.
    pub fn successors(
        &self,
        member_table: &MemberTable,
        includes_local: bool,
        left: &BTreeSet<MemberId>,
    ) -> Vec<Option<MemberId>> {
        let me = member_table.me();
        let hash = |name: &str| member_table.hasher().key_hash(name.as_bytes());
        let saved: Vec<_> = self.remembered.iter().filter_map(|t| Some((t.address, t.saved_peer?))).collect();
        if saved.is_empty() || saved.iter().any(|(_, (id, _))| member_table.is_live(*id)) {
            return Vec::new();
        }
        let peers = member_table.live_profiles().filter(|profile| profile.id != me.id());
        let mut unmatched: BTreeMap<u64, _> = peers.map(|profile| (hash(&profile.name), profile)).collect();
        let awaited = saved
            .iter()
            .filter(|(at, (id, _))| !left.contains(id) && (includes_local || at.ip() != me.address().ip()));
        let named: Vec<_> = awaited.map(|(at, (_, name))| (*at, unmatched.remove(name))).collect();
        // Workers that share a port get new names and ports at each start, so only their IP address is known.
        let seeds = self.live_seeds(member_table);
        let mut take_at = |at: SocketAddr| {
            let is_worker = |id| !seeds.contains(&id) || self.is_port_owner(id, member_table);
            let (&name, _) = unmatched
                .iter()
                .find(|(_, p)| p.address == at || p.address.ip() == at.ip() && is_worker(p.id))?;
            unmatched.remove(&name)
        };
        named.into_iter().map(|(at, peer)| Some(peer.or_else(|| take_at(at))?.id)).collect()
    }
}
