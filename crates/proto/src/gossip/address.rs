//! Connects address discovery (`J7`) to the engine. This member asks peers at which address they can reach it
//! (REACH messages), and updates its advertised address from their responses.

use std::net::{IpAddr, SocketAddr};

use super::Gossip;
use crate::shared::address::{AddressChoice, Local, VOTERS};
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::output::Event;
use crate::shared::record::Record;
use crate::shared::wire::Message;
use crate::time::{Mono, Now};

impl Gossip {
    /// Handles the machine's interface addresses, which the host reports at startup and after each change.
    ///
    /// The first call enables address discovery; without it, the member keeps its configured address.
    /// `Event::AddressChosen` reports the first choice and each change.
    pub fn handle_local(&mut self, now: Now, local: Local) {
        if self.check_can_write().is_ok() {
            let me = self.member_table.me().address();
            // Another worker may have moved to a new interface before this member has noticed it.
            let alone = self.remote_peers().filter_map(|id| self.address_of(id)).all(|at| local.has(at.ip()));
            let choice = self.own_address.handle_local(now.mono, local, me, alone);
            let choice =
                choice.or_else(|| self.own_address.offline_choice(me).filter(|_| self.is_one_machine()));
            self.apply_address_choice(now, choice);
            self.announce_move_to_neighbors(me);
        }
    }

    /// Whether this member has peers, and all of them run on its machine.
    fn is_one_machine(&self) -> bool {
        let (me, members) = (self.member_table.me().address().ip(), self.member_table.not_left(true));
        let is_here = |ip: IpAddr| ip == me || ip.is_loopback();
        members.len() > 1 && members.iter().all(|member| is_here(member.address().ip()))
    }

    /// Sends this member's record to the peers that shared its former IP address. They have moved with the
    /// machine, so gossip would not reach them at the addresses that they advertise.
    fn announce_move_to_neighbors(&mut self, former: SocketAddr) {
        let me = self.member_table.me();
        if me.address().ip() == former.ip() {
            return;
        }
        for peer in self.member_table.not_left(true).iter().filter(|peer| peer.address().ip() == former.ip())
        {
            let to = SocketAddr::new(me.address().ip(), peer.address().port());
            self.post_to(to, Message::Record { hop: 0, record: Record::Member(me.clone()) }, Class::Members);
        }
    }

    fn is_alone(&self) -> bool {
        self.member_table.live_count() <= 1
    }

    /// The live peers on other machines. A peer on this machine reaches every local address, so it cannot tell
    /// which one to advertise.
    fn remote_peers(&self) -> impl Iterator<Item = MemberId> {
        let is_remote = |id| self.address_of(id).is_some_and(|at| !self.own_address.is_own(at));
        self.member_table.live_ids().filter(move |&id| id != self.member_table.my_id() && is_remote(id))
    }

    /// Advertises the chosen address, if any, and notifies the user.
    fn apply_address_choice(&mut self, now: Now, choice: Option<AddressChoice>) {
        if let Some(AddressChoice { address, why }) = choice {
            self.update_address(now, address);
            self.emit(Event::AddressChosen { address, why });
        }
    }

    /// Queues a REACH query, to learn at which address the process at `to` can reach this member.
    pub(super) fn query_address(&mut self, now: Now, to: SocketAddr) {
        if let Some(query) = self.own_address.next_query(now.mono, to, false, &mut self.rng) {
            self.post_to(to, query, Class::Detector);
        }
    }

    /// Chooses where to send the response to a join request (HELLO). This is normally the joining member's
    /// advertised address, `recorded`. If both members use loopback, the datagram's `source` is used instead,
    /// because some systems do not deliver from loopback to other interfaces.
    pub(super) fn response_address(&self, recorded: SocketAddr, source: SocketAddr) -> SocketAddr {
        let is_local = self.member_table.me().address().ip().is_loopback() && source.ip().is_loopback();
        if is_local && !recorded.ip().is_loopback() && source.port() == recorded.port() {
            source
        } else {
            recorded
        }
    }

    /// Handles the address discovery messages (REACH) in a datagram. Call it before dispatching the other
    /// messages, so that a response to a join request carries this member's updated address. `advertised` is the
    /// address that the sender advertises in its join request.
    pub(super) fn handle_reach(
        &mut self,
        now: Now,
        from: SocketAddr,
        sender: MemberId,
        advertised: Option<SocketAddr>,
        messages: &[Message],
    ) {
        let is_unknown = self.member_table.liveness(sender).is_none();
        if let Some(advertised) = advertised.filter(|_| self.is_alone()) {
            // A lone member asks the joining member at which address it is reachable. The answer arrives with
            // the next HELLO, in time to be used in the WELCOME.
            self.query_address(now, advertised);
        }
        for message in messages {
            let &Message::Reach { asks, nonce, to } = message else { continue };
            if !asks {
                let (me, alone) = (self.member_table.me().address(), self.is_alone());
                let choice = self.own_address.handle_answer(now.mono, nonce, to, me, alone);
                self.apply_address_choice(now, choice);
            } else if !is_unknown || self.own_address.may_answer_unknown_sender(now.mono) {
                let recorded = advertised.or_else(|| Some(self.member_table.profile(sender)?.address));
                // Respond to the advertised address first, so that the peer keeps it if both addresses work.
                for to in recorded.into_iter().filter(|&r| r != from).chain([from]) {
                    self.post_to(to, Message::Reach { asks: false, nonce, to }, Class::Detector);
                }
                if is_unknown
                    && advertised.is_some_and(|advertised| self.response_address(advertised, from) != from)
                {
                    self.send_challenge(now, from, sender);
                }
            }
        }
    }

    pub(super) fn address_deadline(&self) -> Mono {
        self.own_address.deadline().min(self.observed_addresses.deadline()).min(self.mtu.deadline())
    }

    pub(super) fn address_timeout(&mut self, now: Now) {
        let choice = self.own_address.finish_vote(now.mono, self.member_table.me().address());
        self.apply_address_choice(now, choice);
        let alone = self.remote_peers().next().is_none();
        if self.own_address.start_vote_if_due(now.mono, alone) {
            let voters: Vec<MemberId> = self.remote_peers().collect();
            for id in self.member_table.pick(&mut self.rng, VOTERS, |id| voters.contains(&id)) {
                let Some(to) = self.address_of(id) else { continue };
                if let Some(query) = self.own_address.next_query(now.mono, to, true, &mut self.rng) {
                    self.post_to(to, query, Class::Detector);
                }
            }
        }
        for (to, query) in self.observed_addresses.handle_timeout(now.mono, &mut self.rng) {
            self.post_to(to, query, Class::Detector);
        }
        self.send_mtu_probe(now);
    }
}
