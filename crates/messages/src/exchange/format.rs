//! The encoding of queries, and of requests and answers that are sent as reliable messages.
//!
//! A query is encoded as an entry of the shared state, but never stored.
//!
//! ```text
//! request, answer   kind u8 | number f64 | topic (u16 length, UTF-8) | payload
//! key of a query    0x00 | 'q' | id of the requester u64 | number u32
//! value of a query  name (u8 length, UTF-8) | topic (u16 length, UTF-8) | timeout ms u32 | n u16
//!                   | n x (key u8 length, UTF-8 | value u8 length, UTF-8) | payload
//! ```

use hearsay_proto::entry::{Entry, RESERVED};
use hearsay_proto::member::{MemberId, Tags};
use hearsay_proto::wire::{Reader, Sink};

/// The reserved topic for requests and answers sent as reliable messages. User topics cannot have this form.
pub const REQUEST_TOPIC: &str = "\0hearsay/request";
/// The largest request number. Request numbers are encoded as f64, which holds integers of up to 53 bits.
const REQUEST_NUMBER_MAX: f64 = 9_007_199_254_740_991.0;

/// Builds the topic of an answer, which is used to report the responder's load. The topic consists of
/// [`REQUEST_TOPIC`] and, unless `load` is 0, a zero byte and `load` in decimal.
pub fn load_topic(load: u32) -> String {
    if load == 0 { REQUEST_TOPIC.to_owned() } else { format!("{REQUEST_TOPIC}\0{load}") }
}

/// Parses the topic of an answer into the responder's load, which is its number of other requests.
pub fn parse_load(topic: &str) -> u32 {
    let load = topic.strip_prefix(REQUEST_TOPIC).and_then(|rest| rest.strip_prefix('\0'));
    load.and_then(|load| load.parse().ok()).unwrap_or(0)
}

/// A request or an answer as the payload of a reliable message.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct RequestEnvelope<'a> {
    pub kind: u8,
    pub number: u64,
    pub topic: &'a str,
    pub payload: &'a [u8],
}

impl RequestEnvelope<'_> {
    /// The encoded size without topic and payload.
    pub const HEADER_BYTES: usize = 11;

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(Self::HEADER_BYTES + self.topic.len() + self.payload.len());
        out.u8(self.kind);
        out.put(&(self.number as f64).to_le_bytes());
        out.topic(self.topic);
        out.put(self.payload);
        out
    }

    /// Decodes the payload; `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<RequestEnvelope<'_>> {
        let mut r = Reader::new(bytes);
        let (kind, number) = (r.u8().ok()?, f64::from_le_bytes(r.array().ok()?));
        let is_whole = (0.0..=REQUEST_NUMBER_MAX).contains(&number) && number.fract() == 0.0;
        let topic = r.topic().ok().filter(|_| is_whole)?;
        Some(RequestEnvelope { kind, number: number as u64, topic, payload: r.rest() })
    }
}

/// A query is encoded as a state entry. This second byte of the entry's key marks it as a query.
const QUERY_KEY_TAG: u8 = b'q';

/// Encodes the key of the state entry that carries a query.
pub fn query_key(requester: MemberId, number: u32) -> Vec<u8> {
    let mut key = vec![RESERVED, QUERY_KEY_TAG];
    key.u64(requester.0);
    key.u32(number);
    key
}

/// Extracts the number of a query; `None` if the key is malformed or names a member other than the entry's
/// writer.
pub fn query_number(entry: &Entry) -> Option<u32> {
    let number = entry.key.last_chunk().map(|number| u32::from_le_bytes(*number))?;
    (*entry.key == *query_key(entry.version.writer, number) && !entry.tombstone).then_some(number)
}

/// A query, decoded from the value of the state entry that carries it.
#[derive(Clone, PartialEq, Debug)]
pub struct Query<'a> {
    /// Name of the requester.
    pub name: &'a str,
    pub topic: &'a str,
    /// How long the requester waits for answers, in milliseconds.
    pub timeout_ms: u32,
    /// Tags that a member must have to answer.
    pub filter: Tags,
    /// Byte offset of the query's payload within the encoded value.
    pub payload_at: usize,
}

/// Encodes the value of a query. The caller must have checked the lengths of name, topic and tags.
pub fn query(name: &str, topic: &str, timeout_ms: u32, filter: &Tags, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(64 + name.len() + topic.len() + payload.len());
    out.short_text(name);
    out.topic(topic);
    out.u32(timeout_ms);
    out.u16(u16::try_from(filter.len()).unwrap_or(0));
    for (key, value) in filter {
        out.short_text(key);
        out.short_text(value);
    }
    out.put(payload);
    out
}

/// Decodes the value of a query.
pub fn parse_query(value: &[u8]) -> Option<Query<'_>> {
    let mut r = Reader::new(value);
    let (name, topic) = (r.short_text().ok()?, r.topic().ok().filter(|topic| !topic.is_empty())?);
    let (timeout_ms, count) = (r.u32().ok()?, r.u16().ok()?);
    let mut filter = Tags::new();
    for _ in 0..count {
        filter.insert(r.short_text().ok()?.to_owned(), r.short_text().ok()?.to_owned());
    }
    Some(Query { name, topic, timeout_ms, filter, payload_at: value.len() - r.left() })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use hearsay_base::time::Stamp;
    use hearsay_proto::entry::Version;

    #[test]
    fn query_round_trips_and_truncated_queries_are_rejected() {
        let filter = Tags::from([("role".into(), "db".into()), ("zone".into(), "é".into())]);
        let bytes = query("asker", "disk", 2_000, &filter, b"payload");
        let parsed = parse_query(&bytes).unwrap();
        assert_eq!((parsed.name, parsed.topic, parsed.timeout_ms), ("asker", "disk", 2_000));
        assert_eq!(parsed.filter, filter);
        assert_eq!(&bytes[parsed.payload_at..], b"payload");
        for cut in 0..parsed.payload_at {
            assert_eq!(parse_query(&bytes[..cut]), None, "cut at {cut}");
        }
    }

    #[test]
    fn query_number_requires_the_key_to_name_the_writer() {
        let entry = |writer| Entry {
            key: Arc::from(query_key(MemberId(5), 9)),
            value: Arc::default(),
            version: Version { stamp: Stamp(1), writer },
            tombstone: false,
            ttl_ms: None,
        };
        assert_eq!(query_number(&entry(MemberId(5))), Some(9));
        assert_eq!(query_number(&entry(MemberId(6))), None);
    }
}
