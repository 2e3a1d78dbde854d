//! Tracks a *takeover*, in which a member pulls all entries from a source and adopts the source's history
//! (`S7`).

use crate::member::MemberId;
use crate::time::Second;

/// The stages that a joining member goes through, from an empty store to having a history of its own.
///
/// ```text
/// Empty --pull--> Pulling --complete--> AwaitingTable --table--> Own
///                    |  table, then complete                      ^
///                    +--------------------------------------------+
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Nothing has been downloaded yet, and this member has no old entries.
    Empty,
    /// All entries are being downloaded from the peer `source`.
    Pulling {
        source: MemberId,
        /// Whether to accept old entries from the download. True if this member had no old entries when the
        /// download started.
        trusts_pages: bool,
        /// Whether the history of `source` has yet to arrive.
        awaits_table: bool,
    },
    /// All entries have arrived, but the history of `source` has not. This happens when the download is
    /// short.
    AwaitingTable { source: MemberId },
    /// This member has a history that describes its entries.
    Own,
}

/// The progress of copying a peer's entries and history, and the deadline for doing so.
pub(super) struct Takeover {
    state: State,
    /// After this time, the downloaded entries and history are not trusted. Entries that were current when
    /// the download started may have been deleted since, and their tombstones may have expired.
    until: Second,
}

impl Takeover {
    /// Creates the state for a member with an empty store.
    pub fn new(until: Second) -> Takeover {
        Takeover { state: State::Empty, until }
    }

    /// Starts downloading all entries from `source`. A member with old entries (`is_old`) keeps its own
    /// history.
    pub fn begin(&mut self, source: MemberId, is_old: bool, until: Second) {
        self.state = State::Pulling { source, trusts_pages: !is_old, awaits_table: !is_old };
        self.until = until;
    }

    /// Continues the download from another member.
    pub fn change_source(&mut self, source: MemberId) {
        let (trusts_pages, awaits_table) = (self.state.trusts_pages(), self.state.awaits_table());
        self.state = State::Pulling { source, trusts_pages, awaits_table };
    }

    /// Records that the download is complete, or that no peer could serve it.
    pub fn handle_complete(&mut self) {
        self.state = match self.state {
            State::Pulling { source, awaits_table: true, .. } | State::AwaitingTable { source } => {
                State::AwaitingTable { source }
            }
            State::Empty | State::Pulling { .. } | State::Own => State::Own,
        };
    }

    /// Records that the history of the peer that serves the download has arrived.
    pub fn handle_table(&mut self) {
        self.state = match self.state {
            State::Pulling { source, trusts_pages, .. } => {
                State::Pulling { source, trusts_pages, awaits_table: false }
            }
            State::AwaitingTable { .. } => State::Own,
            state => state,
        };
    }

    /// Records that no history will arrive from `id`. If this member was waiting only for that history, it
    /// stops waiting and keeps its own.
    pub fn handle_lost(&mut self, id: MemberId) {
        if self.state == (State::AwaitingTable { source: id }) {
            self.state = State::Own;
        }
    }

    /// The peer whose entries and history this member is copying.
    pub fn source(&self) -> Option<MemberId> {
        match self.state {
            State::Pulling { source, .. } | State::AwaitingTable { source } => Some(source),
            State::Empty | State::Own => None,
        }
    }

    /// Whether to accept old entries that arrive as part of the download.
    pub fn trusts_pages(&self, now: Second) -> bool {
        self.state.trusts_pages() && now <= self.until
    }

    /// Whether this member is still waiting for the history of the peer whose entries it is copying.
    pub fn awaits_table(&self, now: Second) -> bool {
        self.state.awaits_table() && now <= self.until
    }
}

impl State {
    fn trusts_pages(self) -> bool {
        matches!(self, State::Empty | State::Pulling { trusts_pages: true, .. })
    }

    fn awaits_table(self) -> bool {
        matches!(self, State::Pulling { awaits_table: true, .. } | State::AwaitingTable { .. })
    }
}
