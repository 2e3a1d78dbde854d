//! Tracks the download (*pull*) of the member list or the entries. Pages may be reordered, duplicated or
//! lost, so each request resumes at the first missing page.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::{Backoff, RoundTrip};

use super::near::NearSearch;
use crate::shared::member::MemberId;
use crate::shared::record::Tree;
use crate::shared::wire::Page;
use crate::time::Mono;

/// Maximum number of pages that are sent by datagram in response to one download request (PULL).
pub(super) const PAGES_PER_PULL: usize = 8;
/// A member list with more members than this is downloaded over a stream instead of datagrams.
const DATAGRAM_PULL_MEMBERS_MAX: f64 = 200.0;
/// The timeout of a download request (PULL) grows by this much with each retry.
const PULL_TIMEOUT_STEP: Duration = Duration::from_millis(200);
/// How long to wait, by attempt, until the peer chosen for a download admits this member.
const ADMISSION_BACKOFF: Backoff = Backoff::with_doublings(Duration::from_millis(100), 3);
/// Maximum number of download attempts before switching to another peer.
pub(super) const TRIES_PER_SOURCE_MAX: u32 = 4;
/// Maximum out-of-order pages tracked.
const OUT_OF_ORDER_PAGES_MAX: usize = 64;
/// A stream that delivers no page for this long counts as broken.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);

/// The peer from which the member list or the entries are downloaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PullSource {
    pub(super) id: MemberId,
    pub(super) address: SocketAddr,
    /// Whether the peer has admitted this member. It serves downloads only to members that it has admitted.
    pub(super) admitted: bool,
    /// Whether a stream to the peer has failed, so that the member list is downloaded by datagram instead.
    pub(super) stream_failed: bool,
    /// The faster of the handshake and the first download request.
    pub(super) round_trip: RoundTrip,
}

impl PullSource {
    pub(super) fn new((id, address): (MemberId, SocketAddr), admitted: bool) -> PullSource {
        PullSource { id, address, admitted, stream_failed: false, round_trip: RoundTrip::NEAR }
    }
}

/// The extent of a received page, kept until all earlier pages have arrived.
struct ArrivedPage {
    next: u64,
    last: bool,
    records: usize,
}

/// The progress of downloading the member list or the entries.
pub(super) struct Pull {
    pub(super) tree: Tree,
    pub(super) source: PullSource,
    pub(super) started_at: Mono,
    /// The peers that this download used before the current one. Their late pages are still accepted.
    pub(super) tried: Vec<MemberId>,
    pub(super) tries: u32,
    /// Number of attempts since the download last made progress, across all peers.
    pub(super) tries_total: u32,
    pub(super) streaming: bool,
    /// Number of peers that declined to serve the download, because they are still joining themselves.
    pub(super) refusals: u32,
    pub(super) retry_at: Mono,
    /// When the first download request was sent, until a page arrives.
    requested_at: Option<Mono>,
    /// Set while the download waits for a nearer source.
    pub(super) near_search: Option<NearSearch>,
    /// Whether a peer has agreed to announce this member to the rest of the cluster.
    pub(super) is_announced: bool,
    /// All records below this key hash have arrived.
    pub(super) cursor: u64,
    pub(super) complete: bool,
    /// Whether any page came from a peer that did not have the cluster's full state itself.
    pub(super) has_unsynced_source: bool,
    /// Number of records received without a gap, which are those below `cursor`.
    records: usize,
    /// Number of pages received since the last download request (PULL) was sent.
    pages: usize,
    /// Out-of-order pages, by their starting key hash.
    out_of_order_pages: BTreeMap<u64, ArrivedPage>,
}

impl Pull {
    pub(super) fn new(now: Mono, tree: Tree, source: PullSource) -> Pull {
        Pull {
            tree,
            source,
            started_at: now,
            tried: Vec::new(),
            tries: 0,
            tries_total: 0,
            streaming: false,
            refusals: 0,
            retry_at: Mono::FAR,
            requested_at: None,
            near_search: None,
            is_announced: false,
            cursor: 0,
            complete: false,
            has_unsynced_source: false,
            records: 0,
            pages: 0,
            out_of_order_pages: BTreeMap::new(),
        }
    }

    /// Whether no page has arrived.
    pub(super) fn is_empty(&self) -> bool {
        self.cursor == 0 && self.out_of_order_pages.is_empty()
    }

    /// Whether to download over a stream instead of datagrams. The entries always use a stream. The member
    /// list does if it seems to exceed 200 members, or if a request by datagram has timed out, since a busy
    /// peer may have no datagram bandwidth left.
    pub(super) fn wants_stream(&self) -> bool {
        let share = self.cursor as f64 / u64::MAX as f64;
        let many = self.cursor > 0 && self.records as f64 > DATAGRAM_PULL_MEMBERS_MAX * share;
        self.tree == Tree::Entries || !self.source.stream_failed && (many || self.tries > 0)
    }

    /// Records that a download request (PULL) has just been sent, and starts its timeout.
    pub(super) fn record_pull_sent(&mut self, now: Mono, streaming: bool) {
        self.streaming = streaming;
        self.pages = 0;
        if self.source.admitted && self.is_empty() {
            self.requested_at.get_or_insert(now);
        }
        self.restart_timeout(now);
    }

    /// Restarts the response timeout.
    pub(super) fn restart_timeout(&mut self, now: Mono) {
        self.retry_at = now
            + if self.streaming {
                STREAM_TIMEOUT
            } else if self.source.admitted {
                self.source.round_trip.timeout(PULL_TIMEOUT_STEP, 1) * (1 + self.tries)
            } else {
                ADMISSION_BACKOFF.delay(self.tries_total)
            };
    }

    /// Whether `page` is a valid part of this download, from a peer that was asked for it.
    pub(super) fn accepts(&self, from: MemberId, page: &Page) -> bool {
        page.tree == self.tree
            && (from == self.source.id || self.tried.contains(&from))
            && (page.last || page.next > page.from)
    }

    /// Whether the peer declines to serve this download. It signals that with a non-final page that covers no
    /// range of keys.
    pub(super) fn is_refused(&self, from: MemberId, page: &Page) -> bool {
        page.tree == self.tree
            && self.streaming
            && from == self.source.id
            && !page.last
            && page.next <= page.from
    }

    /// Records a received page. Returns whether all pages for the last request have arrived, so that the next
    /// request can be sent immediately.
    pub(super) fn add_page(&mut self, now: Mono, page: &Page) -> bool {
        let before = self.cursor;
        if let Some(at) = self.requested_at.take() {
            self.source.round_trip = self.source.round_trip.min(RoundTrip::new(now.since(at)));
        }
        if self.out_of_order_pages.len() < OUT_OF_ORDER_PAGES_MAX || page.from <= self.cursor {
            let range = ArrivedPage { next: page.next, last: page.last, records: page.records.len() };
            self.out_of_order_pages.insert(page.from, range);
        }
        while self.out_of_order_pages.first_key_value().is_some_and(|(from, _)| *from <= self.cursor) {
            let Some((_, range)) = self.out_of_order_pages.pop_first() else { break };
            if range.next > self.cursor {
                self.records += range.records;
            }
            self.cursor = self.cursor.max(range.next);
            self.complete |= range.last;
        }
        self.pages += 1;
        self.tries = 0;
        if self.cursor > before {
            self.tries_total = 0;
        }
        self.restart_timeout(now);
        !self.streaming && self.pages >= PAGES_PER_PULL && self.out_of_order_pages.is_empty()
    }

    /// Continues the download from another peer, keeping the progress.
    pub(super) fn change_source(&mut self, source: PullSource) {
        if !self.tried.contains(&self.source.id) && self.tried.len() < 64 {
            self.tried.push(self.source.id);
        }
        self.source = source;
        self.tries = 0;
        self.streaming = false;
    }
}
