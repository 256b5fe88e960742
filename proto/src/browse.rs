//! One page of a directory with the cached part of each entry, as the dashboard shows it.

use serde::{Deserialize, Serialize};

use crate::cached::CachedReport;
use crate::error::ErrorKind;
use crate::mount::MountPath;

/// Most entries of a page.
pub const PAGE_ENTRIES: usize = 100;

/// Most entries that can be skipped. A store lists them all the same.
pub const MAX_OFFSET: usize = 10_000;

/// A request for one page of a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrowseQuery {
    /// The directory.
    pub path: MountPath,
    /// Number of entries before the page; at most [`MAX_OFFSET`].
    pub offset: usize,
}

/// Up to 100 entries of a directory, in the order of its store.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BrowsedPage {
    /// The entries.
    pub entries: Vec<BrowsedEntry>,
    /// True if the directory has entries after these.
    pub has_more: bool,
}

/// One entry of a directory.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BrowsedEntry {
    /// Its name.
    pub name: String,
    /// `file`, `directory`, `symlink`, or the kind of a special file.
    pub kind: String,
    /// Bytes of a file; `None` for other kinds.
    pub size: Option<u64>,
    /// Its cached part, without the bytes at each node. Of a large entry only the beginning is
    /// measured, and `complete` is false. Links are not followed.
    pub cached: CachedReport,
}

/// A page, or the kind and the message of its error.
pub type Browsed = Result<BrowsedPage, (ErrorKind, String)>;
