//! Sends and acknowledges heartbeats, which also compare the Merkle roots of two members (`S1`).

use super::Gossip;
use super::inbound::Sender;
use crate::membership::detector::AckMatch;
use crate::membership::join::Matched;
use crate::replication::sync::{self, Comparison, LocalRoots};
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::wire::{AckFlags, Beat, Compared, Message, Roots};
use crate::time::{Now, Second};

impl Gossip {
    /// The Merkle roots of the member table and the entries, to send in a heartbeat. `None` while this member
    /// is joining.
    fn heartbeat_roots(&mut self, now: Now, to: MemberId, settled: Second) -> Option<Roots> {
        if self.join.is_joining() {
            return None;
        }
        // In a cold start, the receiver becomes synced from an equal root in a heartbeat.
        let would_mislead = !self.join.is_ready() && self.arriving_peers.is_too_early(to, settled);
        Some(Roots {
            members: self.member_table.root(),
            entries: self.store.settled_root(now, settled).filter(|_| !would_mislead).unwrap_or(0),
            live_count: u16::try_from(self.member_table.live_count()).unwrap_or(u16::MAX),
        })
    }

    /// Handles a heartbeat: passes it to the failure detector, compares its Merkle roots with the local ones,
    /// and immediately acknowledges it with the result (`D2`, `D3`, `S1`).
    pub(super) fn handle_beat(&mut self, now: Now, sender: Sender<'_>, beat: &Beat) {
        let from = sender.id;
        let is_clock_valid = self.store.clock.observe(now.wall, beat.clock);
        self.traffic.dropped_records_refused += u64::from(!is_clock_valid);
        let watched = self.detector.handle_beat(now, from, beat, &self.member_table);
        let settled = beat.clock.second().minus(u32::from(beat.settle_secs));
        let would_mislead = !sender.is_ready
            && (self.is_snapshot_unreliable(now, settled) || self.arriving_peers.is_too_early(from, settled));
        let mine = (!self.join.is_joining() && !self.leave.has_begun()).then(|| LocalRoots {
            members: self.member_table.root(),
            live_count: self.member_table.live_count(),
            entries: self.store.settled_root(now, settled).filter(|_| !would_mislead),
        });
        let (members, mut entries) = sync::compare(beat.roots.as_ref(), mine.as_ref());
        if entries != Compared::Not {
            self.join.record_comparable();
            self.store.keep_history_for(now, settled);
            // Update the replication lag only if the entries were actually compared. A member with a slow
            // clock cannot compare them at the heartbeat's time, and recording that would hide its lag.
            self.update_replication_lag(now, from, entries);
        } else if is_clock_valid && mine.is_some() && beat.roots.is_some() && settled >= now.wall.second() {
            // Entries expire here before the sender's snapshot, usually because its clock is ahead.
            self.join.record_postponed_comparison(now.mono);
            // Regular heartbeats flow in only one direction, so the two would never compare their entries.
            if !beat.once && sender.is_ready {
                self.detector.confirm(now, from);
            }
        }
        // A starting peer may need entries that only this member has, and can fetch them only in a session.
        let is_paused = sender.is_ready && self.is_repair_paused(now);
        if entries == Compared::Differ && (is_paused || self.awaits_late_batches(now)) {
            entries = Compared::Not;
        }
        self.record_peer_readiness(from, sender.is_complete);
        self.record_standing(sender);
        if entries == Compared::Equal {
            self.leaving_entries.record_match(from, settled, now.mono);
            self.record_match(now, from, settled, Matched::Beat);
            self.extend_coverage(now, from, settled, Matched::Beat);
            self.health.capacity.record_match(now, settled, sender.is_complete);
        }
        if (members, entries) == (Compared::Equal, Compared::Equal) {
            self.record_equal_roots(now, from, settled, Matched::Beat);
        }
        self.sync.handle_beat(now, from, members, entries);
        // A returning peer would conclude that it has the writes that it missed. A member that started after
        // that return goes by the newest write that it has copied.
        let is_too_early = self.arriving_peers.is_too_early(from, settled)
            || sender.is_stale && self.is_snapshot_unreliable(now, settled);
        if entries == Compared::Equal && is_too_early {
            entries = Compared::Not;
        }
        let flags = AckFlags { to_beat: true, watched, members, entries };
        self.post(from, Message::Ack { seq: beat.seq, flags, origin: None }, Class::Detector);
        self.send_awaited_members(now, from);
        self.ask_about_departures(from);
        self.report_seed_minority(from);
        if !beat.once {
            self.record_clock(now, from, beat.clock.wall().0);
            self.send_clock(now, from);
        }
    }

    pub(super) fn handle_ack(
        &mut self,
        now: Now,
        sender: Sender<'_>,
        seq: u32,
        flags: &AckFlags,
        origin: Option<MemberId>,
    ) {
        let from = sender.id;
        if self.observed_addresses.handle_ack(now.mono, from, seq)
            || self.mtu.handle_ack(now.mono, seq)
            || self.join.handle_ack(from, seq)
        {
            return;
        }
        let matched = self.detector.handle_ack(now, from, seq, flags, origin, &self.member_table);
        let AckMatch::Beat { at, .. } = matched else { return };
        let Some((settled, roots)) = self.beats.take(from, seq) else { return };
        self.record_standing(sender);
        let may_repair = self.catch_up.handle_ack(now.mono, from, settled, self.locks_term().is_some());
        let is_equal = (flags.members, flags.entries) == (Compared::Equal, Compared::Equal);
        if is_equal {
            self.record_equal_roots(now, from, settled, Matched::Ack);
        }
        if flags.members == Compared::Equal {
            self.index.handle_equal();
        }
        if flags.entries != Compared::Not {
            // A full peer can stay stale for long, but its match alone makes no member synced.
            if sender.is_complete {
                self.record_state_source(sender);
            }
            self.join.record_comparable();
            self.store.keep_history_for(now, settled);
        }
        self.record_peer_readiness(from, sender.is_complete);
        self.update_replication_lag(now, from, flags.entries);
        let entries = match flags.entries {
            Compared::Equal => {
                self.leaving_entries.record_match(from, settled, at);
                self.record_match(now, from, settled, Matched::Ack);
                self.extend_coverage(now, from, settled, Matched::Ack);
                self.health.capacity.record_match(now, settled, sender.is_complete);
                Compared::Equal
            }
            Compared::Differ | Compared::Far
                if self.is_repair_paused(now)
                    || self.awaits_late_batches(now)
                    || !self.may_exchange_old(now, from) =>
            {
                Compared::Not
            }
            other => other,
        };
        if !self.leave.has_begun() {
            self.join.postpone_pull(self.long_absence.merge.settles_at);
            self.join.handle_compared(now.mono, from, flags.entries, &self.member_table);
        }
        let comparison = Comparison {
            peer: from,
            sent_at: at,
            roots,
            settled,
            members: flags.members,
            entries,
            quick: self.health.heal.may_skip_confirmation(now.mono) || self.join.needs_session_with(from),
        };
        if may_repair || is_equal {
            self.sync.handle_comparison(now, &comparison, &mut self.rng);
        }
    }

    /// Sends a heartbeat with this member's clock and Merkle roots, and keeps the roots until it is
    /// acknowledged.
    pub(super) fn send_heartbeat(&mut self, now: Now, to: MemberId, seq: u32, once: bool, deaf: bool) {
        let clock = self.advertised_clock(now);
        let settle_secs = self.settle_secs(now, to, clock);
        let settled = clock.second().minus(u32::from(settle_secs));
        self.arriving_peers.expire(settled);
        let roots = self.heartbeat_roots(now, to, settled);
        if let Some(roots) = roots {
            self.beats.record(now.mono, (to, seq), settled, roots);
        }
        self.post(to, Message::Beat(Beat { seq, clock, settle_secs, once, deaf, roots }), Class::Detector);
        if let Some(report) = self.detector.round_trip_report(to) {
            self.post(to, report, Class::Detector);
        }
        self.piggyback_term(now, to);
        self.send_awaited_members(now, to);
        self.ask_about_departures(to);
    }
}
