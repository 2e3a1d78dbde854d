use super::*;

const KEY: [u8; 32] = [7; 32];
const OTHER: [u8; 32] = [8; 32];

/// Builds an unsealed datagram for the cluster `x`.
fn plain(sender: u64, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![1, 0];
    bytes.extend_from_slice(&wire::label_hash("x").to_le_bytes());
    bytes.extend_from_slice(&sender.to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

fn sealer(label: &str, keys: &[[u8; 32]]) -> Sealer {
    Sealer::new(label, keys, 5, 100).unwrap()
}

fn sealed(by: &Sealer, plain: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    by.seal(plain, &mut out).unwrap();
    out
}

fn opened(by: &Sealer, sealed: &[u8]) -> Result<Vec<u8>, DropCause> {
    by.open(&mut sealed.to_vec()).map(<[u8]>::to_vec)
}

#[test]
fn datagrams_round_trip_with_the_stated_overhead() {
    for keys in [&[][..], &[KEY], &[KEY, OTHER]] {
        for body in [0, 1, 63, 64, 1_376] {
            let message = plain(9, &vec![0x5a; body]);
            let (a, b) = (sealer("x", keys), sealer("x", keys));
            let wire = sealed(&a, &message);
            assert_eq!(wire.len(), message.len() + a.overhead());
            assert_eq!(a.overhead(), if keys.is_empty() { 8 } else { 24 });
            assert_eq!(opened(&b, &wire), Ok(message.clone()));
            assert_eq!(&wire[..HEADER_BYTES], &message[..HEADER_BYTES]);
            if !keys.is_empty() && body > 16 {
                assert!(!wire.windows(16).any(|w| w == [0x5a; 16]), "the body is not readable");
            }
        }
    }
}

#[test]
fn open_detects_every_flipped_bit() {
    for keys in [&[][..], &[KEY]] {
        let (a, b) = (sealer("x", keys), sealer("x", keys));
        let wire = sealed(&a, &plain(9, b"body"));
        for bit in 0..wire.len() * 8 {
            let mut bad = wire.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let cause = match bit {
                16..32 => DropCause::Label,
                _ if is_bound_to_receiver(&bad) && !keys.is_empty() => DropCause::Replay,
                _ => DropCause::Unauthentic,
            };
            assert_eq!(opened(&b, &bad), Err(cause), "bit {bit}");
        }
        assert!(opened(&b, &wire).is_ok());
    }
}

#[test]
fn open_rejects_truncated_and_extended_datagrams() {
    for keys in [&[][..], &[KEY]] {
        let (a, b) = (sealer("x", keys), sealer("x", keys));
        let wire = sealed(&a, &plain(9, b"a longer body"));
        for length in 0..wire.len() {
            let cause =
                if length < HEADER_BYTES + a.overhead() { DropCause::Size } else { DropCause::Unauthentic };
            assert_eq!(opened(&b, &wire[..length]), Err(cause), "{length} bytes");
        }
        let longer = [&wire[..], &[0]].concat();
        assert_eq!(opened(&b, &longer), Err(DropCause::Unauthentic));
    }
}

#[test]
fn open_rejects_a_wrong_key_a_wrong_label_and_a_missing_key() {
    let message = plain(9, &[5; 64]);
    let wire = sealed(&sealer("x", &[KEY]), &message);
    assert_eq!(opened(&sealer("x", &[OTHER]), &wire), Err(DropCause::Unauthentic));
    assert_eq!(opened(&sealer("y", &[KEY]), &wire), Err(DropCause::Label));
    assert_eq!(opened(&sealer("x", &[]), &wire), Err(DropCause::Unauthentic));
    let open_wire = sealed(&sealer("x", &[]), &message);
    assert_eq!(opened(&sealer("x", &[KEY]), &open_wire), Err(DropCause::Unauthentic));
    assert_eq!(opened(&sealer("y", &[]), &open_wire), Err(DropCause::Label));
}

#[test]
fn open_rejects_another_label_with_the_same_header_hash() {
    for keys in [&[][..], &[KEY]] {
        let mut wire = sealed(&sealer("y", keys), &plain(9, b"body"));
        wire[2..4].copy_from_slice(&wire::label_hash("x").to_le_bytes());
        assert_eq!(opened(&sealer("x", keys), &wire), Err(DropCause::Unauthentic));
    }
}

#[test]
fn open_rejects_replays_but_accepts_reordering_within_the_window() {
    let (a, b) = (sealer("x", &[KEY]), sealer("x", &[KEY]));
    let wires: Vec<_> = (0..1_100u32).map(|i| sealed(&a, &plain(9, &i.to_le_bytes()))).collect();
    assert!(opened(&b, &wires[1_099]).is_ok());
    assert!(opened(&b, &wires[76]).is_ok(), "1,023 behind the largest");
    assert_eq!(opened(&b, &wires[75]), Err(DropCause::Replay), "1,024 behind it");
    for i in [1_099, 76] {
        assert_eq!(opened(&b, &wires[i]), Err(DropCause::Replay));
    }
    assert!(opened(&b, &wires[500]).is_ok());
    let mut forged = wires[600].clone();
    *forged.last_mut().unwrap() ^= 1;
    assert_eq!(opened(&b, &forged), Err(DropCause::Unauthentic));
    assert!(opened(&b, &wires[600]).is_ok(), "a forgery does not use up the counter");
}

#[test]
fn a_bound_datagram_opens_only_at_its_receiver() {
    let [a, b, c] = [1, 2, 3].map(|id| {
        let member = sealer("x", &[KEY]);
        sealed(&member, &plain(id, b""));
        member
    });
    let mut message = plain(1, b"grant");
    message[1] = HEADER_BOUND;
    let wire = sealed(&a, &[&message[..], &2u64.to_le_bytes()].concat());
    assert_eq!(wire.len(), message.len() + ENCRYPTION_OVERHEAD_BYTES, "the id is not sent");
    assert_eq!(opened(&c, &wire), Err(DropCause::Replay));
    assert_eq!(opened(&c, &[&[1, 0], &wire[2..]].concat()), Err(DropCause::Unauthentic), "without the flag");
    b.set_keys(&[OTHER, KEY]).unwrap();
    assert_eq!(opened(&b, &wire), Ok(message));
}

#[test]
fn replay_windows_are_per_sender_and_survive_a_rotation() {
    let (a, b) = (sealer("x", &[KEY]), sealer("x", &[KEY]));
    let first = sealed(&a, &plain(1, b""));
    assert!(opened(&b, &first).is_ok());
    let mut other = Sealer::new("x", &[KEY], 5, 100).unwrap();
    assert!(opened(&b, &sealed(&other, &plain(2, b""))).is_ok(), "same counter, other sender");
    b.set_keys(&[OTHER, KEY]).unwrap();
    assert_eq!(opened(&b, &first), Err(DropCause::Replay));
    other = Sealer::new("x", &[KEY], 6, 100).unwrap();
    assert!(opened(&b, &sealed(&other, &plain(1, b""))).is_ok());
}

#[test]
fn seal_never_reuses_a_nonce_across_keys_and_ids() {
    let a = sealer("x", &[KEY]);
    let mut seen = std::collections::BTreeSet::new();
    for id in [1, 2, 1, 1, 3] {
        for keys in [[KEY], [OTHER], [KEY]] {
            a.set_keys(&keys).unwrap();
            let wire = sealed(&a, &plain(id, b""));
            assert!(seen.insert(u64::from_le_bytes(wire[12..20].try_into().unwrap())));
        }
    }
    let exhausted = Sealer::new("x", &[KEY], u64::MAX, 100).unwrap();
    assert_eq!(exhausted.seal(&plain(1, b""), &mut Vec::new()), Err(Unsealable));
}

#[test]
fn seal_and_open_reject_sender_id_zero() {
    let a = sealer("x", &[KEY]);
    assert_eq!(a.seal(&plain(0, b""), &mut Vec::new()), Err(Unsealable));
    let mut wire = sealed(&a, &plain(1, b""));
    wire[4] = 0;
    assert_eq!(opened(&a, &wire), Err(DropCause::Unauthentic));
    assert_eq!(a.seal(b"short", &mut Vec::new()), Err(Unsealable));
}

#[test]
fn a_rotation_in_three_rounds_drops_no_datagram() {
    let rounds = [&[KEY][..], &[KEY, OTHER], &[OTHER, KEY], &[OTHER]];
    let (a, b) = (sealer("x", rounds[0]), sealer("x", rounds[0]));
    let both = || {
        for (from, to, id) in [(&a, &b, 1), (&b, &a, 2)] {
            assert!(opened(to, &sealed(from, &plain(id, b"m"))).is_ok());
        }
    };
    for round in rounds {
        a.set_keys(round).unwrap();
        both();
        b.set_keys(round).unwrap();
        both();
    }
    assert!(opened(&b, &sealed(&sealer("x", &[KEY]), &plain(3, b""))).is_err(), "the old key is gone");
}

#[test]
fn invalid_key_rings_are_rejected() {
    let refused = |keys: &[[u8; 32]]| Sealer::new("x", keys, 0, 1).err().map(|e| e.code());
    assert_eq!(refused(&[[0; 32]]), Some("ERR_HEARSAY_KEYS"));
    assert_eq!(refused(&[KEY; 17]), Some("ERR_HEARSAY_KEYS"));
    assert!(sealer("x", &[]).set_keys(&[KEY]).is_err());
    assert!(sealer("x", &[KEY]).set_keys(&[]).is_err());
}

#[test]
fn the_sender_cache_is_bounded_and_keeps_active_senders() {
    let b = Sealer::new("x", &[KEY], 0, 10).unwrap();
    let a = sealer("x", &[KEY]);
    let first = sealed(&a, &plain(1, b""));
    assert!(opened(&b, &first).is_ok());
    for id in 2..1_000 {
        assert!(opened(&b, &sealed(&a, &plain(id, b""))).is_ok());
        assert!(opened(&b, &sealed(&a, &plain(1, b""))).is_ok());
        let peers = &lock(b.ring.as_ref().unwrap()).peers;
        assert!(peers.young.len() + peers.old.len() <= 10);
    }
    assert_eq!(opened(&b, &first), Err(DropCause::Replay), "its window was kept");
    let outsider = sealer("x", &[OTHER]);
    for id in 5_000..6_000 {
        assert!(opened(&b, &sealed(&outsider, &plain(id, b""))).is_err());
    }
    assert_eq!(opened(&b, &first), Err(DropCause::Replay), "unauthenticated senders evict no entry");
}

/// Seals a frame and strips its length prefix.
fn frame(by: &Sealer, with: &mut FrameSealer, plain: &[u8]) -> Vec<u8> {
    let bytes = by.seal_frame(with, plain).unwrap();
    let length = u32::from_le_bytes(bytes[..4].try_into().unwrap()) as usize;
    assert_eq!(length, bytes.len() - 4);
    assert_eq!(length, plain.len() + by.frame_overhead());
    bytes[4..].to_vec()
}

fn reply(by: &Sealer, offer: &[u8], me: u64) -> Result<(Session, Vec<u8>), DropCause> {
    let (preamble, rest) = offer.split_first_chunk().unwrap();
    by.reply(&Preamble::decode(preamble).ok_or(DropCause::Unauthentic)?, rest.try_into().unwrap(), me)
}

/// Runs a handshake between opener 1 and acceptor 2, and returns their sessions.
fn sessions(opener: &Sealer, acceptor: &Sealer) -> (Session, Session) {
    let (offer, bytes) = opener.offer(Purpose::Gossip, (1, 7), 2).unwrap();
    let (accepted, answer) = reply(acceptor, &bytes, 2).unwrap();
    (offer.finish(answer[..].try_into().unwrap()).unwrap(), accepted)
}

#[test]
fn frames_round_trip_under_a_secondary_key_of_the_acceptor() {
    let (a, b) = (sealer("x", &[KEY]), sealer("x", &[OTHER, KEY]));
    let (mut one, mut two) = sessions(&a, &b);
    assert_eq!((one.opener.id, two.opener.id), (2, 1));
    for size in [0, 1, 70_000] {
        let text = plain(1, &vec![3; size]);
        let mut wire = frame(&a, &mut one.sealer, &text);
        b.open_frame(&mut two.opener, &mut wire).unwrap();
        assert_eq!(wire, text);
        let text = plain(2, &vec![4; size]);
        let mut wire = frame(&b, &mut two.sealer, &text);
        a.open_frame(&mut one.opener, &mut wire).unwrap();
        assert_eq!(wire, text);
    }
    assert!(a.seal_frame(&mut one.sealer, &plain(2, b"")).is_err(), "one stream, one sender");
}

#[test]
fn open_frame_rejects_replayed_skipped_reflected_and_corrupt_frames() {
    let (a, b) = (sealer("x", &[KEY]), sealer("x", &[KEY]));
    let (mut one, Session { opener: mut into, .. }) = sessions(&a, &b);
    let wires: Vec<_> = (0..3u8).map(|i| frame(&a, &mut one.sealer, &plain(1, &[i]))).collect();
    assert_eq!(a.open_frame(&mut one.opener, &mut wires[0].clone()), Err(DropCause::Unauthentic));
    assert_eq!(
        b.open_frame(&mut sessions(&a, &b).1.opener, &mut wires[0].clone()),
        Err(DropCause::Unauthentic)
    );
    assert_eq!(b.open_frame(&mut into, &mut wires[1].clone()), Err(DropCause::Unauthentic));
    b.open_frame(&mut into, &mut wires[0].clone()).unwrap();
    for bad in [&wires[0], &wires[2]] {
        assert_eq!(b.open_frame(&mut into, &mut bad.clone()), Err(DropCause::Unauthentic));
    }
    for byte in 0..wires[1].len() {
        let mut bad = wires[1].clone();
        bad[byte] ^= 0x80;
        assert_eq!(b.open_frame(&mut into, &mut bad), Err(DropCause::Unauthentic));
    }
    assert_eq!(b.open_frame(&mut into, &mut wires[1][..27].to_vec()), Err(DropCause::Size));
    b.open_frame(&mut into, &mut wires[1].clone()).unwrap();
}

#[test]
fn an_offer_is_accepted_once_and_only_by_its_receiver() {
    let (a, b) = (sealer("x", &[KEY]), sealer("x", &[KEY]));
    let (_, offer) = a.offer(Purpose::Messages, (1, 7), 2).unwrap();
    assert_eq!(reply(&sealer("x", &[KEY]), &offer, 3).err(), Some(DropCause::Replay), "another process");
    assert!(reply(&b, &offer, 2).is_ok());
    assert_eq!(reply(&b, &offer, 2).err(), Some(DropCause::Replay));
    b.set_keys(&[OTHER, KEY]).unwrap();
    assert_eq!(reply(&b, &offer, 2).err(), Some(DropCause::Replay), "after a rotation");
    for (purpose, is_accepted) in [(Purpose::Gossip, true), (Purpose::Messages, false)] {
        let (_, to_anyone) = a.offer(purpose, (1, 7), 0).unwrap();
        assert_eq!(reply(&b, &to_anyone, 2).is_ok(), is_accepted);
    }
}

#[test]
fn session_keys_depend_on_the_randomness_of_the_acceptor() {
    let a = sealer("x", &[KEY]);
    let (offer, bytes) = a.offer(Purpose::Gossip, (1, 7), 2).unwrap();
    let (_, answer) = reply(&sealer("x", &[KEY]), &bytes, 2).unwrap();
    let mut wire =
        frame(&a, &mut offer.finish(answer[..].try_into().unwrap()).unwrap().sealer, &plain(1, b"pay"));
    // An attacker who obtains the key later can reuse the acceptor's ID with an empty replay window.
    let again = sealer("x", &[KEY]);
    let (mut session, _) = reply(&again, &bytes, 2).unwrap();
    assert_eq!(again.open_frame(&mut session.opener, &mut wire), Err(DropCause::Unauthentic));
    let (other_offer, _) = a.offer(Purpose::Gossip, (1, 7), 2).unwrap();
    assert!(other_offer.finish(answer[..].try_into().unwrap()).is_err(), "a recorded reply");
}

#[test]
fn every_byte_of_a_handshake_is_authenticated() {
    let (a, b) = (sealer("x", &[KEY]), sealer("x", &[KEY]));
    let (_, offer) = a.offer(Purpose::Gossip, (1, 7), 2).unwrap();
    for bit in 0..offer.len() * 8 {
        let mut bad = offer.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(reply(&b, &bad, 2).is_err(), "bit {bit}");
    }
    for kind in (0..=255).filter(|kind| *kind != offer[0]) {
        assert!(reply(&b, &[&[kind], &offer[1..]].concat(), 2).is_err(), "kind {kind}");
    }
    for outsider in [sealer("x", &[OTHER]), sealer("y", &[KEY]), sealer("x", &[])] {
        assert!(reply(&outsider, &offer, 2).is_err());
    }
    assert!(reply(&b, &offer, 2).is_ok(), "a forgery does not use up the counter");
    for byte in 0..REPLY_BYTES {
        let (offer, bytes) = a.offer(Purpose::Gossip, (1, 7), 2).unwrap();
        let (_, mut answer) = reply(&b, &bytes, 2).unwrap();
        answer[byte] ^= 0x80;
        assert!(offer.finish(answer[..].try_into().unwrap()).is_err(), "byte {byte}");
    }
}

#[test]
fn a_stream_stays_closed_when_its_removed_key_is_reinstalled() {
    let (a, b) = (sealer("x", &[KEY]), sealer("x", &[KEY]));
    let (mut one, mut two) = sessions(&a, &b);
    let keys = StreamKeys::new(&two.sealer, Some(&two.opener));
    b.set_keys(&[KEY, OTHER, KEY]).unwrap();
    assert!(!keys.is_outdated());
    b.set_keys(&[OTHER, KEY]).unwrap();
    assert!(keys.is_outdated() && !keys.is_removed());
    b.open_frame(&mut two.opener, &mut frame(&a, &mut one.sealer, &plain(1, b""))).unwrap();
    let wire = frame(&a, &mut one.sealer, &plain(1, b""));
    for ring in [&[OTHER][..], &[KEY, OTHER]] {
        b.set_keys(ring).unwrap();
        assert!(keys.is_removed());
        assert_eq!(b.open_frame(&mut two.opener, &mut wire.clone()), Err(DropCause::Unauthentic));
        assert!(b.seal_frame(&mut two.sealer, &plain(2, b"")).is_err());
    }
}

#[test]
fn only_members_without_keys_use_the_salted_handshake() {
    let (keyless, keyed) = (sealer("x", &[]), sealer("x", &[KEY]));
    assert!(keyed.begin_salted(Purpose::Messages, (1, 7), [1; 16]).is_err());
    let (mut out, mut bytes) = keyless.begin_salted(Purpose::Messages, (1, 7), [1; 16]).unwrap();
    let (preamble, wire) = (Preamble::decode(&bytes).unwrap(), frame(&keyless, &mut out, &plain(1, b"hi")));
    let rejection = |by: &Sealer| by.open_salted(&preamble, &mut wire.clone()).err();
    assert_eq!(rejection(&keyless), None);
    assert_eq!(rejection(&keyed), Some(DropCause::Unauthentic));
    assert_eq!(rejection(&sealer("y", &[])), Some(DropCause::Label));
    bytes[1] = 1;
    assert_eq!(Preamble::decode(&bytes), None, "a salted preamble that announces keys");
}
