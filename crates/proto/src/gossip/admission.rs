//! Handles both sides of a join: a request (HELLO) and its response (WELCOME).

use std::net::SocketAddr;
use std::time::Duration;

use super::Gossip;
use super::inbound::Sender;
use super::records::Source;
use crate::coordination::forming::Sign;
use crate::membership::join::{HelloVerdict, WelcomeVerdict};
use crate::shared::budget::Class;
use crate::shared::member::{Member, MemberId};
use crate::time::Now;

/// Delay between admitting a joining member and first contacting it.
const FIRST_CONTACT_DELAY: Duration = Duration::from_secs(1);

impl Gossip {
    pub(super) fn handle_hello(
        &mut self,
        now: Now,
        cookie: u64,
        spread: bool,
        member: &Member,
        from: Sender<'_>,
    ) {
        if self.leave.has_begun() {
            return;
        }
        let (member_table, rng) = (&self.member_table, &mut self.rng);
        let verdict = self.join.handle_hello(now, cookie, spread, member, from.cluster, member_table, rng);
        let at = self.response_address(member.address(), from.address);
        match verdict {
            // The joining member's clock is too skewed to exchange records or entries. Do not admit it, but
            // send a WELCOME so that it learns this member's time.
            HelloVerdict::Accept { .. }
                if self.health.clocks.check_excessive_skew(now, member, from.wall_ms) =>
            {
                if let Some(welcome) =
                    self.join.welcome(now, member.id(), 0, &self.member_table, &mut self.rng)
                {
                    self.send_join_message(now, member.address(), at, welcome);
                }
            }
            HelloVerdict::Accept { spread } => {
                // If a running cluster contacts this member while it is alone, this member may have missed
                // writes. That happens when the only seed restarts. It does not matter during a join, which
                // downloads the state anyway, or if a known peer could hold no lock without this member.
                let has_cluster =
                    from.is_ready && from.cluster.is_some_and(|cluster| !cluster.ids.is_empty());
                let has_needed_me =
                    self.member_table.liveness(member.id()).is_some() && self.is_in_every_quorum();
                let is_alone = self.member_table.live_count() == 1 && !self.join.is_joining();
                let was_absent = has_cluster && is_alone && !has_needed_me;
                // Peers that were told of this caller wait for its record (`L17`).
                let is_awaited = has_cluster
                    && self.with_forming(now, |forming, cx| forming.must_announce(cx, member.id()));
                self.admit_member(now, member, at, spread || is_awaited);
                if was_absent {
                    self.record_considered_absent_by(now, member.id());
                }
            }
            HelloVerdict::Reply { message } => self.post_to(at, message, Class::Detector),
            HelloVerdict::Drop => {}
        }
    }

    /// Admits a joining member that has proved its address (`J2`), and responds to it at the address `at`.
    ///
    /// If the response (WELCOME) cannot be sent yet, an unknown member is not added either, and will retry.
    /// Otherwise peers would send heartbeats to a member that does not know them, and would declare it dead.
    pub(super) fn admit_member(&mut self, now: Now, member: &Member, at: SocketAddr, spread: bool) {
        let is_unknown = self.member_table.liveness(member.id()).is_none();
        if is_unknown && self.detector.delays_join(now.mono, member, at, &self.member_table) {
            return;
        }
        if self.reject_loopback_join(member, at) {
            return;
        }
        let bytes = self.store.bytes();
        let welcome = self.join.welcome(now, member.id(), bytes, &self.member_table, &mut self.rng);
        if is_unknown && welcome.is_none() {
            return;
        }
        self.merge_member(now, member, Source::Quiet);
        let Some(known) = self.member_table.get(member.id()) else {
            if self.member_table.is_full() {
                self.reject_join_as_full(now, member);
            }
            return;
        };
        if at != member.address() {
            self.observed_addresses.handle_source(
                now.mono,
                member.id(),
                member.address(),
                at,
                true,
                &mut self.rng,
            );
        }
        if spread {
            let id = self.member_table.hasher().member_rumor(&known.profile);
            self.replicate_member_record(now, known, id, false);
        }
        // Contact the new member once. No peer monitors it before its first heartbeats, so an early crash
        // would go unnoticed.
        self.detector.contact_at(now.mono + FIRST_CONTACT_DELAY, member.id());
        if let Some(welcome) = welcome {
            self.send_join_message(now, member.address(), at, welcome);
            self.piggyback_term_on_welcome(member.id());
            self.with_forming(now, |forming, cx| forming.handle_admitted(cx, member.id()));
        }
    }

    pub(super) fn handle_welcome(
        &mut self,
        now: Now,
        from: Sender<'_>,
        member: &Member,
        peers: &[(MemberId, SocketAddr)],
    ) {
        let Some(cluster) = from.cluster else { return };
        if self.join.has_pending_hello(now, from.address)
            && self.health.clocks.check_excessive_skew(now, member, from.wall_ms)
        {
            self.forming.record_unjoinable(now.mono, from.address, Sign::Fault);
            return;
        }
        // A restarted seed also joins by answering a call. It knows this member now, so it forms no group alone.
        if self.member_table.liveness(member.id()).is_none()
            && !self.join.is_joining()
            && self.join.has_pending_hello(now, from.address)
            && self.detector.delays_join(now.mono, member, from.address, &self.member_table)
        {
            return;
        }
        let round_trip = self.join.handshake_round_trip(now.mono, from.address);
        let verdict = self.join.handle_welcome(now, from.address, member, peers, cluster, &self.member_table);
        match verdict {
            WelcomeVerdict::Ignored => {}
            WelcomeVerdict::Join => {
                self.merge_member(now, member, Source::Quiet);
                self.detector.assume_round_trip(now.mono, member.id(), round_trip, &self.member_table);
                if from.is_complete {
                    self.join.offer_source(now.mono, member, round_trip, &self.member_table);
                }
            }
            WelcomeVerdict::Contact => {
                self.merge_member(now, member, Source::Rumor(0));
                self.health.heal.record_contact(now.mono, member.id(), self.config.detector.patience);
                self.detector.contact(now, member.id());
            }
            WelcomeVerdict::Readmitted => {
                self.merge_member(now, member, Source::Rumor(0));
                self.detector.send_first_beat(now.mono, member.id());
            }
        }
        if verdict != WelcomeVerdict::Ignored {
            self.observed_addresses.handle_source(
                now.mono,
                member.id(),
                member.address(),
                from.address,
                true,
                &mut self.rng,
            );
        }
    }
}
