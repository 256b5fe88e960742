//! Saves the inodes in the shared records, and rebuilds the table from them in the next process.
//!
//! Changes are saved when the table is unlocked, and so before the kernel hears of them. A process
//! that dies in between has counted a look-up that the kernel never got. That only keeps an inode
//! for longer than needed.

use std::borrow::Cow;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use fuser::{FileAttr, FileType};
use millpond_client::{Draft, RecordKind, SharedRecords};
use millpond_proto::FileId;
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::gauge::Gauge;
use serde::{Deserialize, Serialize};

use super::names::DirAndName;
use super::{Event, HandleGroup, Inode, InodeBinding, InodeTable, ROOT, VersionEnd};
use crate::attr::CompactAttr;

/// The inode table of a mount, behind its lock.
#[derive(Debug)]
pub(crate) struct SharedInodes {
    table: Mutex<InodeTable>,
    records: Option<Arc<SharedRecords>>,
    /// Shows the number of inodes.
    gauge: Gauge,
}

/// The locked table. Dropping it saves the changes, in one transaction.
pub(crate) struct InodesGuard<'a> {
    table: MutexGuard<'a, InodeTable>,
    shared: &'a SharedInodes,
    /// The number of inodes when the table was locked.
    len_before: usize,
}

/// An inode in the shared records. Its children and open handles are counted anew from theirs.
#[derive(Debug, Serialize, Deserialize)]
struct SavedInode<'a> {
    ino: u64,
    parent: u64,
    name: Cow<'a, str>,
    extra_names: Cow<'a, [DirAndName]>,
    lookups: u64,
    #[serde(with = "SavedKind")]
    kind: FileType,
    detached: bool,
    generation: u32,
    /// The version that the inode is bound to.
    bound: Option<(FileId, CompactAttr)>,
    end: Option<VersionEnd>,
    /// The number of the draft that its handles read.
    draft: Option<u64>,
    /// The version that it is switching away from.
    previous: Option<(FileId, CompactAttr)>,
    next_end: Option<VersionEnd>,
}

/// The saved form of a [`FileType`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "FileType")]
enum SavedKind {
    NamedPipe,
    CharDevice,
    BlockDevice,
    Directory,
    RegularFile,
    Symlink,
    Socket,
}

/// A restored inode that needs more than its record to be complete.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenInode {
    pub(crate) ino: u64,
    /// The number of the draft that its handles read.
    pub(crate) draft: Option<u64>,
    /// The end of the version that it has last begun to switch to.
    pub(crate) next_end: Option<VersionEnd>,
}

impl SharedInodes {
    /// Puts `table` behind a lock. Its changes are saved in `records`, if there are any.
    pub(crate) fn new(
        mut table: InodeTable,
        records: Option<Arc<SharedRecords>>,
        gauge: Gauge,
    ) -> Self {
        if records.is_some() {
            table.inodes.note_changes();
        }
        let table = Mutex::new(table);
        Self {
            table,
            records,
            gauge,
        }
    }

    /// Locks the table.
    pub(crate) fn lock(&self) -> InodesGuard<'_> {
        let table = self.table.lock();
        InodesGuard {
            len_before: table.len(),
            table,
            shared: self,
        }
    }
}

impl Deref for InodesGuard<'_> {
    type Target = InodeTable;

    fn deref(&self) -> &InodeTable {
        &self.table
    }
}

impl DerefMut for InodesGuard<'_> {
    fn deref_mut(&mut self) -> &mut InodeTable {
        &mut self.table
    }
}

impl Drop for InodesGuard<'_> {
    fn drop(&mut self) {
        if self.table.len() != self.len_before {
            self.shared.gauge.set(self.table.len() as i64);
        }
        if let Some(records) = &self.shared.records
            && self.table.inodes.has_changes()
        {
            self.table.save_changes(records);
        }
    }
}

impl InodeTable {
    /// Saves the inodes that have changed, and removes the records of those that are gone.
    fn save_changes(&mut self, records: &SharedRecords) {
        let mut transaction = records.begin();
        while let Some(record) = self.inodes.pop_removed() {
            transaction.remove(Some(record));
        }
        while let Some((ino, inode)) = self.inodes.pop_changed() {
            // Every table has the root from its start.
            if ino != ROOT {
                let extra_names = self.extra_names.get(&ino).map_or(&[][..], Vec::as_slice);
                let mut record = inode.record;
                transaction.save(
                    &mut record,
                    RecordKind::Inode,
                    &inode.saved(ino, extra_names),
                );
                inode.record = record;
            }
        }
    }

    /// Fills the empty table from `records`. Returns the inodes that have a draft or have switched
    /// their version.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub(crate) fn restore(&mut self, records: &SharedRecords) -> io::Result<Vec<OpenInode>> {
        let (mut parents, mut open) = (Vec::new(), Vec::new());
        for (record, saved) in records.read_all::<SavedInode<'_>>(RecordKind::Inode)? {
            let ino = saved.ino;
            let mut inode = saved.to_inode();
            inode.record = Some(record);
            self.inodes.insert(ino, inode);
            self.freed_names = self.freed_names.max(saved.generation.wrapping_add(1));
            // Checked anew, because another build may derive other numbers.
            if !saved.detached && (self.derive)(saved.parent, &saved.name, 0) != ino {
                self.displaced
                    .insert((saved.parent, (*saved.name).into()), ino);
            }
            parents.push(saved.parent);
            if !saved.extra_names.is_empty() {
                let names = saved.extra_names.into_owned();
                parents.extend(names.iter().map(|(parent, _)| parent));
                self.displaced
                    .extend(names.iter().map(|name| (name.clone(), ino)));
                self.extra_names.insert(ino, names);
            }
            if saved.draft.is_some() || saved.next_end.is_some() {
                let (draft, next_end) = (saved.draft, saved.next_end);
                open.push(OpenInode {
                    ino,
                    draft,
                    next_end,
                });
            }
        }
        for parent in parents {
            if let Some(parent) = self.inodes.get_mut_unnoted(parent) {
                parent.children += 1;
            }
        }
        Ok(open)
    }

    /// Counts a handle of an earlier process on `ino`. It was opened on the version `stored`, or on
    /// a draft. All handles of the inode read `draft`, if there is one.
    pub(crate) fn resume_open(
        &mut self,
        ino: u64,
        stored: Option<(FileId, FileAttr)>,
        draft: Option<&Arc<Draft>>,
    ) -> Arc<HandleGroup> {
        if let Some(inode) = self.inodes.get_mut_unnoted(ino) {
            inode.opens.get_or_insert_default();
            inode.on(Event::Resumed, self.binding);
            if let Some((version, attr)) = stored {
                inode.choose_version(version, attr, self.binding);
            }
            if let Some(draft) = draft {
                inode.switch_to_draft(draft, self.binding);
            }
        }
        self.handle_group(ino)
    }
}

impl Inode {
    /// Returns the record of the inode `ino`.
    fn saved<'a>(&'a self, ino: u64, extra_names: &'a [DirAndName]) -> SavedInode<'a> {
        let opens = self.opens.as_deref();
        let previous = opens.and_then(|opens| opens.previous);
        SavedInode {
            ino,
            parent: self.parent,
            name: Cow::Borrowed(&self.name),
            extra_names: Cow::Borrowed(extra_names),
            lookups: self.lookups,
            kind: self.kind,
            detached: self.detached,
            generation: self.generation,
            bound: self.cached.version().zip(self.bound_attr()),
            end: self.end,
            draft: opens.and_then(|opens| opens.group().draft()?.number()),
            previous: previous.map(|(version, attr)| (version, CompactAttr::new(&attr))),
            next_end: opens.and_then(|opens| opens.next_end),
        }
    }
}

impl SavedInode<'_> {
    /// Returns the inode, without children and open handles.
    fn to_inode(&self) -> Inode {
        let mut inode = Inode::new(self.parent, &self.name, self.kind, self.generation);
        (inode.lookups, inode.detached, inode.end) = (self.lookups, self.detached, self.end);
        if let Some((version, attr)) = self.bound {
            inode.on(Event::Assigned(Some(version)), InodeBinding::Version);
            inode.version_attr = Some(attr);
        }
        if self.next_end.is_some() {
            let opens = inode.opens.get_or_insert_default();
            let previous = self.previous;
            opens.previous = previous.map(|(version, attr)| (version, attr.expand(self.ino)));
            opens.next_end = self.next_end;
        }
        inode
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    /// Describes everything by which the kernel's inodes are found.
    fn describe(table: &InodeTable) -> Vec<String> {
        let line = |(ino, inode): (&u64, &Inode)| {
            let mut links = table.hard_link_paths(*ino);
            links.sort();
            let children = NAMES.map(|name| table.find(*ino, name).ok());
            let counts = (inode.lookups, inode.children, inode.generation);
            format!(
                "{ino} {:?} {links:?} {children:?} {counts:?}",
                table.current_path(*ino)
            )
        };
        let mut lines: Vec<String> = table.inodes.iter().map(line).collect();
        lines.sort();
        lines
    }

    #[test]
    fn the_format_is_unchanged() {
        let mut inode = Inode::new(2, "a", FileType::RegularFile, 3);
        inode.lookups = 4;
        inode.note_lookup(Some(FileId([5; 16])), InodeBinding::Version);
        inode.version_attr = Some(CompactAttr::new(&crate::attr::placeholder_attr(
            1, inode.kind,
        )));
        crate::takeover::assert_format(&inode.saved(6, &[(7, "b".into())]), 0xd8e5_e4dc);
    }

    proptest! {
        #[test]
        fn another_build_restores_the_same_table(
            steps in prop::collection::vec((0..7_u8, 0..2_usize, 0..3_usize, 0..2_usize, 0..3_usize), 1..40),
        ) {
            let records = SharedRecords::create().unwrap();
            let table = InodeTable::new(InodeBinding::Name);
            let shared = SharedInodes::new(table, Some(Arc::clone(&records)), Gauge::default());
            let make_dir = |name| shared.lock().lookup(ROOT, name, FileType::Directory, None).unwrap().ino;
            let dirs = ["x", "y"].map(make_dir);
            for (step, dir, name, other_dir, other_name) in steps {
                let (from, to) = ((dirs[dir], NAMES[name]), (dirs[other_dir], NAMES[other_name]));
                let mut table = shared.lock();
                let (known, other) = (table.find(from.0, from.1).ok(), table.find(to.0, to.1).ok());
                match (step, known) {
                    (0 | 1, _) => drop(table.lookup(from.0, from.1, FileType::RegularFile, None)),
                    (2, Some(ino)) => drop(table.forget(ino, 1)),
                    (3, _) => table.unlink(from.0, from.1),
                    (4, _) if known != other => table.rename(from.0, from.1, to.0, to.1),
                    (5, _) if known != other => table.exchange(from, to),
                    (6, Some(ino)) => table.link(ino, to.0, to.1),
                    _ => {}
                }
            }
            let other_numbers = |parent, name: &str, attempt| super::super::derive_ino(parent, name, attempt + 7);
            for derive in [super::super::derive_ino, other_numbers] {
                let mut restored = InodeTable::with_derivation(InodeBinding::Name, derive);
                restored.restore(&records).unwrap();
                prop_assert_eq!(describe(&restored), describe(&shared.lock()));
            }
        }
    }
}
