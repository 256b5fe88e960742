//! The ETag, checksum and parts that S3 reports for an object, for stores that do not. Pure.
//!
//! They travel as the user metadata [`DIGEST`], so that they are stored in one step with the
//! content. Its value is `NAME=VALUE` pairs between semicolons. Readers skip unknown names.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use millpond_proto::FileId;

use crate::object_call::ObjectHeaders;

/// Name of the user metadata with a [`ContentDigest`].
pub const DIGEST: &str = "millpond-digest";

/// Longest object with a digest that is sent in one request, which gives it its MD5 as ETag in S3.
pub const MAX_WHOLE: u64 = 32 << 20;

/// Length of the parts in which longer objects with a digest are sent.
// No common client uses this length. So size and ETag in a listing tell which few objects have
// another ETag in their digest, and all others need no further request.
pub const SPLIT_PART: u64 = 6 << 20;

/// Most parts of an object, as in S3.
const MAX_PARTS: usize = 10_000;

/// The description of one content of an object.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ContentDigest {
    /// The ETag without quotes.
    pub etag: String,
    /// Length of the content. An object of another length was changed by another program.
    pub size: u64,
    /// The algorithm and the value of the checksum, as S3 writes them.
    pub checksum: Option<(String, String)>,
    /// The length of each part; empty for an object that came in one request.
    pub part_sizes: Vec<u64>,
    /// The checksum of each part, or of none.
    pub part_checksums: Vec<String>,
    /// A hash of the request that joined the parts, by which its repetition is recognised.
    pub completion: Option<String>,
    /// The content of a directory marker, for which a directory has no other place.
    pub marker_content: Vec<u8>,
}

impl ContentDigest {
    /// Returns the digest in `headers`, if they have one.
    pub fn of(headers: &ObjectHeaders) -> Option<Self> {
        Self::parse(headers.user.get(DIGEST)?)
    }

    /// Returns only the ETag in `headers`, if their digest is for `size` bytes. Does not allocate.
    pub fn etag_in(headers: &ObjectHeaders, size: u64) -> Option<&str> {
        let text = headers.user.get(DIGEST)?;
        field(text, "etag").filter(|_| field(text, "size").map(str::parse) == Some(Ok(size)))
    }

    /// Returns the digest in `text`; `None` if that is damaged or encrypted.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let list = |name| {
            field(text, name)
                .into_iter()
                .flat_map(|list| list.split(','))
        };
        let mut part_sizes = Vec::new();
        for run in list("parts") {
            let (size, count) = run.split_once('x')?;
            let count = count
                .parse::<usize>()
                .ok()?
                .min(MAX_PARTS - part_sizes.len());
            part_sizes.extend(std::iter::repeat_n(size.parse::<u64>().ok()?, count));
        }
        let size = field(text, "size")?.parse().ok()?;
        let total = part_sizes
            .iter()
            .try_fold(0_u64, |sum, part| sum.checked_add(*part))?;
        let checksum = field(text, "sum").and_then(|sum| sum.split_once(':'));
        (part_sizes.is_empty() || total == size).then_some(Self {
            etag: field(text, "etag")?.to_owned(),
            size,
            checksum: checksum.map(|(name, value)| (name.to_owned(), value.to_owned())),
            part_sizes,
            part_checksums: list("sums").map(str::to_owned).collect(),
            completion: field(text, "completion").map(str::to_owned),
            marker_content: BASE64_STANDARD
                .decode(field(text, "data").unwrap_or_default())
                .ok()?,
        })
    }

    /// Returns the digest as text. The checksums of the parts, and then their sizes, are left out
    /// if it would have more than `room` bytes.
    pub fn to_text(&self, room: usize) -> String {
        let mut text = format!("etag={};size={}", self.etag, self.size);
        if let Some((name, value)) = &self.checksum {
            text.extend([";sum=", name, ":", value]);
        }
        if let Some(completion) = &self.completion {
            text.extend([";completion=", completion]);
        }
        if !self.marker_content.is_empty() {
            text.extend([";data=", &BASE64_STANDARD.encode(&self.marker_content)]);
        }
        let runs = self.part_sizes.chunk_by(u64::eq);
        let runs: Vec<_> = runs
            .map(|run| format!("{}x{}", run[0], run.len()))
            .collect();
        for (name, list) in [
            (";parts=", runs.join(",")),
            (";sums=", self.part_checksums.join(",")),
        ] {
            if list.is_empty() || text.len() + name.len() + list.len() > room {
                break;
            }
            text.extend([name, &list]);
        }
        text
    }
}

/// Returns the ETag of a file without a digest, in a store without ETags.
// Clients take 32 digits alone for the MD5 of the content.
pub fn etag_of_id(id: FileId) -> String {
    format!("{id}-1")
}

/// Reports whether an S3 object of `size` bytes with `etag` was sent in parts of [`SPLIT_PART`].
pub(crate) fn is_split(etag: &str, size: u64) -> bool {
    let count = etag
        .trim_matches('"')
        .split_once('-')
        .map(|(_, count)| count.parse());
    size > MAX_WHOLE && count == Some(Ok(size.div_ceil(SPLIT_PART)))
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.split(';')
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str =
        "etag=0a-3;size=17;sum=CRC32:AA==-3;completion=1f;parts=7x2,3x1;sums=a,b,c";

    #[test]
    fn version_1_is_read_and_written() {
        let digest = ContentDigest::parse(&format!("{STORED};later=1")).unwrap();
        assert_eq!(digest.part_sizes, [7, 7, 3]);
        assert_eq!(digest.to_text(1000), STORED);
        assert!(digest.to_text(STORED.len() - 1).ends_with("parts=7x2,3x1"));
        assert!(digest.to_text(0).ends_with("completion=1f"));
    }

    #[test]
    fn parts_that_do_not_add_up_are_no_digest() {
        for parts in ["7x3", "1x99999999999", "18446744073709551615x2", "x"] {
            assert_eq!(ContentDigest::parse(&STORED.replace("7x2", parts)), None);
        }
    }

    #[test]
    fn uploads_of_common_clients_do_not_look_split() {
        for size in (MAX_WHOLE + 1..200 << 20).step_by(1 << 19) {
            let etag = |part: u64| format!("\"0a-{}\"", size.div_ceil(part));
            assert!(is_split(&etag(SPLIT_PART), size));
            assert!(
                [5, 8, 10, 15, 16]
                    .iter()
                    .all(|mib| !is_split(&etag(mib << 20), size))
            );
        }
    }
}
