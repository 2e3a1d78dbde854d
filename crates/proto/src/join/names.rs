//! Handles two members with one name (`J2`): before a member loses its name to a newcomer, it is asked whether it is still running.

use std::net::SocketAddr;
use std::time::Duration;

use super::{CONTACTS, Join, JoinAction, Phase};
use crate::member::{Generation, Liveness, Member, MemberId};
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::{Mono, Now};
use crate::wire::Message;

/// Hop count of the RECORD that a newcomer gets instead of WELCOME if its name is taken (`J2`).
pub const HOP_REFUSED: u8 = 254;
/// How many times the owner of a name is asked.
pub(super) const QUESTIONS: u32 = 4;

/// Least time between two unasked-for records with this member's name that make it ask their owner.
const OWNER_QUERY_INTERVAL: Duration = Duration::from_secs(10);

/// Most newcomers that wait until the owner of their name has been asked. Further ones have to send HELLO again.
const ADMISSIONS_MAX: usize = 64;

/// Repeated questions to one member.
struct Probe {
    id: MemberId,
    questions_left: u32,
    next_at: Mono,
}

/// A newer run with this member's name. If it is running, this member stops.
pub(super) struct Rival {
    record: Member,
    probe: Probe,
}

/// A newcomer whose name belongs to another member, which is asked whether it still lives.
pub(super) struct Admission {
    newcomer: Member,
    owner: Member,
    seq: u32,
    probe: Probe,
}

/// The questions to owners of names that are under way.
pub(super) struct NameProbes {
    /// Time between two questions.
    question_gap: Duration,
    rival: Option<Rival>,
    admissions: Vec<Admission>,
    /// When this member last looked for a newer owner of its name because of a record that it had not asked for.
    owner_queried_at: Option<Mono>,
}

impl NameProbes {
    pub(super) fn new(question_gap: Duration) -> NameProbes {
        NameProbes { question_gap, rival: None, admissions: Vec::new(), owner_queried_at: None }
    }

    pub(super) fn deadline(&self) -> Mono {
        let rival = self.rival.iter().map(|r| r.probe.next_at);
        rival.chain(self.admissions.iter().map(|a| a.probe.next_at)).min().unwrap_or(Mono::FAR)
    }
}

/// The RECORD that tells a newcomer which member has its name. A dead one is sent as suspect.
pub(super) fn refusal(owner: &Member) -> Message {
    let mut owner = owner.clone();
    if owner.liveness == Liveness::Dead {
        owner.liveness = Liveness::Suspect;
    }
    Message::member(HOP_REFUSED, owner)
}

impl Join {
    /// Asks the owner of the newcomer's name whether it is running. A refusal follows if it answers, or else [`JoinAction::Admit`].
    pub(super) fn probe_owner(&mut self, now: Mono, newcomer: &Member, owner: Member, rng: &mut Rng) {
        let known = self.names.admissions.iter().any(|a| a.newcomer.id() == newcomer.id());
        if known || self.names.admissions.len() >= ADMISSIONS_MAX {
            return;
        }
        let probe = Probe { id: owner.id(), questions_left: QUESTIONS, next_at: now };
        let newcomer = newcomer.clone();
        self.names.admissions.push(Admission { newcomer, owner, seq: rng.u32(), probe });
        self.query_owners(now);
    }

    fn query_owners(&mut self, now: Mono) {
        let gap = self.names.question_gap;
        let mut silent = Vec::new();
        self.names.admissions.retain_mut(|a| {
            if a.probe.next_at > now {
                return true;
            }
            if a.probe.questions_left == 0 {
                // Other members still know the former owner. If they are told of the newcomer at once, they need not ask it, too.
                silent.push(JoinAction::Admit { member: a.newcomer.clone(), spread: true });
                return false;
            }
            a.probe.questions_left -= 1;
            a.probe.next_at = now + gap;
            let message = Message::Ping { seq: a.seq, origin: None };
            self.actions.push_back(JoinAction::SendTo { to: a.owner.address(), message });
            true
        });
        self.actions.extend(silent);
    }

    fn query_rival(&mut self, now: Now, roster: &Roster) {
        let gap = self.names.question_gap;
        let Some(rival) = self.names.rival.as_mut().filter(|o| o.probe.next_at <= now.mono) else { return };
        if rival.probe.questions_left == 0 {
            let generation = rival.record.profile.generation;
            self.renew(now.mono, generation);
            return;
        }
        rival.probe.questions_left -= 1;
        rival.probe.next_at = now.mono + gap;
        let to = rival.record.address();
        let message = Message::Hello { cookie: 0, spread: false, member: roster.me() };
        self.metrics.hellos_sent += 1;
        self.actions.push_back(JoinAction::SendTo { to, message });
    }

    pub(super) fn handle_names_timeout(&mut self, now: Now, roster: &Roster) {
        self.query_owners(now.mono);
        self.query_rival(now, roster);
    }

    /// Joins again under a generation that is higher than `beaten`.
    fn renew(&mut self, now: Mono, beaten: Generation) {
        let generation = Generation(beaten.0.saturating_add(1).min(Generation::MAX.0));
        self.names.rival = None;
        self.metrics.renewals += 1;
        self.actions.push_back(JoinAction::Renew { generation });
        self.pending.clear();
        self.pull = None;
        self.partner_contacts = [Mono::FAR; CONTACTS];
        self.begin_hello(now);
    }

    /// Stops this member, because the living member `other` has its name.
    fn stop(&mut self, other: Member) {
        self.metrics.conflicts += 1;
        self.phase = Phase::Stopped;
        self.names.rival = None;
        self.names.admissions.clear();
        self.pending.clear();
        self.pull = None;
        self.partner_contacts = [Mono::FAR; CONTACTS];
        self.actions.push_back(JoinAction::Conflict { other });
        self.end_join_call(false);
    }

    /// Records that the member `from` is running, because an authentic datagram came from it. This ends the questions to it (`J2`).
    pub fn handle_sender_alive(&mut self, now: Now, from: MemberId) {
        let _ = now;
        if self.names.rival.as_ref().is_some_and(|o| o.probe.id == from)
            && let Some(rival) = self.names.rival.take()
        {
            self.stop(rival.record);
            return;
        }
        if self.names.admissions.iter().all(|a| a.probe.id != from) {
            return;
        }
        let (mine, others): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.names.admissions).into_iter().partition(|a| a.probe.id == from);
        self.names.admissions = others;
        for a in mine {
            let message = refusal(&a.owner);
            self.actions.push_back(JoinAction::SendTo { to: a.newcomer.address(), message });
        }
    }

    /// RECORD with the hop [`HOP_REFUSED`]: another run has this member's name. The newer one of two runs stays. So an older run stops this
    /// member only if nobody has let it in yet; otherwise the older run is told of this one. A newer run is asked whether it is running.
    pub fn handle_refusal(&mut self, now: Now, from: SocketAddr, record: &Member, roster: &Roster) {
        let me = roster.me();
        let asked = self.has_pending_hello(now, from);
        let mine = record.name() == me.name() && record.id() != me.id();
        let older = (record.profile.generation, record.id()) < (me.profile.generation, me.id());
        // An earlier run at this member's own address has ended. Such a refusal was meant for the generation that this member had before.
        let ended = older && record.address() == me.address();
        if self.phase == Phase::Stopped || !mine || ended {
            return;
        }
        if older && asked && self.is_unadmitted() {
            self.stop(record.clone());
        } else if older && asked {
            self.actions.push_back(JoinAction::SendTo { to: record.address(), message: refusal(&me) });
        } else if !older && (asked || self.may_follow_unasked(now.mono)) {
            self.handle_my_name(now, record, roster);
        }
    }

    /// Whether no other member has let this one in, and it has not become ready as a founder either.
    fn is_unadmitted(&self) -> bool {
        matches!(self.phase, Phase::Idle | Phase::Hello)
            || self.phase == Phase::Founder && !self.readiness.ready
    }

    /// Whether an unasked-for record may make this member ask its owner now. This is limited, because anybody could otherwise make it
    /// send to other addresses (`J6`).
    fn may_follow_unasked(&mut self, now: Mono) -> bool {
        let is_due = self.names.owner_queried_at.is_none_or(|at| now.since(at) >= OWNER_QUERY_INTERVAL);
        if is_due {
            self.names.owner_queried_at = Some(now);
        }
        is_due
    }

    /// A newer run has this member's name (`Merged::MyName`). It is asked whether it is running, unless it is known to be gone (`J2`).
    pub fn handle_my_name(&mut self, now: Now, record: &Member, roster: &Roster) {
        if self.phase == Phase::Stopped || record.id() == roster.my_id() {
            return;
        }
        let gone = matches!(record.liveness, Liveness::Dead | Liveness::Left);
        if gone || record.address() == roster.me().address() {
            self.renew(now.mono, record.profile.generation);
            return;
        }
        let run = |m: &Member| (m.profile.generation, m.id());
        if self.names.rival.as_ref().is_some_and(|o| run(&o.record) >= run(record)) {
            return;
        }
        let probe = Probe { id: record.id(), questions_left: QUESTIONS, next_at: now.mono };
        self.names.rival = Some(Rival { record: record.clone(), probe });
        self.query_rival(now, roster);
    }
}
