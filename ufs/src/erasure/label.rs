//! The file on each disk that describes the store.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use millpond_proto::checksum::crc32c;
use serde::{Deserialize, Serialize};

use super::code::Geometry;
use super::disk::{Disk, replace_file};

/// Name of the file. Its first line is JSON, and its second the CRC32C of the first.
pub(super) const LABEL: &str = "millpond-ec.label";

/// Version of the layout of a disk.
pub(super) const FORMAT: u32 = 1;

/// Most bytes that are read of a label.
const MAX_LEN: u64 = 1 << 20;

/// The description of a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Label {
    pub(super) format: u32,
    pub(super) name: String,
    /// Random id of this set of disks.
    pub(super) set: String,
    pub(super) parity: usize,
    pub(super) places: Vec<Place>,
}

/// The disk that holds one shard of each object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    /// Number of replacements. A replaced disk must stay out, since it has missed tombstones.
    pub(super) generation: u32,
    /// Path of the disk at the last repair. It only tells which disk a new one replaces.
    pub(super) path: PathBuf,
}

impl Label {
    /// Reads the label in `dir`. Returns `None` if it is missing or damaged, and fails for one of
    /// another format.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let Some(json) = read_verified(&dir.join(LABEL)) else {
            return Ok(None);
        };
        if json["format"] != FORMAT {
            let cause = format!(
                "it has format {}, which needs a later release of Millpond",
                json["format"]
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, cause));
        }
        let label = serde_json::from_value::<Self>(json).ok();
        Ok(label.filter(|label| Geometry::new(label.places.len(), label.parity).is_ok()))
    }

    pub(super) fn write(&self, disk: &Arc<Disk>) -> io::Result<()> {
        let json = serde_json::to_string(self)?;
        let text = format!("{json}\n{:08x}\n", crc32c(json.as_bytes()));
        replace_file(disk, &disk.drive.path.join(LABEL), text.as_bytes())
    }

    pub(super) fn geometry(&self) -> Geometry {
        Geometry {
            data: self.places.len() - self.parity,
            parity: self.parity,
        }
    }

    /// Returns the name of the directory that makes a disk the holder of `place`.
    pub(super) fn home_name(&self, place: usize) -> String {
        format!("{}.{place}.{}", self.set, self.places[place].generation)
    }

    /// Takes over the replacements that `other` knows of, if it is of the same set.
    pub(super) fn merge(&mut self, other: &Self) {
        for (own, theirs) in self.places.iter_mut().zip(&other.places) {
            if other.set == self.set && theirs.generation > own.generation {
                own.clone_from(theirs);
            }
        }
    }
}

fn read_verified(path: &Path) -> Option<serde_json::Value> {
    let mut text = String::new();
    std::fs::File::open(path)
        .ok()?
        .take(MAX_LEN)
        .read_to_string(&mut text)
        .ok()?;
    let (json, checksum) = text.trim_end().split_once('\n')?;
    let is_intact = u32::from_str_radix(checksum, 16) == Ok(crc32c(json.as_bytes()));
    is_intact.then(|| serde_json::from_str(json).ok())?
}
