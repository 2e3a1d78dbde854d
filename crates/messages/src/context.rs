//! The trace context that travels with a message (`O1` to `O3` in `docs/protocol/messaging.md#tracing`). This
//! crate treats the context as opaque bytes; JavaScript validates it.
//!
//! ```text
//! envelope   context (u16 length) | topic (u16 length, UTF-8) | payload
//! ```

use hearsay_proto::wire::{Sink, TOPIC_BYTES_MAX};

/// The reserved topic that marks a trace context. In a chunk, a message with this topic holds the context of
/// the next message. A direct message with this topic is an [`envelope`]. User topics cannot have this form.
pub const CONTEXT_TOPIC: &str = "\0hearsay/context\0";
/// Maximum context length in bytes. A longer context is omitted from its message.
pub const CONTEXT_BYTES_MAX: usize = 16_384;
/// Maximum length of a [`shortened`] context.
const SHORT_CONTEXT_BYTES_MAX: usize = 1_024;

/// Truncates a trace context at a line break, to make room for a large payload. JavaScript puts the
/// baggage header last, so the trace headers survive.
fn shortened(context: &[u8]) -> &[u8] {
    if context.len() <= SHORT_CONTEXT_BYTES_MAX {
        return context;
    }
    let end = context.iter().take(SHORT_CONTEXT_BYTES_MAX).rposition(|&byte| byte == b'\n');
    end.and_then(|end| context.get(..=end)).unwrap_or_default()
}

/// Whether a context should be sent: it is neither empty nor too long.
pub fn is_sendable(context: &[u8]) -> bool {
    (1..=CONTEXT_BYTES_MAX).contains(&context.len())
}

/// Truncates an oversized trace context to one byte more than the limit. This bounds its memory, while
/// validation still rejects it as too long.
pub fn truncate_oversized(context: &[u8]) -> &[u8] {
    context.get(..=CONTEXT_BYTES_MAX).unwrap_or(context)
}

/// Encodes a message and its context as one payload. The caller must have checked the lengths of context and
/// topic.
pub fn envelope(context: &[u8], topic: &str, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + context.len() + topic.len() + payload.len());
    out.u16(u16::try_from(context.len()).unwrap_or(0));
    out.put(context);
    out.topic(topic);
    out.put(payload);
    out
}

/// Bytes by which a traced request grows when it is retried as a reliable message, which adds a kind, a
/// number and a topic.
const RETRY_OVERHEAD_BYTES: usize = 11 + CONTEXT_TOPIC.len();

/// Encodes a direct message and its trace context as one payload, using the [`shortened`] context if
/// necessary. Returns `None` if the result would exceed `bytes_max`, or if the topic or context is invalid.
/// The caller then sends the message without a context, so that tracing never changes the outcome of a call.
pub fn wrap(context: &[u8], topic: &str, payload: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let is_topic_valid = (1..=TOPIC_BYTES_MAX).contains(&topic.len());
    let fits =
        |context: &[u8]| 4 + context.len() + topic.len() + payload.len() + RETRY_OVERHEAD_BYTES <= bytes_max;
    let context = if fits(context) { context } else { shortened(context) };
    (fits(context) && is_sendable(context) && is_topic_valid).then(|| envelope(context, topic, payload))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hearsay_base::time::Mono;
    use hearsay_proto::member::MemberId;

    use super::*;
    use crate::chunk::{Chunk, ChunkName, Seal, read, topic_hash};
    use crate::log::LocalLog;
    use crate::subscriptions::Subscriptions;

    struct Plain;

    impl Seal for Plain {
        fn seal(&self, _: &ChunkName, _: &mut Vec<u8>) {}
        fn open<'a>(&self, _: &ChunkName, sealed: &'a [u8], _: &'a mut Vec<u8>) -> Option<&'a [u8]> {
            Some(sealed)
        }
    }

    /// The first byte of each delivered payload, with its context.
    #[derive(Default)]
    struct Received(Vec<(u8, Vec<u8>)>);

    impl crate::Sink for Received {
        fn message(&mut self, from: &str, topic: &str, payload: &[u8]) {
            self.traced(from, topic, payload, &[]);
        }
        fn traced(&mut self, _: &str, _: &str, payload: &[u8], context: &[u8]) {
            self.0.push((payload[0], context.to_vec()));
        }
    }

    fn deliver(chunk: &Chunk, since: u64) -> Vec<(u8, Vec<u8>)> {
        let (mut topics, mut received, mut space) =
            (Subscriptions::default(), Received::default(), Vec::new());
        topics.add("a").unwrap();
        let (from, messages) = read(&chunk.name, &chunk.sealed, &Plain, &mut space).unwrap().unwrap();
        topics.deliver((from, &messages), since, &mut received);
        received.0
    }

    fn close(log: &mut LocalLog) -> Option<Arc<Chunk>> {
        log.close(MemberId(1), Mono(0), &Plain, usize::MAX)
    }

    #[test]
    fn context_applies_only_to_the_next_message() {
        let mut log = LocalLog::default();
        log.add("m", "other", &[0], b"zero");
        log.add("m", "a", &[1], b"");
        let (number, _) = log.add("m", "a", &[2], b"two");
        log.add("m", "a", &[3], &[b'x'; CONTEXT_BYTES_MAX + 1]);
        let chunk = close(&mut log).unwrap();
        assert_eq!(chunk.topics, [topic_hash("other"), topic_hash("a")], "the context topic is not listed");
        assert_eq!(deliver(&chunk, 0), [(1, vec![]), (2, b"two".to_vec()), (3, vec![])]);
        assert_eq!(deliver(&chunk, number), [(2, b"two".to_vec()), (3, vec![])]);
    }

    fn with_baggage(bytes: usize) -> Vec<u8> {
        format!("traceparent:1\nbaggage:{}\n", "x".repeat(bytes)).into_bytes()
    }

    #[test]
    fn long_context_is_delivered_in_full() {
        let (mut log, long) = (LocalLog::default(), with_baggage(8_192));
        let one_line = [&[b'x'; 2_000][..], b"\n"].concat();
        for (n, context) in [(0, &long[..]), (1, b"traceparent:1\n"), (2, &one_line), (3, b"")] {
            log.add("m", "a", &[n], context);
        }
        let chunk = close(&mut log).unwrap();
        let whole = [(0, long), (1, b"traceparent:1\n".to_vec()), (2, one_line), (3, vec![])];
        assert_eq!(deliver(&chunk, 0), whole);
    }

    #[test]
    fn wrap_drops_the_baggage_if_the_envelope_would_be_too_large() {
        let long = with_baggage(8_192);
        assert_eq!(wrap(&long, "t", b"p", 10_000), Some(envelope(&long, "t", b"p")));
        assert_eq!(wrap(&long, "t", b"p", 4_096), Some(envelope(b"traceparent:1\n", "t", b"p")));
    }

    #[test]
    fn context_and_its_message_stay_in_one_chunk() {
        for bytes in (64 << 10) - 80..64 << 10 {
            let (mut log, mut chunks) = (LocalLog::default(), Vec::new());
            for (n, length) in [(0, bytes), (1, 1), (2, 1)] {
                if log.add("m", "a", &vec![n; length], &[n; 8]).1 {
                    chunks.extend(close(&mut log));
                }
            }
            chunks.extend(close(&mut log));
            let received: Vec<_> = chunks.iter().flat_map(|chunk| deliver(chunk, 0)).collect();
            assert_eq!(received, [0, 1, 2].map(|n| (n, vec![n; 8])));
        }
    }

    #[test]
    fn wrap_returns_none_if_any_limit_is_exceeded() {
        assert_eq!(wrap(b"c", "t", b"p", 100).unwrap(), b"\x01\0c\x01\0tp");
        assert!(wrap(b"c", "t", &[0; 66], 100).is_some());
        assert_eq!(wrap(b"c", "t", &[0; 67], 100), None, "a retry would exceed the limit");
        assert_eq!(wrap(b"", "t", b"p", 100), None);
        assert_eq!(wrap(&[b'c'; CONTEXT_BYTES_MAX + 1], "t", b"p", 100_000), None);
        assert_eq!(wrap(b"c", &"t".repeat(257), b"p", 10_000), None);
    }
}
