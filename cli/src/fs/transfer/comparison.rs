//! Comparison of two files by time, checksum or contents.

use std::fs::File;
use std::io::Read;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use futures::stream::{StreamExt, TryStreamExt};
use md5::{Digest, Md5};
use millpond_client::Attr;
use millpond_proto::FileVersion;

use super::reader::SourceReader;
use crate::fs::local_files::blocking;
use crate::fs::tree_path::LocatedFile;

/// Bytes of one comparison step.
const STEP_SIZE: u64 = 1 << 20;
/// Number of comparison steps at once.
const PARALLEL_STEPS: usize = 8;

/// The conclusion that modification times allow about two files of the same size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeVerdict {
    Same,
    Different,
    /// Only the contents can tell.
    Unsure,
}

/// Compares two files of the same size by their times. `from` is the time of the source, `there` that of the copy.
///
/// If the copy's store keeps modification times (`is_kept`), both must be equal, as precisely as both are given.
/// Otherwise `there` is the time of the upload, which must be later than the last change of the source.
pub(super) fn compare_times(
    from: Option<SystemTime>,
    there: Option<SystemTime>,
    is_kept: bool,
) -> TimeVerdict {
    // A file without a time proves nothing.
    let (Some(from), Some(there)) = (from, there) else {
        return TimeVerdict::Unsure;
    };
    let ahead = there.duration_since(from);
    let apart = ahead.clone().unwrap_or_else(|error| error.duration());
    if is_kept {
        return match apart < precision(from).max(precision(there)) {
            true => TimeVerdict::Same,
            false => TimeVerdict::Different,
        };
    }
    match ahead {
        Ok(_) if apart >= MIN_UPLOAD_DELAY => TimeVerdict::Same,
        Err(_) if apart >= MAX_CLOCK_DIFFERENCE => TimeVerdict::Different,
        _ => TimeVerdict::Unsure,
    }
}

/// Returns the precision of `time`: a second, a millisecond, a microsecond or a nanosecond.
fn precision(time: SystemTime) -> Duration {
    let nanos = time
        .duration_since(UNIX_EPOCH)
        .map_or(1, |since| since.subsec_nanos());
    // Nothing says how precisely a store keeps times. One that ends in zeros counts as rounded.
    [1_000_000_000, 1_000_000, 1_000]
        .into_iter()
        .find(|precision| nanos.is_multiple_of(*precision))
        .map_or(Duration::from_nanos(1), |precision| {
            Duration::from_nanos(precision.into())
        })
}

/// Smallest time between a change and a later upload that proves their order.
// Stores report full seconds.
const MIN_UPLOAD_DELAY: Duration = Duration::from_secs(2);

/// Largest difference that is assumed between the clocks of two hosts.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(60);

/// Reports whether two files have the same contents. Does not read a store's file if its ETag is an MD5 sum.
pub(super) async fn have_same_contents(a: &LocatedFile, b: &LocatedFile) -> anyhow::Result<bool> {
    if a.attr.size != b.attr.size {
        return Ok(false);
    }
    let by_sum = match (Md5ETag::from_attr(&a.attr), Md5ETag::from_attr(&b.attr)) {
        (Some(a), Some(b)) => a == b,
        (Some(sum), None) if b.place.is_local() => sum.matches_file(b).await?,
        (None, Some(sum)) if a.place.is_local() => sum.matches_file(a).await?,
        _ => false,
    };
    // Different sums prove nothing. In buckets with encryption keys of their own, an ETag is not the sum of the
    // contents. With an upload in parts, it depends on their unknown lengths.
    Ok(by_sum || have_equal_bytes(a, b).await?)
}

/// Reads both files and compares their bytes.
async fn have_equal_bytes(a: &LocatedFile, b: &LocatedFile) -> anyhow::Result<bool> {
    let (a, b) = futures::try_join!(SourceReader::open(&a.place), SourceReader::open(&b.place))?;
    let size = a.attr().size;
    if size != b.attr().size {
        return Ok(false);
    }
    let (a, b) = (&a, &b);
    let pieces = (0..size.div_ceil(STEP_SIZE)).map(|index| async move {
        let range = index * STEP_SIZE..size.min((index + 1) * STEP_SIZE);
        let (a, b) = futures::try_join!(a.read(range.clone()), b.read(range))?;
        Ok::<bool, anyhow::Error>(a == b)
    });
    futures::stream::iter(pieces)
        .buffered(PARALLEL_STEPS)
        .try_all(std::future::ready)
        .await
}

/// An ETag made of MD5 sums: that of the whole object, or the sum of the sums of its parts.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Md5ETag {
    text: String,
    parts: Option<u64>,
}

impl Md5ETag {
    /// Returns the sum in a file's ETag. Returns `None` if the ETag has another form.
    fn from_attr(attr: &Attr) -> Option<Self> {
        let Some(FileVersion::ETag(tag)) = &attr.version else {
            return None;
        };
        let text = tag.trim_matches('"').to_ascii_lowercase();
        let (sum, parts) = match text.split_once('-') {
            Some((sum, parts)) => (sum, Some(parts.parse().ok()?)),
            None => (text.as_str(), None),
        };
        let is_md5 = sum.len() == 32 && sum.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_md5.then_some(Self { text, parts })
    }

    /// Reports whether a local file has this sum, for any of the usual part lengths.
    async fn matches_file(&self, file: &LocatedFile) -> anyhow::Result<bool> {
        let (sum, path, size) = (self.clone(), file.place.path.clone(), file.attr.size);
        blocking(move || {
            let cannot = || format!("cannot read {path}");
            for part in part_lengths(size, sum.parts) {
                let file = File::open(&path).with_context(cannot)?;
                if compute_e_tag(file, part, sum.parts.is_some()).with_context(cannot)? == sum.text
                {
                    return Ok(true);
                }
            }
            Ok(false)
        })
        .await
    }
}

/// Returns the usual part lengths with which an object of `size` bytes has `parts` parts.
fn part_lengths(size: u64, parts: Option<u64>) -> Vec<u64> {
    let Some(parts) = parts else {
        return vec![u64::MAX];
    };
    // In MiB. An ETag does not tell the part length, but tools use few different ones.
    let usual = [8, 5, 10, 15, 16, 25, 32, 50, 64, 100, 128, 256, 512, 1024];
    usual
        .into_iter()
        .map(|mib| mib << 20)
        .filter(|part| size.div_ceil(*part).max(1) == parts)
        .collect()
}

/// Computes the ETag that S3 gives to `file`. With `is_cut`, as if uploaded in parts of `part` bytes.
fn compute_e_tag(mut file: File, part: u64, is_cut: bool) -> std::io::Result<String> {
    let mut buffer = vec![0; 1 << 20];
    let (mut whole, mut parts) = (Md5::new(), 0_u64);
    loop {
        let (mut sum, mut left) = (Md5::new(), part);
        while left > 0 {
            let most = usize::try_from(left)
                .unwrap_or(usize::MAX)
                .min(buffer.len());
            match file.read(&mut buffer[..most])? {
                0 => break,
                read => {
                    sum.update(&buffer[..read]);
                    left -= read as u64;
                }
            }
        }
        if !is_cut {
            return Ok(hex::encode(sum.finalize()));
        }
        if left == part && parts > 0 {
            return Ok(format!("{}-{parts}", hex::encode(whole.finalize())));
        }
        whole.update(sum.finalize());
        parts += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_decide_only_if_the_order_of_changes_is_certain() {
        let at = |millis: u64| Some(UNIX_EPOCH + Duration::from_millis(millis));
        let second = 1_000_000;
        // The destination keeps modification times.
        assert_eq!(
            compare_times(at(second), at(second), true),
            TimeVerdict::Same
        );
        assert_eq!(
            compare_times(at(second + 300), at(second), true),
            TimeVerdict::Same
        );
        assert_eq!(
            compare_times(at(second + 300), at(second + 301), true),
            TimeVerdict::Different
        );
        assert_eq!(
            compare_times(at(second), at(second + 1000), true),
            TimeVerdict::Different
        );
        // The destination has the time of the upload.
        assert_eq!(
            compare_times(at(second), at(second + 5000), false),
            TimeVerdict::Same
        );
        assert_eq!(
            compare_times(at(second), at(second + 100), false),
            TimeVerdict::Unsure
        );
        assert_eq!(
            compare_times(at(second + 900), at(second), false),
            TimeVerdict::Unsure
        );
        assert_eq!(
            compare_times(at(second + 100_000), at(second), false),
            TimeVerdict::Different
        );
        assert_eq!(compare_times(None, at(second), false), TimeVerdict::Unsure);
    }

    #[test]
    fn computed_e_tags_equal_those_of_s3() {
        let file = |bytes: &[u8]| {
            let mut file = tempfile::tempfile().unwrap();
            std::io::Write::write_all(&mut file, bytes).unwrap();
            std::io::Seek::rewind(&mut file).unwrap();
            file
        };
        let whole = compute_e_tag(file(b"123456789"), u64::MAX, false).unwrap();
        assert_eq!(whole, "25f9e794323b453885f5181f1b624d0b");
        let part = |text: &[u8]| Md5::digest(text).to_vec();
        let both = hex::encode(Md5::digest([part(b"12345"), part(b"6789")].concat()));
        let parts = compute_e_tag(file(b"123456789"), 5, true).unwrap();
        assert_eq!(parts, format!("{both}-2"));
        let exact = compute_e_tag(file(b"1234567890"), 5, true).unwrap();
        assert!(exact.ends_with("-2"), "{exact}");
        assert_eq!(part_lengths(20 << 20, Some(3)), [8 << 20]);
        assert_eq!(part_lengths(20 << 20, Some(4)), [5 << 20]);
    }
}
