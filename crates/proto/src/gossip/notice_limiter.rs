//! Rate limits for the notices that this member sends to each peer.

use std::time::Duration;

use crate::health::CLOCK_SEND_INTERVAL;
use crate::shared::member::MemberId;
use crate::tables::Recent;
use crate::time::Mono;

/// Maximum number of peers tracked per kind of notice.
const MEMBERS_MAX: usize = 1_024;

/// The kinds of notice, in the order of [`INTERVALS`].
#[derive(Clone, Copy)]
pub(super) enum Notice {
    /// Tells the peer that this member considers it suspect, dead or departed (`D13`).
    Accusation,
    /// Tells the peer that a newer process has taken its name.
    Successor,
    /// Asks the peer to resend its record, because it sends from an address other than its advertised one.
    Moved,
    /// Tells the peer this member's wall clock.
    Clock,
    /// Tells the peer of an older history, to which its entry has lost (`S14`).
    Births,
    /// Sends the peer this member's coverage (`S7`).
    Coverage,
}

/// For each kind of notice: the name of its table in audit errors, and the minimum interval between two
/// notices to the same peer.
const INTERVALS: [(&str, Duration); 6] = [
    ("notices", Duration::from_millis(200)),
    ("successors", Duration::from_secs(1)),
    ("moved", Duration::from_secs(10)),
    ("told clocks", CLOCK_SEND_INTERVAL),
    ("told births", Duration::from_millis(200)),
    ("sent coverages", Duration::from_secs(1)),
];

pub(super) struct NoticeLimiter([Recent<MemberId>; 6]);

impl NoticeLimiter {
    pub(super) fn new() -> NoticeLimiter {
        NoticeLimiter(INTERVALS.map(|(_, gap)| Recent::new(MEMBERS_MAX, gap)))
    }

    /// Whether the notice may be sent to this peer now. If so, it is recorded as sent.
    pub(super) fn is_due(&mut self, now: Mono, notice: Notice, id: MemberId) -> bool {
        self.0.get_mut(notice as usize).is_some_and(|sent| sent.insert_new(now, id))
    }

    /// The name, size and limit of each table, for audits.
    pub(super) fn tables(&self) -> impl Iterator<Item = (&'static str, usize, usize)> {
        self.0.iter().zip(INTERVALS).map(|(sent, (name, _))| sent.size(name))
    }
}
