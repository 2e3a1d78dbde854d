//! Large records that are missing here, and the members that are asked for them (`R6`).

mod transfer;

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::member::MemberId;
use crate::output::StreamId;
use crate::record::RumorId;
use crate::time::Mono;

/// Pause before another announcer is asked.
pub(super) const RETRY: Duration = Duration::from_millis(250);

/// Pause before the only announcer is asked again after it answered BUSY.
pub(super) const RETRY_BUSY: Duration = Duration::from_secs(1);

pub(super) const STRIKES_BROKEN: u32 = 100;

/// A large record that is missing here.
#[derive(Default)]
pub(super) struct Want {
    /// Members that announced it, the latest last.
    announcers: Vec<MemberId>,
    /// An announcer that had left already, and so is still there to hand the record over (`J5`).
    leaver: Option<MemberId>,
    asked_last: Option<MemberId>,
    /// Whether an anti-entropy session announced it (`S5`) and not a rumor.
    pub(super) repair: bool,
    /// The stream on which it was asked for, until that fails.
    stream: Option<StreamId>,
    /// When to ask next, if it is not asked for at the moment.
    ask_at: Mono,
    strikes: u32,
    /// Whether another record of its bucket has arrived since. That is most likely a newer version, and then perhaps nobody has this one.
    replaced: bool,
}

impl Want {
    fn new(now: Mono, from: MemberId, repair: bool) -> Want {
        Want { announcers: vec![from], repair, ask_at: now, ..Want::default() }
    }
}

/// The range of all rumor ids of a bucket, which contains those of all versions of a key.
pub(super) fn ids_of_bucket(bucket: u16) -> RangeInclusive<RumorId> {
    RumorId { bucket, tag: 0 }..=RumorId { bucket, tag: u32::MAX }
}
