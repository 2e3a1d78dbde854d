//! The state of a takeover, in which a member pulls all entries of another one and with them its history (`S7`).

use crate::member::MemberId;
use crate::time::Second;

/// The states from an empty store to a member with a history of its own.
///
/// ```text
/// Empty --pull--> Pulling --complete--> AwaitingTable --table--> Own
///                    |  table, then complete                      ^
///                    +--------------------------------------------+
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Nothing was pulled yet, and this member has no old entries.
    Empty,
    /// Entries are being pulled from `source`.
    Pulling {
        source: MemberId,
        /// This member had no old entries when the pull began, so it accepts old entries that the pages bring.
        trusts_pages: bool,
        /// Whether the source's HISTORY is still missing.
        awaits_table: bool,
    },
    /// The entries are complete, but the source's HISTORY has not come yet, as happens after a short pull.
    AwaitingTable { source: MemberId },
    /// This member has a history of its own, which describes its entries.
    Own,
}

/// The state of a takeover, and how long it may last.
pub(super) struct Takeover {
    state: State,
    /// After this second the takeover is no longer trusted, because entries held when it began may have outlived their tombstones.
    until: Second,
}

impl Takeover {
    /// The state of a member whose store is empty.
    pub fn new(until: Second) -> Takeover {
        Takeover { state: State::Empty, until }
    }

    /// Begins a pull from `source`. `is_old`: this member has old entries, and keeps its own history.
    pub fn begin(&mut self, source: MemberId, is_old: bool, until: Second) {
        self.state = State::Pulling { source, trusts_pages: !is_old, awaits_table: !is_old };
        self.until = until;
    }

    /// Continues the pull from another member.
    pub fn change_source(&mut self, source: MemberId) {
        let (trusts_pages, awaits_table) = (self.state.trusts_pages(), self.state.awaits_table());
        self.state = State::Pulling { source, trusts_pages, awaits_table };
    }

    /// Records that the pull is complete, or that there was nobody to pull from.
    pub fn handle_complete(&mut self) {
        self.state = match self.state {
            State::Pulling { source, awaits_table: true, .. } | State::AwaitingTable { source } => {
                State::AwaitingTable { source }
            }
            State::Empty | State::Pulling { .. } | State::Own => State::Own,
        };
    }

    /// Records that the source's HISTORY has come.
    pub fn handle_table(&mut self) {
        self.state = match self.state {
            State::Pulling { source, trusts_pages, .. } => {
                State::Pulling { source, trusts_pages, awaits_table: false }
            }
            State::AwaitingTable { .. } => State::Own,
            state => state,
        };
    }

    /// Records that the HISTORY of the member `id` will not come. If all its entries have come, this member goes on without the HISTORY.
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

    /// Whether old entries are accepted if they come in a page of the pull.
    pub fn trusts_pages(&self, now: Second) -> bool {
        self.state.trusts_pages() && now <= self.until
    }

    /// Whether this member's history is still missing, because it will be that of its source.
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
