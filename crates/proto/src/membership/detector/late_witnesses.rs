//! Collects the witnesses of a newcomer that is declared dead before they have their evidence (`D21`). That death
//! takes 0.2 s, but an ICMP error can take a second. Without the evidence, the newcomer's locks would last for its
//! lease.

use std::time::Duration;

use super::Detector;
use crate::shared::member::{Accuser, Incarnation, Liveness, MemberId, Statement};
use crate::tables::Recent;
use crate::time::Mono;

/// How long after a close the ports are checked, and how long a witness is remembered.
const WITNESS_WAIT: Duration = Duration::from_secs(2);
/// Maximum newcomers in each table. Beyond this, the oldest is forgotten.
const EXITS_MAX: usize = 64;

pub(super) struct LateWitnesses {
    /// The newcomers whose connection to this member has closed, with their incarnation at that time.
    closed: Recent<MemberId, Incarnation>,
    witnesses: Recent<(MemberId, Incarnation), Vec<Accuser>>,
}

impl LateWitnesses {
    pub(super) fn new() -> LateWitnesses {
        LateWitnesses {
            closed: Recent::new(EXITS_MAX, WITNESS_WAIT),
            witnesses: Recent::new(EXITS_MAX, WITNESS_WAIT),
        }
    }

    pub(super) fn record_close(&mut self, now: Mono, id: MemberId, incarnation: Incarnation) {
        self.closed.insert(now, id, incarnation);
    }
}

impl Detector {
    /// The statement that `me` would make as a witness of the newcomer `id`, while its exit still lacks evidence.
    pub fn late_witness_statement(&self, now: Mono, id: MemberId, me: MemberId) -> Option<Statement> {
        let (_, incarnation) = self.late_witnesses.closed.iter(now).find(|(closed, _)| **closed == id)?;
        let accusers = vec![Accuser::witness(me)];
        (!self.is_exit_witnessed(id)).then_some(Statement {
            id,
            incarnation: *incarnation,
            liveness: Liveness::Suspect,
            accusers,
        })
    }

    /// Records the witnesses of a suspicion. If the suspect is a newcomer and has enough of them, returns the statement
    /// of its exit.
    pub fn record_witnesses(&mut self, now: Mono, statement: &Statement) -> Option<Statement> {
        if !self.is_newcomer(statement.id) || !statement.accusers.iter().any(|a| a.is_witness()) {
            return None;
        }
        let (key, table) = ((statement.id, statement.incarnation), &mut self.late_witnesses.witnesses);
        let known = table.iter(now).filter(|(of, _)| **of == key).flat_map(|(_, witnesses)| witnesses);
        let mut accusers =
            Vec::from_iter(known.chain(&statement.accusers).filter(|a| a.is_witness()).copied());
        accusers.sort_by_key(|a| a.id);
        accusers.dedup_by_key(|a| a.id);
        accusers.truncate(self.config.accusers);
        table.insert(now, key, accusers.clone());
        (accusers.len() == self.config.accusers).then_some(Statement {
            liveness: Liveness::Dead,
            accusers,
            ..*statement
        })
    }
}
