//! The readers of streams on plain bytes, without sockets, for fuzz targets.

use hearsay_messages::{Announced, Malformed};
use hearsay_proto::member::MemberId;
use hearsay_proto::wire::{self, Header};

use crate::messages::frames::Frames;
pub use crate::messages::frames::Piece;
use crate::seal::{Handshake, Preamble, Purpose, Sealer};

const LABEL: &str = "offline";
/// The id of the member that opens the stream.
pub const OPENER: MemberId = MemberId(1);
/// The id of the member that accepts it.
pub const ACCEPTOR: MemberId = MemberId(2);
/// Longest plain frame that the readers accept, in bytes.
pub const FRAME_BYTES_MAX: usize = 1 << 16;

fn sealer(keys: &[[u8; 32]]) -> Option<Sealer> {
    Sealer::new(LABEL, keys, 0, 2).ok()
}

/// A Noise offer that [`read_stream`] accepts with the same keys. None without keys.
pub fn write_offer(keys: &[[u8; 32]]) -> Option<Vec<u8>> {
    Some(sealer(keys)?.offer(Purpose::Messages, (OPENER.0, 1), ACCEPTOR.0).ok()?.1)
}

/// A salted stream with these frame bodies, each followed by raw bytes such as its chunk. The same arguments give the same bytes.
pub fn write_stream(keys: &[[u8; 32]], frames: &[(&[u8], &[u8])]) -> Option<Vec<u8>> {
    let sealer = sealer(keys)?;
    let (mut by, preamble) = sealer.begin_salted(Purpose::Messages, (OPENER.0, 1), [1; 16], None).ok()?;
    let (mut bytes, header) = (preamble.to_vec(), Header::new(wire::label_hash(LABEL), OPENER).encode());
    sealer.append_frame(&mut by, &[&header, &hearsay_messages::hello()], &mut bytes).ok()?;
    for (body, behind) in frames {
        sealer.append_frame(&mut by, &[&header, body], &mut bytes).ok()?;
        bytes.extend_from_slice(behind);
    }
    Some(bytes)
}

/// Reads what an opener wrote: the preamble, either handshake, and then frames and chunks in reads of `read_bytes`. `each` gets those after
/// the handshake, and says whether a chunk follows a frame. Returns false if the acceptor would close the stream.
pub fn read_stream(
    keys: &[[u8; 32]],
    bytes: &[u8],
    read_bytes: usize,
    mut each: impl FnMut(Piece<'_>) -> Result<Option<Announced>, Malformed>,
) -> bool {
    let mut read = || {
        let sealer = sealer(keys)?;
        let (preamble, rest) = bytes.split_first_chunk()?;
        let preamble = Preamble::decode(preamble)?;
        let (opener, rest) = if matches!(preamble.handshake, Handshake::Noise { .. }) {
            let (offer, rest) = rest.split_first_chunk()?;
            (sealer.reply(&preamble, offer, ACCEPTOR.0).ok()?.0.opener, rest)
        } else {
            let (length, rest) = rest.split_first_chunk()?;
            let (first, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            (sealer.open_salted(&preamble, None, &mut first.to_vec()).ok()?, rest)
        };
        let mut frames = Frames::new(opener, FRAME_BYTES_MAX);
        rest.chunks(read_bytes.max(1)).try_for_each(|bytes| frames.take(&sealer, bytes, &mut each)).ok()
    };
    read().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_come_whole_wherever_the_stream_is_cut() {
        let bodies = [0, 1, 300, 5_000].map(|bytes| vec![7; bytes]);
        for keys in [&[][..], &[[3; 32]]] {
            let stream = write_stream(keys, &bodies.each_ref().map(|body| (&body[..], &[][..]))).unwrap();
            for cut in [1, 3, 4, 5, 300, stream.len()] {
                let mut came = Vec::new();
                assert!(read_stream(keys, &stream, cut, |piece| {
                    let Piece::Frame(frame) = piece else { return Err(Malformed) };
                    came.push(frame.to_vec());
                    Ok(None)
                }));
                assert_eq!(came, bodies, "pieces of {cut} bytes");
            }
        }
    }

    #[test]
    fn an_offer_is_read_only_with_its_key() {
        let offer = write_offer(&[[3; 32]]).unwrap();
        assert!(read_stream(&[[3; 32]], &offer, 1, |_| Ok(None)));
        assert!(!read_stream(&[[4; 32]], &offer, 1, |_| Ok(None)));
    }
}
