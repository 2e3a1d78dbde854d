//! Tracks the download of one list. Pages may be reordered, duplicated or lost; each PULL resumes at the
//! first missing page.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::Backoff;

use crate::member::MemberId;
use crate::record::Tree;
use crate::time::Mono;
use crate::wire::Page;

/// Maximum PAGEs in response to one datagram PULL.
pub(super) const PAGES_PER_PULL: usize = 8;
/// A member list longer than this is pulled over a stream.
const DATAGRAM_LIVING_MAX: f64 = 200.0;
/// Step of the linear backoff between PULL retries.
const RETRY_STEP: Duration = Duration::from_millis(200);
/// Timeout for a source's response to HELLO, by attempt.
const ADMISSION_BACKOFF: Backoff = Backoff::with_doublings(Duration::from_millis(100), 3);
/// Maximum attempts per source.
pub(super) const TRIES_MAX: u32 = 4;
/// Maximum out-of-order pages tracked.
const LATER_PAGES_MAX: usize = 64;
/// A stream that delivers no page for this long counts as broken.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);

/// The member from which a list is pulled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PullSource {
    pub(super) id: MemberId,
    pub(super) address: SocketAddr,
    /// Whether the source has admitted this member, which it must before serving a PULL.
    pub(super) admitted: bool,
    /// Whether a stream to it failed, so that datagrams are used.
    pub(super) stream_failed: bool,
}

impl PullSource {
    pub(super) fn new((id, address): (MemberId, SocketAddr), admitted: bool) -> PullSource {
        PullSource { id, address, admitted, stream_failed: false }
    }
}

/// Summary of a received page.
struct ArrivedPage {
    next: u64,
    last: bool,
    records: usize,
}

/// The progress of pulling one list.
pub(super) struct Pull {
    pub(super) tree: Tree,
    pub(super) source: PullSource,
    /// Previous sources. Late pages from them are still accepted.
    pub(super) tried: Vec<MemberId>,
    pub(super) tries: u32,
    /// Attempts since the last progress, across all sources.
    pub(super) tries_total: u32,
    pub(super) streaming: bool,
    /// Number of sources that declined because they are still joining.
    pub(super) refusals: u32,
    pub(super) retry_at: Mono,
    /// Whether a member has accepted a HELLO with `spread`, and so announces this member to the cluster.
    pub(super) is_spread: bool,
    /// All records below this key hash have arrived.
    pub(super) cursor: u64,
    pub(super) complete: bool,
    /// Whether any page came from an unsynced source.
    pub(super) has_unsynced_source: bool,
    /// Number of records below `cursor`.
    records: usize,
    /// Number of pages received since the last PULL.
    pages: usize,
    /// Out-of-order pages, by their starting key hash.
    later_pages: BTreeMap<u64, ArrivedPage>,
}

impl Pull {
    pub(super) fn new(tree: Tree, source: PullSource) -> Pull {
        Pull {
            tree,
            source,
            tried: Vec::new(),
            tries: 0,
            tries_total: 0,
            streaming: false,
            refusals: 0,
            retry_at: Mono::FAR,
            is_spread: false,
            cursor: 0,
            complete: false,
            has_unsynced_source: false,
            records: 0,
            pages: 0,
            later_pages: BTreeMap::new(),
        }
    }

    /// Whether no page has arrived.
    pub(super) fn is_empty(&self) -> bool {
        self.cursor == 0 && self.later_pages.is_empty()
    }

    /// Whether to pull over a stream. Entries always use one. The member list does if it seems to exceed 200
    /// members, or if a datagram PULL timed out, since a busy source may have no datagram bandwidth left.
    pub(super) fn wants_stream(&self) -> bool {
        let share = self.cursor as f64 / u64::MAX as f64;
        let many = self.cursor > 0 && self.records as f64 > DATAGRAM_LIVING_MAX * share;
        self.tree == Tree::Entries || !self.source.stream_failed && (many || self.tries > 0)
    }

    /// Records that a PULL has just been sent.
    pub(super) fn record_pull_sent(&mut self, now: Mono, streaming: bool) {
        self.streaming = streaming;
        self.pages = 0;
        self.restart_wait(now);
    }

    /// Restarts the response timeout.
    pub(super) fn restart_wait(&mut self, now: Mono) {
        self.retry_at = now
            + if self.streaming {
                STREAM_TIMEOUT
            } else if self.source.admitted {
                RETRY_STEP * (1 + self.tries)
            } else {
                ADMISSION_BACKOFF.delay(self.tries_total)
            };
    }

    /// Whether `page` is a valid part of this pull.
    pub(super) fn accepts(&self, from: MemberId, page: &Page) -> bool {
        page.tree == self.tree
            && (from == self.source.id || self.tried.contains(&from))
            && (page.last || page.next > page.from)
    }

    /// Whether `page` is the source's refusal to serve the list: a non-final page that covers no range.
    pub(super) fn is_refused(&self, from: MemberId, page: &Page) -> bool {
        page.tree == self.tree
            && self.streaming
            && from == self.source.id
            && !page.last
            && page.next <= page.from
    }

    /// Records a page. Returns whether the last PULL has been answered in full, so that the next can be sent
    /// immediately.
    pub(super) fn add_page(&mut self, now: Mono, page: &Page) -> bool {
        let before = self.cursor;
        if self.later_pages.len() < LATER_PAGES_MAX || page.from <= self.cursor {
            let range = ArrivedPage { next: page.next, last: page.last, records: page.records.len() };
            self.later_pages.insert(page.from, range);
        }
        while self.later_pages.first_key_value().is_some_and(|(from, _)| *from <= self.cursor) {
            let Some((_, range)) = self.later_pages.pop_first() else { break };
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
        self.restart_wait(now);
        !self.streaming && self.pages >= PAGES_PER_PULL && self.later_pages.is_empty()
    }

    /// Switches to another source, keeping the progress.
    pub(super) fn change_source(&mut self, source: PullSource) {
        if !self.tried.contains(&self.source.id) && self.tried.len() < 64 {
            self.tried.push(self.source.id);
        }
        self.source = source;
        self.tries = 0;
        self.streaming = false;
    }
}
