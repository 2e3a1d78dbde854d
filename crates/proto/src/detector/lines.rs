//! Lines (`D16`): idle connections to random members, which the host opens and watches. Their ends, and the ports that are closed
//! afterwards, make witnesses of a process that has ended.

use std::collections::{BTreeMap, BTreeSet};

use super::{Detector, edges};
use crate::member::{Liveness, MemberId};
use crate::rng::Rng;
use crate::roster::{Roster, mix_u64};
use crate::time::Now;

/// Average number of members that check for themselves when a single witness accuses a member.
const LOOKERS: f64 = 8.0;

/// A member opens lines to ln N + this many others. When half of all members end at once, the chance that one of them had lines only to
/// others that ended too is one in several hundred. Without the spare lines it is one in eight.
const SPARE: usize = 3;

/// Most members whose ports the host must check; it takes the list at once.
const PORT_CHECKS_MAX: usize = 1_024;

/// Most members whose lines are counted; any further one is treated as if it had none.
const OPEN_MAX: usize = 1_024;

/// The lines of this member, and what they have shown about others.
#[derive(Default)]
pub(super) struct Lines {
    /// Members to which this one opens lines.
    chosen: Vec<MemberId>,
    /// [`Roster::changes`] when `chosen` was last set.
    chosen_at: Option<u64>,
    /// Whether members have come to which this one may open lines.
    pub(super) has_new_partners: bool,
    /// Lines that are open, by the member at their other end. Two members that chose each other hold two.
    open: BTreeMap<MemberId, u32>,
    /// Members declared dead because their process has ended.
    pub(super) gone: BTreeSet<MemberId>,
    /// Dead members to which this one had an open line when they died. That spoke for them, and this member then closes the line itself.
    doubtful: BTreeSet<MemberId>,
    /// Members whose ports the host must check.
    port_checks: Vec<MemberId>,
}

impl Lines {
    pub(super) fn is_open(&self, id: MemberId) -> bool {
        self.open.contains_key(&id)
    }

    /// The liveness of a member has changed; `None` if it is no longer known. So `gone` never outgrows the dead members of the roster.
    pub(super) fn follow(&mut self, id: MemberId, liveness: Option<Liveness>) {
        if liveness != Some(Liveness::Dead) {
            self.gone.remove(&id);
            self.doubtful.remove(&id);
        } else if self.is_open(id) {
            self.doubtful.insert(id);
        }
    }
}

/// Chooses `count` of these members, by an order that is random for each `me` but never changes. So it is a random choice among all,
/// however the cluster grew, and few members of it change with the cluster. Members that started together often end together.
pub(super) fn preferred(me: MemberId, of: impl Iterator<Item = MemberId>, count: usize) -> Vec<MemberId> {
    let mut ranked: Vec<(u64, MemberId)> = of.map(|id| (mix_u64(me.0.rotate_left(32), id.0), id)).collect();
    if ranked.len() > count {
        ranked.select_nth_unstable(count);
        ranked.truncate(count);
    }
    // `into_iter` would keep the memory of the whole ranking.
    ranked.iter().map(|&(_, id)| id).collect()
}

impl Detector {
    /// Members to which this one opens a line. While every pair exchanges heartbeats, every pair has a line; in a larger cluster a member
    /// opens lines to ln N + [`SPARE`] random others. Every pair of the `close` members has one as well, to which this member belongs. The host
    /// asks about once a second.
    pub fn line_partners(&mut self, roster: &Roster, close: &[MemberId]) -> Vec<MemberId> {
        let me = roster.my_id();
        let lines = &mut self.lines;
        if !self.running || !has_lines(roster, me) {
            lines.chosen.clear();
            lines.chosen_at = None;
        } else if lines.chosen_at != Some(roster.changes()) {
            lines.chosen_at = Some(roster.changes());
            let all = roster.living() <= self.config.observe_all_up_to;
            let able = roster.living_profiles().filter(|p| p.id != me && p.has_lines()).map(|p| p.id);
            lines.chosen = if all {
                able.filter(|id| edges::chooses(me, *id)).collect()
            } else {
                preferred(me, able, (roster.living() as f64).ln().ceil() as usize + SPARE)
            };
        }
        let mut partners = lines.chosen.clone();
        if lines.chosen_at.is_some() {
            let is_mine = |id: &&MemberId| edges::chooses(me, **id) && has_lines(roster, **id);
            let more = close.iter().filter(is_mine).filter(|id| !lines.chosen.contains(id));
            partners.extend(more);
        }
        partners
    }

    /// A line to another member was opened, or has ended.
    pub fn handle_line(&mut self, now: Now, id: MemberId, is_open: bool) {
        let open = &mut self.lines.open;
        if is_open {
            self.metrics.lines_opened += 1;
            if open.len() < OPEN_MAX || open.contains_key(&id) {
                *open.entry(id).or_default() += 1;
            }
        } else if let Some(count) = open.get_mut(&id) {
            *count -= 1;
            if *count == 0 {
                open.remove(&id);
                self.line_ended(now.mono, id);
            }
        }
    }

    /// Whether a line to this member is open.
    pub fn has_line(&self, id: MemberId) -> bool {
        self.lines.is_open(id)
    }

    /// A single witness has accused a member, perhaps because its other lines went to members that ended with it. So some other members
    /// check its ports too.
    pub fn queue_port_check(&mut self, id: MemberId, roster: &Roster, rng: &mut Rng) {
        let me = roster.my_id();
        if !self.wants_witnesses(id, me) || self.lines.is_open(id) || !has_lines(roster, me) {
            return;
        }
        let all = roster.living() <= self.config.observe_all_up_to;
        let port_checks = &mut self.lines.port_checks;
        if port_checks.len() < PORT_CHECKS_MAX && (all || rng.chance(LOOKERS / roster.alive().max(1) as f64))
        {
            port_checks.push(id);
        }
    }

    /// Whether the host should ask for [`Detector::line_partners`] soon. True once for each time that new members have come. A newcomer
    /// that is killed before it has lines is found by its silence.
    pub fn take_new_partners(&mut self) -> bool {
        std::mem::take(&mut self.lines.has_new_partners)
    }

    /// Takes the members whose ports the host must check now.
    pub fn take_port_checks(&mut self) -> Vec<MemberId> {
        std::mem::take(&mut self.lines.port_checks)
    }

    /// Another member says that witnesses have seen the process of this dead member end. Returns whether that is new, and certain here.
    pub fn confirm_end(&mut self, id: MemberId) -> bool {
        !self.lines.doubtful.contains(&id) && self.lines.gone.insert(id)
    }

    /// A member has answered although witnesses have seen its process exit. Their verdict is dropped, and not taken over again.
    pub fn doubt_end(&mut self, id: MemberId) {
        if self.lines.gone.remove(&id) {
            self.lines.doubtful.insert(id);
        }
    }

    /// Whether the process of this dead member has ended, as witnesses have seen.
    pub fn was_gone(&self, id: MemberId) -> bool {
        self.lines.gone.contains(&id)
    }
}

fn has_lines(roster: &Roster, id: MemberId) -> bool {
    roster.is_living(id) && roster.profile(id).is_some_and(|profile| profile.has_lines())
}
