//! The state of pulling one list. Pages may arrive in any order, twice, or not at all; the next PULL asks for the first missing one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::member::MemberId;
use crate::record::Tree;
use crate::time::Mono;
use crate::wire::Page;

/// A PULL by datagram is answered with this many PAGEs.
pub(super) const PAGES_PER_PULL: usize = 8;
/// If there are more living members than this, their list is pulled over a stream.
const DATAGRAM_LIVING_MAX: f64 = 200.0;
/// The wait before a PULL is repeated grows by this with each try.
const RETRY_STEP: Duration = Duration::from_millis(200);
/// The first wait for a source to answer a HELLO. It doubles three times.
const ADMISSION_TIMEOUT: Duration = Duration::from_millis(100);
/// Most tries with one source.
pub(super) const TRIES_MAX: u32 = 4;
/// Most pages that are recorded although an earlier one is missing.
const LATER_PAGES_MAX: usize = 64;
/// A stream that brings no page for this long counts as broken.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);

/// The member from which a list is pulled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PullSource {
    pub(super) id: MemberId,
    pub(super) address: SocketAddr,
    /// Whether it has let this member in and therefore answers a PULL.
    pub(super) admitted: bool,
    /// Whether a stream to it failed, so that datagrams are used.
    pub(super) stream_failed: bool,
}

impl PullSource {
    pub(super) fn new((id, address): (MemberId, SocketAddr), admitted: bool) -> PullSource {
        PullSource { id, address, admitted, stream_failed: false }
    }
}

/// A page that has arrived, by the key hash at which it begins.
struct ArrivedPage {
    next: u64,
    last: bool,
    records: usize,
}

/// The state of pulling one list.
pub(super) struct Pull {
    pub(super) tree: Tree,
    pub(super) source: PullSource,
    /// Sources that were given up. Pages that still come from them are used.
    pub(super) tried: Vec<MemberId>,
    pub(super) tries: u32,
    /// Tries without progress, with whatever source.
    pub(super) tries_total: u32,
    pub(super) streaming: bool,
    /// How many sources had no list, because they are joining themselves.
    pub(super) refusals: u32,
    pub(super) retry_at: Mono,
    /// Whether a member has accepted a HELLO with `spread`, and tells all others of this one.
    pub(super) is_spread: bool,
    /// The key hash up to which everything has arrived.
    pub(super) cursor: u64,
    pub(super) complete: bool,
    /// Whether a page came from a member that was not ready.
    pub(super) is_doubtful: bool,
    /// How many records have arrived up to `cursor`.
    records: usize,
    /// How many pages have arrived since the last PULL.
    pages: usize,
    /// Pages that have arrived beyond a missing one.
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
            is_doubtful: false,
            records: 0,
            pages: 0,
            later_pages: BTreeMap::new(),
        }
    }

    /// Whether no page has arrived.
    pub(super) fn is_empty(&self) -> bool {
        self.cursor == 0 && self.later_pages.is_empty()
    }

    /// Whether to pull over a stream: always for entries. For members if the pages so far suggest more than 200 of them, or if datagrams
    /// brought nothing, because a source that serves many newcomers may have no bandwidth left for them.
    pub(super) fn wants_stream(&self) -> bool {
        let share = self.cursor as f64 / u64::MAX as f64;
        let many = self.cursor > 0 && self.records as f64 > DATAGRAM_LIVING_MAX * share;
        self.tree == Tree::Entries || !self.source.stream_failed && (many || self.tries > 0)
    }

    /// Records that a PULL is sent now.
    pub(super) fn record_pull_sent(&mut self, now: Mono, streaming: bool) {
        self.streaming = streaming;
        self.pages = 0;
        self.restart_wait(now);
    }

    /// Begins the wait for an answer anew.
    pub(super) fn restart_wait(&mut self, now: Mono) {
        self.retry_at = now
            + if self.streaming {
                STREAM_TIMEOUT
            } else if self.source.admitted {
                RETRY_STEP * (1 + self.tries)
            } else {
                ADMISSION_TIMEOUT * (1 << self.tries_total.min(3))
            };
    }

    /// Whether this page belongs to this list.
    pub(super) fn is_mine(&self, from: MemberId, page: &Page) -> bool {
        page.tree == self.tree
            && (from == self.source.id || self.tried.contains(&from))
            && (page.last || page.next > page.from)
    }

    /// Whether this page says that the source has no list to give. Such a page is empty and not the last one.
    pub(super) fn is_refused(&self, from: MemberId, page: &Page) -> bool {
        page.tree == self.tree
            && self.streaming
            && from == self.source.id
            && !page.last
            && page.next <= page.from
    }

    /// Records a page. Returns whether all pages for the last PULL have come, so that the next one may be sent at once.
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

    /// Continues with another source.
    pub(super) fn change_source(&mut self, source: PullSource) {
        if !self.tried.contains(&self.source.id) && self.tried.len() < 64 {
            self.tried.push(self.source.id);
        }
        self.source = source;
        self.tries = 0;
        self.streaming = false;
    }
}
