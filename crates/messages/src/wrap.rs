//! Decides whether a message to one member travels with its trace context (`O2`).

use crate::context::{CONTEXT_TOPIC, envelope, is_sendable};
use crate::subscriptions::check_topic;

/// Bytes that mail adds to an envelope when it repeats a request: use, number and topic.
const MAIL_BYTES: usize = 11 + CONTEXT_TOPIC.len();

/// The envelope for a message to one member. `None` if it would exceed `bytes_max` or hide an invalid topic, so that a context never changes
/// the outcome of a call.
pub fn wrap(context: &[u8], topic: &str, payload: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let fits = 4 + context.len() + topic.len() + payload.len() + MAIL_BYTES <= bytes_max;
    (fits && is_sendable(context) && check_topic(topic).is_ok()).then(|| envelope(context, topic, payload))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::CONTEXT_BYTES_MAX;

    #[test]
    fn a_message_is_wrapped_only_within_all_limits() {
        assert_eq!(wrap(b"c", "t", b"p", 100).unwrap(), b"\x01\0c\x01\0tp");
        assert!(wrap(b"c", "t", &[0; 66], 100).is_some());
        assert_eq!(wrap(b"c", "t", &[0; 67], 100), None, "mail could not repeat it");
        assert_eq!(wrap(b"", "t", b"p", 100), None);
        assert_eq!(wrap(&[b'c'; CONTEXT_BYTES_MAX + 1], "t", b"p", 10_000), None);
        assert_eq!(wrap(b"c", &"t".repeat(257), b"p", 10_000), None);
    }
}
