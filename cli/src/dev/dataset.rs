//! The sample dataset: a few large files and many small ones, with the same bytes each time.

use std::fs;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

use super::source::SourceFile;

/// The parameters of a dataset. Equal recipes give equal bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recipe {
    /// Determines the contents and the sizes of all files.
    pub(crate) seed: u64,
    /// Number of large files.
    pub(crate) large_files: u32,
    /// Size of each large file, in bytes.
    pub(crate) large_size: u64,
    /// Number of small files.
    pub(crate) small_files: u32,
    /// Size of the largest small file, in bytes. Sizes are spread evenly from 1 to it.
    pub(crate) small_max: u64,
}

/// Number of small files in one directory.
const PER_DIRECTORY: u32 = 100;

/// Name of the file next to the dataset that describes it.
const MANIFEST: &str = "manifest.json";

impl Recipe {
    /// Returns the recipe for about `size` bytes. Three quarters are in three large files, the rest in small files of
    /// 64 KiB on average.
    pub(crate) fn of_size(size: u64) -> Self {
        let small_max = 128 << 10;
        Self {
            // "millpond" in ASCII. Any value would do, but it must stay the same for datasets that users keep.
            seed: 0x6d69_6c6c_706f_6e64,
            large_files: 3,
            large_size: (size / 4).max(1),
            small_files: (size as u128 * 2000 / (512 << 20)).clamp(20, 200_000) as u32,
            small_max,
        }
    }

    /// Returns all files, ordered by path.
    pub(crate) fn files(&self) -> Vec<SourceFile> {
        let large = (0..self.large_files).map(|i| SourceFile {
            path: format!("large/part-{i:03}.bin"),
            size: self.large_size,
            version: None,
        });
        let small = (0..self.small_files).map(|i| SourceFile {
            path: format!("small/{:03}/item-{i:06}.dat", i / PER_DIRECTORY),
            size: 1 + mix_bits(self.seed ^ u64::from(i)) % self.small_max,
            version: None,
        });
        large.chain(small).collect()
    }

    /// Creates the dataset in `root/files`, and repairs missing or changed files. Returns this directory, and whether
    /// anything was written.
    ///
    /// Calls `progress` with the size of each finished file, and stops if it returns `false`.
    ///
    /// # Errors
    /// If a file cannot be written, or `progress` returned `false`.
    pub(crate) fn create(
        &self,
        root: &Path,
        mut progress: impl FnMut(u64) -> bool,
    ) -> anyhow::Result<(PathBuf, bool)> {
        // In a directory of their own: this directory becomes the store, and the manifest must not appear in it.
        let data = root.join("files");
        let noted = Manifest::read(root).filter(|m| m.recipe == *self);
        let mut manifest = Manifest {
            recipe: *self,
            mtimes: Vec::new(),
        };
        let mut written = false;
        for (index, file) in self.files().iter().enumerate() {
            let path = data.join(&file.path);
            // Size and modification time tell whether a file is intact, without reading it.
            let expected = noted.as_ref().and_then(|m| m.mtimes.get(index).copied());
            let mtime = match expected.filter(|_| intact_mtime(&path, file.size) == expected) {
                Some(mtime) => mtime,
                None => {
                    written = true;
                    self.write(index as u64, file, &path)?
                }
            };
            manifest.mtimes.push(mtime);
            if !progress(file.size) {
                bail!("interrupted");
            }
        }
        if written {
            manifest.write(root)?;
        }
        Ok((data, written))
    }

    /// Writes one file, and returns its modification time in nanoseconds.
    fn write(&self, index: u64, file: &SourceFile, path: &Path) -> anyhow::Result<u64> {
        let cannot = || format!("cannot write the sample dataset's {}", path.display());
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir).with_context(cannot)?;
        }
        let mut out =
            BufWriter::with_capacity(1 << 20, fs::File::create(path).with_context(cannot)?);
        let stream = mix_bits(
            self.seed
                .wrapping_add(index.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        );
        let mut left = file.size;
        let mut word = 0;
        while left > 0 {
            let bytes = mix_bits(stream.wrapping_add(word)).to_le_bytes();
            let take = left.min(8) as usize;
            out.write_all(&bytes[..take]).with_context(cannot)?;
            left -= take as u64;
            word += 1;
        }
        out.flush().with_context(cannot)?;
        drop(out);
        intact_mtime(path, file.size).with_context(cannot)
    }
}

/// Returns the modification time of the file at `path` in nanoseconds. Returns `None` if the file is missing or does
/// not have `size` bytes.
fn intact_mtime(path: &Path, size: u64) -> Option<u64> {
    let metadata = fs::metadata(path)
        .ok()
        .filter(|m| m.is_file() && m.len() == size)?;
    let since = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since.as_nanos()).ok()
}

/// The recipe and the modification times of a written dataset. A file with another time was changed.
#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    recipe: Recipe,
    mtimes: Vec<u64>,
}

impl Manifest {
    /// Reads the manifest in `root`. Returns `None` if it is missing or damaged.
    fn read(root: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(root.join(MANIFEST)).ok()?).ok()
    }

    /// Writes the manifest to `root`.
    fn write(&self, root: &Path) -> anyhow::Result<()> {
        let path = root.join(MANIFEST);
        let cannot = || format!("cannot write {}", path.display());
        fs::write(&path, serde_json::to_vec(self)?).with_context(cannot)
    }
}

/// Mixes the bits of `value`, by the output function of SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom
/// number generators", 2014).
fn mix_bits(value: u64) -> u64 {
    // Not from a library, whose next release might give other bytes.
    let z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tiny() -> Recipe {
        Recipe {
            seed: 7,
            large_files: 1,
            large_size: 100_003,
            small_files: 5,
            small_max: 50,
        }
    }

    fn bytes(root: &Path, recipe: &Recipe) -> Vec<Vec<u8>> {
        let read = |file: SourceFile| fs::read(root.join("files").join(file.path)).unwrap();
        recipe.files().into_iter().map(read).collect()
    }

    #[test]
    fn the_default_dataset_is_as_documented() {
        let recipe = Recipe::of_size(512 << 20);
        let files = recipe.files();
        assert_eq!((recipe.large_files, recipe.large_size), (3, 128 << 20));
        assert_eq!(files.len(), 2003);
        let total: u64 = files.iter().map(|f| f.size).sum();
        assert!((480 << 20..544 << 20).contains(&total), "{total}");
        assert!(files.iter().all(|f| f.size > 0));
    }

    #[test]
    fn equal_recipes_give_equal_bytes() {
        let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for dir in [&a, &b] {
            assert!(tiny().create(dir.path(), |_| true).unwrap().1);
        }
        assert_eq!(bytes(a.path(), &tiny()), bytes(b.path(), &tiny()));
        let other = Recipe { seed: 8, ..tiny() };
        let c = tempfile::tempdir().unwrap();
        other.create(c.path(), |_| true).unwrap();
        assert_ne!(bytes(a.path(), &tiny())[0], bytes(c.path(), &other)[0]);
        // Golden: the first word of the first file, so that the recipe never drifts.
        let first: [u8; 8] = bytes(a.path(), &tiny())[0][..8].try_into().unwrap();
        assert_eq!(u64::from_le_bytes(first), mix_bits(mix_bits(7)));
        assert_eq!(mix_bits(0), 0xe220_a839_7b1d_cdaf);
    }

    #[test]
    fn an_intact_dataset_is_not_written_again_and_a_damaged_one_is_repaired() {
        let dir = tempfile::tempdir().unwrap();
        let (data, _) = tiny().create(dir.path(), |_| true).unwrap();
        assert!(!tiny().create(dir.path(), |_| true).unwrap().1);
        let before = bytes(dir.path(), &tiny());
        fs::write(data.join("small/000/item-000003.dat"), b"other").unwrap();
        fs::remove_file(data.join("large/part-000.bin")).unwrap();
        assert!(tiny().create(dir.path(), |_| true).unwrap().1);
        assert_eq!(bytes(dir.path(), &tiny()), before);
    }

    #[test]
    fn writing_stops_when_the_callback_returns_false() {
        let dir = tempfile::tempdir().unwrap();
        assert!(tiny().create(dir.path(), |_| false).is_err());
    }
}
