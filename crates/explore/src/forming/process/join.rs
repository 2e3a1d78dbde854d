//! A model of the join (`J1` to `J4`). Each handshake takes one round trip, and so does the copy of the state.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::Seed;
use hearsay_proto::forming::{Forming, Sign};
use hearsay_proto::join_status::JoinStatus;
use hearsay_proto::member::{MemberId, Profile};
use hearsay_proto::wire::Message;

use super::{CLOCK, Output, Packet, Process};

const HELLO_INTERVAL: Duration = Duration::from_millis(400);
pub const CONTACT_INTERVAL: Duration = Duration::from_secs(5);
const NEW_FLOW_INTERVAL: Duration = Duration::from_secs(1);
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
/// Age of the snapshots that synced members compare.
const SETTLE_SECS: u32 = 3;

#[derive(Clone, Default)]
pub struct Join {
    pub status: JoinStatus,
    /// The unsynced peers whose entries have matched this member's.
    matched: BTreeSet<MemberId>,
    /// The synced peers that this member has heard while it was not synced.
    sources: BTreeSet<MemberId>,
}

impl Process {
    pub(super) fn is_joining(&self) -> bool {
        !self.join.status.has_joined && !self.join.status.started_alone
    }

    pub(super) fn begin_join(&mut self, seeds: Vec<Seed>) {
        self.seeds.begin_search(self.now.mono);
        self.seeds.replace(self.now.mono, self.me.address, seeds);
        self.with_forming(Forming::record_census);
        if self.seeds.has_others(self.me.address) { self.contact_seeds() } else { self.end_join(false) }
    }

    fn end_join(&mut self, has_joined: bool) {
        (self.join.status.has_joined, self.join.status.started_alone) = (has_joined, !has_joined);
        self.with_forming(Forming::handle_join_end);
    }

    pub fn refresh_seeds(&mut self, seeds: Vec<Seed>) {
        self.with_forming(Forming::record_census);
        if let (_, true) = self.seeds.replace(self.now.mono, self.me.address, seeds) {
            self.contact_seeds();
            self.with_forming(Forming::handle_new_seeds);
            self.with_forming(Forming::record_census);
            self.with_forming(Forming::resume_calls);
        }
    }

    fn contact_seeds(&mut self) {
        self.seeds
            .addresses_to_find(&self.member_table, usize::MAX)
            .into_iter()
            .for_each(|at| self.search(at));
    }

    pub(super) fn search(&mut self, at: SocketAddr) {
        let now = self.now.mono;
        if !self.seeds.was_tried_within(at, now, HELLO_INTERVAL)
            && self.seeds.live_at(at, &self.member_table).is_none()
        {
            self.seeds.record_hello_sent(now, at);
            self.send_to(at, Packet::Hello { target: at });
        }
    }

    pub(super) fn tick_join(&mut self) {
        if self.is_joining() {
            self.contact_seeds();
            if self.is_due(self.config.join_timeout) {
                self.end_join(self.member_table.live_count() > 1);
            }
            return;
        }
        if self.is_due(CONTACT_INTERVAL) {
            self.with_forming(Forming::resume_calls);
            self.contact_seeds();
        }
        if self.is_due(NEW_FLOW_INTERVAL) {
            self.outputs.extend(self.with_view(Forming::searched_seeds).into_iter().map(Output::ProbeKey));
            for to in self.with_forming(Forming::take_new_flows) {
                self.outputs.push(Output::SendOnNewFlow(self.datagram(to, Packet::Hello { target: to })));
            }
        }
        if self.is_due(LOOKUP_INTERVAL) || self.with_view(|view| Forming::has_lost_seeds(view, &self.locks)) {
            self.outputs.push(Output::LookUpSeeds);
        }
        if !self.join.status.is_synced
            && (self.member_table.live_count() > 1 || !self.join.matched.is_empty())
        {
            self.continue_cold_start();
        }
    }

    /// Becomes synced together with unsynced peers, if `Forming` allows it.
    fn continue_cold_start(&mut self) {
        let has_met = self.with_forming(Forming::has_met);
        self.with_forming(Forming::search_open_seeds);
        let is_held = self.with_forming(|forming, cx| forming.holds_cold_start(cx.now.mono, &cx.view));
        self.join.status.is_held = is_held && !self.join.status.knows_synced_member;
        let peers = self.live_peers();
        let has_matched = peers.iter().all(|id| self.join.matched.contains(id));
        let has_source = self.join.sources.iter().any(|id| !self.locks.counts_as_exited(*id));
        if has_met && has_matched && !has_source && !self.join.status.is_held {
            return self.become_synced("founds a cluster with its peers");
        }
        peers.into_iter().for_each(|id| self.send_beat(id, false));
    }

    /// Records the header flags of a member's datagram.
    pub(super) fn record_peer_status(&mut self, id: MemberId, is_synced: bool, objects: bool) {
        self.locks.set_peer_synced(CLOCK.at(self.now.mono), id, is_synced);
        self.forming.record_objection(id, objects);
        let status = &mut self.join.status;
        if is_synced && !status.is_synced {
            self.join.sources.insert(id);
            (status.knows_synced_member, status.is_synced_or_matched, status.is_held) = (true, false, false);
        }
    }

    pub(super) fn handle_match(&mut self, peer: MemberId, is_peer_synced: bool) {
        let is_synced = self.join.status.is_synced;
        let settled = self.now.wall.second().minus(if is_synced { SETTLE_SECS } else { 0 });
        self.forming.record_match(self.now, peer, settled, settled, &self.member_table);
        if is_synced || self.is_joining() {
            return;
        }
        self.join.matched.insert(peer);
        self.join.status.is_synced_or_matched = !self.join.status.knows_synced_member;
        if is_peer_synced {
            self.become_synced("copies the state");
        }
    }

    pub(super) fn become_synced(&mut self, how: &str) {
        let status = &mut self.join.status;
        (status.is_synced, status.is_synced_or_matched, status.has_all_it_can_store) = (true, true, true);
        (status.is_held, status.knows_synced_member) = (false, false);
        self.locks.set_synced(true);
        self.with_forming(Forming::record_census);
        self.with_forming(Forming::resume_calls);
        self.outputs.push(Output::Note(how.to_owned()));
    }

    pub(super) fn handle_hello(&mut self, sender: &Arc<Profile>, target: SocketAddr, is_synced: bool) {
        let id = sender.id;
        self.with_forming(|forming, cx| forming.handle_caller(cx, id, is_synced));
        self.add_member(sender);
        self.send(id, Packet::Welcome { target });
        if let Some(term) = self.locks.welcome_piggyback() {
            self.send(id, Packet::Real(Box::new(Message::Locks(Box::new(term)))));
        }
        self.with_forming(|forming, cx| forming.handle_admitted(cx, id));
    }

    pub(super) fn handle_welcome(&mut self, sender: &Arc<Profile>, target: SocketAddr) {
        self.seeds.record_welcome(target, sender.id);
        let is_first = self.is_joining() || self.member_table.live_count() == 1;
        self.add_member(sender);
        if is_first {
            self.end_join(true);
        }
        self.send_beat(sender.id, false);
    }

    pub(super) fn handle_unknown_sender(&mut self, sender: &Profile, is_synced: bool) {
        if self.member_table.is_retired(sender.id) {
            return;
        }
        self.with_forming(|forming, cx| forming.handle_caller(cx, sender.id, is_synced));
        if !self.is_joining() {
            self.send_to(sender.address, Packet::Challenge);
        }
    }

    pub(super) fn handle_challenge(&mut self, from: SocketAddr) {
        self.send_to(from, Packet::Hello { target: from });
    }

    /// Handles a packet that a load balancer has sent back to its sender.
    pub(super) fn handle_own_packet(&mut self, packet: &Packet) {
        if let Packet::Hello { target } = packet
            && self.seeds.record_loop(*target)
        {
            self.seeds.record_self(self.now.mono);
        }
    }

    /// Shuts down gracefully: hands the locks over, and then announces the leave.
    pub fn leave(&mut self) {
        self.is_leaving = true;
        if self.locks.is_idle() { self.announce_leave() } else { self.locks.leave(CLOCK.at(self.now.mono)) }
    }

    pub(super) fn announce_leave(&mut self) {
        self.live_peers().into_iter().for_each(|id| self.send(id, Packet::Left));
        self.outputs.push(Output::Exit);
    }

    /// Handles the diagnosis that the seed at this address has another encryption key.
    pub fn handle_rejected_key(&mut self, seed: SocketAddr) {
        if !self.join.status.is_synced {
            self.forming.record_unjoinable(self.now.mono, seed, Sign::Rejection);
        }
    }
}
