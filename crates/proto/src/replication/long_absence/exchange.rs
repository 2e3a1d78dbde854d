//! Holds back a peer's coverage until this member has all of that peer's entries (`S7`).

use std::time::Duration;

use crate::shared::coverage::ROWS_MAX;
use crate::shared::member::MemberId;
use crate::shared::wire::CoverageRows;
use crate::time::{Mono, Now, Second};

/// A member requests a peer's coverage this often during a tombstone's lifetime: every ten minutes.
const POLLS_PER_LIFETIME: u32 = 144;
/// The time for a response and for the comparison that follows it.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(15);
/// Extra heartbeats to a peer whose coverage waits for a comparison.
const COMPARISONS_MAX: u8 = 3;
/// Hash collisions can hide a key from a session that repairs many. Sessions count only this long after a repair.
const REPAIR_QUIET_TIME: Duration = Duration::from_secs(120);

/// The coverage that is expected from one peer.
struct Offer {
    from: MemberId,
    rows: Option<CoverageRows>,
    /// A comparison of a later second includes all entries that the rows cover.
    taken: Second,
    /// Whether the rows precede a download that has had no gap so far.
    is_downloading: bool,
    comparisons: u8,
}

pub struct CoverageExchange {
    interval: Duration,
    poll_at: Mono,
    offer: Option<Offer>,
    sessions_count_at: Mono,
}

impl CoverageExchange {
    pub(super) fn new(tombstone_lifetime: Duration, now: Mono) -> CoverageExchange {
        let interval = (tombstone_lifetime / POLLS_PER_LIFETIME).max(POLL_INTERVAL_MIN);
        CoverageExchange { interval, poll_at: now + interval, offer: None, sessions_count_at: now }
    }

    /// Requests the coverage of the next matching peer, because this member has missed a part of the history.
    pub fn poll_soon(&mut self, now: Mono) {
        self.poll_at = now;
    }

    fn expect(&mut self, from: MemberId, is_downloading: bool) {
        self.offer = Some(Offer { from, rows: None, taken: Second(0), is_downloading, comparisons: 0 });
    }

    /// Whether to request the coverage of `peer` now. Its response replaces any earlier one.
    pub fn take_poll(&mut self, now: Mono, peer: MemberId) -> bool {
        let is_due = self.poll_at <= now;
        if is_due {
            self.poll_at = now + self.interval;
            self.expect(peer, false);
        }
        is_due
    }

    /// Records a request for the pages from `cursor` on.
    pub fn handle_pull(&mut self, source: MemberId, cursor: u64) {
        if cursor == 0 {
            self.expect(source, true);
        } else if let Some(offer) = self.offer.as_mut().filter(|offer| offer.from != source) {
            offer.is_downloading = false;
        }
    }

    /// Adds a part of the expected coverage. Parts beyond the size of a coverage are dropped.
    pub fn handle_rows(&mut self, from: MemberId, taken: Second, part: CoverageRows) {
        let Some(offer) = self.offer.as_mut().filter(|offer| offer.from == from) else { return };
        let size = |rows: &CoverageRows| rows.writers.len() + rows.keys.len();
        if size(&part) + offer.rows.as_ref().map_or(0, size) > ROWS_MAX {
            return;
        }
        let covered = part.writers.iter().chain(&part.keys).map(|row| row.until.second());
        offer.taken = covered.fold(offer.taken.max(taken), Second::max);
        let earlier = offer.rows.take().unwrap_or_default();
        let rows = offer.rows.insert(part);
        rows.writers.extend(earlier.writers);
        rows.keys.extend(earlier.keys);
    }

    /// Records that this member has rejected an entry.
    pub fn record_gap(&mut self, now: Mono) {
        self.record_repair(now);
        self.offer.iter_mut().for_each(|offer| offer.is_downloading = false);
    }

    /// Records that this member had missed an entry, or has failed to fetch one.
    pub fn record_repair(&mut self, now: Mono) {
        self.sessions_count_at = now + REPAIR_QUIET_TIME;
    }

    /// Whether a complete session is as good as equal roots, which a busy cluster may never have.
    pub fn trusts_session(&self, now: Now, settled: Second) -> bool {
        let length = Duration::from_secs(now.wall.second().0.saturating_sub(settled.0).into());
        self.sessions_count_at + length <= now.mono
    }

    /// The rows that a complete download from `source` confirms.
    pub fn take_downloaded(&mut self, now: Mono, source: MemberId) -> Option<CoverageRows> {
        let offer = self.offer.take_if(|offer| offer.from == source && offer.is_downloading)?;
        self.poll_at = now + self.interval;
        offer.rows
    }

    /// The rows that a match with `peer` as of the second `settled` confirms.
    pub fn take_matched(&mut self, peer: MemberId, settled: Second) -> Option<CoverageRows> {
        self.offer.as_mut().filter(|offer| offer.from == peer && offer.taken < settled)?.rows.take()
    }

    /// The peer to compare with, now that comparisons have reached the second `settled`.
    pub fn take_comparison(&mut self, settled: Second) -> Option<MemberId> {
        let offer = self.offer.as_mut().filter(|offer| offer.rows.is_some() && offer.taken < settled)?;
        offer.comparisons = offer.comparisons.saturating_add(1);
        (offer.comparisons <= COMPARISONS_MAX).then_some(offer.from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Wall;

    const PEER: MemberId = MemberId(1);

    fn downloading() -> CoverageExchange {
        let mut exchange = CoverageExchange::new(Duration::from_secs(86_400), Mono(0));
        exchange.handle_pull(PEER, 0);
        exchange.handle_rows(PEER, Second(10), CoverageRows::default());
        exchange
    }

    #[test]
    fn rows_of_an_incomplete_download_wait_for_a_later_match_with_their_sender() {
        assert!(downloading().take_downloaded(Mono(0), PEER).is_some());
        let (mut rejected, mut switched) = (downloading(), downloading());
        rejected.record_gap(Mono(0));
        switched.handle_pull(MemberId(2), 5);
        for mut exchange in [rejected, switched] {
            assert_eq!(exchange.take_downloaded(Mono(0), PEER), None);
            assert_eq!(exchange.take_matched(MemberId(2), Second(11)), None);
            assert_eq!(exchange.take_matched(PEER, Second(10)), None);
            assert!(exchange.take_matched(PEER, Second(11)).is_some());
        }
    }

    #[test]
    fn a_session_counts_only_if_it_began_long_after_a_repair() {
        let mut exchange = downloading();
        exchange.record_repair(Mono(0));
        let now = Now { mono: Mono(0) + Duration::from_secs(500), wall: Wall(500_000) };
        assert_eq!([119, 120].map(|began| exchange.trusts_session(now, Second(began))), [false, true]);
    }
}
