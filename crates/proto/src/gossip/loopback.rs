//! Keeps members that advertise loopback out of a cluster of several machines (`J12`). Other machines cannot
//! reach such a member, so every call that waits for all members would stall.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::Gossip;
use super::inbound::Sender;
use crate::shared::budget::Class;
use crate::shared::member::{Member, MemberId};
use crate::shared::output::Event;
use crate::shared::wire::Message;
use crate::time::Now;

#[derive(Default)]
pub(super) struct Loopback {
    /// The peers that advertised loopback when they became live. Empty if this member does so too.
    peers: BTreeSet<MemberId>,
    /// The peer that has rejected this member. It may be the only one that this member can reach.
    pub rejected_by: Option<MemberId>,
}

impl Gossip {
    /// Rejects a joining member that other members could not reach, and returns whether it did. `at` is the
    /// address for the response.
    pub(super) fn reject_loopback_join(&mut self, member: &Member, at: SocketAddr) -> bool {
        let rejection = member.address().ip().is_loopback().then(|| self.loopback_rejection()).flatten();
        let Some(rejection) = rejection else { return false };
        self.post_to(at, rejection, Class::Detector);
        true
    }

    /// Rejects the peers on loopback that joined while all members ran on this machine. Call it when `member`
    /// becomes live.
    pub(super) fn reject_loopback_peers(&mut self, member: &Member) {
        self.update_loopback_peers(member);
        // The search for a member on another machine reads the whole member table.
        if self.loopback.peers.is_empty() {
            return;
        }
        let Some(rejection) = self.loopback_rejection() else { return };
        for id in self.loopback.peers.clone() {
            self.post(id, rejection.clone(), Class::Detector);
        }
    }

    /// Adds `newly_live` to the peers on loopback if it is one, and removes those that are gone or have moved.
    fn update_loopback_peers(&mut self, newly_live: &Member) {
        let mut peers = std::mem::take(&mut self.loopback.peers);
        if newly_live.address().ip().is_loopback() && !self.advertises_loopback(self.member_table.my_id()) {
            peers.insert(newly_live.id());
        }
        peers.retain(|&id| self.member_table.is_live(id) && self.advertises_loopback(id));
        self.loopback.peers = peers;
    }

    /// Reports a peer's rejection to the host, which makes this member leave. A member that advertises loopback
    /// only while its machine is offline ignores it, because that member is about to change its address.
    pub(super) fn handle_loopback_rejection(&mut self, now: Now, from: Sender<'_>, remote: SocketAddr) {
        let is_expected =
            self.member_table.is_live(from.id) || self.join.has_pending_hello(now, from.address);
        if is_expected && self.advertises_loopback(self.member_table.my_id()) && !self.own_address.may_move()
        {
            self.loopback.rejected_by = Some(from.id);
            self.emit(Event::LoopbackRejected { remote });
        }
    }

    /// The rejection, if a live member runs on another machine.
    fn loopback_rejection(&self) -> Option<Message> {
        let me = self.member_table.me().address().ip();
        if me.is_loopback() {
            return None;
        }
        let mut addresses = self.member_table.live_profiles().map(|profile| profile.address);
        let remote = addresses.find(|address| address.ip() != me && !self.is_local_ip(address.ip()))?;
        Some(Message::LoopbackRejected { remote })
    }

    /// Whether this machine has the address, or had it recently. Its members change their addresses one by one.
    fn is_local_ip(&self, ip: IpAddr) -> bool {
        ip.is_loopback()
            || self.own_address.has_or_had_interface(ip)
            || self.persistence.machine_ips.contains(&ip)
    }

    fn advertises_loopback(&self, id: MemberId) -> bool {
        self.member_table.profile(id).is_some_and(|profile| profile.address.ip().is_loopback())
    }
}
