//! Changes of names: an inode that the kernel knows keeps its number under another name.

use std::collections::HashMap;

use fuser::FileAttr;
use millpond_client::RenameMode;
use millpond_proto::FileId;

use super::InodeTable;
use crate::attr::CompactAttr;

/// The inode number of a directory, and a name in it.
pub(crate) type DirAndName = (u64, Box<str>);

/// Further names of hard-linked inodes: those that were made through this mount, for as long as the
/// kernel knows the inode.
pub(super) type ExtraNames = HashMap<u64, Vec<DirAndName>>;

impl InodeTable {
    /// Returns the path of `ino`, or `None` if its name, or that of a directory above it, belongs
    /// to another inode by now.
    pub(crate) fn current_path(&self, ino: u64) -> Option<String> {
        self.is_attached(ino).then(|| self.path(ino))?
    }

    /// Returns the path of `name` in the directory `parent`, or `None` if that directory has lost
    /// its name.
    pub(crate) fn current_child_path(&self, parent: u64, name: &str) -> Option<String> {
        self.current_path(parent)?;
        self.child_path(parent, name)
    }

    /// Returns the paths of all names of `ino` if it has several; nothing if it has one.
    pub(crate) fn hard_link_paths(&self, ino: u64) -> Vec<String> {
        let Some(more) = self.extra_names.get(&ino) else {
            return Vec::new();
        };
        let more = more
            .iter()
            .filter_map(|(parent, name)| self.child_path(*parent, name));
        self.path(ino).into_iter().chain(more).collect()
    }

    /// Reports whether the inode of this name has other names too.
    pub(crate) fn is_hard_linked(&self, parent: u64, name: &str) -> bool {
        self.hard_linked_inode(parent, name).is_some()
    }

    /// Reports whether this name may belong to a hard-linked inode, or to a directory above one.
    pub(crate) fn has_links_at(&self, parent: u64, name: &str) -> bool {
        let is_directory = || {
            self.child(parent, name)
                .is_some_and(|ino| self.is_directory(ino))
        };
        !self.extra_names.is_empty() && (self.is_hard_linked(parent, name) || is_directory())
    }

    /// Returns the path of the first name of a hard-linked inode. The inode's versions are
    /// identified by that path.
    pub(crate) fn first_link_path(&self, parent: u64, name: &str) -> Option<String> {
        self.path(self.hard_linked_inode(parent, name)?)
    }

    /// Returns the inode of the name if it has several names.
    pub(crate) fn hard_linked_inode(&self, parent: u64, name: &str) -> Option<u64> {
        if self.extra_names.is_empty() {
            return None;
        }
        let ino = self.find(parent, name).ok()?;
        self.extra_names.contains_key(&ino).then_some(ino)
    }

    /// Replaces the attributes of the version that is open on `ino` by those of `attr`, after a
    /// change that left its content alone.
    pub(crate) fn update_open_attr(&mut self, ino: u64, attr: &FileAttr) {
        if let Some(opens) = self.opens_mut(ino) {
            opens.update_attr(attr);
        }
    }

    /// Replaces the attributes of `ino` by `fresh`, if these belong to the `version` that is open
    /// or bound.
    pub(crate) fn update_attr(&mut self, ino: u64, version: Option<FileId>, fresh: &FileAttr) {
        let Some(inode) = self.inodes.get_mut(&ino).filter(|_| version.is_some()) else {
            return;
        };
        if let Some(opens) = &mut inode.opens
            && opens.open_version() == version
        {
            opens.update_attr(fresh);
        }
        if inode.cached.version() == version
            && let Some(version_attr) = &mut inode.version_attr
        {
            *version_attr = CompactAttr::new(fresh);
        }
    }

    /// Removes a name. The kernel may continue to use the inode.
    pub(crate) fn unlink(&mut self, parent: u64, name: &str) {
        let Ok(ino) = self.find(parent, name) else {
            return;
        };
        if let Some(opens) = self.opens_mut(ino) {
            opens.drop_link();
        }
        let Some(mut more) = self.extra_names.remove(&ino) else {
            return self.detach(ino);
        };
        let at = more.iter().position(|(p, n)| *p == parent && **n == *name);
        let freed = match at {
            Some(at) => more.swap_remove(at).0,
            // The first name was removed: another one takes its role.
            None => {
                let Some((new_parent, new_name)) = more.pop() else {
                    return self.detach(ino);
                };
                let Some(inode) = self.inodes.get_mut(&ino) else {
                    return;
                };
                inode.name = new_name;
                std::mem::replace(&mut inode.parent, new_parent)
            }
        };
        self.displaced.remove(&(parent, Box::from(name)));
        if !more.is_empty() {
            self.extra_names.insert(ino, more);
        }
        self.remove_child(freed);
    }

    /// Takes the further name `path` from `ino`, because it holds another file or none.
    pub(crate) fn remove_link(&mut self, ino: u64, path: &str) {
        let Some((at, more)) = self.link_at(ino, path) else {
            return;
        };
        let (parent, name) = more.swap_remove(at);
        if more.is_empty() {
            self.extra_names.remove(&ino);
        }
        self.displaced.remove(&(parent, name));
        self.inodes.mark_unsaved(ino);
        self.remove_child(parent);
    }

    /// Makes the further name `path` of `ino` its first name, and the first one a further name.
    pub(crate) fn make_first_name(&mut self, ino: u64, path: &str) {
        let Some(first) = self.owned_name(ino) else {
            return;
        };
        let Some((at, more)) = self.link_at(ino, path) else {
            return;
        };
        let (parent, name) = std::mem::replace(&mut more[at], first.clone());
        self.displaced.insert(first, ino);
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.parent = parent;
            inode.name = name;
        }
    }

    /// Returns the position of `path` among the further names of `ino`, and these names.
    fn link_at(&mut self, ino: u64, path: &str) -> Option<(usize, &mut Vec<DirAndName>)> {
        let is_it = |(dir, name): &DirAndName| self.child_path(*dir, name).as_deref() == Some(path);
        let at = self.extra_names.get(&ino)?.iter().position(is_it)?;
        Some((at, self.extra_names.get_mut(&ino)?))
    }

    /// Gives `ino` the name back that it has lost. An inode that has it meanwhile is detached.
    pub(crate) fn attach(&mut self, ino: u64) {
        let Some((parent, name)) = self.owned_name(ino) else {
            return;
        };
        if let Some(other) = self.child(parent, &name).filter(|other| *other != ino) {
            self.detach(other);
        }
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.detached = false;
        }
        if let Some(draft) = self.draft(ino) {
            draft.set_aside(false);
        }
        if (self.derive)(parent, &name, 0) != ino {
            self.displaced.insert((parent, name), ino);
        }
    }

    /// Moves the inode of `name` in `parent` to `new_name` in `new_parent`, with its number. An
    /// inode that had the new name loses it.
    pub(crate) fn rename(&mut self, parent: u64, name: &str, new_parent: u64, new_name: &str) {
        if (parent, name) == (new_parent, new_name) {
            return;
        }
        self.unlink(new_parent, new_name);
        let Ok(ino) = self.find(parent, name) else {
            return;
        };
        self.move_name(ino, (parent, name), (new_parent, new_name));
    }

    /// Follows a rename that was made in this `mode`.
    pub(crate) fn follow_rename(&mut self, from: (u64, &str), to: (u64, &str), mode: RenameMode) {
        match mode {
            RenameMode::Exchange => self.exchange(from, to),
            RenameMode::Replace | RenameMode::NoReplace => self.rename(from.0, from.1, to.0, to.1),
        }
    }

    /// Exchanges the inodes of two names.
    pub(super) fn exchange(&mut self, a: (u64, &str), b: (u64, &str)) {
        let (at_a, at_b) = (self.find(a.0, a.1), self.find(b.0, b.1));
        // The empty name serves as the temporary place: no file can have it.
        if let Ok(ino) = at_a {
            self.move_name(ino, a, (a.0, ""));
        }
        if let Ok(ino) = at_b {
            self.move_name(ino, b, a);
        }
        if let Ok(ino) = at_a {
            self.move_name(ino, (a.0, ""), b);
        }
    }

    /// Adds a name to `ino`.
    pub(crate) fn link(&mut self, ino: u64, parent: u64, name: &str) {
        if self.find(parent, name).is_ok_and(|at| at == ino) {
            return;
        }
        self.unlink(parent, name);
        let Some(inode) = self.inodes.get_mut(&parent) else {
            return;
        };
        inode.children += 1;
        self.displaced.insert((parent, name.into()), ino);
        let names = self.extra_names.entry(ino).or_default();
        names.push((parent, name.into()));
        self.inodes.mark_unsaved(ino);
    }

    /// Changes the name `old` of the attached inode `ino` to `new`.
    fn move_name(&mut self, ino: u64, old: (u64, &str), new: (u64, &str)) {
        if !self.inodes.contains_key(&new.0) {
            return self.detach(ino);
        }
        self.inodes.mark_unsaved(ino);
        let more = self.extra_names.get_mut(&ino);
        let extra = more.and_then(|more| {
            more.iter_mut()
                .find(|(parent, name)| *parent == old.0 && **name == *old.1)
        });
        match extra {
            Some(extra) => *extra = (new.0, new.1.into()),
            None => {
                let Some(inode) = self.inodes.get_mut(&ino) else {
                    return;
                };
                inode.parent = new.0;
                inode.name = new.1.into();
            }
        }
        // The new parent gains its child before the old one loses it. If both are the same
        // directory, it could otherwise be removed as unused.
        if let Some(parent) = self.inodes.get_mut(&new.0) {
            parent.children += 1;
        }
        self.displaced.remove(&(old.0, Box::from(old.1)));
        // An inode whose number is derived from its name is found without an entry here.
        let is_first_choice = (self.derive)(new.0, new.1, 0) == ino && self.is_called(ino, new);
        if !is_first_choice {
            self.displaced.insert((new.0, new.1.into()), ino);
        }
        self.remove_child(old.0);
    }

    /// Reports whether `ino` is attached to the name.
    fn is_called(&self, ino: u64, (parent, name): (u64, &str)) -> bool {
        self.inodes
            .get(&ino)
            .is_some_and(|inode| inode.is_named(parent, name))
    }

    /// Counts one child less in the directory `parent`, and removes the directory if it is unused.
    pub(super) fn remove_child(&mut self, parent: u64) {
        if let Some(inode) = self.inodes.get_mut(&parent) {
            inode.children -= 1;
            self.remove_unused(parent);
        }
    }

    /// Removes the further names of an inode that is itself removed or detached.
    pub(super) fn remove_extra_names(&mut self, ino: u64) {
        if self.extra_names.is_empty() {
            return;
        }
        for (parent, name) in self.extra_names.remove(&ino).unwrap_or_default() {
            self.displaced.remove(&(parent, name));
            self.remove_child(parent);
        }
    }
}

#[cfg(test)]
mod tests {
    use fuser::FileType;

    use super::*;
    use crate::inode::{InodeBinding, ROOT};

    fn look(table: &mut InodeTable, parent: u64, name: &str, kind: FileType) -> u64 {
        let lookup = table.lookup(parent, name, kind, None);
        lookup.unwrap().ino
    }

    #[test]
    fn a_renamed_inode_keeps_its_number_until_it_is_forgotten() {
        let mut table = InodeTable::new(InodeBinding::Name);
        let dir = look(&mut table, ROOT, "d", FileType::Directory);
        let file = look(&mut table, dir, "f", FileType::RegularFile);
        let replaced = look(&mut table, ROOT, "g", FileType::RegularFile);
        table.rename(dir, "f", ROOT, "g");
        assert_eq!(table.path(file).as_deref(), Some("/g"));
        assert_eq!(look(&mut table, ROOT, "g", FileType::RegularFile), file);
        assert_eq!(table.current_path(replaced), None);
        let other = look(&mut table, dir, "f", FileType::RegularFile);
        assert_ne!(other, file);
        table.rename(ROOT, "d", ROOT, "e");
        assert_eq!(table.path(other).as_deref(), Some("/e/f"));
        table.exchange((dir, "f"), (ROOT, "g"));
        assert_eq!(table.path(other).as_deref(), Some("/g"));
        assert_eq!(table.path(file).as_deref(), Some("/e/f"));
        for (ino, count) in [(other, 1), (file, 2), (replaced, 1), (dir, 1)] {
            assert!(table.forget(ino, count), "{ino}");
        }
        assert_eq!(table.len(), 1);
        assert_eq!(look(&mut table, ROOT, "d", FileType::Directory), dir);
    }

    #[test]
    fn inodes_of_one_name_can_have_it_in_turn() {
        let mut table = InodeTable::new(InodeBinding::Name);
        let first = look(&mut table, ROOT, "f", FileType::RegularFile);
        table.detach(first);
        let second = look(&mut table, ROOT, "f", FileType::RegularFile);
        for (ino, other) in [(first, second), (second, first), (second, first)] {
            table.attach(ino);
            assert_eq!(look(&mut table, ROOT, "f", FileType::RegularFile), ino);
            assert_eq!(table.current_path(ino).as_deref(), Some("/f"));
            assert_eq!(table.current_path(other), None);
        }
    }

    #[test]
    fn a_hard_linked_inode_lives_as_long_as_one_of_its_names() {
        let mut table = InodeTable::new(InodeBinding::Name);
        let file = look(&mut table, ROOT, "a", FileType::RegularFile);
        table.link(file, ROOT, "b");
        assert_eq!(look(&mut table, ROOT, "b", FileType::RegularFile), file);
        assert_eq!(table.hard_link_paths(file), ["/a", "/b"]);
        table.unlink(ROOT, "a");
        assert_eq!(table.current_path(file).as_deref(), Some("/b"));
        assert_ne!(look(&mut table, ROOT, "a", FileType::RegularFile), file);
        assert_eq!(look(&mut table, ROOT, "b", FileType::RegularFile), file);
        table.unlink(ROOT, "b");
        assert_eq!(table.current_path(file), None);
        let again = look(&mut table, ROOT, "b", FileType::RegularFile);
        assert_ne!(again, file);
        assert!(table.forget(file, 3));
        assert!(table.forget(again, 1));
    }
}
