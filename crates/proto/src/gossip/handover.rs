//! What a member that leaves gives to one that stays, its *heir* (`J5`): the entries for which no living writer cares any more.

mod engine;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::entry::Entry;
use crate::member::MemberId;
use crate::record::RumorId;
use crate::tables::Timed;
use crate::time::{Mono, Now, Second, Stamp};

/// Most members of which it is remembered that they had the same entries. A member exchanges heartbeats with about half as many.
const MATCHES_MAX: usize = 8;

/// The hand-over of this member, and what it needs to know before.
#[derive(Default)]
pub(super) struct Handover {
    /// Members that have all entries that are here and were written before a second, the latest news last.
    matches: Vec<(MemberId, Second)>,
    /// When an entry last came that was old enough to be compared.
    old_came: Mono,
    /// Members that count as living here, each with the newest stamp of its entries that this one has confirmed as an heir. The news of
    /// their end may come too late.
    inherited: BTreeMap<MemberId, Stamp>,
    /// None unless this member leaves, and the hand-over has time left.
    run: Option<Box<Run>>,
}

impl Handover {
    /// A heartbeat has shown that `peer` has the same entries, as of the second `settled`, as this member had at `compared`.
    pub(super) fn note_match(&mut self, peer: MemberId, settled: Second, compared: Mono) {
        if self.old_came >= compared {
            return;
        }
        self.matches.retain(|(id, _)| *id != peer);
        if self.matches.len() >= MATCHES_MAX {
            self.matches.remove(0);
        }
        self.matches.push((peer, settled));
    }

    /// Earlier comparisons say nothing of an entry that has come now, however old its stamp is.
    fn note_entry(&mut self, now: Now, entry: &Entry) {
        // Defaults are always handed over, and an ephemeral value with an old stamp was only prolonged.
        if !entry.version.stamp.is_default() && !entry.is_ephemeral() {
            let second = entry.version.stamp.second();
            self.matches.iter_mut().for_each(|(_, before)| *before = second.min(*before));
            if second.plus(1) < now.wall.second() {
                self.old_came = now.mono;
            }
        }
    }

    /// The second from which on all these members may lack entries.
    fn lack_from(&self, members: impl Fn(MemberId) -> bool) -> Second {
        let matches = self.matches.iter().filter(|(id, _)| members(*id));
        matches.map(|(_, before)| *before).max().unwrap_or(Second(0))
    }
}

/// A hand-over that is under way.
struct Run {
    /// The id of this member's own record. Each POLL names it, so that the heir answers although it lacks all entries, and so that one
    /// which leaves too can tell the POLL from those of `spread`.
    mark: RumorId,
    /// None if no member stays.
    heir: Option<Heir>,
    /// Members that have said that they leave too, and heirs that did not answer.
    leaving: BTreeSet<MemberId>,
    silent: BTreeSet<MemberId>,
    /// Writers that are gone since the heir was chosen, and whose entries it is still to be asked for.
    gone: BTreeSet<MemberId>,
    look_at: Mono,
    /// Until then the others do not hear of the leave while the heir lacks entries. None once that time is over.
    holds_until: Option<Mono>,
    until: Mono,
}

/// The heir, and the entries that it has not confirmed. These pass from `unasked` by `asked` to `offered`.
struct Heir {
    id: MemberId,
    /// When it answered last, or had nothing to answer.
    heard: Mono,
    owed: BTreeSet<RumorId>,
    unasked: VecDeque<RumorId>,
    /// Each with the time at which it counts as missing there.
    asked: VecDeque<(Mono, RumorId)>,
    /// Each is due when it is to be offered again.
    offered: Timed<RumorId, ()>,
}

impl Heir {
    fn new(now: Mono, id: MemberId) -> Heir {
        let (owed, unasked, asked, offered) = Default::default();
        Heir { id, heard: now, owed, unasked, asked, offered }
    }

    fn owe(&mut self, now: Mono, id: RumorId) {
        if self.owed.is_empty() {
            self.heard = now;
        }
        if self.owed.insert(id) {
            self.unasked.push_back(id);
        }
    }

    /// The heir has this version, or a newer one has replaced it here.
    fn settle(&mut self, id: RumorId) {
        self.owed.remove(&id);
        self.offered.remove(&id);
    }

    /// Up to `count` entries for which the heir is asked for the first time. It has `wait` to answer.
    fn take_unasked(&mut self, now: Mono, wait: Duration, count: usize) -> Vec<RumorId> {
        let ids: Vec<RumorId> = self.unasked.drain(..count.min(self.unasked.len())).collect();
        self.asked.extend(ids.iter().map(|id| (now + wait, *id)));
        ids
    }

    /// Up to `count` entries that the heir lacks, and that are offered to it now and again at `again`. At most `window` are on offer.
    fn take_missing(&mut self, now: Mono, again: Mono, window: usize, count: usize) -> Vec<RumorId> {
        let mut ids = Vec::new();
        while ids.len() < count {
            let has_room = self.offered.len() < window;
            let next = self.offered.next_due(now).or_else(|| {
                self.asked.front().filter(|(due, _)| has_room && *due <= now)?;
                self.asked.pop_front().map(|(_, id)| id)
            });
            let Some(id) = next else { break };
            if self.owed.contains(&id) {
                self.offered.insert(id, again, ());
                ids.push(id);
            }
        }
        ids
    }
}
