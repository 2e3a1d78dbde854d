//! Tracks seed addresses: which are this member's own, when each was last tried, and which do not respond
//! (`J1`, `J4`, `J6`).

mod absence;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::Backoff;

use crate::rng::Rng;
use crate::shared::config::{Seed, SeedError};
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::time::Mono;
pub use survey::Sighting;

/// Maximum addresses across all seeds. Further ones are ignored.
const SEED_ADDRESSES_MAX: usize = 256;
/// Maximum number of saved peer addresses that are tried after a restart. If more were saved, a random sample
/// is kept.
const SAVED_PEERS_MAX: usize = 1_024;
/// Backoff between reports of the same seed's failure.
const REPORT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(3_600));

/// A seed that has answered a join request with a CHALLENGE counts as failed unless it admits this member
/// within this many join timeouts.
const JOIN_TIMEOUTS_AFTER_CHALLENGE: u32 = 3;

const NO_ANSWER: &str = "no answer";
const NO_ADDRESS: &str = "DNS has no address for this name";
const UNREACHABLE: &str = "advertised address unreachable";

/// The address of a seed, or of a peer that was saved to disk before this member restarted.
#[cfg_attr(feature = "explore", derive(Clone))]
struct SeedAddress {
    address: SocketAddr,
    /// Number of join requests (HELLO) sent to this address since it last admitted this member.
    tries: u32,
    /// Whether this address has answered a join request with a CHALLENGE, but has not admitted this member
    /// since.
    challenged: bool,
    /// The member that responded at this address. It may advertise a different one.
    answered_by: Option<MemberId>,
    /// The ID and name hash of the peer that had this address before this member restarted. `None` for a
    /// seed.
    saved_peer: Option<(MemberId, u64)>,
    /// Whether a HELLO to this address came back to this member, for example through a load balancer. Other
    /// members may share the address.
    loops: bool,
}

impl SeedAddress {
    fn new(address: SocketAddr) -> SeedAddress {
        SeedAddress {
            address,
            tries: 0,
            challenged: false,
            answered_by: None,
            saved_peer: None,
            loops: false,
        }
    }
}

/// Backoff state for reporting one seed's failures.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
struct FailureReport {
    report_at: Mono,
    /// Number of reports since the seed last responded.
    count: u32,
}

/// A seed as the user configured it, with its resolved addresses.
#[cfg_attr(feature = "explore", derive(Clone))]
struct SeedHost {
    name: String,
    unresolved: bool,
    /// The lookup error, or empty if the seed resolved.
    error: SeedError,
    /// Whether DNS reported that the name has no address. A failed lookup does not count, because members may
    /// still be running there.
    vacant: bool,
    targets: Vec<SeedAddress>,
    /// The seed's last known addresses, while its name fails to resolve. Otherwise empty.
    former: Vec<SocketAddr>,
    /// When the seed's response timeout started: the time of the first HELLO since it last admitted this
    /// member or timed out.
    tried_at: Option<Mono>,
}

impl SeedHost {
    fn is_challenged(&self) -> bool {
        self.targets.iter().any(|t| t.challenged)
    }

    /// When this seed counts as failed unless it admits this member. A seed that has sent a CHALLENGE is
    /// evidently running, and gets more time.
    fn fails_at(&self, timeout: Duration) -> Option<Mono> {
        let factor = if self.is_challenged() { JOIN_TIMEOUTS_AFTER_CHALLENGE } else { 1 };
        self.tried_at.map(|at| at + timeout * factor)
    }
}

/// The name of a failed seed, and the error.
pub type SeedFailure = (String, SeedError);

/// All addresses at which other members may be found.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct Seeds {
    hosts: Vec<SeedHost>,
    /// Peer addresses that were saved to disk before this member restarted. Their failures are not reported,
    /// because the user did not configure them. Also has the address in `port_owner`.
    remembered: Vec<SeedAddress>,
    /// Total addresses passed to [`Seeds::remember`], for reservoir sampling.
    remembered_so_far: usize,
    /// The address of the worker that owns this member's configured port (`J10`).
    port_owner: Option<SocketAddr>,
    /// The member that last responded at `port_owner`.
    port_owner_id: Option<MemberId>,
    /// Seed addresses that turned out to be this member's own.
    own: BTreeSet<SocketAddr>,
    /// When a HELLO was last sent to each address. Several seeds may share an address.
    hello_sent_at: BTreeMap<SocketAddr, Mono>,
    failure_reports: BTreeMap<String, FailureReport>,
    /// The addresses of unanswered pings, by sequence number. `None` until a seed responds from another address.
    alias_pings: Option<BTreeMap<u32, SocketAddr>>,
    /// Whether the first lookup is still running. Until it finishes, this member cannot conclude that it is alone.
    is_pending: bool,
    /// Whether this member has been in its own seed list, or has had no seeds.
    lists_me: bool,
    search_since: Mono,
    unlisted_since: Option<Mono>,
    /// See [`Seeds::have_peers_left`].
    have_peers_left: bool,
    /// See [`Seeds::may_have_had_leave`].
    has_seen_leave: bool,
    has_met_older_peer: bool,
    is_minority_reported: bool,
}

impl Seeds {
    /// Whether the first lookup of the seeds is still running.
    pub fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Sets [`Seeds::is_pending`], and returns its previous value.
    pub fn set_pending(&mut self, is_pending: bool) -> bool {
        std::mem::replace(&mut self.is_pending, is_pending)
    }

    /// Whether all seeds have been resolved.
    pub fn are_resolved(&self) -> bool {
        !self.is_pending && !self.has_unresolved()
    }

    /// Whether this member is a seed, or has none. Only then may it found a cluster alone (`J1`).
    pub fn lists_me(&self) -> bool {
        self.lists_me
    }

    /// Records that this member is one of its own seeds. Restarts the search for the other seeds, because they
    /// may only just have resolved.
    pub fn record_self(&mut self, now: Mono) {
        if !std::mem::replace(&mut self.lists_me, true) {
            self.search_since = now;
        }
    }

    /// When this member started looking for peers.
    pub fn search_since(&self) -> Mono {
        self.search_since
    }

    pub fn begin_search(&mut self, now: Mono) {
        self.search_since = now;
    }

    /// Since when DNS has had no address for any seed. [`Mono::FAR`] if a seed has an address, or its lookup failed.
    pub fn unlisted_since(&self) -> Mono {
        self.unlisted_since.unwrap_or(Mono::FAR)
    }

    /// Adds the address of a peer that was saved to disk before this member restarted.
    pub fn remember(&mut self, address: SocketAddr, id: MemberId, name: u64, rng: &mut Rng) {
        self.remembered_so_far += 1;
        let target = SeedAddress { saved_peer: Some((id, name)), ..SeedAddress::new(address) };
        if self.remembered.len() < SAVED_PEERS_MAX {
            self.remembered.push(target);
        } else if let Some(other) = self.remembered.get_mut(rng.below(self.remembered_so_far)) {
            *other = target;
        }
    }

    /// Undoes [`Seeds::remember`].
    pub fn forget_saved_peers(&mut self) {
        self.remembered.clear();
    }

    /// Adds the worker that owns this member's configured port. It is a way to join, but not a seed.
    pub fn set_port_owner(&mut self, address: SocketAddr) {
        self.port_owner = Some(address);
        if self.saved_peer_at(address).is_none() {
            self.remembered.push(SeedAddress::new(address));
        }
    }

    /// Replaces all seeds of the member at `me`. Returns the lookup failures to report, and whether any address
    /// is new.
    pub fn replace(&mut self, now: Mono, me: SocketAddr, seeds: Vec<Seed>) -> (Vec<SeedFailure>, bool) {
        // Forget which seed addresses are this member's own, because its address may have changed. They are
        // detected again when a HELLO comes back.
        self.own.clear();
        let old: Vec<SeedHost> = std::mem::take(&mut self.hosts);
        let mut old_targets: BTreeMap<SocketAddr, SeedAddress> = BTreeMap::new();
        let mut tried: BTreeMap<String, Mono> = BTreeMap::new();
        let mut former: BTreeMap<String, Vec<SocketAddr>> = BTreeMap::new();
        for host in old {
            let last = host.targets.iter().map(|t| t.address).collect();
            former.insert(host.name.clone(), if host.unresolved { host.former } else { last });
            tried.extend(host.tried_at.map(|at| (host.name, at)));
            old_targets.extend(host.targets.into_iter().map(|t| (t.address, t)));
        }
        let known: BTreeSet<SocketAddr> = old_targets.keys().copied().collect();
        let (mut failures, mut fresh, mut remaining) = (Vec::new(), false, SEED_ADDRESSES_MAX);
        for seed in seeds.into_iter().take(SEED_ADDRESSES_MAX) {
            let tried_at = tried.get(&seed.name).copied();
            let vacant = seed.addresses.as_ref().is_ok_and(Vec::is_empty);
            let mut host = SeedHost {
                name: seed.name,
                unresolved: false,
                error: SeedError::default(),
                vacant,
                targets: Vec::new(),
                former: Vec::new(),
                tried_at,
            };
            let addresses = if vacant { Err(NO_ADDRESS.into()) } else { seed.addresses };
            match addresses {
                Ok(addresses) => {
                    for address in addresses {
                        if remaining == 0 || host.targets.iter().any(|t| t.address == address) {
                            continue;
                        }
                        remaining -= 1;
                        fresh |= !known.contains(&address);
                        let answered_by = self.port_owner_id.filter(|_| self.port_owner == Some(address));
                        let new = SeedAddress { answered_by, ..SeedAddress::new(address) };
                        host.targets.push(old_targets.remove(&address).unwrap_or(new));
                    }
                }
                Err(error) => {
                    host.unresolved = true;
                    host.tried_at = None;
                    failures.extend(self.report_failure(now, &host.name, error.clone()));
                    host.error = error;
                    host.former = former.remove(&host.name).unwrap_or_default();
                }
            }
            self.hosts.push(host);
        }
        let hosts = &self.hosts;
        self.failure_reports.retain(|name, _| hosts.iter().any(|h| h.name == *name));
        let targets = hosts.iter().flat_map(|h| &h.targets).chain(&self.remembered);
        let current: BTreeSet<SocketAddr> = targets.map(|t| t.address).collect();
        self.hello_sent_at.retain(|address, _| current.contains(address));
        self.alias_pings.iter_mut().for_each(|pings| pings.retain(|_, address| current.contains(address)));
        if self.includes_me(me) {
            self.record_self(now);
        }
        self.unlisted_since = self.are_all_missing_from_dns().then(|| self.unlisted_since().min(now));
        (failures, fresh)
    }

    /// Clears the report backoff of seeds that the user has explicitly requested, so that their next failure
    /// is reported.
    pub fn reset_report_backoff(&mut self, seeds: &[Seed]) {
        for seed in seeds {
            if let Some(backoff) = self.failure_reports.get_mut(&seed.name) {
                backoff.report_at = Mono(0);
            }
        }
    }

    fn report_failure(&mut self, now: Mono, name: &str, error: SeedError) -> Option<SeedFailure> {
        let backoff = self.failure_reports.entry(name.to_owned()).or_default();
        if now < backoff.report_at {
            return None;
        }
        backoff.report_at = now + REPORT_BACKOFF.delay(backoff.count);
        backoff.count = backoff.count.saturating_add(1);
        Some((name.to_owned(), error))
    }

    /// Marks an address as this member's own. Returns false if it is unknown or already marked.
    pub fn mark_own(&mut self, address: SocketAddr) -> bool {
        if self.own.len() >= SEED_ADDRESSES_MAX || self.find(address).is_none() || !self.own.insert(address) {
            return false;
        }
        for host in &mut self.hosts {
            if host.targets.iter().all(|t| self.own.contains(&t.address)) {
                host.tried_at = None;
            }
        }
        true
    }

    /// Records that a HELLO to `address` came back to this member. Returns whether it is a seed address.
    pub fn record_loop(&mut self, address: SocketAddr) -> bool {
        let mut targets = self.hosts.iter_mut().flat_map(|h| &mut h.targets);
        let target = targets.find(|t| t.address == address);
        let Some(target) = target else { return false };
        target.loops = true;
        true
    }

    /// Whether the user configured `address`, as a seed or as the port that this member shares.
    pub fn is_configured(&self, address: SocketAddr) -> bool {
        self.is_seed(address) || self.port_owner == Some(address)
    }

    /// Whether `address` is a seed, directly or through a DNS name.
    pub fn is_seed(&self, address: SocketAddr) -> bool {
        self.is_in_first_seeds(address, usize::MAX)
    }

    /// Whether the member `id`, which advertises `address`, is a seed.
    pub fn has_member(&self, id: MemberId, address: SocketAddr) -> bool {
        self.hosts.iter().flat_map(|h| &h.targets).any(|t| t.address == address || t.answered_by == Some(id))
    }

    fn saved_peer_at(&self, address: SocketAddr) -> Option<(MemberId, u64)> {
        self.remembered.iter().find(|t| t.address == address)?.saved_peer
    }

    /// The name hash of the peer that had `address` before this member restarted.
    pub fn saved_name_hash_at(&self, address: SocketAddr) -> Option<u64> {
        self.saved_peer_at(address).map(|(_, name)| name)
    }

    /// Whether the peer that had `address` before this member restarted has the ID `id`.
    pub fn is_saved_peer(&self, address: SocketAddr, id: MemberId) -> bool {
        self.saved_peer_at(address).is_some_and(|(met, _)| met == id)
    }

    /// Looks up `address` among the seeds and saved peers. For a seed, also returns the start of its response
    /// timeout.
    fn find(&mut self, address: SocketAddr) -> Option<(&mut SeedAddress, Option<&mut Option<Mono>>)> {
        let seed = self.hosts.iter_mut().find_map(|h| {
            let target = h.targets.iter_mut().find(|t| t.address == address)?;
            Some((target, Some(&mut h.tried_at)))
        });
        seed.or_else(|| Some((self.remembered.iter_mut().find(|t| t.address == address)?, None)))
    }

    fn other_addresses<'a>(&'a self, me: SocketAddr) -> impl Iterator<Item = &'a SeedAddress> + 'a {
        self.seed_addresses(me).chain(self.remembered_addresses(me))
    }

    fn seed_addresses<'a>(&'a self, me: SocketAddr) -> impl Iterator<Item = &'a SeedAddress> + 'a {
        self.hosts.iter().flat_map(|h| &h.targets).filter(move |t| self.is_other(me, t))
    }

    fn remembered_addresses<'a>(&'a self, me: SocketAddr) -> impl Iterator<Item = &'a SeedAddress> + 'a {
        self.remembered.iter().filter(move |t| self.is_other(me, t))
    }

    fn is_other(&self, me: SocketAddr, target: &SeedAddress) -> bool {
        target.address != me && !self.own.contains(&target.address)
    }

    /// Seed addresses that have left a join request unanswered. A request that has not timed out yet does not
    /// count.
    pub fn silent_addresses(&self, me: SocketAddr) -> Vec<SocketAddr> {
        let late = |h: &'_ SeedHost| {
            let over = u32::from(h.tried_at.is_some());
            h.targets
                .iter()
                .filter(move |t| t.tries > over && !self.is_mine(me, t))
                .map(|t| t.address)
                .collect::<Vec<_>>()
        };
        self.hosts.iter().flat_map(late).collect()
    }

    /// Whether any seed or saved peer has an address that is not this member's own.
    pub fn has_others(&self, me: SocketAddr) -> bool {
        self.other_addresses(me).next().is_some()
    }

    /// Whether any seed failed to resolve.
    fn has_unresolved(&self) -> bool {
        self.hosts.iter().any(|h| h.unresolved)
    }

    /// Seeds that failed to resolve, each with its error.
    pub fn unresolved(&self) -> Vec<SeedFailure> {
        let unresolved = self.hosts.iter().filter(|h| h.unresolved);
        unresolved.map(|h| (h.name.clone(), h.error.clone())).collect()
    }

    /// Whether there are seeds, and DNS has no address for any of them.
    fn are_all_missing_from_dns(&self) -> bool {
        !self.hosts.is_empty() && self.hosts.iter().all(|h| h.vacant)
    }

    /// Whether this member is one of its own seeds, or has none.
    pub fn includes_me(&self, me: SocketAddr) -> bool {
        let mut targets = self.hosts.iter().flat_map(|h| &h.targets);
        self.hosts.is_empty() || targets.any(|t| self.is_mine(me, t))
    }

    /// Whether the seed address `target` leads to this member. The runtime maps this machine's addresses to
    /// loopback, so this works before any HELLO is sent.
    fn is_mine(&self, me: SocketAddr, target: &SeedAddress) -> bool {
        let loops_back = target.address.ip().is_loopback() && target.address.port() == me.port();
        !self.is_other(me, target) || target.loops || loops_back && !me.ip().is_loopback()
    }

    /// Whether `seed` is, or last resolved to, this member's own address or an address in `known`. `seed` is
    /// an address or DNS name from the census.
    pub fn is_known(&self, me: SocketAddr, seed: &str, known: &BTreeSet<SocketAddr>) -> bool {
        let is_known = |at: SocketAddr| known.contains(&at) || self.is_mine(me, &SeedAddress::new(at));
        let mut former = self.hosts.iter().filter(|h| h.name == seed).flat_map(|h| &h.former);
        seed.parse().is_ok_and(is_known) || former.any(|at| is_known(*at))
    }

    /// Whether `seed` is a name that does not resolve now, and each of its last addresses has a live member.
    pub fn last_listed_only_members(&self, seed: &str, member_table: &MemberTable) -> bool {
        let me = member_table.me().address();
        let is_member = |at: &SocketAddr| {
            self.is_mine(me, &SeedAddress::new(*at))
                || member_table.live_profiles().any(|peer| peer.address == *at)
        };
        self.hosts.iter().any(|h| h.name == seed && !h.former.is_empty() && h.former.iter().all(is_member))
    }

    /// Whether all seeds resolve, and only to this member's own addresses.
    pub fn resolve_only_to_me(&self, me: SocketAddr) -> bool {
        !self.has_unresolved() && !self.has_others(me)
    }

    /// Whether any address other than `except` has had no HELLO since `since`.
    pub fn has_untried(&self, me: SocketAddr, since: Mono, except: Option<SocketAddr>) -> bool {
        self.other_addresses(me).any(|t| self.is_untried(t, since) && Some(t.address) != except)
    }

    fn is_untried(&self, target: &SeedAddress, since: Mono) -> bool {
        self.hello_sent_at.get(&target.address).is_none_or(|at| *at < since)
    }

    /// Whether a HELLO was sent to `address` within the last `time`.
    pub fn was_tried_within(&self, address: SocketAddr, now: Mono, time: Duration) -> bool {
        self.hello_sent_at.get(&address).is_some_and(|at| now.since(*at) < time)
    }

    /// Picks the least recently tried address, breaking ties at random.
    fn least_recently_tried(&self, mut all: Vec<&SeedAddress>, rng: &mut Rng) -> Option<SocketAddr> {
        let asked_at = |target: &SeedAddress| self.hello_sent_at.get(&target.address);
        let first = all.iter().map(|t| asked_at(t)).min()?;
        all.retain(|t| asked_at(t) == first);
        all.get(rng.below(all.len())).map(|t| t.address)
    }

    /// Picks the next address for a join request. Chooses between the seeds and the saved peers with equal
    /// probability, and then takes the least recently tried address.
    pub fn pick(&self, me: SocketAddr, rng: &mut Rng) -> Option<SocketAddr> {
        let (seeds, met): (Vec<&SeedAddress>, Vec<&SeedAddress>) =
            (self.seed_addresses(me).collect(), self.remembered_addresses(me).collect());
        let of_seeds = met.is_empty() || !seeds.is_empty() && rng.chance(0.5);
        self.least_recently_tried(if of_seeds { seeds } else { met }, rng)
    }

    /// Filters `all` down to the addresses without a live member, which this module calls *unoccupied*.
    fn filter_unoccupied<'a>(
        &self,
        all: impl Iterator<Item = &'a SeedAddress>,
        member_table: &MemberTable,
    ) -> Vec<&'a SeedAddress> {
        let is_live = |t: &&SeedAddress| t.answered_by.is_some_and(|id| member_table.is_live(id));
        let mut unoccupied: Vec<&SeedAddress> = all.filter(|t| !is_live(t)).collect();
        if !unoccupied.is_empty() {
            let held = live_addresses(member_table);
            unoccupied.retain(|t| !held.contains(&t.address));
        }
        unoccupied
    }

    /// The addresses of the first `count` seeds that have no live member.
    pub fn unoccupied_seed_addresses(&self, member_table: &MemberTable, count: usize) -> Vec<SocketAddr> {
        let me = member_table.me().address();
        let targets = self.hosts.iter().take(count).flat_map(|h| &h.targets);
        let unoccupied = self.filter_unoccupied(targets.filter(|t| !self.is_mine(me, t)), member_table);
        unoccupied.into_iter().map(|t| t.address).collect()
    }

    /// The addresses of the first `count` seeds that have no live member. If this member is alone, all addresses,
    /// including those of its saved peers.
    pub fn addresses_to_find(&self, member_table: &MemberTable, count: usize) -> Vec<SocketAddr> {
        if member_table.live_count() == 1 {
            self.other_addresses(member_table.me().address()).map(|t| t.address).collect()
        } else {
            self.unoccupied_seed_addresses(member_table, count)
        }
    }

    /// The live member at `address`, if any.
    pub fn live_at(&self, address: SocketAddr, member_table: &MemberTable) -> Option<MemberId> {
        let targets = self.hosts.iter().flat_map(|h| &h.targets).chain(&self.remembered);
        let answered = targets.filter(|t| t.address == address).find_map(|t| t.answered_by);
        let has_address = |id: &MemberId| member_table.profile(*id).is_some_and(|p| p.address == address);
        let is_other = |id: &MemberId| *id != member_table.my_id();
        answered
            .filter(|id| member_table.is_live(*id))
            .or_else(|| member_table.live_ids().filter(is_other).find(has_address))
    }

    /// Whether one of the first `count` seeds has this address.
    pub fn is_in_first_seeds(&self, address: SocketAddr, count: usize) -> bool {
        self.hosts.iter().take(count).any(|h| h.targets.iter().any(|t| t.address == address))
    }

    /// Picks the least recently tried address without a live member. Prefers seeds that have had no HELLO
    /// since `since`.
    pub fn pick_unoccupied(
        &self,
        member_table: &MemberTable,
        since: Mono,
        rng: &mut Rng,
    ) -> Option<SocketAddr> {
        let me = member_table.me().address();
        let mut new = self.filter_unoccupied(self.seed_addresses(me), member_table);
        new.retain(|t| self.is_untried(t, since));
        self.least_recently_tried(
            if new.is_empty() { self.filter_unoccupied(self.other_addresses(me), member_table) } else { new },
            rng,
        )
    }

    /// Whether any address without a live member, other than `except`, has had no HELLO since `since`.
    pub fn has_untried_unoccupied(
        &self,
        member_table: &MemberTable,
        since: Mono,
        except: Option<SocketAddr>,
    ) -> bool {
        let unoccupied =
            self.filter_unoccupied(self.other_addresses(member_table.me().address()), member_table);
        unoccupied.iter().any(|t| self.is_untried(t, since) && Some(t.address) != except)
    }

    /// Records that a HELLO was sent to `address`. Returns whether the address is a seed that has ignored all
    /// earlier HELLOs.
    pub fn record_hello_sent(&mut self, now: Mono, address: SocketAddr) -> bool {
        self.hello_sent_at.insert(address, now);
        let Some((target, tried_at)) = self.find(address) else { return false };
        let is_seed = tried_at.is_some();
        if let Some(tried_at) = tried_at {
            tried_at.get_or_insert(now);
        }
        let silent = is_seed && target.tries > 0 && !target.challenged && target.answered_by.is_none();
        target.tries = target.tries.saturating_add(1);
        silent
    }

    /// Records that `address` has answered a join request with a CHALLENGE.
    pub fn record_challenge(&mut self, address: SocketAddr) {
        if let Some((target, _)) = self.find(address) {
            target.challenged = true;
        }
    }

    /// Records that the member `by` at `address` has admitted this member with a WELCOME.
    pub fn record_welcome(&mut self, address: SocketAddr, by: MemberId) {
        if self.port_owner == Some(address) {
            self.port_owner_id = Some(by);
            self.remembered
                .iter_mut()
                .filter(|t| t.address == address)
                .for_each(|t| t.answered_by = Some(by));
        }
        let Some((target, tried_at)) = self.find(address) else { return };
        target.challenged = false;
        target.answered_by = Some(by);
        target.tries = 0;
        if let Some(tried_at) = tried_at {
            *tried_at = None;
        }
        let name = self.hosts.iter().find(|h| h.targets.iter().any(|t| t.address == address));
        if let Some(name) = name.map(|h| h.name.clone()) {
            self.failure_reports.remove(&name);
        }
    }

    pub fn is_port_owner_address(&self, address: SocketAddr) -> bool {
        self.port_owner == Some(address)
    }

    /// Records that a seed has admitted this member from another address than the one that was contacted.
    pub fn expect_aliases(&mut self, guess: SocketAddr) {
        if let Some((target, _)) = self.find(guess) {
            // If the guess was wrong, this seed must be reported as silent.
            target.challenged = false;
        }
        self.alias_pings.get_or_insert_default();
    }

    /// Records a ping to `address`, and returns its sequence number. Returns `None` if no ping is needed.
    pub fn track_alias_ping(&mut self, address: SocketAddr, seq: impl FnOnce() -> u32) -> Option<u32> {
        self.alias_pings.as_ref()?;
        self.find(address)?;
        let seq = seq();
        self.alias_pings.as_mut()?.insert(seq, address);
        Some(seq)
    }

    /// The address to which the ping with this sequence number was sent.
    pub fn take_alias_ping(&mut self, seq: u32) -> Option<SocketAddr> {
        self.alias_pings.as_mut()?.remove(&seq)
    }

    /// Times out unresponsive seeds, and returns the failures to report.
    pub fn take_failures(
        &mut self,
        now: Mono,
        timeout: Duration,
        member_table: &MemberTable,
    ) -> Vec<SeedFailure> {
        let due = |h: &SeedHost| h.fails_at(timeout).is_some_and(|at| at <= now);
        if !self.hosts.iter().any(due) {
            return Vec::new();
        }
        let held = live_addresses(member_table);
        let mut failed: Vec<(String, &'static str)> = Vec::new();
        for host in &mut self.hosts {
            if !due(host) {
                continue;
            }
            host.tried_at = None;
            let challenged = host.is_challenged();
            host.targets.iter_mut().for_each(|t| t.challenged = false);
            if host.targets.iter().any(|t| held.contains(&t.address)) {
                self.failure_reports.remove(&host.name);
            } else {
                failed.push((host.name.clone(), if challenged { UNREACHABLE } else { NO_ANSWER }));
            }
        }
        failed.into_iter().filter_map(|(name, error)| self.report_failure(now, &name, error.into())).collect()
    }

    /// When [`Seeds::take_failures`] is due.
    pub fn deadline(&self, timeout: Duration) -> Mono {
        self.hosts.iter().filter_map(|h| h.fails_at(timeout)).min().unwrap_or(Mono::FAR)
    }
}

/// Addresses of all other live members.
fn live_addresses(member_table: &MemberTable) -> BTreeSet<SocketAddr> {
    let me = member_table.my_id();
    member_table
        .live_ids()
        .filter(|&id| id != me)
        .filter_map(|id| Some(member_table.profile(id)?.address))
        .collect()
}
