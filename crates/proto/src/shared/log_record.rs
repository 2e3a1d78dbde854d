//! Structured log records, which explain the protocol's decisions to the user's logger.

use std::sync::Arc;

use serde::{Serialize, Serializer};

/// The severity of a [`LogRecord`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum LogLevel {
    /// Details for diagnosing the protocol's behaviour.
    Debug = 0,
    /// Normal but infrequent decisions.
    Info = 1,
    /// Decisions that may need an operator's attention.
    Warn = 2,
}

/// A log message with structured fields.
#[derive(Clone, PartialEq, Debug)]
pub struct LogRecord {
    pub level: LogLevel,
    /// The fixed message. Variable details go in `facts`.
    pub text: &'static str,
    /// The fields, as (name, value).
    pub facts: Vec<(&'static str, Fact)>,
}

/// The value of a log field.
#[derive(Clone, PartialEq, Debug)]
pub enum Fact {
    Number(f64),
    Flag(bool),
    /// A name or an address.
    Text(Arc<str>),
    /// A JSON array.
    List(Vec<Fact>),
    /// A JSON object.
    Group(Vec<(&'static str, Fact)>),
}

impl LogRecord {
    /// The fields as one value, which serializes as an object.
    pub fn fields(&self) -> Fact {
        Fact::Group(self.facts.clone())
    }
}

impl Serialize for Fact {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Fact::Number(number) => to.serialize_f64(*number),
            Fact::Flag(flag) => to.serialize_bool(*flag),
            Fact::Text(text) => to.serialize_str(text),
            Fact::List(facts) => to.collect_seq(facts),
            Fact::Group(facts) => to.collect_map(facts.iter().map(|(name, fact)| (name, fact))),
        }
    }
}
