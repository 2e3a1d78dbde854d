//! The evidence for accusations and deaths, for a log. It is gathered only while somebody reads it.

use std::time::Duration;

use super::Detector;
use crate::member::{Accuser, MemberId};

/// Most verdicts whose evidence is queued for the logger, which takes it immediately.
const VERDICTS_MAX: usize = 1_024;

/// Evidence for a verdict about a member.
#[derive(Clone, PartialEq, Debug)]
pub enum Evidence {
    /// This member accuses the other one: it was silent, and then a probe failed.
    Probe {
        /// Phi at the end of the probe, 0 without heartbeats.
        phi: f64,
        /// Direct pings that were not answered.
        pings: u32,
        /// Number of other members that were asked to ping the accused.
        relays: usize,
        /// Whether one of them has confirmed that it was asked.
        relayed: bool,
    },
    /// The member was declared dead, and all are told.
    Death {
        /// The accusers, with the phi that each measured.
        accusers: Vec<Accuser>,
        /// Time since the first accusation.
        suspected_for: Duration,
        /// Number of last questions that were not answered.
        questions: u32,
        /// Whether another member had declared it dead before.
        reported: bool,
    },
    /// Nobody answers this member, so it treats the other one as dead and tells nobody.
    Alone,
}

/// Evidence for the latest verdicts; `None` while nobody reads it.
#[derive(Debug, Default)]
pub(super) struct EvidenceLog(Option<Vec<(MemberId, Evidence)>>);

impl Detector {
    /// Whether evidence is gathered.
    pub fn keep_evidence(&mut self, on: bool) {
        self.evidence = EvidenceLog(on.then(Vec::new));
    }

    /// Takes the evidence for the latest verdict about a member.
    pub fn take_evidence(&mut self, id: MemberId) -> Option<Evidence> {
        let kept = self.evidence.0.as_mut()?;
        let at = kept.iter().rposition(|(of, _)| *of == id)?;
        Some(kept.swap_remove(at).1)
    }

    pub(super) fn keep(&mut self, id: MemberId, evidence: impl FnOnce() -> Evidence) {
        if let Some(kept) = &mut self.evidence.0
            && kept.len() < VERDICTS_MAX
        {
            kept.push((id, evidence()));
        }
    }
}
