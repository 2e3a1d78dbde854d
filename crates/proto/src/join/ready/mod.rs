//! Decides when a member is ready, which means that it has joined and has the whole state (`J1`).
//!
//! A newcomer is ready once it has pulled all entries of a ready member, or once its entries equal those of one (`others.rs`). A founder is
//! ready at once if its seeds name only itself. If it is one of several seeds and nobody answers at the others, it is ready after
//! [`SEEDS_TIMEOUT`]: the members there may be gone for good. If it is none of its seeds, it waits until somebody answers: a cluster may run
//! that it cannot reach now.
//!
//! Platforms often list a process under a name, or start the next one, only once its readiness probe passes. So whoever waits may serve
//! before it is ready, if it has found that nobody runs at its seeds ([`Join::may_serve`]).

mod others;
mod sources;

use std::net::SocketAddr;
use std::time::Duration;

use super::{Join, JoinAction, Phase};
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::{CLOCK_AHEAD_MAX, Mono, Now, Second, Stamp, Wall};
use crate::wire::Compared;
use others::Others;

/// A member that has joined without the whole state pulls it after this time, and again after each further one, if nobody could compare
/// their entries.
pub(super) const PULL_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The budget does not hold back answers to comparisons. So members compare so rarely that these take at most this share of the bandwidth,
/// even if all ask the same member.
const ANSWER_SHARE: f64 = 1.0 / 8.0;

/// A founder is not ready until this long after the last sign of other members that it cannot join.
const UNJOINABLE_DELAY: Duration = Duration::from_secs(30);

/// A member that waits for its seeds is ready after this time if their names have no address: a program may answer its readiness probe only
/// once this member is ready, and the names may list only processes whose probe passes.
const UNLISTED_TIMEOUT: Duration = Duration::from_secs(25);

/// A founder that is one of its seeds is ready after this time, though the others do not answer or do not resolve.
const SEEDS_TIMEOUT: Duration = Duration::from_secs(10);

/// For this long after it has joined without the whole state, a member that has no entries gives no list, so that newcomers ask another one.
/// Later it does, because those whose clocks are too far apart for comparisons have no other way to become ready.
const WITHHOLD_TIMEOUT: Duration = Duration::from_secs(5);

/// For so many seconds after its start a member has the present entries compared. By then it gets all new versions as rumors, so it lacks
/// none that a session of an earlier second could not bring.
const PRESENT_SECS: u32 = 2;

/// How this member has found that it has the entries of another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Matched {
    /// The root in a heartbeat of the other member equals the one here.
    Beat,
    /// The other member has answered a heartbeat with "equal".
    Ack,
    /// A session has moved all that differed.
    Session,
}

/// Whether this member is ready, and what it waits for.
pub(super) struct Readiness {
    /// Whether this member has got the whole state, or was the first one and needed none.
    pub(super) ready: bool,
    /// Whether [`JoinAction::Ready`](super::JoinAction::Ready) was sent.
    is_reported: bool,
    /// When the search for others began.
    pub(super) since: Mono,
    /// Since when no seed has an address; [`Mono::FAR`] if one has, or if the name service did not answer.
    unlisted_since: Mono,
    /// Since when nobody runs at any seed; [`Mono::FAR`] if somebody may.
    vacant_since: Mono,
    /// Whether the host may put this member into service, though it still waits for its seeds.
    serves: bool,
    /// Whether another member could compare its entries with those of this one. Their clocks must be close enough for that.
    comparable: bool,
    /// When this member pulls the entries again, if nobody could compare them by then; [`Mono::FAR`] if it need not.
    pub(super) pull_at: Mono,
    /// Until then a founder waits because of [`Join::record_unjoinable`].
    unjoinable_until: Mono,
    /// The latest second of entries that were refused because this member's clock is behind, and that have not come since. 0 if there are
    /// none.
    refused_until: Second,
    /// When this member started, dropped its entries or had no room for one. Equality as of an earlier second does not show that it has all.
    incomplete_at: Now,
    /// The latest second of the entries that came before this member was ready. It may have missed the versions before them, so what it
    /// holds as of an earlier second shows nothing.
    whole_from: Second,
    /// When this member ended its join, with or without the entries.
    pub(super) joined_at: Mono,
    /// Before this time it does not pull the entries from a member that it has found ready since then.
    pub(super) pull_ready_at: Mono,
    others: Others,
    /// The share of a member's bandwidth that its answers to comparisons may take, in bytes a second.
    answer_rate: f64,
    /// Whether the store was too small for an entry that a pull brought. It ends with the first match.
    lacks_room: bool,
}

impl Readiness {
    pub(super) fn new(now: Now, bytes_per_second_max: u64) -> Readiness {
        Readiness {
            ready: false,
            is_reported: false,
            since: now.mono,
            unlisted_since: Mono::FAR,
            vacant_since: Mono::FAR,
            serves: false,
            comparable: false,
            pull_at: Mono::FAR,
            unjoinable_until: Mono(0),
            refused_until: Second(0),
            incomplete_at: now,
            whole_from: Second(0),
            joined_at: Mono(0),
            pull_ready_at: Mono(0),
            others: Others::default(),
            answer_rate: bytes_per_second_max as f64 * ANSWER_SHARE,
            lacks_room: false,
        }
    }

    /// The first second as of which equal entries show that this member has all. If the wall clock was set back since, so is this.
    fn present(&self, now: Now) -> Second {
        let passed_ms = now.mono.since(self.incomplete_at.mono).as_millis() as u64;
        self.incomplete_at.wall.min(Wall(now.wall.0.saturating_sub(passed_ms))).second()
    }

    /// Makes this member ready without telling the user, for simulations.
    pub(super) fn adopt(&mut self) {
        (self.ready, self.is_reported) = (true, true);
    }

    /// Whether entries are missing because they were refused when this member's clock was behind.
    pub(super) fn lacks_entries(&self) -> bool {
        self.refused_until > Second(0)
    }

    /// Records that the entries are no longer complete and are pulled again.
    pub(super) fn reset(&mut self, now: Now) {
        (self.ready, self.lacks_room) = (false, false);
        self.incomplete_at = now;
    }
}

impl Join {
    /// Whether this member has joined a cluster or founded one.
    pub(super) fn is_settled(&self) -> bool {
        matches!(self.phase, Phase::Founder | Phase::Joined)
    }

    /// Whether this member is in the cluster and has the whole state.
    pub fn is_ready(&self) -> bool {
        self.readiness.ready && !self.is_joining() && self.phase != Phase::Stopped
    }

    /// Whether this member is ready, or has the same entries as another one in a cluster that has no ready member yet.
    pub fn has_compared(&self) -> bool {
        let others = &self.readiness.others;
        self.is_ready() || self.compares() && others.has_matched && !others.knows_source()
    }

    /// Whether this member has the whole state, or at least all that its clock and its store let it take.
    pub fn has_what_fits(&self) -> bool {
        let lacks = self.readiness.lacks_entries() || self.lacks_room();
        self.is_ready() || self.phase == Phase::Joined && lacks
    }

    /// Whether the host may put this member into service: it is ready, or it waits and has found for [`SEEDS_TIMEOUT`] that nobody runs at its
    /// seeds. Locks, claims and whoever needs the state wait for [`Join::is_ready`] all the same.
    pub fn may_serve(&self) -> bool {
        self.is_ready() || self.readiness.serves && self.phase == Phase::Founder
    }

    /// Records whether a process may run at any seed. `is_vacant`: both ports of this address refuse.
    pub fn record_vacant(&mut self, now: Mono, roster: &Roster, is_vacant: &dyn Fn(SocketAddr) -> bool) {
        let readiness = &mut self.readiness;
        if self.phase != Phase::Founder || self.awaits_seeds || readiness.ready || readiness.serves {
            return;
        }
        if !self.seeds.are_vacant(roster.me().address(), is_vacant) {
            readiness.vacant_since = Mono::FAR;
            return;
        }
        readiness.vacant_since = readiness.vacant_since.min(now);
        readiness.serves = readiness.vacant_since + SEEDS_TIMEOUT <= now && readiness.unjoinable_until <= now;
    }

    /// Records that this member is one of its own seeds. It may have learnt the others only now, so it looks for them before it is ready alone.
    pub(super) fn become_seed(&mut self, now: Mono) {
        if !std::mem::replace(&mut self.is_seed, true) {
            self.readiness.since = now;
        }
    }

    /// Records what the name service said of the seeds.
    pub(super) fn record_seeds(&mut self, now: Mono, roster: &Roster) {
        if self.seeds.names_me(roster.me().address()) {
            self.become_seed(now);
        }
        let since = self.readiness.unlisted_since.min(now);
        self.readiness.unlisted_since = if self.seeds.are_unlisted() { since } else { Mono::FAR };
    }

    /// Records that another member could compare its entries with those of this one, so anti-entropy brings what is missing.
    pub fn record_comparable(&mut self) {
        self.readiness.comparable = true;
    }

    /// Pulls the entries again if nobody can compare them: that takes clocks which are close enough. Members that join each other at the same
    /// moment have no state to give at first.
    pub(super) fn pull_incomparable(&mut self, now: Mono, roster: &Roster, rng: &mut Rng) {
        if self.readiness.pull_at > now {
            return;
        }
        self.readiness.pull_at = Mono::FAR;
        if self.phase == Phase::Joined && !self.readiness.ready && !self.readiness.comparable {
            self.readiness.pull_at = now + PULL_RETRY_INTERVAL;
            roster.pick(rng, 1, |_| true).into_iter().for_each(|id| self.pull_entries(now, id, roster));
        }
    }

    /// Another member has answered a heartbeat with the result of its comparison. If it is ready, and this one is not so by now, its entries
    /// are pulled: at once if this member has none, and else if anti-entropy takes long.
    pub fn handle_compared(&mut self, now: Mono, with: MemberId, entries: Compared, roster: &Roster) {
        if !self.compares() {
            return;
        }
        if entries == Compared::Differ {
            self.readiness.others.differed_at = now;
        }
        let is_due =
            self.phase == Phase::Joined && self.pull.is_none() && self.readiness.pull_ready_at <= now;
        if is_due && self.readiness.others.is_ready(with) {
            self.readiness.pull_ready_at = now + PULL_RETRY_INTERVAL;
            self.pull_entries(now, with, roster);
        }
    }

    /// Whether this member gives its entries to newcomers. `is_empty`: it has none.
    pub fn gives_entries(&self, now: Mono, is_empty: bool) -> bool {
        let is_new =
            is_empty && self.phase == Phase::Joined && now < self.readiness.joined_at + WITHHOLD_TIMEOUT;
        !(self.is_joining()
            || self.lacks_room()
            || self.readiness.others.awaits
            || is_new && !self.readiness.ready)
    }

    /// Whether this member waits for nothing but equal entries to become ready.
    fn compares(&self) -> bool {
        self.is_settled() && !self.readiness.ready && !self.readiness.lacks_entries() && !self.lacks_room()
    }

    /// How old the states are that this member has others compare. While it waits to be ready, they are not from before its start: at first
    /// they are the present ones, and then older and older, because no session can begin while the compared entries change.
    pub fn settle_secs(&self, now: Now) -> u8 {
        let passed = now.wall.second().0.saturating_sub(self.readiness.present(now).0 + PRESENT_SECS);
        let is_young = self.compares() && self.needs_present && passed < u32::from(self.settle_secs);
        if is_young { passed as u8 } else { self.settle_secs }
    }

    /// Records whether another member is ready, which it has told in a comparison or with a list.
    pub fn record_other(&mut self, id: MemberId, is_ready: bool) {
        if !self.readiness.ready {
            self.readiness.others.record(id, is_ready);
        }
    }

    /// Records whether a member is ready, which any of its datagrams tells.
    pub fn record_source(&mut self, id: MemberId, is_ready: bool, roster: &Roster) {
        if !self.readiness.ready {
            self.readiness.others.sources.record(id, is_ready, roster);
        }
    }

    /// Records that a member is gone.
    pub(super) fn record_source_gone(&mut self, id: MemberId) {
        if !self.readiness.ready {
            self.readiness.others.sources.record_missing(id);
        }
    }

    /// AWAITS: another member that is not ready waits for the state of these dead members.
    pub fn handle_awaits(&mut self, now: Mono, members: &[MemberId], roster: &Roster) {
        for &id in members.iter().filter(|_| !self.readiness.ready) {
            self.readiness.others.sources.record_awaited(now, id, roster);
        }
    }

    /// The dead members that may have more state than this one. Some of them may be known to have exited.
    pub fn dead_sources<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = MemberId> + 'a {
        self.readiness.others.sources.dead(roster)
    }

    /// Records whether one of [`Join::dead_sources`] may still be running. Only a ready member can make this one ready then.
    pub fn set_awaits(&mut self, awaits: bool) {
        self.readiness.others.awaits = awaits;
    }

    /// Records an entry that has come from another member.
    pub fn record_entry(&mut self, stamp: Stamp) {
        if !self.readiness.ready {
            self.readiness.whole_from = self.readiness.whole_from.max(stamp.second());
        }
    }

    /// Whether this member is ready, but may not have had all versions up to the second `settled`.
    pub fn is_too_new(&self, now: Now, settled: Second) -> bool {
        // A later second than this was recorded before the wall clock was set back.
        let latest = now.wall.second().plus(CLOCK_AHEAD_MAX.as_secs() as u32);
        self.readiness.ready && settled < self.readiness.whole_from && self.readiness.whole_from <= latest
    }

    /// Whether this member was ready when it last said so, or says nothing of it.
    pub(super) fn vouches(&self, id: MemberId) -> bool {
        self.readiness.others.is_ready(id)
    }

    /// Records that all entries were pulled, the last ones from this member. `is_vouched`: all came from members that were ready.
    pub(super) fn handle_pulled(&mut self, from: MemberId, is_vouched: bool) {
        if is_vouched {
            self.become_ready();
        } else if !self.vouches(from) {
            self.readiness.others.record_equal(from, true);
        }
    }

    /// Records that this member's entries as of the second `settled` equal those of another one.
    pub fn handle_match(&mut self, now: Now, with: MemberId, settled: Second, how: Matched) {
        if !self.is_settled() || self.readiness.ready || settled < self.readiness.refused_until {
            return;
        }
        let counts = match how {
            // Only in its answer does a ready member say whether it is too new for that second.
            Matched::Beat => !(self.compares() && self.vouches(with)),
            Matched::Ack => true,
            Matched::Session => self.readiness.others.record_session(with),
        };
        if !counts {
            return;
        }
        let is_present = settled >= self.readiness.present(now) || !self.needs_present;
        if is_present {
            (self.readiness.refused_until, self.readiness.lacks_room) = (Second(0), false);
        }
        if !self.readiness.others.is_ready(with) {
            self.readiness.others.record_equal(with, is_present);
        } else if is_present {
            self.become_ready();
        }
    }

    /// When [`Join::take_comparisons`] is due. It is if this member is among others, or those with which it was equal have gone.
    pub fn compare_at(&self, roster: &Roster) -> Mono {
        let others = &self.readiness.others;
        if self.compares() && (roster.living() > 1 || others.has_matched || self.is_found_seed()) {
            others.check_at
        } else {
            Mono::FAR
        }
    }

    /// Makes this member ready if nobody is, and it has all that the others have. Else returns those with which to compare the entries.
    /// `has_met`: no member is left to be found at its seeds.
    pub fn take_comparisons(
        &mut self,
        now: Mono,
        has_met: bool,
        roster: &Roster,
        rng: &mut Rng,
    ) -> Vec<MemberId> {
        if self.readiness.others.suffice(now, has_met, roster) {
            self.become_ready();
            return Vec::new();
        }
        self.readiness.others.take_due(now, self.readiness.answer_rate, roster, rng)
    }

    /// Records that an entry was refused because its stamp is ahead of this member's clock. A newcomer is not ready before it has the entry.
    pub fn handle_refused_ahead(&mut self, stamp: Stamp) {
        if !self.readiness.ready {
            self.readiness.refused_until = self.readiness.refused_until.max(stamp.second());
        }
    }

    /// The store had no room for an entry of the list that is pulled. So its end does not make this member ready, but a match does later.
    pub fn handle_no_room(&mut self, now: Now) {
        self.readiness.incomplete_at = now;
        (self.readiness.ready, self.readiness.is_reported) = (false, false);
        self.readiness.lacks_room = true;
    }

    /// Whether entries are missing because the store is too small. Nobody may take the rest for the whole state.
    pub fn lacks_room(&self) -> bool {
        self.readiness.lacks_room
    }

    /// Records a sign of other members that this one cannot join, because of a wrong key or clock. A founder then becomes ready later. A
    /// member that is ready already stays so, because strangers must not be able to stop it.
    pub fn record_unjoinable(&mut self, now: Mono) {
        self.readiness.unjoinable_until = now + UNJOINABLE_DELAY;
    }

    /// Makes this member ready, and tells the user the first time.
    pub(super) fn become_ready(&mut self) {
        self.readiness.ready = true;
        self.readiness.lacks_room = false;
        self.readiness.others = Others::default();
        if !std::mem::replace(&mut self.readiness.is_reported, true) {
            self.actions.push_back(JoinAction::Ready);
        }
    }

    /// Whether this member is a seed that had started alone, and that a cluster with state has found since. It gets that state by anti-entropy,
    /// which can take longer than [`SEEDS_TIMEOUT`].
    fn is_found_seed(&self) -> bool {
        let is_found = self.readiness.comparable && self.readiness.others.knows_source();
        self.phase == Phase::Founder && self.is_seed && is_found
    }

    /// When a founder stops waiting for its seeds and becomes ready.
    pub(super) fn give_up_seeds_at(&self) -> Mono {
        let Readiness { ready, since, unlisted_since, unjoinable_until, .. } = self.readiness;
        if ready || self.is_found_seed() || self.phase != Phase::Founder {
            return Mono::FAR;
        }
        let at = if self.is_seed { since + SEEDS_TIMEOUT } else { unlisted_since + UNLISTED_TIMEOUT };
        at.max(unjoinable_until)
    }

    /// Makes a founder ready if its seeds name only itself, or if it has waited for them long enough.
    pub(super) fn check_founder_ready(&mut self, now: Mono, roster: &Roster) {
        if self.phase != Phase::Founder || self.readiness.ready {
            return;
        }
        let nobody =
            !self.awaits_seeds && roster.living() == 1 && self.seeds.name_only_me(roster.me().address());
        if nobody || self.give_up_seeds_at() <= now {
            self.become_ready();
        }
    }
}
