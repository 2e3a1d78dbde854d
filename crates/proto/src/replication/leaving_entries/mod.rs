//! Makes sure that a leaving member's entries survive, by *offloading* them to a member that stays, the
//! *target* (`J5`). This covers the entries that no live writer would replicate after the leave. The leaving
//! member asks the target which entries it has (POLL), and offers it the missing ones (IHAVE).
//!
//! At each [deadline](LeavingEntries::deadline) the engine calls [`LeavingEntries::review_target`], sends what
//! [`LeavingEntries::poll_request`] returns while it has bandwidth, sends [`LeavingEntries::take_catch_up_offers`],
//! and then calls [`LeavingEntries::schedule`].

mod catch_up;
mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_base::RoundTrips;

use self::catch_up::CatchUps;
use self::target::OffloadTarget;
use crate::rng::Rng;
use crate::shared::config::Config;
use crate::shared::entry::{Entry, Version};
use crate::shared::member::{Liveness, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::record::RumorId;
use crate::shared::wire::Message;
use crate::time::{Mono, Now, Second, Stamp};

/// Maximum number of peers remembered as having had the same entries as this member. A member exchanges
/// heartbeats with about half as many.
const MATCHED_PEERS_MAX: usize = 8;

/// Interval between progress checks while the offload target has not confirmed all entries.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// An entry that the offload target has not confirmed is offered again after this multiple of the response
/// timeout.
const OFFER_INTERVAL_FACTOR: u32 = 4;
/// Another offload target is chosen if the current one stays silent for this long after an offer was due to
/// be repeated.
const TARGET_TIMEOUT: Duration = Duration::from_millis(250);
/// Once this many peers have declined the offload because they are leaving too, the leave is announced
/// immediately. Otherwise, when all members leave, each would have to try every other one.
const DECLINING_PEERS_MAX: usize = 3;
/// One entry may be on offer to the offload target for each this many bytes per second of the bandwidth
/// limit. This keeps repeated offers to a small share of the bandwidth.
const BANDWIDTH_PER_OFFER: u64 = 4_000;
/// Lower and upper bound of the limit on entries that are offered to the offload target at a time. The upper
/// bound is the number of missing entries that the target can remember, to confirm them on arrival.
const PENDING_OFFERS_LIMIT_RANGE: (u64, u64) = (16, 1_000);
/// Encoded size of an entry's ID, in bytes.
const ID_BYTES: usize = 6;
/// Bytes that an offload datagram needs besides the entry IDs: the POLL and IHAVE headers, and the ID of this
/// member's record.
const POLL_OVERHEAD_BYTES: usize = 16;

/// How long a peer may stay silent before the offload continues without it. `wait` is the response timeout.
fn silence_max(wait: Duration) -> Duration {
    wait * OFFER_INTERVAL_FACTOR + TARGET_TIMEOUT
}

/// Read access to this member's entries for the offload. The engine implements it.
pub trait StoredEntries {
    /// The IDs of the entries that pass `filter`, among those written in or after the second `from`. Values
    /// written by `setDefault` are included whatever their age.
    fn ids_from(&self, from: Second, filter: impl Fn(Version) -> bool) -> impl Iterator<Item = RumorId>;
    /// The stored versions that have this ID.
    fn versions_of(&self, id: RumorId) -> impl Iterator<Item = Version>;
    /// Whether the entry with this ID is still the stored version of its key.
    fn is_current(&self, id: RumorId) -> bool;
    /// Whether the application would miss this entry after the leave. An ephemeral value disappears anyway.
    fn matters_after_leave(&self, id: RumorId) -> bool;
    /// The member that wrote this version. For an entry with a short tombstone (`S10`), the writer can be
    /// found only while it is live.
    fn writer_of(&self, version: Version) -> MemberId;
    /// Whether the member `id` wrote this version. Unlike `writer_of`, this also works if the member is not
    /// live.
    fn is_written_by(&self, version: Version, id: MemberId) -> bool;
}

/// Offloads this member's entries to a peer when it leaves. Before the leave, it tracks which peers already
/// have which entries.
pub struct LeavingEntries {
    matches: MatchedPeers,
    inherited: InheritedWrites,
    /// The peers whose last datagram said that they are stale, and that they have room.
    stale_peers: BTreeSet<MemberId>,
    /// The offload in progress. `None` unless this member is leaving and the offload has time left.
    active: Option<Box<Offload>>,
    /// Maximum number of entry IDs that one POLL asks the offload target about.
    poll_ids_max: usize,
    /// Maximum number of entries that are offered to the offload target and not confirmed yet.
    offers_max: usize,
}

/// The peers whose entries recently matched this member's. Entries from before a match need no offload to
/// that peer.
#[derive(Default)]
struct MatchedPeers {
    /// Each peer, with the second before which it has all of this member's entries. The latest match comes
    /// last.
    peers: Vec<(MemberId, Second)>,
    /// When an entry with a timestamp in the past last arrived. Comparisons that began before then did not
    /// include that entry, so their results are ignored.
    old_received_at: Mono,
}

impl MatchedPeers {
    /// Records an entry that has just arrived. The matched peers may lack it, so each match is moved back to
    /// the time of the entry's timestamp.
    fn record_entry(&mut self, now: Now, entry: &Entry) {
        // Skip two kinds of entry with old timestamps: `setDefault` values, which are always offloaded, and
        // ephemeral values, which were only renewed.
        if !entry.version.stamp.is_default() && !entry.is_ephemeral() {
            let second = entry.version.stamp.second();
            self.peers.iter_mut().for_each(|(_, before)| *before = second.min(*before));
            if second.plus(1) < now.wall.second() {
                self.old_received_at = now.mono;
            }
        }
    }

    /// The second from which entries may be missing on all peers that `members` selects. One of those peers
    /// has all older entries.
    fn first_missing_second(&self, members: impl Fn(MemberId) -> bool) -> Second {
        let matches = self.peers.iter().filter(|(id, _)| members(*id));
        matches.map(|(_, before)| *before).max().unwrap_or(Second(0))
    }
}

/// The entries that leaving peers have offloaded to this member, as the newest timestamp per writer. This
/// member must pass them on if it leaves too, even if it has not yet learned that their writer has left.
#[derive(Default)]
struct InheritedWrites(BTreeMap<MemberId, Stamp>);

impl InheritedWrites {
    fn record(&mut self, writer: MemberId, stamp: Stamp, member_table: &MemberTable) {
        if member_table.is_live(writer) {
            let newest = self.0.entry(writer).or_insert(stamp);
            *newest = stamp.max(*newest);
        }
    }

    /// Whether this member must offload the entry with this version when it leaves. Besides its own and
    /// inherited entries, that includes those of writers that are gone, because it may hold the only copy.
    fn must_offload(
        &self,
        version: Version,
        member_table: &MemberTable,
        entries: &impl StoredEntries,
    ) -> bool {
        let writer = entries.writer_of(version);
        let is_inherited = self.0.get(&writer).is_some_and(|newest| version.stamp <= *newest);
        writer == member_table.my_id() || !member_table.is_live(writer) || is_inherited
    }
}

/// An offload in progress.
struct Offload {
    /// The ID of this member's own record, which every POLL of the offload includes. The target always has
    /// this record, so it answers even if it lacks all entries. The ID also marks the POLL as part of a
    /// offload.
    mark: RumorId,
    /// The peer that receives the entries. `None` if no member stays.
    target: Option<OffloadTarget>,
    catch_ups: CatchUps,
    /// Members that have answered that they are leaving too.
    leaving: BTreeSet<MemberId>,
    /// Peers that were chosen as the offload target earlier, but did not answer.
    silent: BTreeSet<MemberId>,
    /// Members that have died or left since the last [`LeavingEntries::review_target`]. Their entries must be added
    /// to the offload.
    gone: BTreeSet<MemberId>,
    check_at: Mono,
    /// Until this time, the leave announcement waits for the offload target to confirm all entries. `None`
    /// once the time has passed.
    delays_leave_until: Option<Mono>,
    until: Mono,
}

impl Offload {
    /// Chooses the peer to offload the entries to. Prefers the nearest peer that recently had the same
    /// entries, then a near member, then any alive member, then a suspect.
    fn choose_target(
        &self,
        matches: &MatchedPeers,
        member_table: &MemberTable,
        round_trips: &RoundTrips,
        rng: &mut Rng,
    ) -> Option<MemberId> {
        let may_stay = |id| !self.leaving.contains(&id) && !self.silent.contains(&id);
        let is_eligible = |id| member_table.is_alive(id) && may_stay(id);
        let matched = matches.peers.iter().rev().map(|(id, _)| *id).filter(|id| is_eligible(*id));
        matched
            .min_by_key(|id| round_trips.to(*id))
            .or_else(|| member_table.pick(rng, 1, |id| is_eligible(id) && !round_trips.to(id).is_far()).pop())
            .or_else(|| member_table.pick(rng, 1, is_eligible).pop())
            .or_else(|| member_table.pick(rng, 1, may_stay).pop())
    }
}

impl LeavingEntries {
    pub fn new(config: &Config) -> LeavingEntries {
        LeavingEntries {
            matches: MatchedPeers::default(),
            inherited: InheritedWrites::default(),
            stale_peers: BTreeSet::new(),
            active: None,
            poll_ids_max: config.base_max_payload().saturating_sub(POLL_OVERHEAD_BYTES) / ID_BYTES,
            offers_max: (config.datagram_rate() / BANDWIDTH_PER_OFFER)
                .clamp(PENDING_OFFERS_LIMIT_RANGE.0, PENDING_OFFERS_LIMIT_RANGE.1)
                as usize,
        }
    }

    /// Starts offloading this member's entries. `timeout` is the time limit of the whole leave.
    pub fn begin(&mut self, now: Mono, timeout: Duration, member_table: &MemberTable) {
        self.active = Some(Box::new(Offload {
            mark: member_table.hasher().member_rumor(&member_table.me().profile),
            target: None,
            catch_ups: CatchUps::default(),
            leaving: BTreeSet::new(),
            silent: BTreeSet::new(),
            gone: BTreeSet::new(),
            check_at: Mono::FAR,
            delays_leave_until: Some(now + timeout / 2),
            until: now + timeout,
        }));
    }

    /// Whether the offload has begun and has not finished.
    pub fn is_running(&self) -> bool {
        self.active.is_some()
    }

    pub fn target(&self) -> Option<MemberId> {
        Some(self.active.as_ref()?.target.as_ref()?.id)
    }

    /// The target, if it has confirmed all entries of this member and of the writers that are gone.
    pub fn confirmed_target(&self) -> Option<MemberId> {
        let active = self.active.as_ref().filter(|active| active.gone.is_empty())?;
        active.target.as_ref().filter(|target| target.has_confirmed_all()).map(|target| target.id)
    }

    /// Whether the offload target or a stale peer may still lack some of this member's entries.
    pub fn is_pending(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.check_at != Mono::FAR)
    }

    /// Whether the leave announcement must wait for the offload. If the offload target is still joining, it
    /// would stop downloading the state from a member that has left.
    pub fn delays_leave(&self) -> bool {
        let delays = |active: &Offload| {
            active.delays_leave_until.is_some() && active.leaving.len() < DECLINING_PEERS_MAX
        };
        self.is_pending() && self.active.as_deref().is_some_and(delays)
    }

    pub fn has_timed_out(&self, now: Mono) -> bool {
        self.active.as_ref().is_some_and(|active| active.until <= now)
    }

    pub fn deadline(&self) -> Mono {
        self.active.as_ref().map_or(Mono::FAR, |active| active.check_at.min(active.until))
    }

    /// Finishes a running offload, and returns the number of writes that may be lost.
    pub fn finish(
        &mut self,
        member_table: &MemberTable,
        entries: &impl StoredEntries,
        is_joining: bool,
    ) -> Option<usize> {
        let active = self.active.take()?;
        let is_own = |version| entries.is_written_by(version, member_table.my_id());
        let matters = |id: &RumorId| entries.matters_after_leave(*id);
        Some(match &active.target {
            Some(target) if target.has_confirmed_all() => 0,
            Some(target) => {
                let stays = |id| member_table.is_live(id) && !active.leaving.contains(&id);
                let own = entries.ids_from(self.matches.first_missing_second(stays), is_own);
                // To a partitioned member all peers look dead, but they still have their entries.
                let is_dead = |id| member_table.liveness(id) == Some(Liveness::Dead);
                let from = self.matches.first_missing_second(|id| stays(id) || is_dead(id));
                let is_inherited = |version| !is_own(version) && !is_dead(entries.writer_of(version));
                let all = own.chain(entries.ids_from(from, is_inherited));
                all.filter(|id| target.is_unconfirmed(id)).filter(matters).count()
            }
            // An unreachable cluster may keep running without this member's writes.
            None if member_table.dead() > 0 || is_joining => {
                entries.ids_from(self.matches.first_missing_second(|_| true), is_own).filter(matters).count()
            }
            // This is the last member, so there is no cluster left that could lose the writes.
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
        if peers.len() >= MATCHED_PEERS_MAX {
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
        member_table: &MemberTable,
        entries: &impl StoredEntries,
    ) {
        self.matches.record_entry(now, entry);
        for target in self.active.iter_mut().flat_map(|active| active.catch_ups.targets()) {
            target.add_if_replacing(now.mono, id);
        }
        if let Some(active) = &mut self.active
            && let Some(target) = &mut active.target
            && self.inherited.must_offload(entry.version, member_table, entries)
        {
            target.add(now.mono, id);
            active.check_at = active.check_at.min(now.mono + CHECK_INTERVAL);
        }
    }

    /// Records that a member has died or left. A running offload may then need a new target, and must
    /// include that member's entries.
    pub fn handle_gone(&mut self, id: MemberId) {
        self.inherited.0.remove(&id);
        self.stale_peers.remove(&id);
        if let Some(active) = &mut self.active {
            active.gone.insert(id);
            active.check_at = Mono(0);
        }
    }

    /// Handles the confirmation (SEEN) that the peer `from` has the entries with these IDs.
    pub fn handle_seen(&mut self, now: Mono, from: MemberId, ids: &[RumorId]) {
        let Some(active) = &mut self.active else { return };
        for target in
            active.target.iter_mut().chain(active.catch_ups.targets()).filter(|target| target.id == from)
        {
            target.answered_at = now;
            ids.iter().for_each(|id| target.remove_unconfirmed(*id));
            if target.has_confirmed_all() && active.check_at != Mono::FAR {
                active.check_at = now;
            }
        }
    }

    /// Handles a BUSY response. If it refers to this member's offload, the peer `from` has declined because
    /// it is leaving too.
    pub fn handle_busy(&mut self, from: MemberId, id: RumorId) {
        if let Some(active) = self.active.as_mut().filter(|active| active.mark == id) {
            active.leaving.insert(from);
            active.check_at = Mono(0);
        }
    }

    /// Handles a POLL with which the leaving peer `from` may be offloading its entries. If so, this member
    /// becomes responsible for them. If this member is leaving too, it returns a BUSY message to decline.
    pub fn handle_poll(
        &mut self,
        from: MemberId,
        ids: &[RumorId],
        is_leaving: bool,
        member_table: &MemberTable,
        entries: &impl StoredEntries,
    ) -> Option<Message> {
        let is_mark = |id: &RumorId| member_table.find_rumor(*id).is_some_and(|member| member.id() == from);
        let mark = ids.first().copied().filter(is_mark)?;
        if is_leaving {
            return Some(Message::Busy { tree: None, id: Some(mark) });
        }
        self.inherited.record(from, Stamp(0), member_table);
        for version in ids.iter().flat_map(|id| entries.versions_of(*id)) {
            self.inherited.record(entries.writer_of(version), version.stamp, member_table);
        }
        None
    }

    /// Records that this member confirms an entry that arrived after the peer `to` asked about it. If that
    /// peer is offloading its entries, this member becomes responsible for the entry.
    pub fn record_confirmed(
        &mut self,
        to: MemberId,
        writer: MemberId,
        stamp: Stamp,
        member_table: &MemberTable,
    ) {
        if self.inherited.0.contains_key(&to) || !member_table.is_live(to) {
            self.inherited.record(writer, stamp, member_table);
        }
    }

    /// Chooses a new offload target if the current one is gone, leaving or silent. Then queues the entries
    /// that the target may lack. `wait` is the response timeout.
    pub fn review_target(
        &mut self,
        now: Mono,
        wait: Duration,
        member_table: &MemberTable,
        round_trips: &RoundTrips,
        entries: &impl StoredEntries,
        rng: &mut Rng,
    ) {
        // Keep the target once the leave has timed out, because a new one would have no time to confirm
        // anything.
        let Some(active) = self.active.as_deref_mut().filter(|active| now < active.until) else { return };
        let gone = std::mem::take(&mut active.gone);
        active
            .target
            .take_if(|target| !member_table.is_live(target.id) || active.leaving.contains(&target.id));
        let is_silent = |target: &OffloadTarget| {
            !target.has_confirmed_all() && target.answered_at + silence_max(wait) <= now
        };
        let mut is_new = false;
        if active.target.as_ref().is_none_or(is_silent) {
            active.silent.extend(active.target.as_ref().map(|target| target.id));
            let chosen = active.choose_target(&self.matches, member_table, round_trips, rng).or_else(|| {
                active.silent.clear();
                active.choose_target(&self.matches, member_table, round_trips, rng)
            });
            match &mut active.target {
                Some(target) if Some(target.id) == chosen => target.answered_at = now,
                target => (*target, is_new) = (chosen.map(|id| OffloadTarget::new(now, id)), true),
            }
        }
        if let Some(target) = active.target.as_mut().filter(|_| is_new || !gone.is_empty()) {
            let is_of_gone = |version| gone.iter().any(|id| entries.is_written_by(version, *id));
            let is_due = |version| {
                self.inherited.must_offload(version, member_table, entries) && (is_new || is_of_gone(version))
            };
            let from = self.matches.first_missing_second(|id| id == target.id);
            entries.ids_from(from, is_due).for_each(|id| target.add(now, id));
        }
    }

    /// Returns the next messages for the offload target, or else for a stale peer. A POLL asks which entries it has,
    /// and an optional IHAVE offers entries that it lacks.
    pub fn poll_request(
        &mut self,
        now: Mono,
        wait: Duration,
        entries: &impl StoredEntries,
    ) -> Option<(MemberId, Vec<Message>)> {
        let active = self.active.as_deref_mut()?;
        let (target, ids, is_offer) =
            active.target.iter_mut().chain(active.catch_ups.targets()).find_map(|target| {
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
                (!ids.is_empty()).then_some((target, ids, is_offer))
            })?;
        let (held, replaced): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| entries.is_current(*id));
        replaced.into_iter().for_each(|id| target.remove_unconfirmed(id));
        let mut messages =
            vec![Message::Poll([active.mark].into_iter().chain(held.iter().copied()).collect())];
        if is_offer && !held.is_empty() {
            messages.push(Message::IHave { repair: true, large: false, ids: held });
        }
        Some((target.id, messages))
    }

    /// Schedules the next progress check. Returns the offload target if it still has entries to confirm.
    pub fn schedule(&mut self, now: Mono) -> Option<MemberId> {
        let active = self.active.as_deref_mut()?;
        let lacking =
            active.target.as_ref().filter(|target| !target.has_confirmed_all()).map(|target| target.id);
        let is_pending = lacking.is_some() || active.catch_ups.is_pending();
        active.check_at = if is_pending { now + CHECK_INTERVAL } else { Mono::FAR };
        active.delays_leave_until = active.delays_leave_until.filter(|until| *until > now);
        lacking
    }
}
