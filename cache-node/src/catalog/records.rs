//! The entries of the catalog in numbered slots, packed without an allocation for each.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use millpond_proto::{FileId, FileVersion, MountId};
use millpond_store::Policy;
use serde::{Deserialize, Serialize};

use super::CatalogEntry;

/// Number of slots whose paths and versions share an allocation.
pub(super) const PAGE_LEN: usize = 64;

/// Longest path that is kept. A longer one counts as unknown.
const MAX_PATH_LEN: usize = 60_000;

/// The slots. A free one keeps its bytes for the next entry.
#[derive(Debug, Default)]
pub(super) struct Records {
    pages: Vec<Page>,
    free: Vec<u32>,
    slots: u32,
    packed_bytes: usize,
}

#[derive(Debug, Default)]
struct Page {
    heads: Vec<Head>,
    /// The beginning of the first key that the page got. Most others begin alike.
    base: Box<[u8]>,
    /// For each slot: a byte that says how much of `base` its [`path_key`] begins with, the rest of
    /// that key, and then its size and version.
    packed: Vec<u8>,
}

/// The part of an entry that a read needs.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) file: FileId,
    pub(super) read_ms: AtomicU64,
    /// The end of the slot's packed bytes, where those of the next one begin.
    end: u32,
    /// The length of the key without the part that it shares.
    own_key_len: u16,
    pub(super) rule: Option<Policy>,
    pub(super) state: SlotState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SlotState {
    Free,
    Unversioned,
    Versioned,
    Gone,
}

#[derive(Serialize, Deserialize)]
enum PackedVersion {
    /// The usual ETag: 32 small hexadecimal digits in quotes.
    Md5([u8; 16]),
    Other(FileVersion),
}

impl Records {
    /// Returns the number of entries.
    pub(super) const fn len(&self) -> usize {
        self.slots as usize - self.free.len()
    }

    /// Returns the number of slots, including free ones.
    pub(super) const fn slots(&self) -> u32 {
        self.slots
    }

    /// Returns the memory of all slots in bytes.
    pub(super) const fn memory(&self) -> usize {
        self.slots as usize * size_of::<Head>() + self.packed_bytes
    }

    pub(super) fn head(&self, slot: u32) -> &Head {
        &self.pages[slot as usize / PAGE_LEN].heads[slot as usize % PAGE_LEN]
    }

    /// Returns the [`path_key`] of the entry in `slot`.
    pub(super) fn key(&self, slot: u32) -> Vec<u8> {
        self.packed(slot).0.concat()
    }

    /// Compares the [`path_key`] of the entry in `slot` with `key`.
    pub(super) fn compare_key(&self, slot: u32, key: &[u8]) -> Ordering {
        let [shared, own] = self.packed(slot).0;
        (shared, own).cmp(&key.split_at(shared.len().min(key.len())))
    }

    /// Returns the entry in `slot`; `None` if that is free or does not exist.
    pub(super) fn get(&self, slot: u32) -> Option<(FileId, CatalogEntry)> {
        let head = (slot < self.slots).then(|| self.head(slot));
        let head = head.filter(|head| head.state != SlotState::Free)?;
        let (key, rest) = self.packed(slot);
        let key = key.concat();
        let (mount, below) = postcard::take_from_bytes(&key).ok()?;
        let (size, version): (u64, Option<PackedVersion>) = postcard::from_bytes(rest).ok()?;
        let entry = CatalogEntry {
            mount,
            below: str::from_utf8(below).ok()?.into(),
            size,
            read_ms: head.read_ms.load(Relaxed),
            rule: head.rule,
            version: version.map(PackedVersion::unpack),
            is_gone: head.state == SlotState::Gone,
        };
        Some((head.file, entry))
    }

    /// Puts an entry into a free or new slot, and returns that.
    pub(super) fn add(&mut self, file: FileId, entry: &CatalogEntry) -> u32 {
        let slot = self.free.pop().unwrap_or(self.slots);
        self.set(slot, file, entry);
        slot
    }

    /// Puts an entry into `slot`, which exists or is the next one.
    pub(super) fn set(&mut self, slot: u32, file: FileId, entry: &CatalogEntry) {
        let key = path_key(entry.mount, &entry.below);
        if slot as usize / PAGE_LEN == self.pages.len() {
            let base = &key[..key.len().min(u8::MAX.into())];
            self.packed_bytes += base.len();
            self.pages.push(Page {
                base: base.into(),
                ..Page::default()
            });
        }
        let page = &mut self.pages[slot as usize / PAGE_LEN];
        let pairs = page.base.iter().zip(&key);
        let shared = pairs.take_while(|(base, key)| base == key).count();
        let rest = encode(&(entry.size, entry.version.as_ref().map(PackedVersion::new)));
        let packed = [&[shared as u8], &key[shared..], &rest].concat();
        let at = slot as usize % PAGE_LEN;
        let old = page.range(at);
        let head = Head {
            file,
            read_ms: entry.read_ms.into(),
            end: old.end as u32,
            own_key_len: (key.len() - shared) as u16,
            rule: entry.rule,
            state: match entry.version {
                _ if entry.is_gone => SlotState::Gone,
                Some(_) => SlotState::Versioned,
                None => SlotState::Unversioned,
            },
        };
        if slot == self.slots {
            self.slots += 1;
            page.heads.reserve_exact(PAGE_LEN - at);
            page.heads.push(head);
        } else {
            page.heads[at] = head;
            page.packed
                .reserve_exact(packed.len().saturating_sub(old.len()));
        }
        for head in &mut page.heads[at..] {
            head.end = head.end + packed.len() as u32 - old.len() as u32;
        }
        self.packed_bytes = self.packed_bytes + packed.len() - old.len();
        page.packed.splice(old, packed);
        if at + 1 == PAGE_LEN {
            // A copy, because shrinking in place would leave a hole behind each page.
            page.packed = page.packed.as_slice().into();
        }
    }

    pub(super) fn remove(&mut self, slot: u32) {
        self.pages[slot as usize / PAGE_LEN].heads[slot as usize % PAGE_LEN].state =
            SlotState::Free;
        self.free.push(slot);
    }

    /// Returns the two parts of a slot's key, and the rest of its packed bytes.
    fn packed(&self, slot: u32) -> ([&[u8]; 2], &[u8]) {
        let page = &self.pages[slot as usize / PAGE_LEN];
        let at = slot as usize % PAGE_LEN;
        let packed = &page.packed[page.range(at)];
        let (own, rest) = packed[1..].split_at(page.heads[at].own_key_len.into());
        ([&page.base[..packed[0].into()], own], rest)
    }
}

impl Page {
    fn range(&self, at: usize) -> Range<usize> {
        let start = at.checked_sub(1).map_or(0, |before| self.heads[before].end);
        start as usize..self.heads.get(at).map_or(start, |head| head.end) as usize
    }
}

impl PackedVersion {
    fn new(version: &FileVersion) -> Self {
        let mut md5 = [0; 16];
        if let FileVersion::ETag(tag) = version
            && let [b'"', digits @ .., b'"'] = tag.as_bytes()
            && !digits.iter().any(u8::is_ascii_uppercase)
            && hex::decode_to_slice(digits, &mut md5).is_ok()
        {
            return Self::Md5(md5);
        }
        Self::Other(version.clone())
    }

    fn unpack(self) -> FileVersion {
        match self {
            Self::Md5(md5) => {
                FileVersion::ETag(format!("\"{:032x}\"", u128::from_be_bytes(md5)).into())
            }
            Self::Other(version) => version,
        }
    }
}

/// Returns bytes that sort the files of each mount together, by their paths.
pub(super) fn path_key(mount: MountId, below: &str) -> Vec<u8> {
    let below = if below.len() > MAX_PATH_LEN {
        ""
    } else {
        below
    };
    [&encode(&mount), below.as_bytes()].concat()
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    // Fails only for sequences of unknown length.
    postcard::to_vec(value).unwrap_or_default()
}
