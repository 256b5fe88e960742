//! Formatted volumes: POSIX file systems with their names in a database and their bytes in a store.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! A file is cut into *chunks* of 64 MiB. Bytes that are written to one chunk together are a
//! *slice*, which is stored as immutable *blocks* of up to 4 MiB. An *extent* says which part of a
//! slice a range of a file has, and in which *generations* of that file.
//!
//! | module | holds |
//! |---|---|
//! | `descriptor`, `format`, `volume` | `volume.json`; making a volume; opening it |
//! | `ownership` | the store to which a database belongs, and its older copies |
//! | `database`, `schema.sql`, `additions.sql` | connections and transactions; the tables |
//! | `inodes`, `lookup`, `names`, `extents`, `slices` | the rows, and their changes within a transaction |
//! | `blocks`, `reading`, `upload` | the objects; reads of a version; new versions |
//! | `driver`, `objects`, `block_map` | the calls of [`Ufs`], of gateways, and of cache nodes |
//! | `session`, `worker`, `collection`, `compaction`, `packing` | heartbeats and holds; the background work |
//! | `backup` | copies of the database in the store |
//! | `check`, `status` | reports for operators |
//!
//! # Invariants
//! - A slice has a row before its first block is sent, and all its blocks before an extent uses it.
//! - One transaction makes the extents, the size and the name of a version visible.
//! - Only blocks of slices in `garbage` are deleted. A slice gets there by the deletion of its row,
//!   which a foreign key refuses while an extent uses it.
//! - A change saves each inode whose extents or attributes it writes, which excludes other changes.
//! - A process writes only while its database and its store are those that it has opened.
//! - No byte is returned before its checksum is verified.

mod backup;
mod block_map;
mod blocks;
mod check;
mod collection;
mod compaction;
mod database;
mod descriptor;
mod driver;
mod extents;
mod failure;
mod format;
mod inodes;
mod locks;
mod lookup;
mod names;
mod objects;
mod ownership;
mod packing;
mod reading;
mod session;
mod slices;
mod status;
mod upload;
mod volume;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_ufs::inodes::VOLUME_PREFIX;
use millpond_ufs::{Ufs, UfsContext, UfsError};

pub use backup::{Backup, RestoreOptions, restore};
pub use check::{CheckOptions, CheckReport, Problem};
pub use collection::Collected;
pub use compaction::Compacted;
pub use database::{DatabaseAddress, ForkGuard};
pub use format::{FormatOptions, format};
pub use ownership::{AdoptOptions, adopt};
pub use status::{SessionStatus, VolumeStatus};
pub use volume::Volume;

/// Options of the store that holds the blocks, and of the database.
pub type StoreOptions = BTreeMap<String, String>;

/// Opens the volume at `uri` if that begins with `volume+`, and otherwise the plain store. The URI
/// may also name a directory in a volume.
///
/// # Errors
/// The errors of [`millpond_ufs::open()`] and [`Volume::open`].
pub fn open<'a>(
    uri: &'a str,
    options: &'a StoreOptions,
    context: UfsContext,
) -> BoxFuture<'a, Result<Arc<dyn Ufs>, UfsError>> {
    if !uri.starts_with(VOLUME_PREFIX) {
        return millpond_ufs::open(uri, options, context);
    }
    Box::pin(async move {
        let volume = Arc::new(Volume::open_directory(uri, options, &context).await?);
        Ok(Arc::new(driver::VolumeUfs::start(volume).await?) as _)
    })
}
