//! Connects the reports of blocked event loops to the host and the network.

use super::Gossip;
use crate::membership::blocked::{BlockReport, OwnBlocks};
use crate::shared::budget::Class;
use crate::shared::member::{MemberId, Profile};
use crate::shared::output::Event;
use crate::shared::wire::LoopStatus;
use crate::time::{Mono, Now};

impl Gossip {
    /// Reports to all peers that the application's event loop has been blocked since `since`.
    pub fn handle_loop_blocked(&mut self, now: Now, since: Mono) {
        self.blocked.handle_blocked(now.mono, since);
    }

    /// Withdraws the report of [`Gossip::handle_loop_blocked`].
    pub fn handle_loop_resumed(&mut self, now: Now) {
        self.blocked.handle_resumed(now.mono);
    }

    /// Adds to the feature bits that this member's reports carry.
    pub fn add_features(&mut self, features: u8) {
        self.blocked.add_features(features);
    }

    /// The live peers that have reported a blocked event loop.
    pub fn blocked_peers(&self) -> impl Iterator<Item = (&Profile, BlockReport)> {
        self.blocked.reports().filter_map(|(id, report)| Some((&**self.member_table.profile(id)?, report)))
    }

    /// The blocks of this member's own event loop.
    pub fn own_blocks(&self) -> OwnBlocks {
        self.blocked.own()
    }

    pub(super) fn handle_loop_status(&mut self, now: Now, from: MemberId, status: LoopStatus) {
        if self.member_table.is_live(from) {
            self.blocked.handle_status(now.mono, from, status);
            self.flush_blocked();
        }
    }

    pub(super) fn blocked_timeout(&mut self, now: Now) {
        self.blocked.handle_timeout(now.mono, &self.member_table, &mut self.rng);
        self.flush_blocked();
    }

    pub(super) fn forget_blocked(&mut self, peer: MemberId) {
        self.blocked.forget(peer);
        self.flush_blocked();
    }

    /// Emits the event first, so that the application can see a change before a peer gets its acknowledgement.
    fn flush_blocked(&mut self) {
        if self.blocked.take_change() {
            self.emit(Event::BlockedChanged);
        }
        for (to, message) in self.blocked.take_outgoing() {
            self.post(to, message, Class::Members);
        }
    }
}
