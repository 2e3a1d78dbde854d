//! Numbers that the addon shares with TypeScript. The build generates `ts/addon/codes.ts` from this file.

/// Flags of a record in the inbox.
pub mod flag {
    /// The sender is omitted: it is the same as in the previous record.
    pub const SAME_SENDER: u8 = 1;
    /// The topic is omitted: it is the same as in the previous record.
    pub const SAME_TOPIC: u8 = 2;
    /// The record is a request from another member.
    pub const REQUEST: u8 = 4;
    /// The record is the outcome of a request from this member.
    pub const ANSWER: u8 = 8;
    /// The payload is omitted because it is long. `takeLong` returns it in its own buffer.
    pub const LONG: u8 = 16;
    /// The record has a trace context.
    pub const TRACED: u8 = 32;
    /// The trace context is omitted: it is the same as in the last record that had one.
    pub const SAME_CONTEXT: u8 = 64;
}

/// Statuses that the addon reports for a request without an answer. They never appear on the wire.
pub mod local_status {
    /// The caller of an incoming request has stopped waiting. The record has that request's ticket.
    pub const ABANDONED: u8 = 251;
    /// The member was gone before the request could be sent.
    pub const UNSENT: u8 = 252;
    /// Some answers are overdue: call `repeatRequests`. Belongs to no single request.
    pub const SILENT: u8 = 253;
    /// The request timed out.
    pub const LATE: u8 = 254;
    /// The member died, left or restarted.
    pub const GONE: u8 = 255;
}

/// Status of an answer to a query whose payload was dropped because the event queue was full.
pub const QUERY_LOST: u8 = 3;
