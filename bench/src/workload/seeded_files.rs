//! Files whose bytes follow from a seed, so that any of them can be verified.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use millpond_s3_fixture::S3Fixture;

use super::{DataSource, FileInfo};
use crate::workload::content::{SeededContent, count_differing};

/// Files whose bytes follow from a seed.
#[derive(Debug, Clone)]
pub(crate) struct SeededFiles {
    /// The directory that the files were written to. Empty if they were not.
    dir: PathBuf,
    files: Arc<[FileInfo]>,
    seed: u64,
    /// The content of each file, if it is kept in memory.
    contents: Option<Arc<[Bytes]>>,
}

impl SeededFiles {
    /// Describes `files`, and writes none. `seed` determines their content.
    pub(crate) fn new(files: Arc<[FileInfo]>, seed: u64) -> Self {
        Self {
            dir: PathBuf::new(),
            files,
            seed,
            contents: None,
        }
    }

    /// Writes `files` below `dir`, and creates all directories that they need.
    ///
    /// # Errors
    /// If the disk has no room for them.
    pub(crate) fn write(dir: &Path, files: Arc<[FileInfo]>, seed: u64) -> Result<Self> {
        let mut data = Self::new(files, seed);
        data.dir = dir.to_owned();
        for below in super::tree::dirs(&data.files).iter().map(|it| dir.join(it)) {
            let cannot = || format!("cannot make {}", below.display());
            fs::create_dir_all(&below).with_context(cannot)?;
        }
        for (index, info) in data.files.iter().enumerate() {
            let path = dir.join(&info.path);
            data.content(index).write(&path, info.size)?;
        }
        Ok(data)
    }

    /// Keeps all bytes in memory, so that a comparison costs little during a measurement.
    pub(crate) fn in_memory(mut self) -> Self {
        let bytes = |index| {
            self.content(index)
                .bytes(0, self.files[index].size as usize)
        };
        self.contents = Some((0..self.files.len()).map(bytes).map(Bytes::from).collect());
        self
    }

    /// Creates `bucket` and stores all files in it. Their keys begin with `prefix`.
    pub(crate) fn put(&self, s3: &S3Fixture, bucket: &str, prefix: &str) {
        s3.create_bucket(bucket);
        for (index, info) in self.files.iter().enumerate() {
            let key = format!("{prefix}{}", info.path);
            if let Some(contents) = &self.contents {
                s3.put(bucket, &key, contents[index].clone());
            } else {
                s3.put_generated(bucket, &key, info.size, self.seed_of(index));
            }
        }
    }

    /// Returns the directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the directory as a source of reads.
    pub(crate) fn source(&self) -> DataSource {
        DataSource::Dir(self.dir.clone())
    }

    /// Returns the URI of the directory as a store.
    pub(crate) fn uri(&self) -> String {
        format!("file://{}", self.dir.display())
    }

    /// Returns the files.
    pub(crate) const fn files(&self) -> &Arc<[FileInfo]> {
        &self.files
    }

    /// Counts the bytes in which `found` differs from the part of file `index` that begins at `offset`.
    pub(crate) fn mismatches(&self, index: usize, offset: u64, found: &[u8]) -> u64 {
        let Some(contents) = &self.contents else {
            return self.content(index).mismatches(offset, found);
        };
        let rest = contents[index].get(offset as usize..).unwrap_or_default();
        count_differing(&rest[..found.len().min(rest.len())], found)
    }

    /// Fails if there are [`mismatches`](Self::mismatches).
    pub(crate) fn check(&self, index: usize, offset: u64, found: &[u8]) -> Result<()> {
        let wrong = self.mismatches(index, offset, found);
        ensure!(wrong == 0, "{wrong} bytes from {offset} on are wrong");
        Ok(())
    }

    /// Returns the content of file `index`.
    pub(crate) const fn content(&self, index: usize) -> SeededContent {
        SeededContent::new(self.seed_of(index), u64::MAX)
    }

    const fn seed_of(&self, index: usize) -> u64 {
        self.seed.wrapping_add(index as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_files_match_their_seed_and_changed_ones_do_not() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("a/b/one", 3_000_001u64), ("a/none", 0), ("two", 7)];
        let files: Arc<[FileInfo]> = files
            .map(|(path, size)| FileInfo {
                path: path.to_owned(),
                size,
            })
            .into();
        let dataset = SeededFiles::write(dir.path(), files, 5).unwrap();
        for (index, info) in dataset.files().iter().enumerate() {
            let mut bytes = fs::read(dataset.dir().join(&info.path)).unwrap();
            assert_eq!(bytes.len() as u64, info.size);
            assert_eq!(dataset.mismatches(index, 0, &bytes), 0);
            if let Some(byte) = bytes.last_mut() {
                *byte ^= 1;
                assert_eq!(dataset.mismatches(index, 0, &bytes), 1);
            }
        }
        let one = fs::read(dataset.dir().join("a/b/one")).unwrap();
        assert_eq!(dataset.mismatches(0, 1_000_003, &one[1_000_003..]), 0);
        assert!(dataset.mismatches(2, 0, &one[..7]) > 0);
        let dataset = dataset.in_memory();
        dataset.check(0, 1_000_003, &one[1_000_003..]).unwrap();
        assert!(dataset.check(0, 1_000_004, &one[1_000_003..]).is_err());
    }
}
