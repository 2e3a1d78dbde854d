//! TODO

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::lease::Progress;
use super::recovery::Recovery;
use super::{Context, Keeper};
use crate::message::Holders;
use crate::types::*;

impl Keeper {
    /// Whether the keeper knows which members may hold locks, and may tell that.
    pub fn knows_holders(&self) -> bool {
        !matches!(self.recovery, Some(Recovery { missing: None, .. } | Recovery { is_probation: true, .. }))
    }

    /// Other members that may hold locks, also those that have not told this keeper yet, and this one for as long as it holds locks by its
    /// session with the keeper before (`L7`). `None` if it does not know all of them: then it must send no list, because the next keeper
    /// would take it for complete.
    pub fn holders(&self, me: MemberId) -> Option<Holders> {
        let missing = match &self.recovery {
            Some(Recovery { missing: None, .. } | Recovery { is_probation: true, .. }) => return None,
            Some(Recovery { missing: Some(missing), .. }) => missing.clone(),
            None => BTreeSet::new(),
        };
        let listed = self.sessions.iter().filter(|(_, s)| s.listed_in.is_some()).map(|(id, _)| *id);
        let own = (self.own_locks_until > 0).then_some(me);
        let all: BTreeSet<MemberId> = listed.chain(missing).filter(|id| *id != me).chain(own).collect();
        Some(if all.len() > self.holders_max {
            Holders::TooMany
        } else {
            Holders::These(all.into_iter().collect())
        })
    }

    /// Version of the newest list of holders that enough voters have.
    pub fn committed_list_version(&self, context: &Context<'_>) -> u64 {
        let none_gone = BTreeSet::new();
        let hold = stretch(context.config.hold);
        // Of two voters the keeper alone decides. If the keeper ends, the other voter goes on with its own list of holders. So that list
        // must be complete for as long as this voter may believe that it still is one (`L8`).
        let may_lack =
            |s: &Progress| context.term.voters.len() == 2 && context.now < s.ack_received_at + hold;
        let has = |list: u64| {
            let knows = |v: MemberId| {
                v == context.me || self.progress.get(&v).is_some_and(|s| s.list_version >= list)
            };
            let lacks = |v: &MemberId| {
                !knows(*v) && !context.has_exited(*v) && self.progress.get(v).is_some_and(may_lack)
            };
            context.term.decides(&none_gone, knows) && !context.term.voters.iter().any(lacks)
        };
        let lists: BTreeSet<u64> =
            self.progress.values().map(|s| s.list_version).chain([self.list_version]).collect();
        lists.into_iter().rev().find(|list| has(*list)).unwrap_or(0)
    }

    /// Puts a member on the list of holders. Before it gets its first lock, the voters must have that list (`L8`).
    pub(super) fn list_holder(&mut self, id: MemberId) {
        if let Some(session) = self.sessions.get_mut(&id).filter(|s| s.listed_in.is_none()) {
            self.list_version += 1;
            session.listed_in = Some(self.list_version);
        }
    }
}
