//! Sealed pages: encrypted once, when their block is stored, and sent as they lie on the disk.
//!
//! Each file has a key of AES-256-GCM of its own, and the nonce of a page is its number. So a page
//! opens only unchanged, at its place, and with the key and the tag that its node has given.

use std::ops::Range;

use millpond_proto::checksum::{PAGE_SIZE, page_count};
use millpond_proto::wire::frame::SEAL_KEY_LEN;

use crate::assembly::encode_checksums;
use crate::tls::cipher::{AeadKey, NONCE_LEN, TAG_LEN};

/// The means by which the reader of a block's file verifies its pages.
#[derive(Debug)]
pub enum PageChecks {
    /// The pages are plain. One CRC32C for each.
    Checksums(Vec<u32>),
    /// The pages are sealed.
    Sealed(Seal),
}

/// The key of a sealed file, and the tags of consecutive pages of it.
pub struct Seal {
    secret: [u8; SEAL_KEY_LEN],
    key: AeadKey,
    first_page: u32,
    tags: Vec<[u8; TAG_LEN]>,
}

impl PageChecks {
    /// Reports whether the pages are sealed.
    pub const fn is_sealed(&self) -> bool {
        matches!(self, Self::Sealed(_))
    }

    /// Returns the checksums or the seal of the whole pages in `len` bytes from `offset`, as they
    /// are sent. Returns `None` if one of these pages is unknown.
    pub(crate) fn encode(&self, offset: u32, len: u32) -> Option<Vec<u8>> {
        let first = offset / PAGE_SIZE;
        let pages = first..first + page_count(len);
        match self {
            Self::Checksums(all) => {
                let checksums = all.get(pages.start as usize..pages.end as usize)?;
                Some(encode_checksums(checksums))
            }
            Self::Sealed(seal) => {
                Some([&seal.secret, seal.tags_of(pages)?.as_flattened()].concat())
            }
        }
    }
}

impl Seal {
    /// Returns the seal with the key `secret` and the `tags` of the pages from the first on.
    pub fn new(secret: [u8; SEAL_KEY_LEN], tags: &[u8]) -> Self {
        Self {
            secret,
            key: AeadKey::of_aes_256(&secret),
            first_page: 0,
            tags: tags.as_chunks().0.to_vec(),
        }
    }

    /// Decodes the seal of the pages from byte `offset` of the block on. Returns `None` if `bytes`
    /// are too few for a key.
    pub(crate) fn decode(bytes: &[u8], offset: u32) -> Option<Self> {
        let (secret, tags) = bytes.split_first_chunk()?;
        Some(Self {
            first_page: offset / PAGE_SIZE,
            ..Self::new(*secret, tags)
        })
    }

    /// Seals the next pages of the block, appends them to `out`, and keeps their tags. A key must
    /// never seal two blocks.
    pub fn seal_next(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        // A page at a time, so that it is sealed while it is in the CPU's cache.
        for page in plain.chunks(PAGE_SIZE as usize) {
            let number = self.first_page + self.tags.len() as u32;
            let start = out.len();
            out.extend_from_slice(page);
            let tag = self.key.seal_apart((nonce(number), &[]), &mut out[start..]);
            self.tags.push(tag.expect("a page is shorter than 64 GiB"));
        }
    }

    /// Returns the tags, one after the other.
    pub const fn tags(&self) -> &[u8] {
        self.tags.as_slice().as_flattened()
    }

    /// Opens `pages`, the first of which has the number `first`, where they are.
    ///
    /// # Errors
    /// The number of a page that is not the one that was sealed. The bytes are useless then.
    pub fn open(&self, first: u32, pages: &mut [u8]) -> Result<(), u32> {
        for (number, page) in (first..).zip(pages.chunks_mut(PAGE_SIZE as usize)) {
            let tag = self.tags_of(number..number + 1).ok_or(number)?[0];
            self.key
                .open_apart(nonce(number), tag, page)
                .ok_or(number)?;
        }
        Ok(())
    }

    fn tags_of(&self, pages: Range<u32>) -> Option<&[[u8; TAG_LEN]]> {
        let first = pages.start.checked_sub(self.first_page)? as usize;
        self.tags.get(first..first + pages.len())
    }
}

// Leaves the key out.
millpond_proto::debug_fields!(Seal { first_page });

fn nonce(page: u32) -> [u8; NONCE_LEN] {
    let mut nonce = [0; NONCE_LEN];
    nonce[8..].copy_from_slice(&page.to_be_bytes());
    nonce
}
