//! Resolves name conflicts (`J2`). Before a name passes to a joining member, its current owner is probed to
//! see whether it is still running.

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::RoundTrip;

use super::{Join, JoinAction, PARTNER_CONTACT_COUNT, Phase};
use crate::rng::Rng;
use crate::shared::member::{Generation, Liveness, Member, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Message;
use crate::time::{Mono, Now};

/// Special hop count that turns a RECORD message into a rejection: the member in the record already has the
/// joining member's name (`J2`).
pub const HOP_REFUSED: u8 = 254;
/// Number of attempts to reach the current owner of a name before a joining member may take the name.
const OWNER_PROBE_ATTEMPTS: u32 = 4;
/// Maximum time between attempts to reach the current owner of a name.
const ATTEMPT_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Rate limit for unsolicited reports that this member's name is taken: the minimum time between probes of
/// the alleged owner.
const OWNER_QUERY_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of joining members that wait while the current owner of their name is probed. Further
/// members must resend their join request.
const PENDING_ADMISSIONS_MAX: usize = 64;

/// A series of attempts to reach the owner of a name, to see whether it is still running.
struct Probe {
    id: MemberId,
    attempts_left: u32,
    next_at: Mono,
}

/// A newer process that has the same name as this member. If that process responds to a probe, this member
/// stops.
pub(super) struct NameRival {
    record: Member,
    probe: Probe,
}

/// A joining member that is waiting while the current owner of its name is probed.
pub(super) struct PendingAdmission {
    joiner: Member,
    owner: Member,
    seq: u32,
    probe: Probe,
}

/// The running probes that check whether the owner of a contested name is still running.
pub(super) struct NameProbes {
    /// Minimum time between the attempts of a probe.
    attempt_interval: Duration,
    /// The round trip to the farthest peer.
    round_trip: RoundTrip,
    rival: Option<NameRival>,
    admissions: Vec<PendingAdmission>,
    /// When an unsolicited report that this member's name is taken last triggered a probe.
    owner_queried_at: Option<Mono>,
}

impl NameProbes {
    pub(super) fn new(join_timeout: Duration) -> NameProbes {
        // Keep the probe short, to leave most of the join timeout for the handshake and the download of the
        // state.
        let attempt_interval = ATTEMPT_INTERVAL_MAX.min(join_timeout / (OWNER_PROBE_ATTEMPTS + 6));
        NameProbes {
            attempt_interval,
            round_trip: RoundTrip::NEAR,
            rival: None,
            admissions: Vec::new(),
            owner_queried_at: None,
        }
    }

    /// Stretches the probe to two round trips, so that a far owner does not lose its name.
    fn attempt_interval(&self) -> Duration {
        self.round_trip.timeout(self.attempt_interval * OWNER_PROBE_ATTEMPTS, 2) / OWNER_PROBE_ATTEMPTS
    }

    pub(super) fn deadline(&self) -> Mono {
        let rival = self.rival.iter().map(|r| r.probe.next_at);
        rival.chain(self.admissions.iter().map(|a| a.probe.next_at)).min().unwrap_or(Mono::FAR)
    }
}

/// Builds the message that rejects a joining member because `owner` has its name. A dead owner is reported as
/// suspect.
pub(super) fn name_taken_message(owner: &Member) -> Message {
    let mut owner = owner.clone();
    if owner.liveness == Liveness::Dead {
        owner.liveness = Liveness::Suspect;
    }
    Message::member(HOP_REFUSED, owner)
}

impl Join {
    /// Sets the round trip to the farthest peer.
    pub fn set_round_trip(&mut self, farthest: RoundTrip) {
        self.names.round_trip = farthest;
    }

    /// Probes the current owner of a joining member's name. If the owner responds, the joining member is
    /// rejected. Otherwise it is admitted with [`JoinAction::Admit`].
    pub(super) fn probe_owner(&mut self, now: Mono, joiner: &Member, owner: Member, rng: &mut Rng) {
        let known = self.names.admissions.iter().any(|a| a.joiner.id() == joiner.id());
        if known || self.names.admissions.len() >= PENDING_ADMISSIONS_MAX {
            return;
        }
        let probe = Probe { id: owner.id(), attempts_left: OWNER_PROBE_ATTEMPTS, next_at: now };
        let joiner = joiner.clone();
        self.names.admissions.push(PendingAdmission { joiner, owner, seq: rng.u32(), probe });
        self.query_owners(now);
    }

    fn query_owners(&mut self, now: Mono) {
        let gap = self.names.attempt_interval();
        let mut silent = Vec::new();
        self.names.admissions.retain_mut(|a| {
            if a.probe.next_at > now {
                return true;
            }
            if a.probe.attempts_left == 0 {
                // Gossip the name's new owner immediately, so that other members need not probe the previous
                // owner too.
                silent.push(JoinAction::Admit { member: a.joiner.clone(), spread: true });
                return false;
            }
            a.probe.attempts_left -= 1;
            a.probe.next_at = now + gap;
            let message = Message::Ping { seq: a.seq, origin: None };
            self.actions.push_back(JoinAction::SendTo { to: a.owner.address(), message });
            true
        });
        self.actions.extend(silent);
    }

    fn query_rival(&mut self, now: Now, member_table: &MemberTable) {
        let gap = self.names.attempt_interval();
        let Some(rival) = self.names.rival.as_mut().filter(|o| o.probe.next_at <= now.mono) else { return };
        if rival.probe.attempts_left == 0 {
            let generation = rival.record.profile.generation;
            self.rejoin_with_next_generation(now.mono, generation);
            return;
        }
        rival.probe.attempts_left -= 1;
        rival.probe.next_at = now.mono + gap;
        let to = rival.record.address();
        let message = Message::Hello { cookie: 0, spread: false, member: member_table.me() };
        self.metrics.hellos_sent += 1;
        self.actions.push_back(JoinAction::SendTo { to, message });
    }

    pub(super) fn handle_names_timeout(&mut self, now: Now, member_table: &MemberTable) {
        self.query_owners(now.mono);
        self.query_rival(now, member_table);
    }

    /// Rejoins with a generation higher than `previous`.
    fn rejoin_with_next_generation(&mut self, now: Mono, previous: Generation) {
        let generation = Generation(previous.0.saturating_add(1).min(Generation::MAX.0));
        self.names.rival = None;
        self.metrics.renewals += 1;
        self.actions.push_back(JoinAction::Renew { generation });
        self.pending.clear();
        self.pull = None;
        self.partner_contacts = [Mono::FAR; PARTNER_CONTACT_COUNT];
        self.begin_hello(now);
    }

    /// Stops this member, because the live member `other` has its name.
    fn stop_for_name_conflict(&mut self, other: Member) {
        self.metrics.conflicts += 1;
        self.phase = Phase::Stopped;
        self.names.rival = None;
        self.names.admissions.clear();
        self.pending.clear();
        self.pull = None;
        self.partner_contacts = [Mono::FAR; PARTNER_CONTACT_COUNT];
        self.actions.push_back(JoinAction::Conflict { other });
        self.end_join_call(false);
    }

    /// Records an authenticated datagram from `from`. If `from` is being probed because of a name conflict,
    /// it has proved that it is running, and keeps its name (`J2`).
    pub fn handle_sender_alive(&mut self, now: Now, from: MemberId) {
        let _ = now;
        if self.names.rival.as_ref().is_some_and(|o| o.probe.id == from)
            && let Some(rival) = self.names.rival.take()
        {
            self.stop_for_name_conflict(rival.record);
            return;
        }
        if self.names.admissions.iter().all(|a| a.probe.id != from) {
            return;
        }
        let (mine, others): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.names.admissions).into_iter().partition(|a| a.probe.id == from);
        self.names.admissions = others;
        for a in mine {
            let message = name_taken_message(&a.owner);
            self.actions.push_back(JoinAction::SendTo { to: a.joiner.address(), message });
        }
    }

    /// Handles a peer's report that another process, `record`, already has this member's name.
    ///
    /// The newer process normally wins. If the other process is newer, it is probed to see whether it is
    /// still running. If it is older, this member stops only if it has not been admitted yet, and otherwise
    /// tells the other process that the name is taken.
    pub fn handle_refusal(
        &mut self,
        now: Now,
        from: SocketAddr,
        record: &Member,
        member_table: &MemberTable,
    ) {
        let me = member_table.me();
        let asked = self.has_pending_hello(now, from);
        let mine = record.name() == me.name() && record.id() != me.id();
        let older = (record.profile.generation, record.id()) < (me.profile.generation, me.id());
        // An older process at this member's own address must have exited. The rejection was meant for this
        // member's previous generation.
        let ended = older && record.address() == me.address();
        if self.phase == Phase::Stopped || !mine || ended {
            return;
        }
        if older && asked && self.is_unadmitted() {
            self.stop_for_name_conflict(record.clone());
        } else if older && asked {
            self.actions
                .push_back(JoinAction::SendTo { to: record.address(), message: name_taken_message(&me) });
        } else if !older && (asked || self.may_probe_unsolicited(now.mono)) {
            // A member that has not been admitted has measured nothing but this handshake.
            if member_table.live_count() == 1 {
                self.names.round_trip = self.handshake_round_trip(now.mono, from);
            }
            self.handle_name_rival(now, record, member_table);
        }
    }

    /// Whether this member belongs to no cluster yet: no seed has admitted it, and it has not finished
    /// bootstrapping its own.
    fn is_unadmitted(&self) -> bool {
        matches!(self.phase, Phase::Idle | Phase::Hello)
            || self.phase == Phase::Bootstrapped && !self.readiness.ready
    }

    /// Whether an unsolicited report of a name conflict may trigger a probe. These probes are rate limited,
    /// because an attacker could use them to direct traffic at other addresses (`J6`).
    fn may_probe_unsolicited(&mut self, now: Mono) -> bool {
        let is_due = self.names.owner_queried_at.is_none_or(|at| now.since(at) >= OWNER_QUERY_INTERVAL);
        if is_due {
            self.names.owner_queried_at = Some(now);
        }
        is_due
    }

    /// Handles the record of a newer process that has this member's name. If that process is known to be
    /// gone, this member rejoins with a higher generation. Otherwise it probes that process (`J2`).
    pub fn handle_name_rival(&mut self, now: Now, record: &Member, member_table: &MemberTable) {
        if self.phase == Phase::Stopped || record.id() == member_table.my_id() {
            return;
        }
        let gone = matches!(record.liveness, Liveness::Dead | Liveness::Left);
        if gone || record.address() == member_table.me().address() {
            self.rejoin_with_next_generation(now.mono, record.profile.generation);
            return;
        }
        let instance = |m: &Member| (m.profile.generation, m.id());
        if self.names.rival.as_ref().is_some_and(|o| instance(&o.record) >= instance(record)) {
            return;
        }
        let probe = Probe { id: record.id(), attempts_left: OWNER_PROBE_ATTEMPTS, next_at: now.mono };
        self.names.rival = Some(NameRival { record: record.clone(), probe });
        self.query_rival(now, member_table);
    }
}
