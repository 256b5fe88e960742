//! Reads of single samples.

use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, fadvise};

use super::model::SampleLocation;
use crate::workload::{DataSource, SeededFiles};

/// Number of bytes at the end of each sample that are compared during the runs. All bytes are compared before the runs.
const CHECKED: usize = 64;

/// Opens the file of a sample, reads the sample into `buffer`, verifies its last bytes, and makes the kernel drop its
/// pages.
pub(super) fn read_sample(
    source: &DataSource,
    data: &SeededFiles,
    place: SampleLocation,
    buffer: &mut Vec<u8>,
) -> Result<()> {
    let path = source.path(&data.files()[place.file].path);
    buffer.resize(place.len, 0);
    let mut read = || {
        if let DataSource::Library(library) = source {
            let (path, len) = (path.to_string_lossy(), u32::try_from(place.len)?);
            let reading = async {
                library
                    .filesystem
                    .open(&path)
                    .await?
                    .read(place.offset, len)
                    .await
            };
            let bytes = library.runtime.block_on(reading)?;
            ensure!(bytes.len() == place.len, "it is shorter than it was");
            buffer.copy_from_slice(&bytes);
        } else {
            let file = File::open(&path)?;
            file.read_exact_at(buffer, place.offset)?;
            // The dataset of a real training does not fit into memory, so no epoch finds pages of an earlier one.
            fadvise(
                &file,
                place.offset,
                NonZeroU64::new(place.len as u64),
                Advice::DontNeed,
            )?;
        }
        let tail = place.len.saturating_sub(CHECKED);
        data.check(place.file, place.offset + tail as u64, &buffer[tail..])
    };
    read().with_context(|| format!("reading {}", path.display()))
}
