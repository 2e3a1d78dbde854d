//! Hands the entries of a leaving member over to a member that stays, the *target* (`J5`). It covers the
//! entries that no live writer would replicate after the leave.
//!
//! At each [deadline](Handover::deadline) the engine calls [`Handover::review_target`], sends what
//! [`Handover::poll_request`] returns while it has bandwidth, and then calls [`Handover::schedule`].

mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::target::HandoverTarget;
use crate::config::Config;
use crate::entry::{Entry, Version};
use crate::member::MemberId;
use crate::record::RumorId;
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::{Mono, Now, Second, Stamp};
use crate::wire::Message;

/// Maximum number of peers remembered as having had the same entries. A member exchanges heartbeats with
/// about half as many.
const MATCHES_MAX: usize = 8;

/// Interval between checks of a target that lacks entries.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// An offer is repeated after this multiple of the response timeout.
const OFFER_INTERVAL_FACTOR: u32 = 4;
/// A target is replaced if it stays silent for the offer interval plus this time.
const TARGET_TIMEOUT: Duration = Duration::from_millis(250);
/// Once this many targets turn out to be leaving too, the leave is announced immediately. Otherwise, when all
/// members leave, each would have to try every other one.
const REFUSALS_MAX: usize = 3;
/// Bandwidth per entry on offer, in bytes per second, so that repeated offers take a small share of any
/// bandwidth limit.
const BYTES_PER_OFFER: u64 = 4_000;
/// Minimum and maximum number of entries on offer. The target remembers as many polled entries as the
/// maximum, and confirms each when it arrives.
const OFFERS_RANGE: (u64, u64) = (16, 1_000);
/// Encoded size of one ID.
const ID_BYTES: usize = 6;
/// Encoded size of a POLL and an IHAVE that contain only the mark.
const EXTRA_BYTES: usize = 16;

/// The entries of this member, as a handover reads them. The engine implements it.
pub trait HandoverEntries {
    /// The IDs of the entries that pass `filter`. It searches all default values, and the entries written in
    /// or after the second `from`.
    fn ids_from(&self, from: Second, filter: impl Fn(Version) -> bool) -> impl Iterator<Item = RumorId>;
    /// The stored versions that have this ID.
    fn versions_of(&self, id: RumorId) -> impl Iterator<Item = Version>;
    /// Whether this version has not been replaced.
    fn is_current(&self, id: RumorId) -> bool;
    /// The member that wrote this version. The writer of a short entry (`S10`) is found only while it is
    /// live.
    fn writer_of(&self, version: Version) -> MemberId;
    /// Whether `id` wrote this version, also if it is not live.
    fn is_written_by(&self, version: Version, id: MemberId) -> bool;
}

/// The handover of this member, and what it tracks before a leave to prepare one.
pub struct Handover {
    matches: Matches,
    inherited: Inherited,
    /// `None` unless this member is leaving and the handover has time left.
    active: Option<Box<ActiveHandover>>,
    /// Maximum number of IDs in one POLL.
    poll_ids_max: usize,
    /// Maximum number of entries on offer.
    offers_max: usize,
}

/// The peers that had the same entries as this member.
#[derive(Default)]
struct Matches {
    /// Each peer has all local entries that were written before the paired second. The latest match comes
    /// last.
    peers: Vec<(MemberId, Second)>,
    /// When an entry last arrived whose stamp was old enough to be covered by comparisons.
    old_received_at: Mono,
}

impl Matches {
    /// Records an entry that has just arrived. Earlier comparisons did not cover it, however old its stamp
    /// is.
    fn record_entry(&mut self, now: Now, entry: &Entry) {
        // Defaults are always handed over, and an ephemeral value with an old stamp was only renewed.
        if !entry.version.stamp.is_default() && !entry.is_ephemeral() {
            let second = entry.version.stamp.second();
            self.peers.iter_mut().for_each(|(_, before)| *before = second.min(*before));
            if second.plus(1) < now.wall.second() {
                self.old_received_at = now.mono;
            }
        }
    }

    /// The first second whose entries may be missing on all the selected `members`.
    fn first_missing_second(&self, members: impl Fn(MemberId) -> bool) -> Second {
        let matches = self.peers.iter().filter(|(id, _)| members(*id));
        matches.map(|(_, before)| *before).max().unwrap_or(Second(0))
    }
}

/// For each live writer, the newest stamp that this member has confirmed as a handover target. This member
/// may begin its own leave before it learns that the writer has left.
#[derive(Default)]
struct Inherited(BTreeMap<MemberId, Stamp>);

impl Inherited {
    fn record(&mut self, writer: MemberId, stamp: Stamp, roster: &Roster) {
        if roster.is_live(writer) {
            let newest = self.0.entry(writer).or_insert(stamp);
            *newest = stamp.max(*newest);
        }
    }

    /// Whether an entry of this version is handed over. That includes the entries of writers that are gone,
    /// because this member may have been their target.
    fn must_hand_over(&self, version: Version, roster: &Roster, entries: &impl HandoverEntries) -> bool {
        let writer = entries.writer_of(version);
        let is_inherited = self.0.get(&writer).is_some_and(|newest| version.stamp <= *newest);
        writer == roster.my_id() || !roster.is_live(writer) || is_inherited
    }
}

/// A handover in progress.
struct ActiveHandover {
    /// The ID of this member's own record. Each POLL names it, so that the target answers even if it lacks
    /// all entries, and so that a leaving member can distinguish the POLL from those of `spread`.
    mark: RumorId,
    /// `None` if no member stays.
    target: Option<HandoverTarget>,
    /// Members that have answered that they are leaving too.
    leaving: BTreeSet<MemberId>,
    /// Earlier targets that did not answer.
    silent: BTreeSet<MemberId>,
    /// Writers that have died or left since the last review. The target has not been polled for their entries
    /// yet.
    gone: BTreeSet<MemberId>,
    check_at: Mono,
    /// Until this time, the leave is not announced while the target lacks entries. `None` once it has passed.
    delays_leave_until: Option<Mono>,
    until: Mono,
}

impl ActiveHandover {
    /// Prefers the member that last had the same entries, then any alive member, then a suspect.
    fn choose_target(&self, matches: &Matches, roster: &Roster, rng: &mut Rng) -> Option<MemberId> {
        let may_stay = |id| !self.leaving.contains(&id) && !self.silent.contains(&id);
        let is_eligible = |id| roster.is_alive(id) && may_stay(id);
        let matched = matches.peers.iter().rev().map(|(id, _)| *id).find(|id| is_eligible(*id));
        matched
            .or_else(|| roster.pick(rng, 1, is_eligible).pop())
            .or_else(|| roster.pick(rng, 1, may_stay).pop())
    }
}

impl Handover {
    pub fn new(config: &Config) -> Handover {
        Handover {
            matches: Matches::default(),
            inherited: Inherited::default(),
            active: None,
            poll_ids_max: config.base_max_payload().saturating_sub(EXTRA_BYTES) / ID_BYTES,
            offers_max: (config.datagram_rate() / BYTES_PER_OFFER).clamp(OFFERS_RANGE.0, OFFERS_RANGE.1)
                as usize,
        }
    }

    /// Begins the handover of a leave that may take `timeout`.
    pub fn begin(&mut self, now: Mono, timeout: Duration, roster: &Roster) {
        self.active = Some(Box::new(ActiveHandover {
            mark: roster.hasher().member_rumor(&roster.me().profile),
            target: None,
            leaving: BTreeSet::new(),
            silent: BTreeSet::new(),
            gone: BTreeSet::new(),
            check_at: Mono::FAR,
            delays_leave_until: Some(now + timeout / 2),
            until: now + timeout,
        }));
    }

    /// Whether the handover has begun and has not finished.
    pub fn is_running(&self) -> bool {
        self.active.is_some()
    }

    pub fn has_target(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.target.is_some())
    }

    /// Whether the target may still lack entries.
    pub fn is_pending(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.check_at != Mono::FAR)
    }

    /// Whether the leave must not be announced yet. A target that is still joining would stop copying the
    /// state from a member that has left.
    pub fn delays_leave(&self) -> bool {
        let delays = |active: &ActiveHandover| {
            active.delays_leave_until.is_some() && active.leaving.len() < REFUSALS_MAX
        };
        self.is_pending() && self.active.as_deref().is_some_and(delays)
    }

    pub fn has_timed_out(&self, now: Mono) -> bool {
        self.active.as_ref().is_some_and(|active| active.until <= now)
    }

    pub fn deadline(&self) -> Mono {
        self.active.as_ref().map_or(Mono::FAR, |active| active.check_at.min(active.until))
    }

    /// Finishes a running handover, and returns the number of writes that may be lost.
    pub fn finish(
        &mut self,
        roster: &Roster,
        entries: &impl HandoverEntries,
        is_joining: bool,
    ) -> Option<usize> {
        let active = self.active.take()?;
        Some(match &active.target {
            Some(target) if target.has_confirmed_all() => 0,
            Some(target) => {
                let from = self
                    .matches
                    .first_missing_second(|id| roster.is_live(id) && !active.leaving.contains(&id));
                entries.ids_from(from, |_| true).filter(|id| target.is_unconfirmed(id)).count()
            }
            // An unreachable cluster may keep running without this member's writes.
            None if roster.dead() > 0 || is_joining => {
                let is_own = |version| entries.is_written_by(version, roster.my_id());
                entries.ids_from(self.matches.first_missing_second(|_| true), is_own).count()
            }
            // This is the last member, so no cluster remains that could miss the writes.
            None => 0,
        })
    }

    /// Records a heartbeat that showed equal entries with `peer` as of the second `settled`. `compared` is
    /// when this member computed its side of the comparison.
    pub fn record_match(&mut self, peer: MemberId, settled: Second, compared: Mono) {
        if self.matches.old_received_at >= compared {
            return;
        }
        let peers = &mut self.matches.peers;
        peers.retain(|(id, _)| *id != peer);
        if peers.len() >= MATCHES_MAX {
            peers.remove(0);
        }
        peers.push((peer, settled));
    }

    /// Records an entry that this member has written or accepted.
    pub fn handle_entry(
        &mut self,
        now: Now,
        entry: &Entry,
        id: RumorId,
        roster: &Roster,
        entries: &impl HandoverEntries,
    ) {
        self.matches.record_entry(now, entry);
        if let Some(active) = &mut self.active
            && let Some(target) = &mut active.target
            && self.inherited.must_hand_over(entry.version, roster, entries)
        {
            target.add(now.mono, id);
            active.check_at = active.check_at.min(now.mono + CHECK_INTERVAL);
        }
    }

    /// Records that a member has died or left. It may be the target, or may have chosen this member as its
    /// own target.
    pub fn handle_gone(&mut self, id: MemberId) {
        self.inherited.0.remove(&id);
        if let Some(active) = &mut self.active {
            active.gone.insert(id);
            active.check_at = Mono(0);
        }
    }

    /// Handles SEEN: `from` has these versions.
    pub fn handle_seen(&mut self, now: Mono, from: MemberId, ids: &[RumorId]) {
        let Some(active) = &mut self.active else { return };
        let Some(target) = active.target.as_mut().filter(|target| target.id == from) else { return };
        target.answered_at = now;
        ids.iter().for_each(|id| target.settle(*id));
        if target.has_confirmed_all() && active.check_at != Mono::FAR {
            active.check_at = now;
        }
    }

    /// Handles BUSY. If it names the mark, `from` is leaving too.
    pub fn handle_busy(&mut self, from: MemberId, id: RumorId) {
        if let Some(active) = self.active.as_mut().filter(|active| active.mark == id) {
            active.leaving.insert(from);
            active.check_at = Mono(0);
        }
    }

    /// Handles POLL. If it belongs to a handover of `from`, this member becomes the target. A member that is
    /// leaving returns the BUSY with which it declines.
    pub fn handle_poll(
        &mut self,
        from: MemberId,
        ids: &[RumorId],
        is_leaving: bool,
        roster: &Roster,
        entries: &impl HandoverEntries,
    ) -> Option<Message> {
        let is_mark = |id: &RumorId| roster.find_rumor(*id).is_some_and(|member| member.id() == from);
        let mark = ids.first().copied().filter(is_mark)?;
        if is_leaving {
            return Some(Message::Busy { tree: None, id: Some(mark) });
        }
        self.inherited.record(from, Stamp(0), roster);
        for version in ids.iter().flat_map(|id| entries.versions_of(*id)) {
            self.inherited.record(entries.writer_of(version), version.stamp, roster);
        }
        None
    }

    /// Records that this member confirms a version that has arrived after `to` polled for it.
    pub fn record_confirmed(&mut self, to: MemberId, writer: MemberId, stamp: Stamp, roster: &Roster) {
        if self.inherited.0.contains_key(&to) || !roster.is_live(to) {
            self.inherited.record(writer, stamp, roster);
        }
    }

    /// Replaces a target that is gone, leaving or silent, and finds the entries that the target may lack.
    /// `wait` is the response timeout.
    pub fn review_target(
        &mut self,
        now: Mono,
        wait: Duration,
        roster: &Roster,
        entries: &impl HandoverEntries,
        rng: &mut Rng,
    ) {
        // After the timeout, a new target could not confirm anything.
        let Some(active) = self.active.as_deref_mut().filter(|active| now < active.until) else { return };
        let gone = std::mem::take(&mut active.gone);
        active.target.take_if(|target| !roster.is_live(target.id) || active.leaving.contains(&target.id));
        let is_silent = |target: &HandoverTarget| {
            !target.has_confirmed_all()
                && target.answered_at + wait * OFFER_INTERVAL_FACTOR + TARGET_TIMEOUT <= now
        };
        let mut is_new = false;
        if active.target.as_ref().is_none_or(is_silent) {
            active.silent.extend(active.target.as_ref().map(|target| target.id));
            let chosen = active.choose_target(&self.matches, roster, rng).or_else(|| {
                active.silent.clear();
                active.choose_target(&self.matches, roster, rng)
            });
            match &mut active.target {
                Some(target) if Some(target.id) == chosen => target.answered_at = now,
                target => (*target, is_new) = (chosen.map(|id| HandoverTarget::new(now, id)), true),
            }
        }
        if let Some(target) = active.target.as_mut().filter(|_| is_new || !gone.is_empty()) {
            let is_of_gone = |version| gone.iter().any(|id| entries.is_written_by(version, *id));
            let is_due = |version| {
                self.inherited.must_hand_over(version, roster, entries) && (is_new || is_of_gone(version))
            };
            let from = self.matches.first_missing_second(|id| id == target.id);
            entries.ids_from(from, is_due).for_each(|id| target.add(now, id));
        }
    }

    /// Returns the target and the messages of its next datagram: a POLL, with an IHAVE for entries that it
    /// lacks.
    pub fn poll_request(
        &mut self,
        now: Mono,
        wait: Duration,
        entries: &impl HandoverEntries,
    ) -> Option<(MemberId, Vec<Message>)> {
        let active = self.active.as_deref_mut()?;
        let target = active.target.as_mut()?;
        let mut ids = target.take_missing(
            now,
            now + wait * OFFER_INTERVAL_FACTOR,
            self.offers_max,
            self.poll_ids_max / 2,
        );
        let is_offer = !ids.is_empty();
        if !is_offer {
            ids = target.take_unpolled(now, wait, self.poll_ids_max);
        }
        if ids.is_empty() {
            return None;
        }
        let (held, replaced): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| entries.is_current(*id));
        replaced.into_iter().for_each(|id| target.settle(id));
        let mut messages =
            vec![Message::Poll([active.mark].into_iter().chain(held.iter().copied()).collect())];
        if is_offer && !held.is_empty() {
            messages.push(Message::IHave { repair: true, large: false, ids: held });
        }
        Some((target.id, messages))
    }

    /// Sets the next deadline. Returns the target if it still has entries to confirm.
    pub fn schedule(&mut self, now: Mono) -> Option<MemberId> {
        let active = self.active.as_deref_mut()?;
        let lacking =
            active.target.as_ref().filter(|target| !target.has_confirmed_all()).map(|target| target.id);
        active.check_at = if lacking.is_some() { now + CHECK_INTERVAL } else { Mono::FAR };
        active.delays_leave_until = active.delays_leave_until.filter(|until| *until > now);
        lacking
    }
}
