//! Merges member records and statements into the member table (`docs/protocol/spreading.md#records`).
//!
//! The Merkle tree covers only live members, so its root does not depend on who declared a death, or on when
//! dead members are forgotten.

use std::sync::Arc;

use super::MemberTable;
use super::merged::{GENERATION_AHEAD_MAX, Merged, Refusal};
use super::shared::intern_profile;
use crate::shared::member::{
    Generation, INCARNATION_JUMP_MAX, Incarnation, Liveness, Member, MemberId, Profile, liveness_wins,
};
use crate::time::{Mono, Now, Wall};

/// Maximum number of former IDs of restarted members that are remembered. Beyond this, the smallest ID is
/// evicted, which is effectively a random one.
const RETIRED_IDS_MAX: usize = 4_096;

impl MemberTable {
    /// Merges a member record from a peer into the table. A peer's dead status is never adopted: a new member
    /// is added as alive, and a known member keeps its liveness.
    pub fn merge(&mut self, now: Now, record: &Member) -> Merged {
        let p = &record.profile;
        if p.id == MemberId::NONE {
            return Merged::Refused(Refusal::Id);
        }
        let ahead = Wall(now.wall.0.saturating_add(GENERATION_AHEAD_MAX.as_millis() as u64));
        if p.generation.0 > ahead.0 || p.generation > Generation::MAX {
            return Merged::Refused(Refusal::GenerationAhead);
        }
        let liveness = if record.liveness == Liveness::Dead { Liveness::Alive } else { record.liveness };
        let Some(slot) = self.find_name(&p.name) else {
            if self.find_slot(p.id).is_some() {
                return Merged::Refused(Refusal::Id);
            }
            if record.incarnation.0 > INCARNATION_JUMP_MAX {
                return Merged::Refused(Refusal::IncarnationJump);
            }
            if !self.ensure_free_slot() {
                return Merged::Refused(Refusal::Full);
            }
            self.insert(now.mono, Member { liveness, ..record.clone() });
            return Merged::New;
        };
        let known = self.slots[slot as usize].profile.clone();
        if known.id != p.id {
            if self.find_slot(p.id).is_some() {
                return Merged::Refused(Refusal::Id);
            }
            if (p.generation, p.id) < (known.generation, known.id) {
                return Merged::Outdated;
            }
            if known.id == self.me {
                return Merged::MyName;
            }
            if record.incarnation.0 > INCARNATION_JUMP_MAX {
                return Merged::Refused(Refusal::IncarnationJump);
            }
            let was = self.slots[slot as usize].liveness;
            self.remove_from_counts(slot);
            self.unindex(slot);
            let s = &mut self.slots[slot as usize];
            s.profile = intern_profile(p);
            s.incarnation = record.incarnation;
            self.index(slot);
            self.add_to_counts(slot, liveness, now.mono);
            self.changes += 1;
            self.retire(&known, slot);
            return Merged::Replaced { old: known.id, was };
        }
        if p.id == self.me {
            return Merged::Unchanged;
        }
        let profile = p.revision > known.revision;
        if profile {
            self.replace_profile(now.mono, slot, p.clone());
        }
        let live = match self.merge_status(now.mono, p.id, record.incarnation, record.liveness) {
            Ok(live) => live,
            Err(refusal) if !profile => return Merged::Refused(refusal),
            Err(_) => None,
        };
        if profile || live.is_some() { Merged::Updated { profile, live } } else { Merged::Unchanged }
    }

    /// Merges a member's incarnation and liveness. The higher incarnation wins, with ties broken by liveness.
    /// A dead status or unknown ID is ignored. Returns the previous liveness if anything changed.
    ///
    /// A dead member needs a higher incarnation to become live again, but can be marked as left at the same
    /// one.
    ///
    /// # Errors
    /// [`Refusal::IncarnationJump`] if the incarnation exceeds the known one by more than
    /// [`INCARNATION_JUMP_MAX`].
    pub fn merge_status(
        &mut self,
        now: Mono,
        id: MemberId,
        incarnation: Incarnation,
        liveness: Liveness,
    ) -> Result<Option<Liveness>, Refusal> {
        let Some(slot) = self.find_slot(id).filter(|_| id != self.me && liveness != Liveness::Dead) else {
            return Ok(None);
        };
        let (known, was) = (self.slots[slot as usize].incarnation, self.slots[slot as usize].liveness);
        if incarnation.0 > known.0.saturating_add(INCARNATION_JUMP_MAX) {
            return Err(Refusal::IncarnationJump);
        }
        if !liveness_wins(incarnation, liveness, known, was) {
            return Ok(None);
        }
        self.edit_slot(now, slot, |s| {
            s.incarnation = incarnation;
            liveness
        });
        Ok(Some(was))
    }

    /// Sets a member's liveness without changing its incarnation (`D10`, `D11`, `D14`). Returns the previous
    /// liveness if it changed.
    pub fn set_liveness(&mut self, now: Mono, id: MemberId, liveness: Liveness) -> Option<Liveness> {
        let slot = self.find_slot(id).filter(|_| id != self.me)?;
        let was = self.slots[slot as usize].liveness;
        if was == liveness {
            return None;
        }
        self.edit_slot(now, slot, |_| liveness);
        Some(was)
    }

    /// Changes this member's own record.
    pub fn update_me(&mut self, now: Mono, edit: impl FnOnce(&mut Member)) {
        let Some(slot) = self.find_slot(self.me) else { return };
        let mut me = self.member(slot);
        edit(&mut me);
        self.replace_profile(now, slot, me.profile);
        self.edit_slot(now, slot, |s| {
            s.incarnation = me.incarnation;
            me.liveness
        });
    }

    /// Gives this member a new generation and ID, as if it had restarted. The old ID is remembered as
    /// replaced (`J2`, `S7`).
    pub fn replace_own_instance(&mut self, now: Mono, generation: Generation, id: MemberId) {
        let Some(slot) = self.find_slot(self.me) else { return };
        let old = self.slots[slot as usize].profile.clone();
        self.remove_from_counts(slot);
        self.unindex(slot);
        let s = &mut self.slots[slot as usize];
        let mut profile = (*s.profile).clone();
        profile.generation = generation;
        profile.id = id;
        profile.revision &= crate::shared::member::CAPABILITIES;
        s.profile = Arc::new(profile);
        s.incarnation = Incarnation(0);
        self.me = id;
        self.index(slot);
        self.add_to_counts(slot, Liveness::Alive, now);
        self.changes += 1;
        self.retire(&old, slot);
    }

    /// Records that the member in `slot` is a new instance of the member `old`.
    fn retire(&mut self, old: &Profile, slot: u32) {
        if self.retired.len() >= RETIRED_IDS_MAX {
            self.retired.pop_first();
        }
        self.retired.insert(old.id, slot);
        self.first_generations.entry(slot).or_insert(old.generation);
    }

    /// Whether a newer instance with the same name has replaced `id`.
    pub fn is_retired(&self, id: MemberId) -> bool {
        self.retired.contains_key(&id)
    }

    /// Ensures a free slot, evicting the member that has been dead or left the longest. Returns false if the
    /// table is full of live members.
    fn ensure_free_slot(&mut self) -> bool {
        if self.slots.len() - self.free_slots.len() < self.members_max {
            return true;
        }
        let Some(&(_, oldest)) = self.gone_by_time.first() else { return false };
        self.evicted.extend(self.get(oldest));
        self.forget(oldest);
        true
    }

    /// Removes a member that is dead or has left.
    pub(super) fn forget(&mut self, id: MemberId) {
        let Some(slot) = self.find_slot(id) else { return };
        self.remove_from_counts(slot);
        self.unindex(slot);
        self.retired.retain(|_, s| *s != slot);
        self.first_generations.remove(&slot);
        let s = &mut self.slots[slot as usize];
        let mut empty = (*s.profile).clone();
        empty.id = MemberId::NONE;
        empty.name = Arc::from("");
        s.profile = Arc::new(empty);
        self.free_slots.push(slot);
        self.changes += 1;
    }
}
