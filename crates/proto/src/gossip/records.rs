//! Merges the member records that peers send, and forwards the new ones. Entries go to [`merge`](super::merge).

use super::Gossip;
use crate::replication::sync::{Arrived, MergeOutcome};
use crate::shared::budget::Class;
use crate::shared::member::{Liveness, Member, MemberId, Statement};
use crate::shared::member_table::Merged;
use crate::shared::output::Event;
use crate::shared::record::{Record, RumorId};
use crate::shared::wire::{HOP_COLD, Message, Span};
use crate::time::Now;

/// How a record arrived, which determines how it is forwarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    /// By gossip, after this many hops. This member gossips the record on with the next hop count.
    Rumor(u8),
    /// Over a stream, because anti-entropy found a record too large for a datagram. The record is gossiped on
    /// like a rumor with this hop count.
    Repair(u8),
    /// Through the relay tree. This member must forward the record to the members in this range of the ring.
    Relay(Option<Span>),
    /// In a way that needs no forwarding: in a join handshake (HELLO without `spread`, or WELCOME), in a
    /// batch, or through anti-entropy.
    Quiet,
    /// In a page of the state download that this member requested. The record is not forwarded.
    Page,
}

impl Source {
    /// The hop count with which to gossip the record, or `None` if it is not gossiped.
    pub(super) fn next_hop(self) -> Option<u8> {
        match self {
            Source::Rumor(hop) | Source::Repair(hop) => Some(hop.saturating_add(1)),
            Source::Relay(_) | Source::Quiet | Source::Page => None,
        }
    }
}

/// Prepares a member record for sending. A dead member is sent as suspect, because only a liveness statement,
/// which names the accusers, may declare a member dead.
pub(super) fn with_dead_as_suspect(member: Member) -> Member {
    let liveness = if member.liveness == Liveness::Dead { Liveness::Suspect } else { member.liveness };
    Member { liveness, ..member }
}

impl Gossip {
    /// Merges a record. Returns whether it changed anything.
    pub(super) fn handle_record(
        &mut self,
        now: Now,
        from: MemberId,
        record: &Record,
        source: Source,
    ) -> bool {
        match record {
            Record::Member(member) => {
                let is_new = self.merge_member(now, member, source);
                if !is_new && matches!(source, Source::Rumor(_)) {
                    let id = self.member_table.hasher().member_rumor(&member.profile);
                    self.rumors.handle_known_record(from, id);
                }
                if source == Source::Quiet {
                    self.send_successor(from, member);
                }
                is_new
            }
            Record::Entry(entry) => self.merge_entry(now, from, entry, self.hasher().entry(entry), source),
        }
    }

    /// Tells a peer that still lists the process `old` that a newer process took its name and has since died
    /// or left (`S6`). Anti-entropy compares only live members, so the peer would never learn this otherwise.
    fn send_successor(&mut self, to: MemberId, old: &Member) {
        let newer = self.member_table.by_name(old.name()).filter(|known| {
            let is_newer = (known.profile.generation, known.id()) > (old.profile.generation, old.id());
            is_newer && !known.liveness.is_live()
        });
        if let Some(newer) = newer {
            self.post(to, Message::member(HOP_COLD, with_dead_as_suspect(newer)), Class::Members);
        }
    }

    /// Reports a record's arrival to the components, so that they stop requesting it. Returns whether
    /// anti-entropy had requested it (`S5`).
    pub(super) fn record_arrived(&mut self, now: Now, id: RumorId, outcome: MergeOutcome) -> Arrived {
        let is_new = outcome == MergeOutcome::Stored;
        self.rumors.handle_arrived(id);
        self.transfer.handle_arrived(now, id, &self.member_table);
        self.rumor_counts.records_new += u64::from(is_new);
        self.rumor_counts.records_known += u64::from(!is_new);
        self.sync.handle_arrived(now, id, outcome)
    }

    /// Merges a member record. Returns whether it changed the member table.
    pub(super) fn merge_member(&mut self, now: Now, record: &Member, source: Source) -> bool {
        // Treat a record that says "suspect" as alive. A suspicion needs accusers, and member records do not
        // name any.
        let mut record = record.clone();
        if record.liveness == Liveness::Suspect {
            record.liveness = Liveness::Alive;
        }
        let id = record.id();
        let rumor = self.member_table.hasher().member_rumor(&record.profile);
        let previous = self.member_table.by_name(record.name());
        let merged = self.member_table.merge(now, &record);
        let (is_new, spread) = match &merged {
            Merged::New => {
                self.handle_liveness_change(now, id, None);
                (true, true)
            }
            Merged::Replaced { old, was } => {
                if record.profile.has_storage() {
                    self.long_absence.handle_restart(*old, was.is_live(), id);
                }
                self.remove_member_state(now, *old);
                // The restart has overtaken failure detection, which will never report the old process.
                if let Some(previous) = previous.filter(|_| was.is_live()) {
                    self.detector_counts.deaths += 1;
                    self.emit(Event::MemberDied(Member { liveness: Liveness::Dead, ..previous }));
                }
                self.handle_liveness_change(now, id, None);
                (true, true)
            }
            Merged::Updated { profile, live } => {
                if let Some(was) = live {
                    self.handle_liveness_change(now, id, Some(*was));
                }
                if *profile {
                    self.update_locks_member(now, id);
                    self.detector.handle_member(now, id, &self.member_table, &mut self.rng);
                    // The record can arrive after a leave or a death. A revival then reports the new profile.
                    if let Some(member) = self.member_table.get(id).filter(|member| member.liveness.is_live())
                    {
                        self.emit(Event::MemberUpdated(member));
                    }
                }
                (true, *profile)
            }
            Merged::Unchanged | Merged::Outdated => (false, false),
            Merged::MyName => {
                self.join.handle_name_rival(now, &record, &self.member_table);
                (false, false)
            }
            Merged::Refused(_) => {
                self.traffic.dropped_records_refused += 1;
                (false, false)
            }
        };
        self.record_arrived(now, rumor, MergeOutcome::of(is_new));
        if is_new {
            // Stop gossiping the superseded record.
            self.rumors.drop_member(record.name(), rumor);
        }
        if let Source::Relay(span) = source
            && merged != Merged::Outdated
        {
            self.relay.handle_record(now.mono, Record::Member(record), rumor, span, is_new && spread);
        }
        let hop = match source {
            // If only the member's liveness or incarnation changed, gossip it as a statement too, for members
            // that the relay tree misses. Announcing the record's ID would not work, because the ID does not
            // cover the incarnation.
            Source::Relay(_) if !spread => Some(0),
            _ => source.next_hop(),
        };
        if let (true, Some(hop), Some(member)) = (is_new, hop, self.member_table.get(id)) {
            if spread {
                self.rumors.put_member(now, member, rumor, hop, false, &mut self.rng);
            } else {
                let statement = Statement::plain(id, member.incarnation, member.liveness);
                self.rumors.put_statement(now, statement, &mut self.rng);
            }
        }
        is_new
    }

    /// Removes all state for a member ID, after the instance was replaced or the member was forgotten.
    pub(super) fn remove_member_state(&mut self, now: Now, old: MemberId) {
        self.detector.handle_member(now, old, &self.member_table, &mut self.rng);
        self.forget(now, old);
        self.long_absence.handle_forgotten(old);
        self.record_writer_gone(now, old);
        self.rumors.drop_statement(old);
        self.health.heal.forget(old);
        self.relay.forget(old);
        self.with_forming(now, |forming, cx| forming.handle_replaced(cx, old));
        self.observed_addresses.forget(old);
    }
}
