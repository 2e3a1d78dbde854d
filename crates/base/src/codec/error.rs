//! Decoding errors.

use std::fmt;

macro_rules! errors {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// Why a datagram or frame was rejected. The cause is always a faulty sender or corruption in
        /// transit.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum DecodeError { $($(#[$doc])* $variant,)* }

        impl DecodeError {
            /// All variants.
            pub const ALL: &[DecodeError] = &[$(DecodeError::$variant,)*];

            /// The name of the variant for metrics and logs. It never changes.
            pub fn name(self) -> &'static str {
                match self { $(DecodeError::$variant => $name,)* }
            }
        }
    };
}

errors! {
    /// The datagram or frame is shorter than a header.
    Header = "header",
    /// The header names another version of the wire format.
    Version = "version",
    /// A message, field or count extends past the end of the input.
    Truncated = "truncated",
    /// Bytes remain after a message's last field.
    Trailing = "trailing",
    /// A datagram or frame has too many messages.
    Messages = "messages",
    /// A varint is not minimal, or exceeds 64 bits.
    Varint = "varint",
    /// An undefined bit of a message's flags is set.
    Flags = "flags",
    /// A byte is not a valid tree, state, status, record type or boolean.
    Enumeration = "enumeration",
    /// A member id is zero.
    Id = "id",
    /// The family of an address is neither 4 nor 6.
    Address = "address",
    /// Text is not UTF-8.
    Utf8 = "utf8",
    /// A list or string exceeds its maximum length.
    Length = "length",
    /// A number is out of its range.
    Number = "number",
    /// A value or payload is longer than the receiver allows.
    Value = "value",
    /// A name is empty, too long or not printable.
    Name = "name",
    /// Tags are too long, not ascending or not unique.
    Tags = "tags",
    /// An entry has no key, or is a tombstone with a value.
    Entry = "entry",
    /// A liveness statement has too many or too few accusers for its state, or the same one twice.
    Statement = "claim",
    /// A member record has the status dead, which only a liveness statement may have.
    Liveness = "liveness",
    /// A position in a Merkle tree, a range of buckets or a bitmap of children is invalid.
    Position = "position",
    /// The records of a LIST or the identities of a CLUSTER are out of order.
    Order = "order",
    /// The padding of a HELLO is not zero, or has the wrong length.
    Padding = "padding",
    /// A lock term has no coordinator, invalid voters, or a number out of range.
    Term = "term",
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "malformed bytes: {}", self.name())
    }
}

impl std::error::Error for DecodeError {}
