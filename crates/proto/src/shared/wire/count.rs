//! Counts the messages in datagrams and frames by kind, and names the kinds for metrics.

use hearsay_base::codec::Layout;

use super::datagram::Framing;
use super::message::{HEADER_BYTES, Message};
use crate::shared::metrics::KINDS;

/// The name of a message kind in metrics, or `None` if the kind is unknown.
pub fn kind_name(kind: usize) -> Option<&'static str> {
    let name = Message::label(u8::try_from(kind).ok()?);
    (!name.is_empty()).then_some(name)
}

/// Adds the messages of an unencrypted datagram or frame to `counts`, by kind. Kinds beyond the end of
/// `counts` count as kind 0.
pub fn count_kinds(plain: &[u8], framing: Framing, counts: &mut [u64; KINDS]) {
    let mut rest = plain.get(HEADER_BYTES..).unwrap_or_default();
    while let Some((&kind, after)) = rest.split_first() {
        let bytes = match (framing, after) {
            (Framing::Datagram, [a, b, ..]) => usize::from(u16::from_le_bytes([*a, *b])),
            (Framing::Frame, [a, b, c, d, ..]) => u32::from_le_bytes([*a, *b, *c, *d]) as usize,
            _ => return,
        };
        let at = if usize::from(kind) < KINDS { usize::from(kind) } else { 0 };
        if let Some(count) = counts.get_mut(at) {
            *count += 1;
        }
        rest = rest.get(framing.head_bytes().saturating_add(bytes)..).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Header, Message, begin, encode_message};
    use super::*;
    use crate::shared::member::MemberId;

    #[test]
    fn count_kinds_counts_each_message_once() {
        for framing in [Framing::Datagram, Framing::Frame] {
            let mut plain = Vec::new();
            begin(&Header::new(1, MemberId(1)), &mut plain);
            for seq in 0..3 {
                assert!(encode_message(&Message::Ping { seq, origin: None }, &mut plain, framing));
            }
            assert!(encode_message(&Message::Receipt { seq: 1 }, &mut plain, framing));
            plain.extend([255; 2]);
            let mut counts = [0; KINDS];
            count_kinds(&plain, framing, &mut counts);
            assert_eq!((counts[3], counts[5], counts.iter().sum::<u64>()), (3, 1, 4));
        }
    }

    #[test]
    fn every_kind_has_a_unique_name_and_its_own_counter() {
        let names: Vec<_> = (0..KINDS).filter_map(kind_name).collect();
        let distinct: std::collections::BTreeSet<_> = names.iter().collect();
        assert_eq!(names.len(), distinct.len());
        assert!(names.len() >= 25);
        assert_eq!((KINDS..256).find_map(kind_name), None, "every kind has its own counter");
    }
}
