//! A cursor over the listing of one open directory, with bounded memory.
//!
//! The listing streams through the cursor page by page. An entry's offset is its position in that
//! stream, so an entry that exists from start to end is returned exactly once, however the
//! directory changes meanwhile.
//!
//! The last [`WINDOW`] entries stay in memory, so that short steps back are exact. A longer step
//! back lists the directory again and continues at the entry that had this position: found by its
//! name, or by counting if it is gone. `rewinddir` starts a new listing.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use fuser::FileAttr;
use futures::StreamExt;
use futures::stream::BoxStream;
use millpond_client::{ChangeMark, ClientError, DirEntry, FileRef, FileSystem, ListingPage};
use millpond_proto::{FileId, MountId};

use super::position::DirPosition;
use crate::attr::AttrDefaults;
use crate::inode::VolumeNumbers;

/// Number of entries that stay readable after the cursor has passed them, about 2 MiB. The cursor
/// also holds one page as the store returned it.
pub(crate) const WINDOW: usize = 8192;

/// The name of every so-manieth entry is kept, to find the position again after a long step back.
const ANCHOR_DISTANCE: usize = 1024;

/// The longest name in bytes that the kernel accepts in a listing. It rejects a whole reply for one
/// longer name.
const NAME_MAX: usize = 1023;

/// An entry in the window of a cursor.
#[derive(Debug, Clone)]
pub(crate) struct CursorEntry {
    pub(crate) name: Box<str>,
    /// Attributes for the kernel; the inode number is filled in when the entry is returned.
    pub(crate) attr: FileAttr,
    pub(crate) version: Option<FileId>,
    /// Until when the kernel may cache the entry.
    pub(crate) valid_until: Instant,
}

impl CursorEntry {
    /// Returns the entry with its remaining validity at `now`.
    pub(crate) fn listed(&self, now: Instant) -> ListedEntry<'_> {
        ListedEntry {
            name: &self.name,
            attr: self.attr,
            version: self.version,
            valid: self.valid_until.saturating_duration_since(now),
        }
    }
}

/// An entry as it is reported to the kernel.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ListedEntry<'a> {
    pub(crate) name: &'a str,
    /// Outside of volumes the inode number is 0, and is filled in when the entry is added to the reply.
    pub(crate) attr: FileAttr,
    pub(crate) version: Option<FileId>,
    /// Time for which the kernel may cache the entry.
    pub(crate) valid: Duration,
}

/// The pages of one listing.
type PageStream = BoxStream<'static, Result<ListingPage, ClientError>>;

/// A position in a directory's listing. Entries are numbered from 0, without `.` and `..`.
pub(crate) struct DirCursor {
    fs: FileSystem,
    attr_defaults: AttrDefaults,
    path: String,
    /// The directory, its volume and the numbers of its entries, if it is in a volume.
    volume: Option<(FileRef, Option<MountId>, VolumeNumbers)>,
    /// A moment before the entries in `window` were listed.
    mark: ChangeMark,
    /// The listing in progress; `None` before its start and after its end.
    pages: Option<PageStream>,
    /// Number of the first entry in `window`.
    base: usize,
    window: VecDeque<CursorEntry>,
    /// True if `window` reaches the end of the listing.
    at_end: bool,
    /// True if the listing failed. Its stream is gone, but the positions returned so far remain
    /// valid.
    broken: bool,
    /// Names of the entries 0, `ANCHOR_DISTANCE`, 2 × `ANCHOR_DISTANCE`, …
    anchors: Vec<Box<str>>,
    /// The place at which an earlier process has left the listing, or at which it has failed.
    inherited: Option<DirPosition>,
}

millpond_proto::debug_fields!(DirCursor as it { path, base, window: it.window.len(), at_end });

impl DirCursor {
    /// Makes a cursor before the first entry of `path`. Lists nothing yet. An earlier process may
    /// have left the listing at the position `inherited`.
    pub(super) fn new(
        fs: FileSystem,
        attr_defaults: AttrDefaults,
        path: String,
        inherited: Option<DirPosition>,
    ) -> Self {
        Self {
            mark: fs.metadata().change_mark(),
            fs,
            attr_defaults,
            path,
            volume: None,
            pages: None,
            base: 0,
            window: VecDeque::new(),
            at_end: false,
            broken: false,
            anchors: Vec::new(),
            inherited,
        }
    }

    /// Lists `dir` in a volume from now on, whose path may have changed.
    pub(crate) fn set_volume_dir(&mut self, dir: FileRef, numbers: VolumeNumbers) {
        dir.path().clone_into(&mut self.path);
        self.volume = Some((dir, self.fs.volume_at(&self.path), numbers));
    }

    /// Reports whether entry `number` can be returned without waiting, or is known not to exist.
    pub(crate) fn is_buffered(&self, number: usize) -> bool {
        (self.base..self.end()).contains(&number) || (self.at_end && number >= self.end())
    }

    /// Returns entry `number` if it is in the window.
    pub(crate) fn item(&self, number: usize) -> Option<&CursorEntry> {
        self.window.get(number.checked_sub(self.base)?)
    }

    /// Reports whether an entry has changed since the window was listed.
    pub(crate) fn is_outdated(&self) -> bool {
        self.fs
            .metadata()
            .has_listing_changed_since(self.mark, &self.path)
    }

    /// Forgets the listing: the next [`seek`](Self::seek) starts a new one.
    pub(crate) fn rewind(&mut self) {
        self.restart();
        self.anchors.clear();
    }

    /// Reports whether anything was listed since the last rewind.
    pub(crate) fn has_moved(&self) -> bool {
        self.pages.is_some() || self.at_end || self.broken
    }

    /// Loads pages until entry `number` is in the window or the listing has ended before it.
    ///
    /// # Errors
    /// The errors of [`FileSystem::pages`]; the next call lists again up to the same place.
    pub(crate) async fn seek(&mut self, number: usize) -> Result<(), ClientError> {
        if let Some(position) = self.inherited.clone().filter(|it| it.covers(number)) {
            self.seek_inherited(&position, number).await?;
        }
        self.inherited = None;
        if number < self.base || self.broken {
            self.seek_back(number).await?;
        }
        while !self.is_buffered(number) {
            match self.load_page().await? {
                Some(page) => self.append(page, number),
                None => self.at_end = true,
            }
        }
        Ok(())
    }

    /// Returns the number of the entry after the window.
    fn end(&self) -> usize {
        self.base + self.window.len()
    }

    /// Drops the stream and the window. The anchors stay.
    fn restart(&mut self) {
        self.mark = self.fs.metadata().change_mark();
        self.pages = None;
        self.base = 0;
        self.window.clear();
        self.at_end = false;
        self.broken = false;
    }

    /// Gives the number `number` to the entry that follows those which were returned before
    /// `position`. Counting would skip entries if the program has removed some meanwhile.
    async fn seek_inherited(
        &mut self,
        position: &DirPosition,
        number: usize,
    ) -> Result<(), ClientError> {
        self.restart();
        let mut search = position.search(number);
        while let Some(page) = self.load_page().await? {
            if page.iter().any(|entry| search.visit(&entry.name)) {
                break;
            }
        }
        let next = search.finish();
        self.restart();
        while let Some(next) = &next
            && let Some(mut page) = self.load_page().await?
        {
            if let Some(found) = page.iter().position(|entry| *entry.name == **next) {
                self.base = number;
                self.append(page.split_off(found), number);
                return Ok(());
            }
        }
        if next.is_some() {
            // The entry was removed between the two listings.
            let path = self.path.clone();
            return Err(ClientError::Stale { path });
        }
        self.base = number;
        self.at_end = true;
        Ok(())
    }

    /// Lists the directory again, up to the last anchor before entry `number`.
    async fn seek_back(&mut self, number: usize) -> Result<(), ClientError> {
        let anchor = (number / ANCHOR_DISTANCE).min(self.anchors.len().saturating_sub(1));
        let Some(name) = self.anchors.get(anchor).cloned() else {
            self.restart();
            return Ok(());
        };
        let start = anchor * ANCHOR_DISTANCE;
        // Numbers shift when entries are added or removed, but a name stays. The number is used
        // only if the entry itself is gone.
        for by_name in [true, false] {
            self.restart();
            let mut passed = 0;
            while let Some(mut page) = self.load_page().await? {
                let found = if by_name {
                    page.iter().position(|item| item.name == name)
                } else {
                    start.checked_sub(passed).filter(|at| *at < page.len())
                };
                if let Some(found) = found {
                    self.base = start;
                    self.append(page.split_off(found), number);
                    return Ok(());
                }
                passed += page.len();
            }
        }
        // The directory has fewer entries than that by now.
        self.base = start;
        self.at_end = true;
        Ok(())
    }

    /// Returns the next page of the stream, `None` at its end.
    async fn load_page(&mut self) -> Result<Option<Vec<CursorEntry>>, ClientError> {
        let pages = self.pages.get_or_insert_with(|| match &self.volume {
            Some((dir, ..)) => dir.pages(),
            None => self.fs.pages(&self.path),
        });
        let page = pages.next().await.transpose();
        match &page {
            Ok(Some(_)) => {}
            Ok(None) => self.pages = None,
            Err(_) => {
                if !self.window.is_empty() {
                    let names = self.window.drain(..).map(|entry| entry.name);
                    self.inherited = Some(DirPosition::new((self.base..).zip(names).collect()));
                }
                self.restart();
                self.broken = true;
            }
        }
        let page = page?;
        Ok(page.map(|page| {
            let now = Instant::now();
            let valid_until = now + page.valid(now);
            let entries = page.entries().iter();
            entries
                .filter_map(|entry| self.cursor_entry(entry, valid_until))
                .collect()
        }))
    }

    /// Converts an entry of the client's listing; `None` if the kernel would not accept its name.
    fn cursor_entry(&self, entry: &DirEntry, valid_until: Instant) -> Option<CursorEntry> {
        if !is_listable(&entry.name) {
            tracing::debug!(
                name = &*entry.name,
                "left a name out of a listing: the kernel does not accept it"
            );
            return None;
        }
        // The root of another mount is known by its name.
        let ino = self.volume.as_ref().and_then(|(_, volume, numbers)| {
            numbers.ino(entry.attr.inode_id().filter(|id| Some(id.0) == *volume)?)
        });
        Some(CursorEntry {
            attr: self.attr_defaults.file_attr(ino.unwrap_or(0), &entry.attr),
            version: entry.attr.file_id,
            name: (*entry.name).into(),
            valid_until,
        })
    }

    /// Appends a page to the window, and removes entries that are more than [`WINDOW`] before entry
    /// `wanted`.
    fn append(&mut self, page: Vec<CursorEntry>, wanted: usize) {
        for item in page {
            if self.end() == self.anchors.len() * ANCHOR_DISTANCE {
                self.anchors.push(item.name.clone());
            }
            self.window.push_back(item);
        }
        let keep_from = wanted.saturating_sub(WINDOW);
        let surplus = keep_from.saturating_sub(self.base).min(self.window.len());
        self.window.drain(..surplus);
        self.base += surplus;
    }
}

/// Reports whether the kernel accepts `name` in a listing. It rejects a whole reply for one bad
/// name.
pub(crate) fn is_listable(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= NAME_MAX
        && name != "."
        && name != ".."
        && !name.bytes().any(|byte| byte == b'/' || byte == 0)
}
