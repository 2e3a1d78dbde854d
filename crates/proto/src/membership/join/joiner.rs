//! The joining side of the handshake: sends HELLO to seeds until one admits this member (`J1`), and
//! afterwards keeps looking for members at seed addresses (`J4`).

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::{Backoff, RoundTrip};

use super::{
    HELLO_TTL, HelloReason, Join, JoinAction, MEMBER_LIST_TIMEOUT, PendingHello, Phase, WelcomeVerdict,
};
use crate::rng::Rng;
use crate::shared::config::Seed;
use crate::shared::member::{Member, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::seeds::SeedFailure;
use crate::shared::wire::{Cluster, Message};
use crate::tables::{make_room, remove_and_shrink};
use crate::time::{Mono, Now};

/// Interval between join requests (HELLO) while some seed addresses have not been tried. A dead seed
/// therefore delays a join by only this long.
const FIRST_HELLO_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum interval between join requests (HELLO) once every seed address has been tried.
const HELLO_INTERVAL_MIN: Duration = Duration::from_millis(400);
/// Maximum jitter added to [`HELLO_INTERVAL_MIN`].
const HELLO_INTERVAL_JITTER: Duration = Duration::from_millis(200);
/// Backoff between join requests to the seeds, for a member that has bootstrapped a cluster and is still
/// alone.
const ALONE_HELLO_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), ALONE_HELLO_INTERVAL_MAX);
/// A member that is alone stops retrying its seeds when the backoff reaches this value. From then on the
/// periodic seed contact, which has the same interval, does the job (`J4`).
const ALONE_HELLO_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Extra time, beyond the join timeout, to wait for the DNS lookup of the seeds before bootstrapping a
/// cluster.
const SEED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// Minimum time that a worker waits for the owner of its port, however short the join timeout is (`J10`). A
/// seed that does not know the owner yet would admit the worker under the owner's name, which stops the owner.
const PORT_OWNER_TIMEOUT_MIN: Duration = Duration::from_secs(3);
/// Delay between a HELLO to an unresponsive seed and the diagnostic PING that follows it.
const DIAGNOSTIC_PING_DELAY: Duration = Duration::from_millis(100);
/// Maximum time for a HELLO to come back to its sender through a load balancer.
const HELLO_LOOPBACK_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a received cookie is reused for further HELLOs.
const COOKIE_TTL: Duration = Duration::from_secs(60);
/// Maximum number of times that a seed's CHALLENGE resets the backoff between join requests. If challenges
/// keep arriving but no WELCOME does, this member's advertised address is unreachable.
const BACKOFF_RESETS_MAX: u32 = 8;
/// Maximum HELLOs awaiting a response. When full, the oldest is evicted.
const PENDING_HELLOS_MAX: usize = 64;
/// Maximum number of times that one HELLO is resent with a cookie, in response to a CHALLENGE.
const CHALLENGE_ANSWERS_MAX: u8 = 4;
/// Minimum time before resending HELLO to a live member that has forgotten this member and keeps challenging
/// it. This is the only retry if that HELLO is lost.
const READMIT_INTERVAL: Duration = Duration::from_millis(100);
/// Once a seed has responded with a CHALLENGE, this member waits this many join timeouts before it bootstraps
/// its own cluster. The seed is running, but may be rate limited or losing packets.
const JOIN_TIMEOUTS_AFTER_CHALLENGE: u32 = 4;
/// Limits the periodic HELLOs to seeds: on average, the whole cluster sends at most this many per contact
/// interval (5 s).
const SEED_CONTACTS_PER_PERIOD: f64 = 10.0;

impl Join {
    /// Replaces the seed list and joins the cluster through these seeds (`J1`). The first `requested_seeds`
    /// entries of `seeds` are the ones that the caller explicitly asked to join.
    ///
    /// Emits [`JoinAction::Ended`] once: when the member list and the entries have arrived, when no seed
    /// resolves to another member, or after `join_timeout`. If this member has already joined, the action is
    /// emitted when a requested seed responds or all requested seeds are live members. Failures of requested
    /// seeds are reported first, even if an earlier call reported them too.
    pub fn start(
        &mut self,
        now: Now,
        seeds: Vec<Seed>,
        requested_seeds: usize,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) {
        self.seeds.set_pending(false);
        self.seeds.reset_report_backoff(seeds.get(..requested_seeds).unwrap_or(&seeds));
        let (failures, _) = self.seeds.replace(now.mono, member_table.me().address(), seeds);
        self.emit_seed_failures(failures);
        self.is_join_call_pending = true;
        self.requested_seeds = requested_seeds;
        let me = member_table.me().address();
        match self.phase {
            Phase::Stopped => self.end_join_call(false),
            Phase::PullingMembers | Phase::PullingEntries => {
                self.join_call_deadline = now.mono + self.join_timeout
            }
            Phase::Idle | Phase::Hello if !self.seeds.has_others(me) => self.bootstrap(),
            Phase::Idle | Phase::Hello => {
                self.begin_hello(now.mono);
                self.send_next_hello(now.mono, member_table, rng);
            }
            Phase::Bootstrapped | Phase::Joined => {
                if self.has_addresses_to_find(member_table) {
                    self.join_call_deadline = now.mono + self.join_timeout;
                    self.search_seeds(now.mono, member_table, rng);
                } else {
                    self.end_join_call(member_table.live_count() > 1);
                }
            }
        }
    }

    /// Joins through the worker that owns this member's configured port (`J10`), and emits
    /// [`JoinAction::Ended`]. The seeds count as unknown until [`Join::start`] or [`Join::refresh`].
    pub fn start_through_port_owner(&mut self, now: Now, owner: SocketAddr, member_table: &MemberTable) {
        self.seeds.set_port_owner(owner);
        self.seeds.set_pending(true);
        self.is_join_call_pending = true;
        self.begin_hello(now.mono);
        self.bootstrap_at = self.bootstrap_at.max(now.mono + PORT_OWNER_TIMEOUT_MIN);
        self.next_hello_at = now.mono + HELLO_INTERVAL_MIN;
        self.send_hello_to_seed(now.mono, owner, member_table);
    }

    /// Replaces the seeds after a new lookup (`J4`), and sends HELLO to a seed address without a live
    /// member. If there is a new address or this member is alone, keeps retrying as during a join. Returns
    /// whether there is a new address.
    pub fn refresh(&mut self, now: Now, seeds: Vec<Seed>, member_table: &MemberTable, rng: &mut Rng) -> bool {
        let is_first = self.seeds.set_pending(false);
        let (failures, fresh) = self.seeds.replace(now.mono, member_table.me().address(), seeds);
        self.emit_seed_failures(failures);
        if let Some(unoccupied) = self
            .seeds
            .pick_unoccupied(member_table, Mono(0), rng)
            .filter(|_| is_first || self.has_joined_or_bootstrapped())
        {
            if fresh || member_table.live_count() == 1 || self.is_held_by_census() {
                self.search_seeds(now.mono, member_table, rng);
            } else {
                self.send_hello_to_seed(now.mono, unoccupied, member_table);
            }
        }
        fresh
    }

    /// Whether a requested seed has no live member, or this member is alone and has any address to try.
    pub fn has_addresses_to_find(&self, member_table: &MemberTable) -> bool {
        !self.seeds.addresses_to_find(member_table, self.requested_seeds).is_empty()
    }

    /// Sends HELLOs to seed addresses without a live member, for one join timeout.
    fn search_seeds(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        (self.search_since, self.search_until) = (now, now + self.join_timeout);
        self.hello_backoff = ALONE_HELLO_BACKOFF.first();
        self.send_next_hello(now, member_table, rng);
    }

    /// Signals that the DNS lookup of the seeds is running, and that [`Join::start`] will follow. Postpones
    /// bootstrapping a cluster by a little over one join timeout.
    pub fn await_seeds(&mut self, now: Now) {
        self.seeds.set_pending(true);
        if self.phase == Phase::Idle {
            self.hello_since = now.mono + self.join_timeout + SEED_LOOKUP_TIMEOUT;
        }
    }

    pub(super) fn begin_hello(&mut self, now: Mono) {
        self.phase = Phase::Hello;
        self.hello_since = now;
        self.own_records_at = now + MEMBER_LIST_TIMEOUT;
        self.seeds.begin_search(now);
        self.join_call_deadline = now + self.join_timeout;
        self.bootstrap_at = self.join_call_deadline;
        self.next_hello_at = now;
        self.hello_backoff = ALONE_HELLO_BACKOFF.first();
        self.backoff_resets = BACKOFF_RESETS_MAX;
    }

    fn bootstrap(&mut self) {
        self.phase = Phase::Bootstrapped;
        self.actions.push_back(JoinAction::StartDetector);
        self.actions.push_back(JoinAction::Bootstrapped);
        self.end_join_call(false);
    }

    pub(super) fn end_join_call(&mut self, joined: bool) {
        if std::mem::take(&mut self.is_join_call_pending) {
            self.actions.push_back(JoinAction::Ended { joined });
        }
    }

    fn emit_seed_failures(&mut self, failures: Vec<SeedFailure>) {
        self.actions.extend(failures.into_iter().map(|(seed, error)| JoinAction::SeedFailed { seed, error }));
    }

    /// Handles a datagram that this member received from itself, which shows that `from` is one of its own
    /// addresses.
    pub fn handle_own_datagram(
        &mut self,
        now: Now,
        from: SocketAddr,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) {
        if !self.seeds.mark_own(from) {
            return;
        }
        remove_and_shrink(&mut self.pending, &from);
        if self.seeds.is_seed(from) {
            self.seeds.record_self(now.mono);
        }
        match self.phase {
            Phase::Hello if self.seeds.has_others(member_table.me().address()) => {
                self.send_next_hello(now.mono, member_table, rng)
            }
            Phase::Hello if member_table.live_count() == 1 => self.bootstrap(),
            Phase::Bootstrapped | Phase::Joined if !self.has_addresses_to_find(member_table) => {
                self.end_join_call(member_table.live_count() > 1);
            }
            _ => {}
        }
    }

    /// Handles this member's own HELLO coming back from an address that is not a seed, as happens behind a
    /// load balancer or forwarded port. If exactly one seed was just contacted, that seed must lead to this
    /// member.
    pub fn handle_looped_hello(&mut self, now: Mono, from: SocketAddr) {
        let recent =
            |p: &PendingHello| p.reason == HelloReason::Seed && now.since(p.sent_at) < HELLO_LOOPBACK_TIMEOUT;
        let mut tried = self.pending.iter().filter(|(_, p)| recent(p)).map(|(at, _)| *at);
        if let (Some(at), None) = (tried.next(), tried.next())
            && !self.seeds.is_configured(from)
            && self.seeds.record_loop(at)
        {
            self.seeds.record_self(now);
        }
    }

    /// Sends a join request (HELLO) to the next seed, and schedules the following request. If this member has
    /// bootstrapped a cluster and since met other members, it downloads the state from one of them instead.
    fn send_next_hello(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        self.next_hello_at = Mono::FAR;
        let me = member_table.me().address();
        if self.is_join_call_pending
            && self.has_joined_or_bootstrapped()
            && !self.has_addresses_to_find(member_table)
        {
            // Gossip has already introduced the members at the seed addresses.
            self.end_join_call(member_table.live_count() > 1);
        }
        let attempt = self.phase == Phase::Hello || now < self.search_until;
        if !attempt && self.phase == Phase::Bootstrapped && self.pull_from_any(now, member_table, rng) {
            return;
        }
        if !attempt && self.phase != Phase::Bootstrapped {
            return;
        }
        let to = if self.phase == Phase::Hello {
            let other = |rng: &mut Rng| {
                let id = *member_table.pick_live(rng, 1).first()?;
                Some(member_table.profile(id)?.address)
            };
            self.seeds.pick(me, rng).or_else(|| other(rng))
        } else {
            self.seeds.pick_unoccupied(member_table, self.search_since, rng)
        };
        if attempt {
            let others = match self.phase {
                Phase::Hello => self.seeds.has_untried(me, self.hello_since, to),
                _ => self.seeds.has_untried_unoccupied(member_table, self.search_since, to),
            };
            self.next_hello_at = now
                + if others {
                    FIRST_HELLO_INTERVAL
                } else {
                    HELLO_INTERVAL_MIN + rng.up_to(HELLO_INTERVAL_JITTER)
                };
        } else {
            self.hello_backoff = ALONE_HELLO_BACKOFF.next(self.hello_backoff);
            if self.hello_backoff < ALONE_HELLO_INTERVAL_MAX {
                self.next_hello_at = now + rng.jitter(self.hello_backoff, 0.2);
            }
        }
        if let Some(to) = to {
            self.send_hello_to_seed(now, to, member_table);
        }
    }

    /// Sends HELLO to a seed, followed by a PING if earlier HELLOs went unanswered.
    ///
    /// A seed responds to HELLO at the advertised address, but to PING at the source address. A response to
    /// only the PING therefore shows that the advertised address is unreachable (`J6`).
    fn send_hello_to_seed(&mut self, now: Mono, to: SocketAddr, member_table: &MemberTable) {
        let silent = self.seeds.record_hello_sent(now, to);
        self.send_hello(now, to, HelloReason::Seed, false, member_table);
        if silent {
            self.next_ping = Some((now + DIAGNOSTIC_PING_DELAY, to));
        }
    }

    fn ping_seed(&mut self, now: Mono, rng: &mut Rng) {
        if let Some((_, to)) = self.next_ping.take_if(|(at, _)| *at <= now)
            && self.pending.get(&to).is_some_and(|p| p.answers == 0)
        {
            let message = Message::Ping { seq: rng.u32(), origin: None };
            self.actions.push_back(JoinAction::SendTo { to, message });
        }
    }

    pub(super) fn send_hello(
        &mut self,
        now: Mono,
        to: SocketAddr,
        reason: HelloReason,
        spread: bool,
        member_table: &MemberTable,
    ) {
        let before = self.pending.get(&to);
        let cookie = before.and_then(|p| p.cookie).filter(|(_, at)| now.since(*at) < COOKIE_TTL);
        let first_echo_at = cookie.and(before).and_then(|p| p.first_echo_at);
        let (target, by) = before.map_or((to, None), |p| (p.target, p.by));
        self.send_and_track_hello(
            to,
            PendingHello { sent_at: now, reason, spread, answers: 0, cookie, first_echo_at, target, by },
            member_table,
        );
        if reason == HelloReason::Seed {
            self.ping_possible_alias(to);
        }
    }

    fn send_and_track_hello(&mut self, to: SocketAddr, hello: PendingHello, member_table: &MemberTable) {
        make_room(&mut self.pending, &to, PENDING_HELLOS_MAX, |hello| hello.sent_at);
        self.push_hello(to, hello.cookie.map_or(0, |(c, _)| c), hello.spread, member_table);
        self.pending.insert(to, hello);
    }

    fn push_hello(&mut self, to: SocketAddr, cookie: u64, spread: bool, member_table: &MemberTable) {
        self.metrics.hellos_sent += 1;
        let message = Message::Hello { cookie, spread, member: member_table.me() };
        self.actions.push_back(JoinAction::SendTo { to, message });
    }

    /// Builds HELLOs that announce this member's leave to every peer with an unfinished handshake. Those
    /// peers may have just admitted this member, and have no other way to learn of the leave. The HELLOs
    /// carry a higher incarnation, so they override the earlier join request even if they overtake it.
    pub fn leave_hellos(&self, now: Mono, member_table: &MemberTable) -> Vec<(SocketAddr, Message)> {
        let open = self.pending.iter().filter(|(_, p)| now.since(p.sent_at) < HELLO_TTL);
        let farewell = |(to, p): (&SocketAddr, &PendingHello)| {
            let (cookie, _) = p.cookie?;
            Some((*to, Message::Hello { cookie, spread: p.spread, member: member_table.me() }))
        };
        open.filter_map(farewell).collect()
    }

    /// Handles a CHALLENGE, which asks this member to prove its address. Responds with a HELLO that echoes
    /// the cookie, if a HELLO to `from` is pending or the sender is a known member (`J3`).
    pub fn handle_challenge(
        &mut self,
        now: Now,
        from: SocketAddr,
        sender: MemberId,
        cookie: u64,
        member_table: &MemberTable,
    ) {
        if self.phase == Phase::Stopped || sender == member_table.my_id() {
            return;
        }
        let now = now.mono;
        if self.phase == Phase::Hello {
            self.bootstrap_at =
                self.bootstrap_at.max(self.hello_since + self.join_timeout * JOIN_TIMEOUTS_AFTER_CHALLENGE);
        }
        let alone = self.phase == Phase::Bootstrapped && member_table.live_count() == 1;
        if alone && self.backoff_resets > 0 && self.next_hello_at > now + ALONE_HELLO_BACKOFF.first() {
            // A seed is running, so reset the backoff.
            self.backoff_resets -= 1;
            self.hello_backoff = ALONE_HELLO_BACKOFF.first();
            self.next_hello_at = now + ALONE_HELLO_BACKOFF.first();
        }
        if let Some(p) = self.pending.get_mut(&from).filter(|p| now.since(p.sent_at) < HELLO_TTL) {
            let is_due = p.cookie.is_some_and(|(_, answered)| now.since(answered) >= READMIT_INTERVAL);
            let is_retried = member_table.is_live(sender) || p.reason == HelloReason::Readmit;
            if p.answers < CHALLENGE_ANSWERS_MAX || is_due && is_retried {
                p.answers = CHALLENGE_ANSWERS_MAX.min(p.answers + 1);
                p.by = Some(sender);
                p.cookie = Some((cookie, now));
                p.first_echo_at.get_or_insert(now);
                let (target, spread) = (p.target, p.spread);
                self.seeds.record_challenge(target);
                self.push_hello(from, cookie, spread, member_table);
            }
            return;
        }
        if let Some(address) =
            member_table.profile(sender).map(|p| p.address).filter(|_| member_table.is_live(sender))
        {
            self.identify_unanswered_seeds(now);
            self.answer_challenge(now, address, address, HelloReason::Readmit, cookie, sender, member_table);
            // The sender's address in the member table may be outdated, if both members have moved. Also
            // respond to the address that the datagram came from.
            if address != from && now.since(self.mismatch_hello_at) >= super::MISMATCH_HELLO_INTERVAL {
                self.mismatch_hello_at = now;
                self.answer_challenge(now, from, from, HelloReason::Readmit, cookie, sender, member_table);
            }
            return;
        }
        // An unknown process has taken over a known member's address, and received a datagram meant for that
        // member.
        if member_table.name_at(from).is_some() && !self.is_other_cluster_at(now, from) {
            if now.since(self.mismatch_hello_at) >= super::MISMATCH_HELLO_INTERVAL {
                self.mismatch_hello_at = now;
                self.answer_challenge(now, from, from, HelloReason::Readmit, cookie, sender, member_table);
            }
            return;
        }
        // This is a late response to an expired HELLO, and says nothing about any other seed.
        if self.seeds.was_tried_within(from, now, Duration::MAX) {
            return;
        }
        // A seed may respond from a different address than the HELLO was sent to. Accept one such response
        // per HELLO, preferably to the sender's IP address. The match is a guess until a PING confirms it.
        let unanswered = self.pending.iter().filter(|(_, p)| p.awaits_seed(now, self.join_timeout));
        let unanswered = unanswered.map(|(at, _)| *at);
        let written_to = unanswered.min_by_key(|at| at.ip() != from.ip());
        if let Some(p) = written_to.and_then(|at| self.pending.get_mut(&at)) {
            p.answers = 1;
            let target = p.target;
            self.seeds.record_challenge(target);
            self.answer_challenge(now, from, target, HelloReason::Seed, cookie, sender, member_table);
        }
    }

    /// Responds to a CHALLENGE from an address without a pending HELLO.
    fn answer_challenge(
        &mut self,
        now: Mono,
        to: SocketAddr,
        target: SocketAddr,
        reason: HelloReason,
        cookie: u64,
        by: MemberId,
        member_table: &MemberTable,
    ) {
        let (cookie, by) = (Some((cookie, now)), Some(by));
        let hello = PendingHello {
            sent_at: now,
            reason,
            spread: false,
            answers: CHALLENGE_ANSWERS_MAX,
            first_echo_at: Some(now),
            cookie,
            target,
            by,
        };
        self.send_and_track_hello(to, hello, member_table);
    }

    /// Whether a recent HELLO to `from` is awaiting its response.
    pub fn has_pending_hello(&self, now: Now, from: SocketAddr) -> bool {
        self.pending.get(&from).is_some_and(|p| now.mono.since(p.sent_at) < HELLO_TTL)
    }

    /// The time since this member echoed the cookie of `from`, whose WELCOME has just arrived. A lost
    /// datagram makes it longer than the real round trip.
    pub fn handshake_round_trip(&self, now: Mono, from: SocketAddr) -> RoundTrip {
        let echoed_at = self.pending.get(&from).and_then(|hello| hello.first_echo_at);
        echoed_at.map_or(RoundTrip::NEAR, |at| RoundTrip::new(now.since(at)))
    }

    /// Handles a WELCOME, with which a peer admits this member, and advances the join if one is running. Call
    /// this before merging the sender's record.
    pub fn handle_welcome(
        &mut self,
        now: Now,
        from: SocketAddr,
        member: &Member,
        peers: &[(MemberId, SocketAddr)],
        cluster: &Cluster,
        member_table: &MemberTable,
    ) -> WelcomeVerdict {
        let asked = [from, member.address()].into_iter().find_map(|a| {
            let p = self.pending.get(&a)?;
            (now.mono.since(p.sent_at) < HELLO_TTL).then_some((a, p.reason, p.target))
        });
        let Some((address, reason, target)) = asked.filter(|_| member.id() != member_table.my_id()) else {
            return WelcomeVerdict::Ignored;
        };
        if self.phase == Phase::Stopped {
            return WelcomeVerdict::Ignored;
        }
        if !self.accepts_welcome(now.mono, address, member, cluster, member_table) {
            remove_and_shrink(&mut self.pending, &address);
            return WelcomeVerdict::Ignored;
        }
        let round_trip = self.handshake_round_trip(now.mono, address);
        match reason {
            HelloReason::Seed => {
                self.record_seed_welcome(address, target, member.id());
                let alone = self.phase == Phase::Bootstrapped && member_table.live_count() == 1;
                if self.phase == Phase::Hello || alone {
                    self.own_records_at = now.mono + round_trip.timeout(MEMBER_LIST_TIMEOUT, 3);
                    self.begin_pull(now.mono, member, true, peers, member_table);
                }
                if self.pending.get(&address).is_some_and(|p| p.reason == HelloReason::Seed) {
                    remove_and_shrink(&mut self.pending, &address);
                }
                if self.is_joining() {
                    return WelcomeVerdict::Join;
                }
                if self.seeds.is_in_first_seeds(target, self.requested_seeds) {
                    self.end_join_call(true);
                }
                WelcomeVerdict::Contact
            }
            HelloReason::Source => {
                remove_and_shrink(&mut self.pending, &address);
                if self.pull.is_none() {
                    return WelcomeVerdict::Readmitted;
                }
                self.handle_admitted(now.mono, from, member, round_trip, member_table);
                WelcomeVerdict::Join
            }
            HelloReason::Readmit => {
                remove_and_shrink(&mut self.pending, &address);
                if self.is_joining() { WelcomeVerdict::Join } else { WelcomeVerdict::Readmitted }
            }
        }
    }

    /// Sends HELLO to a seed address, unless a live member is known there or a HELLO was just sent (`L17`).
    pub fn send_hello_if_unseen(&mut self, now: Now, at: SocketAddr, member_table: &MemberTable) {
        let is_due = self.has_joined_or_bootstrapped()
            && !self.seeds.was_tried_within(at, now.mono, HELLO_INTERVAL_MIN);
        if is_due && self.seeds.live_at(at, member_table).is_none() {
            self.send_hello_to_seed(now.mono, at, member_table);
        }
    }

    /// Sends HELLO to a seed address, so that a process that has restarted there finds this cluster (`L17`).
    pub fn call_seed(&mut self, now: Mono, to: SocketAddr, member_table: &MemberTable) {
        self.send_hello(now, to, HelloReason::Seed, false, member_table);
    }

    /// Builds a HELLO that the host sends to the seed `to` from a new port. The response goes to the advertised
    /// address, as always.
    pub fn hello_for_new_flow(&mut self, now: Mono, to: SocketAddr, member_table: &MemberTable) -> Message {
        make_room(&mut self.pending, &to, PENDING_HELLOS_MAX, |hello| hello.sent_at);
        let hello = self.pending.entry(to).or_insert(PendingHello {
            sent_at: now,
            reason: HelloReason::Seed,
            spread: false,
            answers: 0,
            cookie: None,
            first_echo_at: None,
            target: to,
            by: None,
        });
        (hello.sent_at, hello.answers) = (now, 0);
        self.metrics.hellos_sent += 1;
        Message::Hello { cookie: 0, spread: false, member: member_table.me() }
    }

    /// Occasionally sends HELLO to a seed address without a live member, to find members that this one has
    /// lost contact with (`J4`). Returns the address if a HELLO was sent.
    ///
    /// The probability of sending is 1 for a member that is alone, and otherwise 1/4. It decreases in large
    /// clusters, to keep the cluster's total rate constant.
    pub fn contact_seed(
        &mut self,
        now: Now,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) -> Option<SocketAddr> {
        if !self.has_joined_or_bootstrapped() {
            return None;
        }
        let to = self.seeds.pick_unoccupied(member_table, Mono(0), rng)?;
        if member_table.live_count() > 1
            && !self.is_held_by_census()
            && !rng.chance((SEED_CONTACTS_PER_PERIOD / member_table.live_count() as f64).min(0.25))
        {
            return None;
        }
        self.send_hello_to_seed(now.mono, to, member_table);
        Some(to)
    }

    /// When [`Join::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        let phase = match self.phase {
            Phase::Stopped => return Mono::FAR,
            Phase::Idle => self.hello_since,
            Phase::Hello => self.bootstrap_at,
            _ => Mono::FAR,
        };
        let end = if self.is_join_call_pending { self.join_call_deadline } else { Mono::FAR };
        let pull = self.pull.as_ref().map_or(Mono::FAR, |p| p.retry_at);
        let seeds = self.seeds.deadline(self.join_timeout);
        let ping = self.next_ping.map_or(Mono::FAR, |(at, _)| at);
        let times = [
            ping,
            phase,
            self.readiness.pull_at,
            self.identity.deadline(),
            end,
            pull,
            seeds,
            self.next_hello_at,
            self.names.deadline(),
        ];
        times.into_iter().chain(self.partner_contacts).min().unwrap_or(Mono::FAR)
    }

    /// Runs the timers that are due: join requests to seeds, download retries, contacts to heartbeat
    /// partners, bootstrapping and the join timeout.
    pub fn handle_timeout(&mut self, now: Now, member_table: &MemberTable, rng: &mut Rng) {
        let mono = now.mono;
        match self.phase {
            Phase::Stopped => return,
            Phase::Idle if self.hello_since <= mono => self.bootstrap(),
            _ => {}
        }
        let timed_out = self.phase == Phase::Hello && self.bootstrap_at <= mono;
        if timed_out && !self.pull_from_any(mono, member_table, rng) {
            self.bootstrap();
        }
        // Report unresponsive seeds before the `JoinEnded` event. Halve the timeout for that, so that seeds
        // first contacted shortly after the join started are reported too.
        let ends = self.is_join_call_pending && self.join_call_deadline <= mono;
        let timeout = if ends { self.join_timeout / 2 } else { self.join_timeout };
        let failures = self.seeds.take_failures(mono, timeout, member_table);
        self.emit_seed_failures(failures);
        if ends {
            let joined = !matches!(self.phase, Phase::Idle | Phase::Hello | Phase::Bootstrapped);
            self.end_join_call(joined);
        }
        if self.next_hello_at <= mono {
            self.send_next_hello(mono, member_table, rng);
        }
        self.ping_seed(mono, rng);
        self.retry_pull(mono, member_table, rng);
        for contact in &mut self.partner_contacts {
            if *contact <= mono {
                *contact = Mono::FAR;
                self.actions.push_back(JoinAction::ContactPartners);
            }
        }
        self.handle_names_timeout(now, member_table);
        self.handle_identity_timeout(mono, member_table, rng);
        self.pull_again_if_incomparable(mono, member_table, rng);
    }
}
