//! Tracks a *takeover*, in which a member pulls all entries from a source and adopts the source's history
//! (`S7`).

use crate::shared::member::MemberId;
use crate::time::Second;

/// The stages that a joining member goes through, from an empty store to having a history of its own.
///
/// ```text
/// Empty --pull--> Pulling --complete--> AwaitingHistory --history--> Own
///                    |  history, then complete                        ^
///                    +------------------------------------------------+
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TakeoverStage {
    /// Nothing has been downloaded yet, and this member has no old entries.
    Empty,
    /// All entries are being downloaded from the peer `source`.
    Pulling {
        source: MemberId,
        /// Whether to accept old entries from the download. True if this member had no old entries when the
        /// download started.
        accepts_old_pages: bool,
        /// Whether the history of `source` has yet to arrive.
        awaits_history: bool,
    },
    /// All entries have arrived, but the history of `source` has not. This happens when the download is
    /// short.
    AwaitingHistory { source: MemberId },
    /// This member has a history that describes its entries.
    Own,
}

/// The progress of copying a peer's entries and history, and the deadline for doing so.
pub(super) struct Takeover {
    state: TakeoverStage,
    /// After this time, the downloaded entries and history are not trusted. Entries that were current when
    /// the download started may have been deleted since, and their tombstones may have expired.
    until: Second,
}

impl Takeover {
    /// Creates the state for a member with an empty store.
    pub fn new(until: Second) -> Takeover {
        Takeover { state: TakeoverStage::Empty, until }
    }

    /// Starts downloading all entries from `source`. A member with old entries (`is_old`) keeps its own
    /// history.
    pub fn begin(&mut self, source: MemberId, is_old: bool, until: Second) {
        self.state = TakeoverStage::Pulling { source, accepts_old_pages: !is_old, awaits_history: !is_old };
        self.until = until;
    }

    /// Continues the download from another member.
    pub fn change_source(&mut self, source: MemberId) {
        let (accepts_old_pages, awaits_history) =
            (self.state.accepts_old_pages(), self.state.awaits_history());
        self.state = TakeoverStage::Pulling { source, accepts_old_pages, awaits_history };
    }

    /// Records that the download is complete, or that no peer could serve it.
    pub fn handle_complete(&mut self) {
        self.state = match self.state {
            TakeoverStage::Pulling { source, awaits_history: true, .. }
            | TakeoverStage::AwaitingHistory { source } => TakeoverStage::AwaitingHistory { source },
            TakeoverStage::Empty | TakeoverStage::Pulling { .. } | TakeoverStage::Own => TakeoverStage::Own,
        };
    }

    /// Records that the history of the peer that serves the download has arrived.
    pub fn handle_history_arrived(&mut self) {
        self.state = match self.state {
            TakeoverStage::Pulling { source, accepts_old_pages, .. } => {
                TakeoverStage::Pulling { source, accepts_old_pages, awaits_history: false }
            }
            TakeoverStage::AwaitingHistory { .. } => TakeoverStage::Own,
            state => state,
        };
    }

    /// Records that no history will arrive from `id`. If this member was waiting only for that history, it
    /// stops waiting and keeps its own.
    pub fn handle_history_lost(&mut self, id: MemberId) {
        if self.state == (TakeoverStage::AwaitingHistory { source: id }) {
            self.state = TakeoverStage::Own;
        }
    }

    /// The peer whose entries and history this member is copying.
    pub fn source(&self) -> Option<MemberId> {
        match self.state {
            TakeoverStage::Pulling { source, .. } | TakeoverStage::AwaitingHistory { source } => Some(source),
            TakeoverStage::Empty | TakeoverStage::Own => None,
        }
    }

    /// Whether to accept old entries that arrive as part of the download.
    pub fn accepts_old_pages(&self, now: Second) -> bool {
        self.state.accepts_old_pages() && now <= self.until
    }

    /// Whether this member is still waiting for the history of the peer whose entries it is copying.
    pub fn awaits_history(&self, now: Second) -> bool {
        self.state.awaits_history() && now <= self.until
    }
}

impl TakeoverStage {
    fn accepts_old_pages(self) -> bool {
        matches!(self, TakeoverStage::Empty | TakeoverStage::Pulling { accepts_old_pages: true, .. })
    }

    fn awaits_history(self) -> bool {
        matches!(
            self,
            TakeoverStage::Pulling { awaits_history: true, .. } | TakeoverStage::AwaitingHistory { .. }
        )
    }
}
