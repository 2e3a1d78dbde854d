//! Counts the entries that this member has discarded in a merge (`S7`, `S14`), for
//! `health()` and the log.

use std::time::Duration;

use crate::shared::history::DiscardReason;
use crate::shared::log_record::{Fact, LogLevel, LogRecord};
use crate::time::Mono;

/// How long `health()` reports a discard.
const REPORT_TTL: Duration = Duration::from_secs(3_600);
/// Discards are collected for this long before they are logged, so that a merge takes few lines.
const LOG_DELAY: Duration = Duration::from_secs(1);

/// The recent discards for one reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Discarded {
    pub reason: DiscardReason,
    pub entries: u64,
    /// When the last entry was discarded.
    pub at: Mono,
    unlogged: u64,
}

#[derive(Default)]
pub struct Discards {
    by_reason: [Option<Discarded>; 2],
    log_at: Option<Mono>,
    /// The values that repeated deletes have removed since the last `rejoined` event.
    pub removed: u64,
}

impl Discards {
    pub fn record(&mut self, now: Mono, reason: DiscardReason, entries: u64) {
        if entries == 0 {
            return;
        }
        let slot = &mut self.by_reason[reason as usize];
        let recent = slot.filter(|known| now < known.at + REPORT_TTL);
        let (total, unlogged) = recent.map_or((0, 0), |known| (known.entries, known.unlogged));
        *slot = Some(Discarded { reason, entries: total + entries, at: now, unlogged: unlogged + entries });
        self.log_at.get_or_insert(now + LOG_DELAY);
    }

    pub fn record_repeated_delete(&mut self, now: Mono) {
        self.removed += 1;
        self.record(now, DiscardReason::LongAbsence, 1);
    }

    pub fn recent(&self, now: Mono) -> Vec<Discarded> {
        self.by_reason.iter().flatten().filter(|known| now < known.at + REPORT_TTL).copied().collect()
    }

    pub fn deadline(&self) -> Mono {
        self.log_at.unwrap_or(Mono::FAR)
    }

    /// The log records for the discards since the last call.
    pub fn take_log_records(&mut self) -> Vec<LogRecord> {
        self.log_at = None;
        let record = |known: &mut Discarded| {
            let entries = Fact::Number(std::mem::take(&mut known.unlogged) as f64);
            let facts = vec![("entries", entries), ("reason", Fact::Text(known.reason.name().into()))];
            LogRecord { level: LogLevel::Warn, text: "discarded entries", facts }
        };
        self.by_reason.iter_mut().flatten().filter(|known| known.unlogged > 0).map(record).collect()
    }
}
