//! `Noise_NNpsk0_25519_ChaChaPoly_SHA256` (Noise Protocol Framework, revision 34) over the primitives of
//! `ring`.
//!
//! ```text
//! -> psk, e
//! <- e, ee
//! ```
//! The `snow` crate has no X25519 from `ring` and would add a second cryptography library to the binary. The
//! tests run both roles against it.

use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::rand::SystemRandom;
use ring::{digest, hmac};

use super::cipher::{Cipher, TAG_BYTES};

const PROTOCOL: &[u8] = b"Noise_NNpsk0_25519_ChaChaPoly_SHA256";
const PUBLIC_KEY_BYTES: usize = 32;
/// Bytes of either handshake message, without its payload.
pub(super) const MESSAGE_BYTES: usize = PUBLIC_KEY_BYTES + TAG_BYTES;

type Hash = [u8; 32];

/// The ciphers that result from a completed handshake.
pub(super) struct Transport {
    pub(super) send: Cipher,
    pub(super) receive: Cipher,
}

/// The initiator, after it has written the first message.
pub(super) struct Initiator {
    state: SymmetricState,
    ephemeral: EphemeralPrivateKey,
}

/// The responder, after it has authenticated the first message.
pub(super) struct Responder {
    state: SymmetricState,
    remote: [u8; PUBLIC_KEY_BYTES],
}

impl Initiator {
    /// Appends the first message, which has no payload, to `out`. Returns `None` if the system RNG fails.
    pub(super) fn start(prologue: &[u8], psk: &[u8; 32], out: &mut Vec<u8>) -> Option<Initiator> {
        let mut state = SymmetricState::new(prologue, psk);
        let ephemeral = state.write_ephemeral(out)?;
        state.encrypt_and_hash(&[], out)?;
        Some(Initiator { state, ephemeral })
    }

    /// Reads the second message and returns its payload, or `None` if authentication fails.
    pub(super) fn finish(self, message: &[u8]) -> Option<(Transport, Vec<u8>)> {
        let Initiator { mut state, ephemeral } = self;
        let (remote, rest) = message.split_first_chunk()?;
        state.mix_ephemeral(remote);
        state.mix_shared_secret(ephemeral, remote)?;
        let payload = state.decrypt_and_hash(rest)?;
        let [send, receive] = state.split();
        Some((Transport { send, receive }, payload))
    }
}

impl Responder {
    /// Reads the first message. Returns `None` if authentication fails. This needs no public-key operation,
    /// so rejecting a sender without the key is cheap.
    pub(super) fn start(prologue: &[u8], psk: &[u8; 32], message: &[u8; MESSAGE_BYTES]) -> Option<Responder> {
        let mut state = SymmetricState::new(prologue, psk);
        let (remote, rest) = message.split_first_chunk()?;
        state.mix_ephemeral(remote);
        state.decrypt_and_hash(rest)?;
        Some(Responder { state, remote: *remote })
    }

    /// Appends the second message to `out`. Returns `None` if the system RNG fails or the initiator's public
    /// key has low order.
    pub(super) fn finish(self, payload: &[u8], out: &mut Vec<u8>) -> Option<Transport> {
        let Responder { mut state, remote } = self;
        let ephemeral = state.write_ephemeral(out)?;
        state.mix_shared_secret(ephemeral, &remote)?;
        state.encrypt_and_hash(payload, out)?;
        let [receive, send] = state.split();
        Some(Transport { send, receive })
    }
}

/// The `SymmetricState` of the Noise specification. It needs no nonce, because in this handshake pattern each
/// key encrypts only one payload.
struct SymmetricState {
    chaining_key: Hash,
    hash: Hash,
    key: Hash,
}

impl SymmetricState {
    /// The state after the prologue and the `psk` token.
    fn new(prologue: &[u8], psk: &[u8; 32]) -> SymmetricState {
        // The name is longer than a hash, so it is hashed rather than padded.
        let name = sha256(&[PROTOCOL]);
        let [chaining_key, to_hash, key] = hkdf(&name, psk);
        let mut state = SymmetricState { chaining_key, hash: name, key };
        state.mix_hash(prologue);
        state.mix_hash(&to_hash);
        state
    }

    fn mix_hash(&mut self, data: &[u8]) {
        self.hash = sha256(&[&self.hash, data]);
    }

    fn mix_key(&mut self, input: &[u8]) {
        [self.chaining_key, self.key] = hkdf(&self.chaining_key, input);
    }

    /// Mixes an ephemeral public key into the state (the Noise `e` token). With a pre-shared key, Noise also
    /// mixes it into the cipher key.
    fn mix_ephemeral(&mut self, public: &[u8; PUBLIC_KEY_BYTES]) {
        self.mix_hash(public);
        self.mix_key(public);
    }

    fn write_ephemeral(&mut self, out: &mut Vec<u8>) -> Option<EphemeralPrivateKey> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
        let public = private.compute_public_key().ok()?.as_ref().try_into().ok()?;
        self.mix_ephemeral(&public);
        out.extend_from_slice(&public);
        Some(private)
    }

    /// Mixes the Diffie-Hellman secret of the two ephemeral keys into the state (the Noise `ee` token).
    fn mix_shared_secret(&mut self, own: EphemeralPrivateKey, remote: &[u8; PUBLIC_KEY_BYTES]) -> Option<()> {
        agree_ephemeral(own, &UnparsedPublicKey::new(&X25519, remote), |secret| self.mix_key(secret)).ok()
    }

    fn encrypt_and_hash(&mut self, payload: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let mut text = payload.to_vec();
        let tag = Cipher::noise(&self.key).encrypt(0, &self.hash, &mut text)?;
        text.extend_from_slice(&tag);
        self.mix_hash(&text);
        out.extend_from_slice(&text);
        Some(())
    }

    fn decrypt_and_hash(&mut self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (text, tag) = sealed.split_last_chunk()?;
        let mut payload = text.to_vec();
        let is_authentic = Cipher::noise(&self.key).decrypt(0, &self.hash, &mut payload, tag);
        self.mix_hash(sealed);
        is_authentic.then_some(payload)
    }

    /// Returns the initiator's and the responder's sending cipher.
    fn split(self) -> [Cipher; 2] {
        hkdf(&self.chaining_key, &[]).map(|key| Cipher::noise(&key))
    }
}

fn sha256(parts: &[&[u8]]) -> Hash {
    let mut context = digest::Context::new(&digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    let mut hash = [0; 32];
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

/// HKDF (RFC 5869) with the chaining key as salt and no info.
fn hkdf<const N: usize>(chaining_key: &Hash, input: &[u8]) -> [Hash; N] {
    let extracted = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, chaining_key), input);
    let key = hmac::Key::new(hmac::HMAC_SHA256, extracted.as_ref());
    let mut outputs = [[0; 32]; N];
    let mut previous: &[u8] = &[];
    for (output, number) in outputs.iter_mut().zip(1u8..) {
        let mut context = hmac::Context::with_key(&key);
        context.update(previous);
        context.update(&[number]);
        output.copy_from_slice(context.sign().as_ref());
        previous = output;
    }
    outputs
}

#[cfg(test)]
mod tests {
    use super::*;

    const PSK: [u8; 32] = [7; 32];

    fn reference(prologue: &[u8]) -> snow::Builder<'_> {
        let name = "Noise_NNpsk0_25519_ChaChaPoly_SHA256".parse().unwrap();
        snow::Builder::new(name).prologue(prologue).unwrap().psk(0, &PSK).unwrap()
    }

    fn exchange(ours: &Transport, theirs: snow::HandshakeState) {
        let mut theirs = theirs.into_transport_mode().unwrap();
        let mut buffer = [0; 100];
        for counter in 0..3 {
            let mut text = b"from hearsay".to_vec();
            let tag = ours.send.encrypt(counter, &[], &mut text).unwrap();
            let length = theirs.read_message(&[&text[..], &tag].concat(), &mut buffer).unwrap();
            assert_eq!(&buffer[..length], b"from hearsay");
            let length = theirs.write_message(b"from snow", &mut buffer).unwrap();
            let (text, tag) = buffer[..length].split_last_chunk_mut().unwrap();
            assert!(ours.receive.decrypt(counter, &[], text, tag));
            assert_eq!(text, b"from snow");
        }
    }

    #[test]
    fn both_roles_interoperate_with_a_reference_implementation() {
        for (prologue, payload) in [(&b""[..], &b""[..]), (&[3; 62], b"an answer")] {
            let (mut message, mut buffer) = (Vec::new(), [0; 100]);
            let ours = Initiator::start(prologue, &PSK, &mut message).unwrap();
            let mut theirs = reference(prologue).build_responder().unwrap();
            assert_eq!(theirs.read_message(&message, &mut buffer), Ok(0));
            let length = theirs.write_message(payload, &mut buffer).unwrap();
            let (transport, received) = ours.finish(&buffer[..length]).unwrap();
            assert_eq!(received, payload);
            exchange(&transport, theirs);

            let mut theirs = reference(prologue).build_initiator().unwrap();
            let length = theirs.write_message(&[], &mut buffer).unwrap();
            let ours = Responder::start(prologue, &PSK, buffer[..length].try_into().unwrap()).unwrap();
            message.clear();
            let transport = ours.finish(payload, &mut message).unwrap();
            let length = theirs.read_message(&message, &mut buffer).unwrap();
            assert_eq!(&buffer[..length], payload);
            exchange(&transport, theirs);
        }
    }

    #[test]
    fn a_public_key_of_low_order_is_rejected() {
        let (mut state, mut message) = (SymmetricState::new(&[], &PSK), vec![0; PUBLIC_KEY_BYTES]);
        state.mix_ephemeral(&[0; PUBLIC_KEY_BYTES]);
        state.encrypt_and_hash(&[], &mut message).unwrap();
        let responder = Responder::start(&[], &PSK, message[..].try_into().unwrap()).unwrap();
        assert!(responder.finish(&[], &mut Vec::new()).is_none());
    }
}
