//! Joins a cluster, and admits other members to it (`J1` to `J4`, `J6`, `J9`).
//!
//! A joining member sends HELLO to a seed and receives a CHALLENGE with a cookie. It proves its address by
//! echoing the cookie in a second HELLO, and is admitted with WELCOME. It then requests the member list and
//! the state entries with PULL, and receives them as PAGEs. [`Phase`] tracks the progress.
//!
//! Until the member list and the entries have arrived, the member's heartbeats carry no Merkle roots, so no
//! peer starts anti-entropy with it.

mod aliases;
mod cookie;
mod identity;
mod joiner;
mod lists;
mod names;
mod near;
mod pages;
mod pull;
mod ready;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::rng::Rng;
use crate::shared::budget::DATAGRAM_OVERHEAD;
use crate::shared::config::{Config, RepairRule, SeedError};
use crate::shared::member::{Generation, Member, MemberId, Statement};
use crate::shared::member_table::MemberTable;
use crate::shared::metrics::JoinMetrics;
use crate::shared::record::Tree;
use crate::shared::seeds::{SeedFailure, Seeds};
use crate::shared::wire::{Cluster, HEADER_BYTES, Message, Page, message_bytes};
use crate::time::{Mono, Now};

use cookie::{Cookies, ResponseLimit};
use identity::ClusterIdentity;
pub use names::HOP_REFUSED;
use names::NameProbes;
use pages::SortedMemberCache;
use pull::{PAGES_PER_PULL, Pull, PullSource};
pub use ready::Matched;
use ready::Readiness;

/// Number of times a member contacts its heartbeat partners after joining.
const PARTNER_CONTACT_COUNT: usize = 5;

/// The progress of a join.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The join has not started. If it still has not at the first timeout, the member bootstraps a new
    /// cluster.
    Idle,
    /// Sending join requests (HELLO) to seeds until one of them admits this member.
    Hello,
    /// Admitted by a seed, and pulling the member list.
    PullingMembers,
    /// The member list is known; pulling the state entries.
    PullingEntries,
    /// The downloads of the member list and the entries have completed or been abandoned.
    Joined,
    /// This member bootstrapped a cluster, because it has no seeds or none responded.
    Bootstrapped,
    /// Stopped by a name conflict. The member sends no further messages.
    Stopped,
}

/// Work that [`Join`] queues for the engine.
#[derive(Clone, PartialEq, Debug)]
pub enum JoinAction {
    /// Send a message to an address, bypassing the bandwidth limit.
    SendTo {
        to: SocketAddr,
        /// HELLO, PULL, PING or RECORD.
        message: Message,
    },
    /// Download the member list or the entries over a stream, with `transfer.pull`.
    PullStream {
        tree: Tree,
        /// The member to download from, which is already in the member table.
        to: MemberId,
        address: SocketAddr,
        /// The key hash to start from.
        cursor: u64,
    },
    /// Start the failure detector, after receiving the member list or bootstrapping a cluster. Emitted again
    /// when a member that bootstrapped alone joins another cluster, and after [`JoinAction::Renew`].
    StartDetector,
    /// Contact all heartbeat partners. Emitted 0.1, 0.2, 0.4, 0.8 and 1.6 s after the member list arrives
    /// (`J1`).
    ContactPartners,
    /// Admit a joining member that had to wait because its name was in use. The previous owner of the name
    /// did not respond to a probe (`J2`). Handle this like [`HelloVerdict::Accept`].
    Admit {
        member: Member,
        /// Whether to gossip the admitted member's record.
        spread: bool,
    },
    /// Rejoin with this generation and a new random ID. Peers remember an exited process with the same name
    /// and a higher generation, and would otherwise reject this member as outdated.
    Renew { generation: Generation },
    /// Emit the `NameConflict` event. This member has stopped because its name is in use.
    Conflict {
        /// The member that owns the name.
        other: Member,
    },
    /// Emit the `SeedFailed` event.
    SeedFailed {
        /// The seed as the user configured it.
        seed: String,
        error: SeedError,
    },
    /// The member list or the entries were downloaded completely.
    PullDone { tree: Tree },
    /// All entries were downloaded, and all `sources` had the full state.
    StateCopied { started_at: Mono, sources: Vec<MemberId> },
    /// No entries could be downloaded, because every peer that was asked is itself new. `source` is the last
    /// peer asked.
    NoEntries { source: MemberId },
    /// A repeated download of the entries, started after the join, has finished or failed.
    RepeatedPullEnded,
    /// This member has joined. Its heartbeats now carry Merkle roots, which are compared frequently for 10 s
    /// (`S2`).
    Joined,
    /// This member has bootstrapped a cluster. Always follows `StartDetector`.
    Bootstrapped,
    /// Emit the `OtherCluster` event: the handshake with the member at `at` was rejected, because that member
    /// belongs to another cluster (`J9`).
    OtherCluster { at: SocketAddr },
    /// Log that this cluster has merged with another one, as reported by the member at `from` (`J9`).
    Merged { from: Option<SocketAddr> },
    /// Send this cluster's IDs ([`Join::cluster_ids_message`]) to a few live members, because a new ID has
    /// been added.
    AnnounceCluster,
    /// Emit the `Ready` event: this member has the cluster's full state, and [`Join::is_ready`] is true.
    Ready,
    /// Emit the `JoinEnded` event, once per [`Join::start`]. Overlapping calls share one event.
    Ended {
        /// Whether a seed admitted this member.
        joined: bool,
    },
}

/// How the engine should respond to a join request (HELLO).
#[derive(Clone, PartialEq, Debug)]
pub enum HelloVerdict {
    /// Admit the sender: merge its member record, then send it the message from [`Join::welcome`].
    Accept {
        /// Whether to gossip the sender's member record.
        spread: bool,
    },
    /// Do not admit the sender, but send `message` to its advertised address. The message asks the sender to
    /// prove its address, or rejects it because its name is taken or it belongs to another cluster.
    Reply { message: Message },
    /// Send nothing: a rate limit was reached, this member sent the HELLO itself, or the current owner of the
    /// sender's name must be probed first.
    Drop,
}

/// How the engine should handle a WELCOME, with which a peer admits this member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WelcomeVerdict {
    /// The WELCOME is part of this member's join. Merge the sender's record without gossiping it.
    Join,
    /// The WELCOME comes from a seed that this member contacted after it had joined (`J4`). Merge and gossip
    /// the sender's record, send it one heartbeat, and start anti-entropy at the first mismatch.
    Contact,
    /// The sender had forgotten this member and has readmitted it (`J3`). Merge the sender's record, and
    /// resend the first heartbeat if the sender is a heartbeat partner.
    Readmitted,
    /// Drop the WELCOME, which is unsolicited or from another cluster.
    Ignored,
}

/// How the engine should handle a received page of the member list or the entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PullProgress {
    /// Drop the page, because this member did not request it from the sender.
    Ignored,
    /// Merge the page. More pages follow.
    More,
    /// Merge the page, which completes the download.
    Complete,
}

/// Maximum time for which a joining member delays sending its own records while it waits for the member list.
const MEMBER_LIST_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of peers that a WELCOME suggests to a joining member for downloading the state.
const SUGGESTED_PEERS_MAX: usize = 6;
/// Members that join within this time of each other are told to download the state from the same peers.
const SUGGESTION_REUSE_PERIOD: Duration = Duration::from_millis(100);
/// Maximum number of joining members that are told to download the state from the same peers.
const SUGGESTION_USES_MAX: u32 = 16;
/// If the state is larger than this, each joining member is told to download it from different peers, because
/// one peer would be too slow to serve them all.
const SUGGESTION_REUSE_STATE_BYTES_MAX: usize = 100_000;
/// Bytes of a CHALLENGE message.
const CHALLENGE_BYTES: usize = 11;
/// Size of the CLOCK_REPORT message that carries the wall clock in a WELCOME datagram.
const CLOCK_REPORT_BYTES: usize = 11;
/// Rate limit for answering address challenges whose sender and address do not match the member table: the
/// minimum time between the answering HELLOs.
const MISMATCH_HELLO_INTERVAL: Duration = Duration::from_millis(100);
/// How long responses to a join request (HELLO) are accepted.
const HELLO_TTL: Duration = Duration::from_secs(10);

/// Why a HELLO was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HelloReason {
    Seed,
    /// To be admitted by a peer from which this member wants to download the member list and the entries.
    Source,
    /// To be readmitted by a peer that has forgotten this member (`J3`).
    Readmit,
}

/// A join request (HELLO) that is awaiting its response.
struct PendingHello {
    sent_at: Mono,
    reason: HelloReason,
    spread: bool,
    /// Number of times that the HELLO was resent with a cookie, in response to a CHALLENGE.
    answers: u8,
    cookie: Option<(u64, Mono)>,
    /// When a cookie was first echoed. A WELCOME cannot be matched to a later try.
    first_echo_at: Option<Mono>,
    /// The address that the handshake was first sent to. Responses may come from a different one.
    target: SocketAddr,
    /// The member that last responded to this HELLO with a CHALLENGE.
    by: Option<MemberId>,
}

impl PendingHello {
    /// Whether this HELLO went to a seed less than `timeout` ago, and has had no response.
    fn awaits_seed(&self, now: Mono, timeout: Duration) -> bool {
        self.reason == HelloReason::Seed && self.answers == 0 && now.since(self.sent_at) < timeout
    }
}

/// State machine for joining a cluster and admitting other members.
pub struct Join {
    phase: Phase,
    actions: VecDeque<JoinAction>,
    pub metrics: JoinMetrics,
    join_timeout: Duration,
    settle_secs: u8,
    payload_bytes_max: usize,
    /// Bytes that each datagram adds to its messages: the protocol header, encryption, and the IP and UDP
    /// headers.
    overhead_bytes: usize,
    cookies: Cookies,
    response_limit: ResponseLimit,
    seeds: Seeds,
    names: NameProbes,
    member_order: SortedMemberCache,
    pending: BTreeMap<SocketAddr, PendingHello>,
    /// When the first join request (HELLO) was or will be sent.
    hello_since: Mono,
    /// Until this time, a joining member delays sending its own records to wait for the member list.
    own_records_at: Mono,
    /// When to bootstrap a cluster unless a seed has admitted this member.
    bootstrap_at: Mono,
    /// When the pending [`Join::start`] call times out. Valid only while `is_join_call_pending` is set.
    join_call_deadline: Mono,
    /// Whether a [`Join::start`] call is still waiting for its [`JoinAction::Ended`].
    is_join_call_pending: bool,
    /// Number of seeds, at the front of the list, that the latest [`Join::start`] call requested.
    requested_seeds: usize,
    /// When to send the next HELLO to a seed.
    next_hello_at: Mono,
    /// Until this time, a member that is no longer joining still retries its seeds as often as during a join.
    /// Seeds with a live member are skipped.
    search_until: Mono,
    search_since: Mono,
    /// When this member last answered an address challenge whose sender and address did not match the member
    /// table. Used for rate limiting.
    mismatch_hello_at: Mono,
    /// Current delay between join requests to the seeds, after this member has bootstrapped a cluster and is
    /// still alone.
    hello_backoff: Duration,
    /// How many more times a seed's response (CHALLENGE) may reset `hello_backoff` to its minimum.
    backoff_resets: u32,
    /// When and where to send a diagnostic PING, to a seed that has ignored this member's join requests.
    next_ping: Option<(Mono, SocketAddr)>,
    pull: Option<Pull>,
    /// The peers that the admitting seed suggested to this member for downloading the state.
    peers: Vec<(MemberId, SocketAddr)>,
    /// The peers that this member currently suggests to joining members for downloading the state. Replaced
    /// at `suggested_until`, or after `suggestions_left` more uses.
    suggested: Vec<MemberId>,
    suggested_until: Mono,
    suggestions_left: u32,
    welcomed_by: Option<PullSource>,
    /// When to emit [`JoinAction::ContactPartners`].
    partner_contacts: [Mono; PARTNER_CONTACT_COUNT],
    /// Whether entries were restored from disk. If so, the join skips downloading all entries, and
    /// anti-entropy fetches the differences.
    has_restored_entries: bool,
    readiness: Readiness,
    /// Whether this member must match a peer's entries in a snapshot taken after its own start to become
    /// synced. Disabled only in experiments.
    needs_fresh_match: bool,
    identity: ClusterIdentity,
}

impl Join {
    /// Creates the state machine in [`Phase::Idle`], with a random secret for the cookies that verify
    /// addresses.
    pub fn new(config: &Config, now: Now, rng: &mut Rng) -> Join {
        let mut seeds = Seeds::default();
        seeds.begin_search(now.mono);
        Join {
            phase: Phase::Idle,
            actions: VecDeque::new(),
            metrics: JoinMetrics::default(),
            join_timeout: config.join_timeout,
            settle_secs: config.anti_entropy.settle_secs,
            payload_bytes_max: config.base_max_payload(),
            overhead_bytes: HEADER_BYTES + config.seal_bytes + DATAGRAM_OVERHEAD,
            cookies: Cookies::new(rng),
            response_limit: ResponseLimit::new(config.datagram_rate(), now.mono),
            seeds,
            names: NameProbes::new(config.join_timeout),
            member_order: SortedMemberCache::default(),
            pending: BTreeMap::new(),
            hello_since: now.mono,
            own_records_at: Mono(0),
            bootstrap_at: Mono::FAR,
            join_call_deadline: Mono::FAR,
            is_join_call_pending: false,
            requested_seeds: usize::MAX,
            next_hello_at: Mono::FAR,
            search_until: Mono(0),
            search_since: Mono(0),
            mismatch_hello_at: Mono(0),
            hello_backoff: Duration::ZERO,
            backoff_resets: 0,
            next_ping: None,
            pull: None,
            peers: Vec::new(),
            suggested: Vec::new(),
            suggested_until: Mono(0),
            suggestions_left: 0,
            welcomed_by: None,
            partner_contacts: [Mono::FAR; PARTNER_CONTACT_COUNT],
            has_restored_entries: false,
            readiness: Readiness::new(now, config.datagram_rate()),
            needs_fresh_match: !config.anti_entropy.experiment_disables(RepairRule::Present),
            identity: ClusterIdentity::new(),
        }
    }

    #[cfg(test)]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Marks this member as joined and synced, for simulations that fill the member table themselves.
    pub fn adopted(&mut self) {
        self.phase = Phase::Joined;
        self.readiness.adopt();
        self.restore_cluster(1);
        self.pull = None;
        self.bootstrap_at = Mono::FAR;
        self.join_call_deadline = Mono::FAR;
        self.is_join_call_pending = false;
        self.next_hello_at = Mono::FAR;
        self.actions.clear();
    }

    /// Adds a peer that was saved to disk before this member restarted. The peer's address is tried like a
    /// seed, but failures are not reported. `name` is the hash of the peer's name.
    pub fn remember(&mut self, address: SocketAddr, id: MemberId, name: u64, rng: &mut Rng) {
        self.seeds.remember(address, id, name, rng);
    }

    /// Sets whether enough entries were restored from disk to skip downloading all entries, and to rely on
    /// anti-entropy instead.
    pub fn set_restored_entries(&mut self, holds: bool) {
        self.has_restored_entries = holds;
    }

    pub fn seeds(&self) -> &Seeds {
        &self.seeds
    }

    pub fn seeds_mut(&mut self) -> &mut Seeds {
        &mut self.seeds
    }

    /// Seed addresses that do not respond, excluding this member's own.
    pub fn silent_seeds(&self, member_table: &MemberTable) -> Vec<SocketAddr> {
        self.seeds.silent_addresses(member_table.me().address())
    }

    /// Seeds that failed to resolve, each with its error.
    pub fn unresolved_seeds(&self) -> Vec<SeedFailure> {
        self.seeds.unresolved()
    }

    /// Whether the join handshake or the initial download is still running. Until both finish, heartbeats
    /// carry no Merkle roots and entries are not compared (`S1`).
    pub fn is_joining(&self) -> bool {
        matches!(self.phase, Phase::Hello | Phase::PullingMembers | Phase::PullingEntries)
    }

    /// Earliest time at which this member may send its own records. A joining member delays them briefly, to
    /// wait for the member list (`T12`).
    pub fn own_records_from(&self) -> Mono {
        if matches!(self.phase, Phase::Hello | Phase::PullingMembers) { self.own_records_at } else { Mono(0) }
    }

    /// Builds a CHALLENGE, which asks the unknown sender at `source` to prove its address (`J3`). Returns
    /// `None` while this member is joining or stopped, or if the rate limit is reached (`J6`).
    pub fn challenge(&mut self, now: Now, source: SocketAddr, id: MemberId) -> Option<Message> {
        let silent = self.is_joining() || self.phase == Phase::Stopped;
        if silent { None } else { self.challenge_message(now.mono, source, id) }
    }

    fn challenge_message(&mut self, now: Mono, to: SocketAddr, id: MemberId) -> Option<Message> {
        if !self.response_limit.allow(now, CHALLENGE_BYTES + self.overhead_bytes, true) {
            self.metrics.held_back += 1;
            return None;
        }
        self.metrics.challenges_sent += 1;
        Some(Message::Challenge { cookie: self.cookies.issue(now, to, id) })
    }

    /// Decides whether to admit the sender of a join request (HELLO) (`J2`, `J6`). The sender must first
    /// prove its advertised address with a valid cookie. Without one, it only gets a CHALLENGE with a new
    /// cookie at that address.
    pub fn handle_hello(
        &mut self,
        now: Now,
        cookie: u64,
        spread: bool,
        member: &Member,
        cluster: Option<&Cluster>,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) -> HelloVerdict {
        if self.phase == Phase::Stopped
            || member.id() == member_table.my_id()
            || member.id() == MemberId::NONE
        {
            return HelloVerdict::Drop;
        }
        if !self.cookies.check(now.mono, cookie, member.address(), member.id()) {
            self.metrics.cookies_refused += u64::from(cookie != 0);
            let challenge = self.challenge_message(now.mono, member.address(), member.id());
            return challenge.map_or(HelloVerdict::Drop, |message| HelloVerdict::Reply { message });
        }
        // A HELLO without cluster IDs is not a join request. It only checks whether a member is listening
        // here.
        let Some(cluster) = cluster else { return HelloVerdict::Drop };
        if !self.admits_joiner(now.mono, member.address(), cluster, member_table) {
            let ids = self.cluster_ids().to_vec();
            let message = Message::Cluster(Cluster { refused: true, ids, ..Cluster::default() });
            return HelloVerdict::Reply { message };
        }
        let Some(owner) = member_table.by_name(member.name()).filter(|owner| owner.id() != member.id())
        else {
            return HelloVerdict::Accept { spread };
        };
        let instance = |m: &Member| (m.profile.generation, m.id());
        if owner.id() == member_table.my_id() || instance(member) < instance(&owner) {
            return HelloVerdict::Reply { message: names::name_taken_message(&owner) };
        }
        if owner.liveness.is_live() && owner.address() != member.address() {
            self.probe_owner(now.mono, member, owner, rng);
            return HelloVerdict::Drop;
        }
        HelloVerdict::Accept { spread }
    }

    /// Builds the WELCOME that admits the joining member `to`. `state_bytes` is the size of the entries that
    /// `to` will download. Returns `None` if the rate limit is reached (`J6`); `to` is then not admitted yet,
    /// and retries.
    pub fn welcome(
        &mut self,
        now: Now,
        to: MemberId,
        state_bytes: usize,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) -> Option<Message> {
        let member = member_table.me();
        if state_bytes > SUGGESTION_REUSE_STATE_BYTES_MAX {
            self.suggestions_left = 0;
        }
        let peers = self.suggest_peers(now.mono, to, member_table, rng);
        let message = Message::Welcome { member, peers };
        let bytes = message_bytes(&message)
            + message_bytes(&self.cluster_ids_message())
            + CLOCK_REPORT_BYTES
            + self.overhead_bytes;
        if !self.response_limit.allow(now.mono, bytes, false) {
            self.metrics.held_back += 1;
            return None;
        }
        self.metrics.welcomes_sent += 1;
        Some(message)
    }

    /// Picks up to [`SUGGESTED_PEERS_MAX`] peers from which the joining member `to` should download the
    /// state, in the order to try them. Members that join concurrently get the same list, so that one peer
    /// admits them all and announces them in one batch.
    fn suggest_peers(
        &mut self,
        now: Mono,
        to: MemberId,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) -> Vec<(MemberId, SocketAddr)> {
        let is_old = self.suggested_until <= now || self.suggestions_left == 0;
        if is_old || self.suggested.iter().any(|&id| !member_table.is_alive(id)) {
            // Pick one extra, in case a later joining member is itself on the list.
            self.suggested =
                member_table.pick(rng, SUGGESTED_PEERS_MAX + 1, |id| id != to && member_table.is_alive(id));
            self.suggested_until = now + SUGGESTION_REUSE_PERIOD;
            self.suggestions_left = SUGGESTION_USES_MAX;
        }
        self.suggestions_left -= 1;
        let others = self.suggested.iter().filter(|id| **id != to).take(SUGGESTED_PEERS_MAX);
        others.filter_map(|&id| Some((id, member_table.profile(id)?.address))).collect()
    }

    /// Answers a request for the member list that arrived by datagram. Returns up to 8 pages of one datagram
    /// each, which together fit in `allowance_bytes` including overhead. Entries are served only over
    /// streams.
    pub fn serve_pull(
        &mut self,
        now: Now,
        tree: Tree,
        cursor: u64,
        allowance_bytes: usize,
        member_table: &MemberTable,
        statement_of: &dyn Fn(MemberId) -> Option<Statement>,
    ) -> Vec<Message> {
        let (mut pages, mut from, mut left) = (Vec::new(), cursor, allowance_bytes);
        while tree == Tree::Members && pages.len() < PAGES_PER_PULL {
            let (page, bytes) =
                self.member_order.page(now.mono, from, self.payload_bytes_max, member_table, statement_of);
            let Some(rest) = left.checked_sub(bytes + self.overhead_bytes) else { break };
            left = rest;
            from = page.next;
            let last = page.last;
            pages.push(Message::Page(page));
            if last {
                break;
            }
        }
        self.metrics.pages_sent += pages.len() as u64;
        pages
    }

    /// Builds one page of the member list for sending over a stream. The page has at most `bytes_max` bytes
    /// of live members, ordered by name hash.
    pub fn members_page(
        &mut self,
        now: Now,
        from: u64,
        bytes_max: usize,
        member_table: &MemberTable,
        statement_of: &dyn Fn(MemberId) -> Option<Statement>,
    ) -> Page {
        self.member_order.page(now.mono, from, bytes_max, member_table, statement_of).0
    }

    pub fn poll_action(&mut self) -> Option<JoinAction> {
        self.actions.pop_front()
    }
}

#[cfg(test)]
mod tests;
