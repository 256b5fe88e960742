//! Finds what the kernel may have cached of a path that changed.

use std::collections::HashMap;

use fuser::FileType;
use millpond_proto::PathChange;
use millpond_proto::change::is_below;

use super::{Inode, InodeTable, ROOT};

/// A changed path, and the parts of it that the kernel may have cached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AffectedPath {
    /// The parent directory and the name in it. `None` for the root.
    pub(crate) entry: Option<(u64, Box<str>)>,
    /// The inode, if the kernel knows it.
    pub(crate) ino: Option<u64>,
    /// True if the inode is a directory.
    pub(crate) is_dir: bool,
    /// True if the kernel would show the old state under the name although it has dropped the
    /// attributes: it does not ask for those of links, and gets old ones for files in use. The
    /// inode of a volume has attributes whatever has happened to its name.
    pub(crate) needs_new_lookup: bool,
}

impl InodeTable {
    /// Returns what the kernel may have cached of the paths that `change` concerns. That includes
    /// names that do not exist, because the kernel caches absence too; but nothing in directories
    /// that the kernel does not know.
    pub(crate) fn affected_by(&self, change: &PathChange) -> Vec<AffectedPath> {
        let mut affected: Vec<AffectedPath> = self.cached_at(&change.path).into_iter().collect();
        if change.recursive {
            let is_concerned = |ino| self.path(ino).is_some_and(|path| change.concerns(&path));
            // Inodes know their parents but not their children, so all are looked at. Requests wait
            // for the table meanwhile, so the path of each directory is compared only once.
            let mut dirs: HashMap<u64, bool> = HashMap::new();
            let below = self.inodes.iter().filter(|(ino, inode)| match **ino {
                // The root of the mount may be a directory below the changed one.
                ROOT => is_concerned(ROOT) && self.path(ROOT).as_ref() != Some(&change.path),
                _ => *dirs
                    .entry(inode.parent)
                    .or_insert_with(|| is_concerned(inode.parent)),
            });
            affected.extend(below.filter_map(|(ino, _)| self.cached_inode(*ino)));
        }
        affected
    }

    /// Returns the directory that the kernel knows at `path`, unless it is the root.
    pub(crate) fn directory_at(&self, path: &str) -> Option<u64> {
        let affected = self.cached_at(path)?;
        affected.ino.filter(|ino| affected.is_dir && *ino != ROOT)
    }

    /// Returns the numbers that the directory of `path` and `path` itself have, or would get if the
    /// kernel looked them up. `None` unless `path` is in the mount.
    pub(crate) fn numbers_at(&self, path: &str) -> Option<(Option<u64>, u64)> {
        let names = self.names_in(path)?;
        Some(names.fold((None, ROOT), |(_, parent), name| {
            (Some(parent), self.peek(parent, name))
        }))
    }

    /// Reports whether a program may have the file `ino` open.
    // The kernel opens bound inodes without a request, so all count that have been read.
    pub(crate) fn is_in_use(&self, ino: u64) -> bool {
        self.inodes.get(&ino).is_some_and(Inode::is_in_use)
    }

    /// Records that the bound inode `ino` is being opened or read.
    pub(crate) fn note_use(&mut self, ino: u64) {
        if let Some(inode) = self.inodes.get_mut_unnoted(ino) {
            inode.was_read = true;
        }
    }

    /// Returns the names that lead from the root of the mount to `path`; `None` if it is elsewhere.
    fn names_in<'a>(&self, path: &'a str) -> Option<impl Iterator<Item = &'a str> + use<'a>> {
        let is_inside = path == &*self.root || is_below(path, &self.root);
        let below = path.strip_prefix(&*self.root).filter(|_| is_inside)?;
        Some(below.split('/').filter(|name| !name.is_empty()))
    }

    /// Returns what the kernel may have cached for `path` itself.
    fn cached_at(&self, path: &str) -> Option<AffectedPath> {
        let mut affected = self.cached_inode(ROOT)?;
        for name in self.names_in(path)? {
            let parent = affected.ino?;
            let ino = self.peek(parent, name);
            affected = self.cached_inode(ino).unwrap_or_else(|| AffectedPath {
                entry: Some((parent, name.into())),
                ino: None,
                is_dir: false,
                needs_new_lookup: false,
            });
        }
        Some(affected)
    }

    /// Returns what the kernel has cached for a known inode.
    fn cached_inode(&self, ino: u64) -> Option<AffectedPath> {
        let inode = self.inodes.get(&ino)?;
        Some(AffectedPath {
            entry: (ino != ROOT).then(|| (inode.parent, inode.name.clone())),
            ino: Some(ino),
            is_dir: inode.kind == FileType::Directory,
            needs_new_lookup: inode.kind == FileType::Symlink
                || inode.is_in_use()
                || self.is_numbered(ino),
        })
    }
}

impl Inode {
    pub(super) fn is_in_use(&self) -> bool {
        let is_bound = self.bound_attr().is_some();
        (is_bound && (self.was_read || self.end.is_some()))
            || self.opens.as_ref().is_some_and(|opens| !opens.is_closed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inode::InodeBinding;

    fn change(path: &str, recursive: bool) -> PathChange {
        PathChange {
            path: path.to_owned(),
            recursive,
        }
    }

    #[test]
    fn a_change_affects_only_paths_that_the_kernel_knows() {
        let mut table = InodeTable::new(InodeBinding::Name);
        let mut look = |parent, name: &str, kind| {
            let lookup = table.lookup(parent, name, kind, None);
            lookup.unwrap().ino
        };
        let dir = look(ROOT, "d", FileType::Directory);
        let file = look(dir, "f", FileType::RegularFile);
        let sub = look(dir, "s", FileType::Directory);
        let deep = look(sub, "g", FileType::RegularFile);
        look(ROOT, "dd", FileType::RegularFile);

        let inodes = |path, recursive| {
            let affected = table.affected_by(&change(path, recursive));
            let mut inodes: Vec<_> = affected.iter().filter_map(|a| a.ino).collect();
            inodes.sort_unstable();
            inodes
        };
        let sorted = |mut inodes: Vec<u64>| {
            inodes.sort_unstable();
            inodes
        };
        assert_eq!(inodes("/d/f", false), [file]);
        assert_eq!(inodes("/d", false), [dir]);
        assert_eq!(inodes("/d", true), sorted(vec![dir, file, sub, deep]));
        assert_eq!(table.affected_by(&PathChange::everything()).len(), 6);

        assert_eq!(table.directory_at("/d/s"), Some(sub));
        assert_eq!(table.directory_at("/d/f"), None);
        assert_eq!(table.directory_at("/"), None);

        let absent = table.affected_by(&change("/d/none", false));
        assert_eq!(
            absent,
            [AffectedPath {
                entry: Some((dir, "none".into())),
                ino: None,
                is_dir: false,
                needs_new_lookup: false,
            }]
        );
        assert_eq!(table.affected_by(&change("/x/y", false)), []);
    }

    #[test]
    fn a_mount_of_a_subtree_is_affected_by_the_paths_below_its_root() {
        let mut table = InodeTable::new(InodeBinding::Name).with_root("/runs");
        let file = table
            .lookup(ROOT, "f", FileType::RegularFile, None)
            .unwrap()
            .ino;
        let inodes = |path| -> Vec<_> {
            let affected = table.affected_by(&change(path, false));
            affected.iter().map(|affected| affected.ino).collect()
        };
        assert_eq!(inodes("/runs/f"), [Some(file)]);
        assert_eq!(inodes("/runs"), [Some(ROOT)]);
        assert_eq!([inodes("/f"), inodes("/runs2/f"), inodes("/")], [[]; 3]);
        assert_eq!(table.numbers_at("/runs/f"), Some((Some(ROOT), file)));
    }
}
