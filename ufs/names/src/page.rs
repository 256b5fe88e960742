//! Some entries of a directory as one immutable byte string.
//!
//! ```text
//! checksum  u32          CRC32C of all that follows
//! count     u16
//! index     count × u32  16 bits of a name's hash, then the number of its entry; sorted
//! runs      u32 each     the offset of every 16th entry, counted from the first entry
//! entries   postcard     bytes shared with the name before, rest of the name, attributes
//! ```
//!
//! Numbers are little-endian. The entries keep the order of the store, whatever that is.

use std::fmt;

use bytes::Bytes;
use millpond_proto::FileVersion;
use millpond_proto::checksum::crc32c;
use millpond_ufs::{Metadata, UfsEntry};
use serde::{Deserialize, Serialize};

/// Entries from one whole name to the next. A look-up decodes at most so many names.
const RUN_LEN: usize = 16;

/// Bytes of the checksum and the count.
const HEADER_LEN: usize = 6;

/// The entries of one page of a listing. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct NamesPage(Bytes);

/// An encoded entry: the length of the shared beginning, the rest of the name, and the attributes.
type EncodedEntry<'a> = (usize, &'a [u8], &'a [u8]);

impl NamesPage {
    /// Most entries of a page.
    pub const MAX_ENTRIES: usize = 2000;

    /// Encodes `entries` as pages, in their order. Returns no page if there are none.
    pub fn encode(entries: &[UfsEntry]) -> Vec<Self> {
        let pages = entries.chunks(Self::MAX_ENTRIES);
        pages.map(Self::encode_one).collect()
    }

    fn encode_one(entries: &[UfsEntry]) -> Self {
        let (mut index, mut runs) = (Vec::with_capacity(entries.len()), Vec::new());
        let (mut body, mut attributes, mut before) = (Vec::new(), Vec::new(), &b""[..]);
        for (number, entry) in entries.iter().enumerate() {
            if number % RUN_LEN == 0 {
                runs.push(body.len() as u32);
                before = b"";
            }
            let name = entry.name.as_bytes();
            let shared = name.iter().zip(before).take_while(|(a, b)| a == b).count();
            attributes.clear();
            append(&mut attributes, &pack(&entry.metadata));
            append(&mut body, &(shared, &name[shared..], &attributes[..]));
            index.push(short_hash(&entry.name) << 16 | number as u32);
            before = name;
        }
        index.sort_unstable();
        let mut bytes =
            Vec::with_capacity(HEADER_LEN + 4 * (index.len() + runs.len()) + body.len());
        bytes.extend([0; 4]);
        bytes.extend((entries.len() as u16).to_le_bytes());
        bytes.extend(
            index
                .iter()
                .chain(&runs)
                .flat_map(|word| word.to_le_bytes()),
        );
        bytes.extend(body);
        let checksum = crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
        Self(bytes.into())
    }

    /// Returns the encoded page, from which `try_from` makes it again.
    pub const fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the number of entries.
    pub fn count(&self) -> usize {
        count_of(&self.0)
    }

    /// Returns the attributes of `name`; `None` if this page lacks it.
    pub fn get(&self, name: &str) -> Option<Metadata> {
        let (hash, (index, runs, body)) = (short_hash(name), self.parts());
        let first = index.partition_point(|word| u32::from_le_bytes(*word) >> 16 < hash);
        let words = index[first..].iter().map(|word| u32::from_le_bytes(*word));
        words
            .take_while(|word| word >> 16 == hash)
            .find_map(|word| {
                let number = (word & 0xffff) as usize;
                let run = u32::from_le_bytes(*runs.get(number / RUN_LEN)?);
                let mut cursor = Cursor::at(body.get(run as usize..)?);
                let attributes = (0..=number % RUN_LEN).map(|_| cursor.advance()).last()??;
                (cursor.name == name.as_bytes()).then(|| unpack(attributes))?
            })
    }

    /// Returns the first entry whose name is at least `least`. The page must be sorted.
    pub(crate) fn first_from(&self, least: &str) -> Option<UfsEntry> {
        let (_, runs, body) = self.parts();
        let cursor_at = |run: &[u8; 4]| {
            let offset = u32::from_le_bytes(*run) as usize;
            Cursor::at(body.get(offset..).unwrap_or_default())
        };
        let begins_before = |run: &[u8; 4]| {
            let mut cursor = cursor_at(run);
            cursor.advance().is_some() && *cursor.name < *least.as_bytes()
        };
        let run = runs.partition_point(begins_before).saturating_sub(1);
        let mut cursor = cursor_at(runs.get(run)?);
        loop {
            let attributes = cursor.advance()?;
            if *cursor.name >= *least.as_bytes() {
                return Some(UfsEntry {
                    name: String::from_utf8(cursor.name).ok()?,
                    metadata: unpack(attributes)?,
                });
            }
        }
    }

    /// Calls `visit` with each name, in the order of the store.
    pub(crate) fn for_each_name(&self, mut visit: impl FnMut(&str)) {
        let mut cursor = Cursor::at(self.parts().2);
        while cursor.advance().is_some() {
            visit(&String::from_utf8_lossy(&cursor.name));
        }
    }

    /// Returns the entries in the order of the store.
    pub fn entries(&self) -> impl Iterator<Item = UfsEntry> {
        let mut cursor = Cursor::at(self.parts().2);
        std::iter::from_fn(move || {
            let metadata = unpack(cursor.advance()?)?;
            let name = String::from_utf8_lossy(&cursor.name).into_owned();
            Some(UfsEntry { name, metadata })
        })
    }

    /// Returns the index, the offsets of the runs, and the entries.
    fn parts(&self) -> (&[[u8; 4]], &[[u8; 4]], &[u8]) {
        let count = count_of(&self.0);
        let (words, body) = self.0[HEADER_LEN..].split_at(words_len(count));
        let (index, runs) = words.as_chunks().0.split_at(count);
        (index, runs, body)
    }
}

impl TryFrom<Bytes> for NamesPage {
    type Error = &'static str;

    /// Refuses bytes that are not exactly those of a page, since these could hide a name.
    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        let is_intact = bytes.len() >= HEADER_LEN
            && bytes[..4] == crc32c(&bytes[4..]).to_le_bytes()
            && bytes.len() >= HEADER_LEN + words_len(count_of(&bytes));
        match is_intact {
            true => Ok(Self(bytes)),
            false => Err("a page of names is damaged"),
        }
    }
}

impl fmt::Debug for NamesPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NamesPage({} entries)", count_of(&self.0))
    }
}

/// Decodes entries one after the other, from the beginning of a run.
struct Cursor<'a> {
    rest: &'a [u8],
    /// The name of the last decoded entry.
    name: Vec<u8>,
}

impl<'a> Cursor<'a> {
    fn at(rest: &'a [u8]) -> Self {
        let name = Vec::with_capacity(64);
        Self { rest, name }
    }

    /// Moves to the next entry and returns its encoded attributes; `None` at the end.
    fn advance(&mut self) -> Option<&'a [u8]> {
        let ((shared, tail, attributes), rest): (EncodedEntry<'a>, _) =
            postcard::take_from_bytes(self.rest).ok()?;
        self.rest = rest;
        self.name.truncate(shared);
        self.name.extend_from_slice(tail);
        Some(attributes)
    }
}

fn count_of(page: &[u8]) -> usize {
    u16::from_le_bytes([page[4], page[5]]).into()
}

/// Returns the bytes of the index and the runs of a page with `count` entries.
const fn words_len(count: usize) -> usize {
    4 * (count + count.div_ceil(RUN_LEN))
}

fn short_hash(name: &str) -> u32 {
    crc32c(name.as_bytes()) >> 16
}

fn append(out: &mut Vec<u8>, value: &impl Serialize) {
    // Postcard fails only for sequences of unknown length, and pages have none.
    let _ = postcard::to_extend(value, out);
}

/// Returns `metadata` for encoding. The usual ETag, an MD5 in quotes, moves out of it as 16 bytes.
fn pack(metadata: &Metadata) -> (Option<[u8; 16]>, Metadata) {
    let mut rest = metadata.clone();
    let md5 = match &metadata.version {
        Some(FileVersion::ETag(tag)) => md5_in(tag),
        _ => None,
    };
    rest.version.take_if(|_| md5.is_some());
    (md5, rest)
}

fn md5_in(etag: &str) -> Option<[u8; 16]> {
    let digits = etag.strip_prefix('"')?.strip_suffix('"')?;
    let is_lower_case = !digits.bytes().any(|digit| digit.is_ascii_uppercase());
    let mut md5 = [0; 16];
    (is_lower_case && hex::decode_to_slice(digits, &mut md5).is_ok()).then_some(md5)
}

fn unpack(attributes: &[u8]) -> Option<Metadata> {
    let (md5, mut metadata): (Option<[u8; 16]>, Metadata) =
        postcard::from_bytes(attributes).ok()?;
    if let Some(md5) = md5 {
        let mut etag = [b'"'; 34];
        hex::encode_to_slice(md5, &mut etag[1..33]).ok()?;
        metadata.version = Some(FileVersion::ETag(str::from_utf8(&etag).ok()?.into()));
    }
    Some(metadata)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use proptest::prelude::*;

    use super::*;

    fn file(name: String, etag: &str) -> UfsEntry {
        let time = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let version = FileVersion::ETag(etag.into());
        let metadata = Metadata::file(110_000, Some(version), Some(time));
        UfsEntry { name, metadata }
    }

    proptest! {
        #[test]
        fn a_page_gives_back_exactly_its_entries(
            files in proptest::collection::hash_map("[abé.]{1,6}", "\"?[0-9a-fA]{31,33}\"?", 1..80),
            others in proptest::collection::vec("[abé.]{1,6}", 0..20),
        ) {
            let entries: Vec<_> = files.iter().map(|(name, tag)| file(name.clone(), tag)).collect();
            let page = &NamesPage::encode(&entries)[0];
            prop_assert_eq!(&page.entries().collect::<Vec<_>>(), &entries);
            for name in files.keys().chain(&others) {
                let entry = entries.iter().find(|entry| entry.name == *name);
                prop_assert_eq!(page.get(name), entry.map(|entry| entry.metadata.clone()));
            }
        }
    }

    #[test]
    fn a_file_of_a_data_set_takes_about_fifty_bytes() {
        let etag = format!("\"{:032x}\"", u128::MAX / 7);
        let name = |n: u32| format!("n01440764_{}.JPEG", 10_000 + 7 * n);
        let entries: Vec<_> = (0..2001).map(|n| file(name(n), &etag)).collect();
        let pages = NamesPage::encode(&entries);
        assert_eq!(pages.len(), 2);
        assert!(pages[0].bytes().len() <= 52 * 2000, "{}", pages[0].0.len());
        assert!(pages.iter().flat_map(NamesPage::entries).eq(entries));
    }

    #[test]
    fn damaged_bytes_are_no_page() {
        let page = NamesPage::encode(&[file("a".into(), "1"), file("b".into(), "2")]).remove(0);
        assert_eq!(NamesPage::try_from(page.0.clone()), Ok(page.clone()));
        for at in 0..page.0.len() {
            let mut flipped = page.0.to_vec();
            flipped[at] ^= 4;
            assert!(NamesPage::try_from(Bytes::from(flipped)).is_err());
            assert!(NamesPage::try_from(page.0.slice(..at)).is_err());
        }
    }
}
