//! Encrypted names: AES-SIV (RFC 5297), written in Base64 for URLs. Pure.
//!
//! A name always has the same ciphertext, so that a path can be looked up without a listing.

use aes_siv::KeyInit as _;
use aes_siv::siv::Aes256Siv;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

/// Most bytes of a name whose ciphertext fits into 255 bytes.
pub(super) const LONGEST_NAME: usize = 175;

/// Bytes that encryption adds to a name before it is written in Base64.
const TAG: u64 = 16;

/// The key for names.
pub(super) struct NameCipher(pub(super) [u8; 64]);

impl NameCipher {
    pub(super) fn encrypt(&self, name: &str) -> String {
        // One empty header makes it the same as Tink's deterministic AEAD without associated data.
        let sealed = Aes256Siv::new(&self.0.into()).encrypt([b""], name.as_bytes());
        BASE64_URL_SAFE_NO_PAD.encode(sealed.expect("one header is within the limit"))
    }

    /// Returns `None` for a name that was not encrypted with this key.
    pub(super) fn decrypt(&self, stored: &str) -> Option<String> {
        let sealed = BASE64_URL_SAFE_NO_PAD.decode(stored).ok()?;
        let name = Aes256Siv::new(&self.0.into())
            .decrypt([b""], &sealed)
            .ok()?;
        String::from_utf8(name).ok()
    }

    /// Returns the length of a text whose encrypted form has `stored` bytes.
    pub(super) const fn plain_len(stored: u64) -> u64 {
        (stored * 3 / 4).saturating_sub(TAG)
    }
}

millpond_proto::debug_fields!(NameCipher {});
