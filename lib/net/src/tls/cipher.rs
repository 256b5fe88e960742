//! The ciphers of connections, from the library that is fastest on this CPU.
//!
//! AWS-LC has wide AES instructions (VAES) only together with AVX-512, and ring only together with AVX2. On a CPU with
//! VAES and no AVX-512, such as AMD's Milan, ring takes 0.15 CPU seconds for a GB and AWS-LC 0.26.

use std::sync::Arc;

use aws_lc_rs::aead as lc;
use rustls::crypto::{CryptoProvider, aws_lc_rs as lc_provider, ring as ring_provider};

/// Length of an authentication tag in bytes.
pub(crate) const TAG_LEN: usize = 16;

/// Length of a nonce in bytes.
pub(crate) const NONCE_LEN: usize = 12;

/// Reports whether AES-GCM takes less time with ring than with AWS-LC.
pub(crate) fn ring_is_faster() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("vaes") && !is_x86_feature_detected!("avx512f");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

/// Returns the cryptography of connections, whichever provider the process has installed.
pub(super) fn provider() -> Arc<CryptoProvider> {
    // AES-128 comes first: AES-256 takes up to a quarter more CPU time, and the key exchange is no stronger than 128 bits.
    let cipher_suites = vec![
        match ring_is_faster() {
            true => ring_provider::cipher_suite::TLS13_AES_128_GCM_SHA256,
            false => lc_provider::cipher_suite::TLS13_AES_128_GCM_SHA256,
        },
        lc_provider::cipher_suite::TLS13_AES_256_GCM_SHA384,
        lc_provider::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    Arc::new(CryptoProvider {
        cipher_suites,
        ..lc_provider::default_provider()
    })
}

/// A key that seals and opens records. Each function returns `None` if it fails.
pub(crate) enum AeadKey {
    AwsLc(lc::LessSafeKey),
    /// Works only in place, so each byte that it seals is copied once more.
    Ring(Box<ring::aead::LessSafeKey>),
}

impl AeadKey {
    /// Returns a key of AWS-LC.
    pub(crate) fn of_aws_lc(algorithm: &'static lc::Algorithm, key: &[u8]) -> Option<Self> {
        let key = lc::UnboundKey::new(algorithm, key).ok()?;
        Some(Self::AwsLc(lc::LessSafeKey::new(key)))
    }

    /// Returns a key of ring.
    pub(crate) fn of_ring(algorithm: &'static ring::aead::Algorithm, key: &[u8]) -> Option<Self> {
        let key = ring::aead::UnboundKey::new(algorithm, key).ok()?;
        Some(Self::Ring(Box::new(ring::aead::LessSafeKey::new(key))))
    }

    /// Returns a key for AES-256-GCM, of the faster library.
    pub(crate) fn of_aes_256(key: &[u8; 32]) -> Self {
        let key = match ring_is_faster() {
            true => Self::of_ring(&ring::aead::AES_256_GCM, key),
            false => Self::of_aws_lc(&lc::AES_256_GCM, key),
        };
        key.expect("AES-256 takes any 32 bytes")
    }

    /// Seals `text` where it is, and returns the tag.
    pub(crate) fn seal_apart(
        &self,
        (nonce, aad): ([u8; NONCE_LEN], &[u8]),
        text: &mut [u8],
    ) -> Option<[u8; TAG_LEN]> {
        match self {
            Self::AwsLc(key) => {
                let (nonce, aad) = (lc::Nonce::assume_unique_for_key(nonce), lc::Aad::from(aad));
                let tag = key.seal_in_place_separate_tag(nonce, aad, text).ok()?;
                tag.as_ref().try_into().ok()
            }
            Self::Ring(key) => {
                let nonce = ring::aead::Nonce::assume_unique_for_key(nonce);
                let tag = key.seal_in_place_separate_tag(nonce, ring::aead::Aad::from(aad), text);
                tag.ok()?.as_ref().try_into().ok()
            }
        }
    }

    /// Opens `sealed`, whose tag is `tag`, where it is.
    pub(crate) fn open_apart(
        &self,
        nonce: [u8; NONCE_LEN],
        tag: [u8; TAG_LEN],
        sealed: &mut [u8],
    ) -> Option<()> {
        match self {
            Self::AwsLc(key) => {
                let nonce = lc::Nonce::assume_unique_for_key(nonce);
                key.open_in_place_separate_tag(nonce, lc::Aad::empty(), &tag, sealed)
                    .ok()?;
            }
            Self::Ring(key) => {
                let nonce = ring::aead::Nonce::assume_unique_for_key(nonce);
                let aad = ring::aead::Aad::empty();
                key.open_in_place_separate_tag(nonce, aad, tag.into(), sealed, 0..)
                    .ok()?;
            }
        }
        Some(())
    }

    /// Seals `data` and the byte `last` behind them into `out`, which has room for exactly these and the tag.
    pub(crate) fn seal(
        &self,
        (nonce, aad): ([u8; NONCE_LEN], &[u8]),
        (data, last): (&[u8], u8),
        out: &mut [u8],
    ) -> Option<()> {
        match self {
            Self::AwsLc(key) => {
                let (nonce, aad) = (lc::Nonce::assume_unique_for_key(nonce), lc::Aad::from(aad));
                let (body, rest) = out.split_at_mut(data.len());
                (key.seal_out_of_place_scatter(nonce, aad, data, body, &[last], rest)).ok()
            }
            Self::Ring(_) => {
                out[..data.len()].copy_from_slice(data);
                out[data.len()] = last;
                self.seal_in_place((nonce, aad), out)
            }
        }
    }

    /// Seals the text in `record`, which ends with room for the tag.
    pub(crate) fn seal_in_place(
        &self,
        (nonce, aad): ([u8; NONCE_LEN], &[u8]),
        record: &mut [u8],
    ) -> Option<()> {
        let (text, tag) = record.split_last_chunk_mut::<TAG_LEN>()?;
        *tag = self.seal_apart((nonce, aad), text)?;
        Some(())
    }

    /// Opens `sealed`, which ends with its tag, where it is. Returns the text.
    pub(crate) fn open_in_place<'s>(
        &self,
        (nonce, aad): ([u8; NONCE_LEN], &[u8]),
        sealed: &'s mut [u8],
    ) -> Option<&'s mut [u8]> {
        match self {
            Self::AwsLc(key) => {
                let nonce = lc::Nonce::assume_unique_for_key(nonce);
                key.open_in_place(nonce, lc::Aad::from(aad), sealed).ok()
            }
            Self::Ring(key) => {
                let nonce = ring::aead::Nonce::assume_unique_for_key(nonce);
                (key.open_in_place(nonce, ring::aead::Aad::from(aad), sealed)).ok()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_library_opens_the_pages_of_the_other() {
        let keys = [
            AeadKey::of_ring(&ring::aead::AES_256_GCM, &[7; 32]).unwrap(),
            AeadKey::of_aws_lc(&lc::AES_256_GCM, &[7; 32]).unwrap(),
        ];
        for (sealer, opener) in keys.iter().zip(keys.iter().rev()) {
            let mut page = [5; 1000];
            let tag = sealer.seal_apart(([1; 12], &[]), &mut page).unwrap();
            assert!(opener.open_apart([2; 12], tag, &mut page.clone()).is_none());
            opener.open_apart([1; 12], tag, &mut page).unwrap();
            assert_eq!(page, [5; 1000]);
        }
    }
}
