//! Tink's format AES-GCM-HKDF streaming
//! (<https://developers.google.com/tink/streaming-aead/aes_gcm_hkdf_streaming>). Pure.
//!
//! ```text
//! header    its length (1 byte), salt (32), nonce prefix (7)
//! segments  ciphertext and a tag of 16 bytes; the first is shorter by the header, the last may be short
//! ```
//!
//! Each nonce contains the number of its segment and a mark for the last one. So segments cannot be
//! exchanged, and the object cannot be cut, without an error.

use std::ops::Range;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};

/// Bytes of the header.
pub(super) const HEADER: usize = 40;

/// Bytes of a segment's tag.
const TAG: usize = 16;

/// The positions of segments. Holds the bytes of one encrypted segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct SegmentLayout(pub(super) u64);

impl SegmentLayout {
    /// Returns the bytes of plaintext in an object of `stored` bytes; `None` if no object has this size.
    pub(super) fn plain_size(self, stored: u64) -> Option<u64> {
        let last = stored.checked_sub(1)? / self.0;
        let in_last = stored.checked_sub(self.stored_start(last) + TAG as u64)?;
        // A read never reaches an empty last segment, so a cut to this length would not be noticed.
        let is_valid = (in_last > 0 || last == 0) && u32::try_from(last).is_ok();
        is_valid.then(|| self.plain_start(last) + in_last)
    }

    /// Returns the numbers of the segments with the bytes `range` of the plaintext, which is not empty.
    pub(super) fn covering(self, range: &Range<u64>) -> Range<u64> {
        let number = |at| (at + HEADER as u64) / (self.0 - TAG as u64);
        number(range.start)..number(range.end - 1) + 1
    }

    /// Returns the offset of the segment `number` in the object.
    pub(super) fn stored_start(self, number: u64) -> u64 {
        (number * self.0).max(HEADER as u64)
    }

    /// Returns the offset of the segment `number` in the plaintext.
    pub(super) const fn plain_start(self, number: u64) -> u64 {
        (number * (self.0 - TAG as u64)).saturating_sub(HEADER as u64)
    }

    /// Returns the bytes of plaintext in the segment `number`, if it is full.
    const fn capacity(self, number: u64) -> usize {
        (self.plain_start(number + 1) - self.plain_start(number)) as usize
    }
}

/// The key of one object.
#[derive(Debug)]
pub(super) struct SegmentCipher {
    pub(super) layout: SegmentLayout,
    key: LessSafeKey,
    header: [u8; HEADER],
}

impl SegmentCipher {
    /// Derives the key of the object with `header` and the associated data `context`.
    pub(super) fn new(
        secret: &[u8],
        layout: SegmentLayout,
        header: [u8; HEADER],
        context: &str,
    ) -> Self {
        let extracted = Salt::new(HKDF_SHA256, &header[1..33]).extract(secret);
        let context = [context.as_bytes()];
        let key = extracted
            .expand(&context, &AES_256_GCM)
            .expect("a key is no longer than a hash");
        Self {
            layout,
            key: LessSafeKey::new(key.into()),
            header,
        }
    }

    /// Decrypts consecutive segments of an object of `stored` bytes in place. `first` is the number
    /// of the first one. Returns `None` if one of them is not authentic.
    pub(super) fn open(&self, mut data: Vec<u8>, first: u64, stored: u64) -> Option<Vec<u8>> {
        let (mut read, mut written, mut number) = (0, 0, first);
        loop {
            let end = data.len().min(read + self.layout.capacity(number) + TAG);
            let nonce = self.nonce(number, self.layout.stored_start(number + 1) >= stored);
            // This also moves the plaintext over the tags before it, which saves a copy.
            let opened = self.key.open_within(
                nonce,
                Aad::empty(),
                &mut data[written..end],
                read - written..,
            );
            written += opened.ok()?.len();
            (read, number) = (end, number + 1);
            if read == data.len() {
                data.truncate(written);
                return Some(data);
            }
        }
    }

    fn nonce(&self, number: u64, is_last: bool) -> Nonce {
        let number = u32::try_from(number).expect("sizes are limited to 2^32 segments");
        let mut nonce = [u8::from(is_last); 12];
        nonce[..7].copy_from_slice(&self.header[33..]);
        nonce[7..11].copy_from_slice(&number.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Encrypts one object from its beginning to its end. It cannot go back, so no nonce is used twice.
pub(super) struct SegmentWriter {
    cipher: SegmentCipher,
    /// Number of the segment that is being filled.
    number: u64,
    /// Its plaintext. A full segment waits here until it is known whether it is the last.
    open: Vec<u8>,
}

impl SegmentWriter {
    /// Begins an object with a random salt, and appends its header to `out`.
    pub(super) fn begin(
        secret: &[u8],
        layout: SegmentLayout,
        context: &str,
        out: &mut Vec<u8>,
    ) -> Self {
        let mut header: [u8; HEADER] = rand::random();
        header[0] = HEADER as u8;
        out.extend_from_slice(&header);
        Self {
            cipher: SegmentCipher::new(secret, layout, header, context),
            number: 0,
            open: Vec::new(),
        }
    }

    /// Adds `data`, and appends the segments that are complete to `out`.
    pub(super) fn write(&mut self, mut data: &[u8], out: &mut Vec<u8>) {
        out.reserve(data.len() + data.len() / 32);
        loop {
            let room = self.cipher.layout.capacity(self.number) - self.open.len();
            if data.len() <= room {
                return self.open.extend_from_slice(data);
            }
            self.seal(&data[..room], false, out);
            data = &data[room..];
        }
    }

    /// Appends the last segment to `out`.
    pub(super) fn finish(mut self, out: &mut Vec<u8>) {
        self.seal(&[], true, out);
    }

    /// Encrypts the open segment, which ends with `rest`, and appends it to `out`.
    fn seal(&mut self, rest: &[u8], is_last: bool, out: &mut Vec<u8>) {
        let start = out.len();
        out.append(&mut self.open);
        out.extend_from_slice(rest);
        let nonce = self.cipher.nonce(self.number, is_last);
        let tag =
            self.cipher
                .key
                .seal_in_place_separate_tag(nonce, Aad::empty(), &mut out[start..]);
        out.extend_from_slice(tag.expect("a segment has at most 1 MiB").as_ref());
        self.number += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: SegmentLayout = SegmentLayout(64);

    fn encrypt(plain: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut writer = SegmentWriter::begin(b"key", LAYOUT, "", &mut out);
        plain
            .chunks(61)
            .for_each(|piece| writer.write(piece, &mut out));
        writer.finish(&mut out);
        out
    }

    fn decrypt(object: &[u8]) -> Option<Vec<u8>> {
        let size = LAYOUT.plain_size(object.len() as u64)?;
        let (header, segments) = object.split_first_chunk()?;
        let cipher = SegmentCipher::new(b"key", LAYOUT, *header, "");
        let plain = cipher.open(segments.to_vec(), 0, object.len() as u64)?;
        assert_eq!(plain.len() as u64, size);
        Some(plain)
    }

    #[test]
    fn every_length_is_read_back_and_every_cut_is_an_error() {
        for len in 0..=200 {
            let plain: Vec<u8> = (0..len).collect();
            let object = encrypt(&plain);
            assert_eq!(decrypt(&object), Some(plain));
            assert!((0..object.len()).all(|cut| decrypt(&object[..cut]).is_none()));
        }
    }
}
