//! What a member that leaves gives to one that stays, its *heir* (`J5`): the entries for which no living writer cares any more.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::Gossip;
use crate::budget::Class;
use crate::config::RepairRule;
use crate::entry::{Entry, Version};
use crate::member::MemberId;
use crate::output::Event;
use crate::record::RumorId;
use crate::replica::Known;
use crate::store::Retention;
use crate::tables::Timed;
use crate::time::{Mono, Now, Second, Stamp, answer_wait};
use crate::wire::Message;

/// Most members of which it is remembered that they had the same entries. A member exchanges heartbeats with about half as many.
const MATCHES_MAX: usize = 8;

/// Time between two looks at an heir that lacks entries.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// An offer is repeated after so many times the time that an answer may take.
const OFFER_WAITS: u32 = 4;
/// Another heir is tried if this one is silent for so much longer than an offer waits.
const HEIR_TIMEOUT: Duration = Duration::from_millis(250);
/// If so many heirs leave too, the others hear of this leave at once. Otherwise members that all leave would each have to ask all.
const REFUSALS_MAX: usize = 3;
/// One entry is on offer for so many bytes a second, so that repeated offers take a small share of any bandwidth.
const BYTES_PER_OFFER: u64 = 4_000;
/// Least and most entries on offer. The heir remembers as many questions as the most, and answers each when its entry comes.
const OFFERS: (u64, u64) = (16, 1_000);
/// Bytes of an id, and of a POLL and an IHAVE with the mark alone.
const ID_BYTES: usize = 6;
const EXTRA_BYTES: usize = 16;

/// The hand-over of this member, and what it needs to know before.
#[derive(Default)]
pub(super) struct Handover {
    /// Members that have all entries that are here and were written before a second, the latest news last.
    matches: Vec<(MemberId, Second)>,
    /// When an entry last came that was old enough to be compared.
    old_received_at: Mono,
    /// Members that count as living here, each with the newest stamp of its entries that this one has confirmed as an heir. The news of
    /// their end may come too late.
    inherited: BTreeMap<MemberId, Stamp>,
    /// None unless this member leaves, and the hand-over has time left.
    run: Option<Box<Run>>,
}

impl Handover {
    /// A heartbeat has shown that `peer` has the same entries, as of the second `settled`, as this member had at `compared`.
    pub(super) fn record_match(&mut self, peer: MemberId, settled: Second, compared: Mono) {
        if self.old_received_at >= compared {
            return;
        }
        self.matches.retain(|(id, _)| *id != peer);
        if self.matches.len() >= MATCHES_MAX {
            self.matches.remove(0);
        }
        self.matches.push((peer, settled));
    }

    /// Earlier comparisons say nothing of an entry that has come now, however old its stamp is.
    fn record_entry(&mut self, now: Now, entry: &Entry) {
        // Defaults are always handed over, and an ephemeral value with an old stamp was only prolonged.
        if !entry.version.stamp.is_default() && !entry.is_ephemeral() {
            let second = entry.version.stamp.second();
            self.matches.iter_mut().for_each(|(_, before)| *before = second.min(*before));
            if second.plus(1) < now.wall.second() {
                self.old_received_at = now.mono;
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
    check_at: Mono,
    /// Until then the others do not hear of the leave while the heir lacks entries. None once that time is over.
    holds_until: Option<Mono>,
    until: Mono,
}

/// The heir, and the entries that it has not confirmed. These pass from `unasked` by `queried` to `offered`.
struct Heir {
    id: MemberId,
    /// When it answered last, or had nothing to answer.
    answered_at: Mono,
    owed: BTreeSet<RumorId>,
    unasked: VecDeque<RumorId>,
    /// Each with the time at which it counts as missing there.
    queried: VecDeque<(Mono, RumorId)>,
    /// Each is due when it is to be offered again.
    offered: Timed<RumorId, ()>,
}

impl Heir {
    fn new(now: Mono, id: MemberId) -> Heir {
        let (owed, unasked, queried, offered) = Default::default();
        Heir { id, answered_at: now, owed, unasked, queried, offered }
    }

    fn owe(&mut self, now: Mono, id: RumorId) {
        if self.owed.is_empty() {
            self.answered_at = now;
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
        self.queried.extend(ids.iter().map(|id| (now + wait, *id)));
        ids
    }

    /// Up to `count` entries that the heir lacks, and that are offered to it now and again at `again`. At most `window` are on offer.
    fn take_missing(&mut self, now: Mono, again: Mono, window: usize, count: usize) -> Vec<RumorId> {
        let mut ids = Vec::new();
        while ids.len() < count {
            let has_room = self.offered.len() < window;
            let next = self.offered.next_due(now).or_else(|| {
                self.queried.front().filter(|(due, _)| has_room && *due <= now)?;
                self.queried.pop_front().map(|(_, id)| id)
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

impl Gossip {
    /// Begins the hand-over of a leave that may take `timeout`.
    pub(crate) fn begin_handover(&mut self, now: Now, timeout: Duration) {
        if self.config.anti_entropy.lacks(RepairRule::Handover) {
            return;
        }
        self.handover.run = Some(Box::new(Run {
            mark: self.roster.hasher().member_rumor(&self.roster.me().profile),
            heir: None,
            leaving: BTreeSet::new(),
            silent: BTreeSet::new(),
            gone: BTreeSet::new(),
            check_at: Mono::FAR,
            holds_until: Some(now.mono + timeout / 2),
            until: now.mono + timeout,
        }));
        self.tick_heir(now);
    }

    /// Whether the heir may lack entries.
    pub(crate) fn hands_over(&self) -> bool {
        self.handover.run.as_ref().is_some_and(|run| run.check_at != Mono::FAR)
    }

    /// Whether the others must not hear of the leave yet. An heir of the last release fetches no large record from a member that has left,
    /// and one that joins would stop copying the state.
    pub(crate) fn handover_holds(&self) -> bool {
        let holds = |run: &Run| run.holds_until.is_some() && run.leaving.len() < REFUSALS_MAX;
        self.hands_over() && self.handover.run.as_deref().is_some_and(holds)
    }

    /// Ends the hand-over, and tells the user if writes may be lost.
    pub(crate) fn end_handover(&mut self) {
        let Some(run) = self.handover.run.take() else { return };
        let writes = match &run.heir {
            Some(heir) if heir.owed.is_empty() => 0,
            Some(heir) => {
                let from =
                    self.handover.lack_from(|id| self.roster.is_living(id) && !run.leaving.contains(&id));
                self.store.ids_from(from, |_| true).filter(|id| heir.owed.contains(id)).count()
            }
            // A cluster that this member cannot reach may go on without its writes.
            None if self.roster.dead() > 0 || self.join.is_joining() => {
                let me = self.roster.my_id();
                let is_own = |version| Retention::is_written_by(version, me);
                self.store.ids_from(self.handover.lack_from(|_| true), is_own).count()
            }
            // The state ends with the last member.
            None => 0,
        };
        self.transfer.reserve_for(None);
        if writes > 0 {
            self.emit(Event::WritesUnconfirmed { writes: writes as u64 });
        }
    }

    pub(crate) fn handover_deadline(&self) -> Mono {
        let due = |run: &Run| run.check_at.min(run.until);
        self.handover.run.as_deref().map_or(Mono::FAR, due)
    }

    pub(crate) fn handover_timeout(&mut self, now: Now) {
        self.tick_heir(now);
        if self.handover.run.as_ref().is_some_and(|run| run.until <= now.mono) {
            self.end_handover();
        }
        self.go_on_leaving(now);
    }

    /// Records an entry that was written or accepted here.
    pub(crate) fn handover_changed(&mut self, now: Now, entry: &Entry, id: RumorId) {
        self.handover.record_entry(now, entry);
        if self.handover.run.is_some()
            && self.is_bequeathed(entry.version)
            && let Some(run) = &mut self.handover.run
            && let Some(heir) = &mut run.heir
        {
            heir.owe(now.mono, id);
            run.check_at = run.check_at.min(now.mono + CHECK_INTERVAL);
        }
    }

    /// Records that a member is gone. It may be the heir, or have made this member its heir.
    pub(crate) fn handover_gone(&mut self, id: MemberId) {
        self.handover.inherited.remove(&id);
        if let Some(run) = &mut self.handover.run {
            run.gone.insert(id);
            run.check_at = Mono(0);
        }
    }

    /// SEEN: `from` has these versions.
    pub(crate) fn handover_seen(&mut self, now: Now, from: MemberId, ids: &[RumorId]) {
        let Some(run) = &mut self.handover.run else { return };
        let Some(heir) = run.heir.as_mut().filter(|heir| heir.id == from) else { return };
        heir.answered_at = now.mono;
        ids.iter().for_each(|id| heir.settle(*id));
        if heir.owed.is_empty() && run.check_at != Mono::FAR {
            run.check_at = now.mono;
        }
    }

    /// If this POLL is that of a hand-over, this member becomes the heir, or answers by BUSY if it leaves too. Returns whether it refuses.
    pub(crate) fn handover_polled(&mut self, from: MemberId, ids: &[RumorId]) -> bool {
        let is_mark = |id: &RumorId| self.roster.find_rumor(*id).is_some_and(|member| member.id() == from);
        let Some(mark) = ids.first().copied().filter(is_mark) else { return false };
        if self.leave.has_begun() {
            self.post(from, Message::Busy { tree: None, id: Some(mark) }, Class::Members);
            return true;
        }
        self.inherit(from, Stamp(0));
        let held: Vec<Version> = ids.iter().flat_map(|id| self.store.versions_of(*id)).collect();
        held.into_iter().for_each(|version| self.inherit(self.writer_of(version), version.stamp));
        false
    }

    /// Records that this member tells `to`, which has asked for it before, that an entry has come.
    pub(crate) fn handover_confirmed(&mut self, to: MemberId, entry: &Entry) {
        if self.handover.inherited.contains_key(&to) || !self.roster.is_living(to) {
            self.inherit(self.writer_of(entry.version), entry.version.stamp);
        }
    }

    fn inherit(&mut self, writer: MemberId, stamp: Stamp) {
        if self.roster.is_living(writer) {
            let newest = self.handover.inherited.entry(writer).or_insert(stamp);
            *newest = stamp.max(*newest);
        }
    }

    /// BUSY: if it names the mark, `from` leaves too.
    pub(crate) fn handover_refused(&mut self, from: MemberId, id: RumorId) {
        if let Some(run) = self.handover.run.as_mut().filter(|run| run.mark == id) {
            run.leaving.insert(from);
            run.check_at = Mono(0);
        }
    }

    /// Whether an entry of this version is handed over. Those of a member that is gone are, because this one may be its heir.
    fn is_bequeathed(&self, version: Version) -> bool {
        let (writer, stamp) = (self.writer_of(version), version.stamp);
        let is_inherited = self.handover.inherited.get(&writer).is_some_and(|newest| stamp <= *newest);
        writer == self.roster.my_id() || !self.roster.is_living(writer) || is_inherited
    }

    fn tick_heir(&mut self, now: Now) {
        let Some(mut run) = self.handover.run.take() else { return };
        let wait = answer_wait(self.detector.rtt_max_recent());
        // At the end a new heir could confirm nothing any more.
        if now.mono < run.until {
            self.review_heir(now.mono, &mut run, wait);
        }
        if let Some(heir) = &mut run.heir {
            self.query_heir(now, run.mark, heir, wait);
        }
        let lacking = run.heir.as_ref().filter(|heir| !heir.owed.is_empty()).map(|heir| heir.id);
        self.transfer.reserve_for(lacking);
        run.check_at = if lacking.is_some() { now.mono + CHECK_INTERVAL } else { Mono::FAR };
        run.holds_until = run.holds_until.filter(|until| *until > now.mono);
        self.handover.run = Some(run);
    }

    /// Chooses another heir if need be, and finds the entries that it may lack.
    fn review_heir(&mut self, now: Mono, run: &mut Run, wait: Duration) {
        let gone = std::mem::take(&mut run.gone);
        let stays = |heir: &Heir| self.roster.is_living(heir.id) && !run.leaving.contains(&heir.id);
        run.heir = run.heir.take().filter(stays);
        let is_silent = |heir: &Heir| {
            !heir.owed.is_empty() && heir.answered_at + wait * OFFER_WAITS + HEIR_TIMEOUT <= now
        };
        let mut is_new = false;
        if run.heir.as_ref().is_none_or(is_silent) {
            run.silent.extend(run.heir.as_ref().map(|heir| heir.id));
            let chosen = self.choose_heir(run).or_else(|| {
                run.silent.clear();
                self.choose_heir(run)
            });
            match &mut run.heir {
                Some(heir) if Some(heir.id) == chosen => heir.answered_at = now,
                heir => (*heir, is_new) = (chosen.map(|id| Heir::new(now, id)), true),
            }
        }
        if let Some(heir) = run.heir.as_mut().filter(|_| is_new || !gone.is_empty()) {
            let is_of_gone = |of: Version| gone.iter().any(|id| Retention::is_written_by(of, *id));
            let is_owed = |of: Version| self.is_bequeathed(of) && (is_new || is_of_gone(of));
            let from = self.handover.lack_from(|id| id == heir.id);
            self.store.ids_from(from, is_owed).for_each(|id| heir.owe(now, id));
        }
    }

    /// The member that had the same entries last, or else any one that is alive, or else a suspect.
    fn choose_heir(&mut self, run: &Run) -> Option<MemberId> {
        let (roster, rng) = (&self.roster, &mut self.rng);
        let may_stay = |id| !run.leaving.contains(&id) && !run.silent.contains(&id);
        let is_fit = |id| roster.is_alive(id) && may_stay(id);
        let matched = self.handover.matches.iter().rev().map(|(id, _)| *id).find(|id| is_fit(*id));
        matched.or_else(|| roster.pick(rng, 1, is_fit).pop()).or_else(|| roster.pick(rng, 1, may_stay).pop())
    }

    /// Sends the questions and offers that are due, as far as the budget allows. They count as news of members, because the entries
    /// themselves use up the other classes.
    fn query_heir(&mut self, now: Now, mark: RumorId, heir: &mut Heir, wait: Duration) {
        let room = self.config.base_room();
        let count = room.saturating_sub(EXTRA_BYTES) / ID_BYTES;
        let window = (self.config.datagram_rate() / BYTES_PER_OFFER).clamp(OFFERS.0, OFFERS.1) as usize;
        // Twice the room leaves enough for headers, and for what else waits for the heir.
        while self.budget.allows(now.mono, Class::Members, room, room) {
            let mut ids = heir.take_missing(now.mono, now.mono + wait * OFFER_WAITS, window, count / 2);
            let is_offer = !ids.is_empty();
            if !is_offer {
                ids = heir.take_unasked(now.mono, wait, count);
            }
            if ids.is_empty() {
                return;
            }
            let (held, replaced): (Vec<_>, Vec<_>) =
                ids.into_iter().partition(|id| self.store.known(*id) == Known::Yes);
            replaced.into_iter().for_each(|id| heir.settle(id));
            let mut messages = vec![Message::Poll([mark].into_iter().chain(held.iter().copied()).collect())];
            if is_offer && !held.is_empty() {
                messages.push(Message::IHave { repair: true, large: false, ids: held });
            }
            self.post_together(now, heir.id, messages, Class::Members);
        }
    }
}
