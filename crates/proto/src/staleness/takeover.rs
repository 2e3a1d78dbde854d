//! Tracks a *takeover*, in which a member pulls all entries from a source and adopts the source's history
//! (`S7`).

use crate::member::MemberId;
use crate::time::Second;

/// The stages from an empty store to a member with its own history.
///
/// ```text
/// Empty --pull--> Pulling --complete--> AwaitingTable --table--> Own
///                    |  table, then complete                      ^
///                    +--------------------------------------------+
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Nothing has been pulled yet, and this member has no old entries.
    Empty,
    /// Entries are being pulled from `source`.
    Pulling {
        source: MemberId,
        /// Whether to accept old entries from the pull. True if this member had none when it started.
        trusts_pages: bool,
        /// Whether the source's HISTORY is still missing.
        awaits_table: bool,
    },
    /// All entries have arrived, but the source's HISTORY has not. This happens after a short pull.
    AwaitingTable { source: MemberId },
    /// This member has a history that describes its entries.
    Own,
}

/// The stage of a takeover, and its deadline.
pub(super) struct Takeover {
    state: State,
    /// The takeover is not trusted after this time, because entries held at its start may have outlived their
    /// tombstones.
    until: Second,
}

impl Takeover {
    /// Creates the state for a member with an empty store.
    pub fn new(until: Second) -> Takeover {
        Takeover { state: State::Empty, until }
    }

    /// Starts a pull from `source`. A member with old entries (`is_old`) keeps its own history.
    pub fn begin(&mut self, source: MemberId, is_old: bool, until: Second) {
        self.state = State::Pulling { source, trusts_pages: !is_old, awaits_table: !is_old };
        self.until = until;
    }

    /// Continues the pull from another member.
    pub fn change_source(&mut self, source: MemberId) {
        let (trusts_pages, awaits_table) = (self.state.trusts_pages(), self.state.awaits_table());
        self.state = State::Pulling { source, trusts_pages, awaits_table };
    }

    /// Records that the pull is complete, or that no source was available.
    pub fn handle_complete(&mut self) {
        self.state = match self.state {
            State::Pulling { source, awaits_table: true, .. } | State::AwaitingTable { source } => {
                State::AwaitingTable { source }
            }
            State::Empty | State::Pulling { .. } | State::Own => State::Own,
        };
    }

    /// Records that the source's HISTORY has arrived.
    pub fn handle_table(&mut self) {
        self.state = match self.state {
            State::Pulling { source, trusts_pages, .. } => {
                State::Pulling { source, trusts_pages, awaits_table: false }
            }
            State::AwaitingTable { .. } => State::Own,
            state => state,
        };
    }

    /// Records that no HISTORY will arrive from `id`. If that was the only thing missing, finishes the
    /// takeover without it.
    pub fn handle_lost(&mut self, id: MemberId) {
        if self.state == (State::AwaitingTable { source: id }) {
            self.state = State::Own;
        }
    }

    /// The member whose entries and history are being taken over.
    pub fn source(&self) -> Option<MemberId> {
        match self.state {
            State::Pulling { source, .. } | State::AwaitingTable { source } => Some(source),
            State::Empty | State::Own => None,
        }
    }

    /// Whether old entries in the pull's pages are accepted.
    pub fn trusts_pages(&self, now: Second) -> bool {
        self.state.trusts_pages() && now <= self.until
    }

    /// Whether this member is still waiting to adopt its source's history.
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
