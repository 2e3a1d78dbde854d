//! Downloads (*pulls*) the member list and the state entries during a join, and chooses the peer to download
//! them from, the *source* (`J1`).

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::RoundTrip;

use super::near::NearSearch;
use super::pull::{Pull, PullSource, TRIES_PER_SOURCE_MAX};
use super::ready::PULL_RETRY_INTERVAL;
use super::{HelloReason, Join, JoinAction, PARTNER_CONTACT_COUNT, Phase, PullProgress, SUGGESTED_PEERS_MAX};
use crate::rng::Rng;
use crate::shared::member::{Member, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::record::Tree;
use crate::shared::wire::{Message, Page};
use crate::time::{Mono, Now};

/// After this many requests without progress, the download of the member list is abandoned, and anti-entropy
/// fetches the rest.
const MEMBER_PULL_TRIES_MAX: u32 = 16;
/// After this many requests without progress, the download of the entries is abandoned, and anti-entropy
/// fetches the rest.
const ENTRY_PULL_TRIES_MAX: u32 = 8;
/// After this many peers have declined a download because they are still joining, this member downloads from
/// the seed instead.
const DECLINED_PULLS_MAX: u32 = 3;
/// After this many peers have not responded, this member downloads from the seed instead. The seed is known
/// to be live, but is the last resort: each download costs it tens of kilobytes, and a thousand members may
/// join through it.
const SILENT_SOURCES_MAX: u32 = 3;
/// Delays from receiving the member list to each contact with the heartbeat partners. The contacts reveal
/// members that joined concurrently, and repeat because the partners may still be joining too.
const PARTNER_CONTACT_DELAYS: [Duration; PARTNER_CONTACT_COUNT] = [
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(400),
    Duration::from_millis(800),
    Duration::from_millis(1_600),
];

impl Join {
    /// Starts downloading the member list from the first of `peers`, or else from `seed`. `admitted` is
    /// whether `seed` has already admitted this member.
    pub(super) fn begin_pull(
        &mut self,
        now: Mono,
        seed: &Member,
        admitted: bool,
        peers: &[(MemberId, SocketAddr)],
        member_table: &MemberTable,
    ) {
        self.phase = Phase::PullingMembers;
        let mine = |&(id, address): &(MemberId, SocketAddr)| {
            id == member_table.my_id() || address == member_table.me().address()
        };
        self.peers = peers
            .iter()
            .take(SUGGESTED_PEERS_MAX)
            .filter(|p| !mine(p) && p.0 != seed.id())
            .copied()
            .collect();
        let round_trip = self.handshake_round_trip(now, seed.address());
        let welcomed = PullSource { round_trip, ..PullSource::new((seed.id(), seed.address()), admitted) };
        self.welcomed_by = Some(welcomed);
        let source = self.peers.first().map_or(welcomed, |peer| PullSource::new(*peer, false));
        self.pull = Some(Pull::new(now, Tree::Members, source));
        self.request_announcement(now, source, member_table);
        self.send_pull(now, member_table);
    }

    /// Asks the peer that serves the download to announce this member to the cluster, unless another peer
    /// already does.
    fn request_announcement(&mut self, now: Mono, source: PullSource, member_table: &MemberTable) {
        if source.admitted && self.pull.as_ref().is_some_and(|p| !p.is_announced) {
            self.send_hello(now, source.address, HelloReason::Source, true, member_table);
        }
    }

    /// Starts downloading the member list from a random known member. This is for a member that was admitted,
    /// but whose WELCOME was lost. Returns false if no other member is known.
    pub(super) fn pull_from_any(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) -> bool {
        let other = member_table.pick_live(rng, 1).first().and_then(|&id| member_table.get(id));
        if let Some(other) = &other {
            self.begin_pull(now, other, false, &[], member_table);
        }
        other.is_some()
    }

    /// Requests the next pages of the download. If the serving peer has not admitted this member yet, sends
    /// it a join request (HELLO) instead.
    fn send_pull(&mut self, now: Mono, member_table: &MemberTable) {
        let Some(pull) = self.pull.as_mut() else { return };
        pull.near_search = None;
        let (tree, source, cursor) = (pull.tree, pull.source, pull.cursor);
        let streaming = source.admitted && pull.wants_stream();
        pull.record_pull_sent(now, streaming);
        if !source.admitted {
            self.send_hello(now, source.address, HelloReason::Source, true, member_table);
            return;
        }
        self.metrics.pulls_sent += 1;
        self.actions.push_back(if streaming {
            JoinAction::PullStream { tree, to: source.id, address: source.address, cursor }
        } else {
            JoinAction::SendTo { to: source.address, message: Message::Pull { tree, cursor } }
        });
    }

    /// Handles admission by a peer that was asked to serve the download. The download uses the first peer
    /// that responds.
    pub(super) fn handle_admitted(
        &mut self,
        now: Mono,
        from: SocketAddr,
        by: &Member,
        round_trip: RoundTrip,
        member_table: &MemberTable,
    ) {
        let Some(pull) = self.pull.as_mut() else { return };
        pull.is_announced = true;
        if pull.source.admitted {
            return;
        }
        if [from, by.address()].contains(&pull.source.address) {
            // The process at this address may have restarted under a new ID. If it is also the seed that the
            // download falls back to, update that ID too.
            if let Some(known) = self.welcomed_by.as_mut().filter(|w| w.id == pull.source.id) {
                known.id = by.id();
            }
            pull.source.id = by.id();
            pull.source.admitted = true;
        } else {
            pull.change_source(PullSource::new((by.id(), by.address()), true));
        }
        // This WELCOME may answer a repeated HELLO of the first handshake with the seed.
        let seed = self.welcomed_by.filter(|seed| seed.id == by.id());
        pull.source.round_trip = seed.map_or(round_trip, |seed| seed.round_trip.max(round_trip));
        self.send_pull(now, member_table);
    }

    /// Records a downloaded page that arrived by datagram or stream, and requests more pages when needed.
    pub fn handle_page(
        &mut self,
        now: Now,
        from: MemberId,
        page: &Page,
        member_table: &MemberTable,
    ) -> PullProgress {
        if self.pull.as_ref().is_some_and(|p| p.is_refused(from, page)) {
            self.handle_pull_declined(now.mono, member_table);
            return PullProgress::Ignored;
        }
        let is_from_synced = self.is_peer_synced(from);
        let Some(pull) = self.pull.as_mut().filter(|p| p.accepts(from, page)) else {
            return PullProgress::Ignored;
        };
        self.metrics.pages_received += 1;
        pull.has_unsynced_source |= !is_from_synced;
        let request_more = pull.add_page(now.mono, page);
        if pull.complete {
            let (tree, source) = (pull.tree, pull.source);
            self.actions.push_back(JoinAction::PullDone { tree });
            self.finish_pull(now.mono, tree, source, member_table);
            return PullProgress::Complete;
        }
        if request_more {
            self.send_pull(now.mono, member_table);
        }
        PullProgress::More
    }

    /// Records that `from` has sent something that precedes its pages, which can take long on a slow link.
    pub fn record_pull_progress(&mut self, now: Mono, from: MemberId) {
        if let Some(pull) = self.pull.as_mut().filter(|pull| pull.streaming && pull.source.id == from) {
            pull.restart_timeout(now);
        }
    }

    /// Continues the download from another peer, because the current one is still joining and has nothing to
    /// serve. Tries two other peers, then the seed. If all of them are new, the download is abandoned and
    /// left to anti-entropy.
    fn handle_pull_declined(&mut self, now: Mono, member_table: &MemberTable) {
        let Some(pull) = self.pull.as_mut() else { return };
        pull.refusals += 1;
        let fit = |id: MemberId| id != pull.source.id && !pull.tried.contains(&id);
        let peer = self.peers.iter().find(|p| fit(p.0) && pull.refusals < DECLINED_PULLS_MAX);
        let peer = peer.map(|peer| PullSource::new(*peer, false));
        match peer.or_else(|| self.welcomed_by.filter(|s| fit(s.id))) {
            Some(next) => {
                pull.change_source(next);
                self.resend_pull(now, member_table);
            }
            None => {
                let source = (pull.tree == Tree::Entries && pull.is_empty()).then_some(pull.source.id);
                self.abandon_pull(now, member_table);
                self.actions.extend(source.map(|source| JoinAction::NoEntries { source }));
            }
        }
    }

    fn abandon_pull(&mut self, now: Mono, member_table: &MemberTable) {
        let Some(pull) = self.pull.as_ref() else { return };
        self.metrics.pulls_given_up += 1;
        let (tree, source) = (pull.tree, pull.source);
        self.finish_pull(now, tree, source, member_table);
    }

    /// Takes the next step of the join after a download has completed or been abandoned. The member list is
    /// followed by the entries, and the entries finish the join.
    fn finish_pull(&mut self, now: Mono, tree: Tree, source: PullSource, member_table: &MemberTable) {
        let pull = self.pull.take();
        let (is_complete, is_announced) =
            pull.as_ref().map_or((false, false), |p| (p.complete, p.is_announced));
        match tree {
            Tree::Members => {
                self.actions.push_back(JoinAction::StartDetector);
                self.partner_contacts = PARTNER_CONTACT_DELAYS.map(|after| now + after);
                if self.has_restored_entries {
                    self.finish_join(now);
                    return;
                }
                self.phase = Phase::PullingEntries;
                let source = PullSource { stream_failed: false, ..self.source_of_entries(source) };
                let pull = self.pull.insert(Pull::new(now, Tree::Entries, source));
                pull.is_announced = is_announced;
                // A slow source on this machine is busy rather than far.
                if source.round_trip.is_far() && source.address.ip() != member_table.me().address().ip() {
                    (pull.near_search, pull.retry_at) = (Some(NearSearch::Due), now);
                } else {
                    self.send_pull(now, member_table);
                }
            }
            Tree::Entries => {
                self.finish_join(now);
                if is_complete && !self.readiness.lacks_entries() && !self.is_store_full() {
                    let from_synced = pull.filter(|p| !p.has_unsynced_source);
                    if let Some(Pull { started_at, tried, .. }) = &from_synced {
                        let sources = tried.iter().copied().chain([source.id]).collect();
                        self.actions.push_back(JoinAction::StateCopied { started_at: *started_at, sources });
                    }
                    self.handle_entries_pulled(source.id, from_synced.is_some());
                }
            }
        }
    }

    /// The peer to download the entries from: the one that served the member list, unless it lacks entries.
    fn source_of_entries(&self, current: PullSource) -> PullSource {
        let suggested = self.peers.iter().map(|peer| PullSource::new(*peer, false));
        let mut sources = [current].into_iter().chain(self.welcomed_by).chain(suggested);
        sources.find(|source| !self.is_peer_partial(source.id)).unwrap_or(current)
    }

    /// Downloads all entries from `from`, for a member that has joined without them.
    pub(super) fn pull_entries(&mut self, now: Mono, from: MemberId, member_table: &MemberTable) {
        if let Some(profile) = member_table.profile(from).filter(|_| self.pull.is_none()) {
            let source = PullSource::new((profile.id, profile.address), true);
            self.pull.insert(Pull::new(now, Tree::Entries, source)).is_announced = true;
            self.send_pull(now, member_table);
        }
    }

    fn finish_join(&mut self, now: Mono) {
        if self.phase == Phase::Joined {
            return self.actions.push_back(JoinAction::RepeatedPullEnded);
        }
        self.phase = Phase::Joined;
        (self.readiness.joined_at, self.readiness.pull_at) = (now, now + PULL_RETRY_INTERVAL);
        self.readiness.pull_ready_at =
            if self.has_restored_entries { now + PULL_RETRY_INTERVAL } else { now };
        self.actions.push_back(JoinAction::Joined);
        self.end_join_call(true);
    }

    /// Handles a download over a stream that was declined (`busy`) or whose stream broke. The remaining pages
    /// are requested again after a delay. If the stream broke, the member list falls back to datagrams.
    pub fn handle_pull_failed(&mut self, now: Now, tree: Tree, busy: bool) {
        if let Some(pull) = self.pull.as_mut().filter(|p| p.tree == tree && p.streaming) {
            pull.streaming = false;
            pull.source.stream_failed = !busy;
            pull.restart_timeout(now.mono);
        }
    }

    /// Handles a member that died, left or restarted. If that member was serving the download, switches to
    /// another peer immediately. A new process at the same address has different data, and needs a new
    /// handshake.
    pub fn handle_gone(&mut self, now: Now, id: MemberId) {
        self.record_source_gone(id);
        if let Some(pull) = self.pull.as_mut().filter(|p| p.source.id == id) {
            pull.source.admitted = false;
            pull.tries = TRIES_PER_SOURCE_MAX;
            pull.retry_at = now.mono;
        }
    }

    /// Retries a download request that has timed out, switching to another peer if necessary.
    pub(super) fn retry_pull(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        let Some(pull) = self.pull.as_mut().filter(|p| p.retry_at <= now) else { return };
        if pull.near_search.is_some() {
            return self.advance_near_search(now, member_table, rng);
        }
        self.metrics.pulls_repeated += 1;
        pull.tries += 1;
        pull.tries_total += 1;
        let tries_max = if pull.tree == Tree::Members { MEMBER_PULL_TRIES_MAX } else { ENTRY_PULL_TRIES_MAX };
        if pull.tries_total >= tries_max {
            self.abandon_pull(now, member_table);
            return;
        }
        // A peer that ignores the join request may be dead. Ask another peer as well; the download uses the
        // first that responds.
        let silent = !pull.source.admitted;
        if pull.tries >= TRIES_PER_SOURCE_MAX || silent {
            let fit = |id| id != pull.source.id && !pull.tried.contains(&id);
            let fallback = self.welcomed_by.filter(|s| fit(s.id));
            let peer = self.peers.iter().find(|p| fit(p.0)).copied();
            let peer = peer.or_else(|| {
                let id = *member_table.pick(rng, 1, fit).first()?;
                Some((id, member_table.profile(id)?.address))
            });
            let peer = peer.map(|peer| PullSource::new(peer, false));
            let next = if silent && pull.tries_total >= SILENT_SOURCES_MAX {
                fallback.or(peer)
            } else {
                peer.or(fallback)
            };
            let same = PullSource { stream_failed: false, ..pull.source };
            let next = next.unwrap_or(same);
            pull.change_source(next);
            self.request_announcement(now, next, member_table);
        }
        self.resend_pull(now, member_table);
    }

    /// Resends the download request. If the serving peer is no longer live, sends a join request (HELLO)
    /// instead, because a new process at its address must admit this member first.
    pub(super) fn resend_pull(&mut self, now: Mono, member_table: &MemberTable) {
        if let Some(pull) = self.pull.as_mut() {
            pull.source.admitted &= member_table.is_live(pull.source.id);
        }
        self.send_pull(now, member_table);
    }
}
