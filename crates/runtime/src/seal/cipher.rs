//! ChaCha20-Poly1305 (RFC 8439) with a counter as its nonce.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

/// Length of the authentication tag.
pub(super) const TAG_BYTES: usize = 16;

/// An AEAD cipher. It stores only the raw key: there is one cipher per peer, and `ring`'s prepared key is
/// larger and cheap to rebuild.
#[derive(Clone)]
pub(super) struct Cipher {
    key: [u8; 32],
    /// Whether the counter goes at the end of the nonce, as Noise requires, instead of at the start.
    is_noise: bool,
}

impl Cipher {
    pub(super) fn new(key: &[u8; 32]) -> Cipher {
        Cipher { key: *key, is_noise: false }
    }

    /// A cipher with the nonce format of the Noise Protocol Framework.
    pub(super) fn noise(key: &[u8; 32]) -> Cipher {
        Cipher { key: *key, is_noise: true }
    }

    /// Encrypts `text` in place and returns the tag, which also covers `aad`. A counter must never be reused
    /// with the same key. Returns `None` if `text` exceeds 256 GiB.
    pub(super) fn encrypt(&self, counter: u64, aad: &[u8], text: &mut [u8]) -> Option<[u8; TAG_BYTES]> {
        let tag = self.key()?.seal_in_place_separate_tag(self.nonce(counter), Aad::from(aad), text).ok()?;
        tag.as_ref().try_into().ok()
    }

    /// Decrypts `text` in place. If authentication fails, returns false and destroys `text`.
    pub(super) fn decrypt(&self, counter: u64, aad: &[u8], text: &mut [u8], tag: &[u8; TAG_BYTES]) -> bool {
        let (aad, tag) = (Aad::from(aad), (*tag).into());
        self.key().is_some_and(|key| {
            key.open_in_place_separate_tag(self.nonce(counter), aad, tag, text, 0..).is_ok()
        })
    }

    /// Like [`Cipher::decrypt`], but leaves `text` unchanged if authentication fails.
    pub(super) fn try_decrypt(
        &self,
        counter: u64,
        aad: &[u8],
        text: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> bool {
        let before = text.to_vec();
        let is_authentic = self.decrypt(counter, aad, text, tag);
        if !is_authentic {
            text.copy_from_slice(&before);
        }
        is_authentic
    }

    fn key(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&CHACHA20_POLY1305, &self.key).ok().map(LessSafeKey::new)
    }

    fn nonce(&self, counter: u64) -> Nonce {
        let [a, b, c, d, e, f, g, h] = counter.to_le_bytes();
        Nonce::assume_unique_for_key(if self.is_noise {
            [0, 0, 0, 0, a, b, c, d, e, f, g, h]
        } else {
            [a, b, c, d, e, f, g, h, 0, 0, 0, 0]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypt_matches_the_node_js_test_vector() {
        // Produced by Node.js's `chacha20-poly1305`, with a nonce of 7 followed by eleven zero bytes.
        let sealed = "068ef822914d0c8c8cf12008f7d88f41ff33d446 466cad35fdc99dc4bb94e8ee55a9c3fb";
        let mut text = [5; 20];
        let tag = Cipher::new(&[1; 32]).encrypt(7, b"about", &mut text).unwrap();
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        assert_eq!(format!("{} {}", hex(&text), hex(&tag)), sealed);
    }

    #[test]
    fn try_decrypt_requires_the_same_key_counter_and_aad() {
        let (cipher, other) = (Cipher::new(&[1; 32]), Cipher::new(&[2; 32]));
        let text = [5; 100];
        let mut sealed = text;
        let tag = cipher.encrypt(7, b"about", &mut sealed).unwrap();
        let before = sealed;
        for (cipher, counter, aad) in [(&other, 7, b"about"), (&cipher, 8, b"about"), (&cipher, 7, b"ABOUT")]
        {
            assert!(!cipher.try_decrypt(counter, aad, &mut sealed, &tag));
            assert_eq!(sealed, before, "a rejected text is unchanged");
        }
        assert!(cipher.try_decrypt(7, b"about", &mut sealed, &tag));
        assert_eq!(sealed, text);
    }
}
