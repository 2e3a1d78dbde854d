//! The engine's side of the border with the messenger. `border.rs` says why there are two state machines.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Gossip, check_tags};
use crate::border::{FromEngine, Peer, ToEngine, View};
use crate::budget::Class;
use crate::member::{Liveness, Member, MemberId, Tags, has_tags};
use crate::output::CallError;
use crate::time::{Now, Wall, answer_wait};
use crate::wire::{Message, message_bytes};

/// The topic of `keys install`; `ts/messages/topic.ts` has the same one. Its direct messages contain an
/// encryption key, so they never travel in datagrams, which have no forward secrecy (`H4`).
const OPERATOR_TOPIC: &str = "\0hearsay/operator";

#[derive(Default)]
pub(super) struct ForMessages {
    waiting: Vec<FromEngine>,
    /// Whether this member has read the view, because it sends or receives messages.
    are_used: bool,
    /// Whether this member leaves and answers others, or waits for acknowledgements.
    pub(super) are_busy: bool,
    /// Whether this member leaves, and others may lack what it has broadcast.
    pub(super) is_draining: bool,
}

impl Gossip {
    /// What `Messenger::set_view` needs.
    pub fn view(&mut self, now: Now) -> View {
        self.for_messages.are_used = true;
        View {
            now,
            me: self.id(),
            tags: self.roster.me().profile.tags.clone(),
            peers: self.peers(),
            wait: answer_wait(self.detector.rtt_max_recent()),
        }
    }

    /// The other living members.
    pub fn peers(&self) -> Vec<Peer> {
        let live = self.members_not_left(false).into_iter().filter(|member| member.liveness.is_live());
        live.filter(|member| member.id() != self.id())
            .map(|member| Peer {
                id: member.id(),
                address: member.address(),
                suspect: member.liveness == Liveness::Suspect,
                started: Wall(member.profile.generation.0),
            })
            .collect()
    }

    /// The member of this name, to which a message or a request can go.
    ///
    /// # Errors
    /// [`CallError::UnknownMember`], [`CallError::Gone`]; [`CallError::Left`]: this member has left.
    pub fn request_target(&self, name: &str) -> Result<Member, CallError> {
        self.check_open()?;
        let member = self.member(name).ok_or(CallError::UnknownMember)?;
        match member.liveness {
            Liveness::Alive | Liveness::Suspect => Ok(member),
            // A member that leaves still gives answers, and these may send messages.
            _ if member.id() == self.id() => Ok(member),
            Liveness::Left => Err(CallError::Gone("has left")),
            Liveness::Dead => Err(CallError::Gone("is dead")),
        }
    }

    /// The living members that have these tags, with their names.
    ///
    /// # Errors
    /// [`CallError::Tags`]; [`CallError::Left`]: this member has left.
    pub fn query_targets(&self, tags: &Tags) -> Result<BTreeMap<MemberId, Arc<str>>, CallError> {
        self.check_open()?;
        check_tags(tags)?;
        let is_asked = |member: &Member| member.liveness.is_live() && has_tags(&member.profile.tags, tags);
        let asked = self.members_not_left(false).into_iter().filter(is_asked);
        Ok(asked.map(|member| (member.id(), Arc::clone(member.name()))).collect())
    }

    /// Takes what is for `Messenger::handle_engine`.
    pub fn take_for_messages(&mut self) -> Vec<FromEngine> {
        std::mem::take(&mut self.for_messages.waiting)
    }

    /// Handles what messages have for the engine, from `Messenger::take_for_engine`.
    pub fn handle_messages(&mut self, now: Now, wanted: ToEngine) {
        match wanted {
            _ if self.has_stopped() => {}
            ToEngine::Busy(are_busy) => self.for_messages.are_busy = are_busy,
            ToEngine::Draining(is_draining) => {
                self.for_messages.is_draining = is_draining;
                self.continue_leave(now);
            }
            ToEngine::Send { to, message: message @ Message::Leaving(_) } => {
                self.post(to, message, Class::Detector);
            }
            ToEngine::Send { to, mut message } => {
                // A later run at this address must not take it.
                if let Message::Direct { seq, topic, payload } = message {
                    message = Message::DirectTo { to, seq, topic, payload };
                }
                let has_key =
                    matches!(&message, Message::DirectTo { topic, .. } if &**topic == OPERATOR_TOPIC);
                if !has_key && self.datagram_carries(to, message_bytes(&message)) {
                    self.post(to, message, Class::Entries);
                } else {
                    self.transfer.send(now, to, message, &self.roster);
                }
            }
        }
    }

    /// A message has come that the messenger handles.
    pub(crate) fn forward_to_messenger(&mut self, from: MemberId, message: Message) {
        if let Some(name) = self.name_of(from) {
            self.for_messages.waiting.push(FromEngine::Received { from, name, message });
        }
    }

    pub(crate) fn message_failed(&mut self, to: MemberId, message: Message) {
        self.for_messages.waiting.push(FromEngine::Failed { to, message });
    }

    /// Tells messages that a run of a member has left, or is gone.
    pub(crate) fn end_messages(&mut self, id: MemberId, left: bool) {
        if self.for_messages.are_used {
            self.for_messages.waiting.push(FromEngine::Gone { id, left });
        }
    }
}
