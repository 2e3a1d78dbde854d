//! The engine's side of the interface to the messenger. `messenger_interface.rs` explains why they are
//! separate state machines.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::outbound::datagram_bytes;
use super::{Gossip, check_tags};
use crate::shared::budget::Class;
use crate::shared::member::{Liveness, Member, MemberId, Tags, has_tags};
use crate::shared::messenger_interface::{FromEngine, Peer, ToEngine, View};
use crate::shared::output::CallError;
use crate::shared::wire::Message;
use crate::time::{Now, Wall};

/// The topic on which the `keys install` command distributes encryption keys; also defined in
/// `ts/messages/topic.ts`. Its direct messages are sent only over streams, because datagrams lack forward
/// secrecy (`H4`).
const OPERATOR_TOPIC: &str = "\0hearsay/operator";

/// What the engine knows about the messenger, and the notifications queued for it.
#[derive(Default)]
pub(super) struct MessengerLink {
    queued: Vec<FromEngine>,
    /// Whether the messenger has ever called [`Gossip::view`]. It does so only to send or receive messages,
    /// so until then it needs no notifications about members that are gone.
    has_read_view: bool,
    /// Whether this member is leaving and still owes responses or awaits acknowledgements.
    pub(super) is_busy: bool,
    /// Whether this member is leaving and peers may still lack some of its broadcasts.
    pub(super) is_draining: bool,
}

impl Gossip {
    /// The current view of the cluster, for `Messenger::set_view`.
    pub fn view(&mut self, now: Now) -> View {
        self.view_with(now, self.peers())
    }

    /// Like [`Gossip::view`], but lists only the live peers among `ids`, for `Messenger::update_view`.
    pub fn view_of(&mut self, now: Now, ids: &BTreeSet<MemberId>) -> View {
        let members = ids.iter().filter_map(|id| self.member_table.get(*id));
        self.view_with(now, members.filter_map(|member| self.as_peer(&member)).collect())
    }

    fn view_with(&mut self, now: Now, peers: Vec<Peer>) -> View {
        self.messenger.has_read_view = true;
        View {
            now,
            me: self.id(),
            tags: self.member_table.me().profile.tags.clone(),
            peers,
            wait: self.detector.response_wait(None),
            round_trips: self.detector.round_trips().clone(),
        }
    }

    /// All live members except this one.
    pub fn peers(&self) -> Vec<Peer> {
        self.members_not_left(false).iter().filter_map(|member| self.as_peer(member)).collect()
    }

    /// `None` for this member, and for one that is not live.
    fn as_peer(&self, member: &Member) -> Option<Peer> {
        (member.liveness.is_live() && member.id() != self.id()).then(|| Peer {
            id: member.id(),
            address: member.address(),
            suspect: member.liveness == Liveness::Suspect,
            started: Wall(member.profile.generation.0),
        })
    }

    /// Looks up the recipient of a direct message or request by name.
    ///
    /// # Errors
    /// [`CallError::UnknownMember`], [`CallError::Gone`], or [`CallError::Left`] if this member has left.
    pub fn request_target(&self, name: &str) -> Result<Member, CallError> {
        self.check_can_write()?;
        let member = self.member(name).ok_or(CallError::UnknownMember)?;
        match member.liveness {
            Liveness::Alive | Liveness::Suspect => Ok(member),
            // A leaving member may still send to itself, because its running handlers may send messages.
            _ if member.id() == self.id() => Ok(member),
            Liveness::Left => Err(CallError::Gone("has left")),
            Liveness::Dead => Err(CallError::Gone("is dead")),
        }
    }

    /// The IDs and names of the live members that have all these tags.
    ///
    /// # Errors
    /// [`CallError::Tags`], or [`CallError::Left`] if this member has left.
    pub fn query_targets(&self, tags: &Tags) -> Result<BTreeMap<MemberId, Arc<str>>, CallError> {
        self.check_can_write()?;
        check_tags(tags)?;
        let is_target = |member: &Member| member.liveness.is_live() && has_tags(&member.profile.tags, tags);
        let targets = self.members_not_left(false).into_iter().filter(is_target);
        Ok(targets.map(|member| (member.id(), Arc::clone(member.name()))).collect())
    }

    /// Takes the notifications queued for `Messenger::handle_engine`.
    pub fn take_for_messenger(&mut self) -> Vec<FromEngine> {
        std::mem::take(&mut self.messenger.queued)
    }

    /// Handles a message to send or a status change from the messenger (see `Messenger::take_for_engine`).
    pub fn handle_messenger(&mut self, now: Now, input: ToEngine) {
        match input {
            _ if self.has_stopped() => {}
            ToEngine::Busy(is_busy) => self.messenger.is_busy = is_busy,
            ToEngine::Draining(is_draining) => {
                self.messenger.is_draining = is_draining;
                self.continue_leave(now);
            }
            ToEngine::Send { to, message: message @ Message::Leaving(_) } => {
                self.post(to, message, Class::Detector);
            }
            ToEngine::Send { to, mut message } => {
                // Add the recipient's ID, so that a later process at the same address ignores the message.
                if let Message::Direct { seq, topic, payload } = message {
                    message = Message::DirectTo { to, seq, topic, payload };
                }
                let has_key =
                    matches!(&message, Message::DirectTo { topic, .. } if &**topic == OPERATOR_TOPIC);
                if !has_key && self.fits_in_datagram_to(to, datagram_bytes(&message)) {
                    self.post(to, message, Class::Entries);
                } else {
                    self.transfer.send(now, to, message, &self.member_table);
                }
            }
        }
    }

    /// Queues a received message for the messenger.
    pub(crate) fn forward_to_messenger(&mut self, from: MemberId, message: Message) {
        if let Some(name) = self.name_of(from) {
            self.messenger.queued.push(FromEngine::Received { from, name, message });
        }
    }

    pub(crate) fn notify_messenger_failed(&mut self, to: MemberId, message: Message) {
        self.messenger.queued.push(FromEngine::Failed { to, message });
    }

    /// Notifies the messenger that a member instance is gone. `left` is whether it left gracefully.
    pub(crate) fn notify_messenger_gone(&mut self, id: MemberId, left: bool) {
        if self.messenger.has_read_view {
            self.messenger.queued.push(FromEngine::Gone { id, left });
        }
    }
}
