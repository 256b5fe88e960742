//! Directory entries: making, removing and renaming them within a transaction.

use millpond_proto::Refusal;
use millpond_ufs::inodes::split_inode_path;
use millpond_ufs::name::{MALFORMED, MAX_NAME, UNFINISHED, is_well_formed};
use millpond_ufs::{Attributes, EntryKind, RenameMode};

use crate::database::Transaction;
use crate::failure::{Failure, Result};
use crate::inodes::Inode;
use crate::lookup::{is_within, resolve, walk};

/// A name in an existing directory, which may be free.
pub(crate) struct Entry<'a> {
    parent: u64,
    name: &'a str,
    /// The inode that had the name when it was looked up.
    pub(crate) inode: Option<Inode>,
}

impl<'a> Entry<'a> {
    /// Looks up `path` in order to change it. The root is refused as `if_root`.
    pub(crate) fn at(tx: &Transaction<'_>, path: &'a str, if_root: Refusal) -> Result<Self> {
        let (_, names) = split_inode_path(path);
        if names.is_empty() {
            return Err(if_root.into());
        }
        check_name(path)?;
        let (inodes, depth) = (walk(tx, path)?, names.split('/').count());
        let inode = inodes.get(depth).cloned();

        let parent = inodes.get(depth - 1).ok_or_else(Failure::not_found)?;
        if !parent.is_dir() {
            return Err(Refusal::NotADirectory.into());
        }
        // A program may still have a removed directory open.
        if parent.links == 0 {
            return Err(Failure::not_found());
        }
        Ok(Self {
            parent: parent.number,
            name: path.rsplit('/').next().unwrap_or(path),
            inode,
        })
    }

    /// Looks up `path`, at which there must be nothing.
    pub(crate) fn free(tx: &Transaction<'_>, path: &'a str) -> Result<Self> {
        let entry = Self::at(tx, path, Refusal::Exists)?;
        match entry.inode {
            None => Ok(entry),
            Some(_) => Err(Refusal::Exists.into()),
        }
    }

    fn existing(&self) -> Result<Inode> {
        self.inode.clone().ok_or_else(Failure::not_found)
    }

    /// Gives the free name a new inode.
    pub(crate) fn create(
        &self,
        tx: &Transaction<'_>,
        kind: EntryKind,
        attributes: &Attributes,
    ) -> Result<Inode> {
        let inode = Inode::create(tx, kind, attributes)?;
        self.attach(tx, &inode)?;
        Ok(inode)
    }

    /// Adds the entry, and leaves the row of `inode` as it is.
    pub(crate) fn attach(&self, tx: &Transaction<'_>, inode: &Inode) -> Result<()> {
        tx.run(
            "INSERT INTO entries VALUES (?1, ?2, ?3)",
            (self.parent, self.name, inode.number),
        )?;
        self.touch_parent(tx, Some(inode.number), inode.is_dir().into())
    }

    /// Removes the entry, and leaves the row of `inode` as it is.
    fn detach(&self, tx: &Transaction<'_>, inode: &Inode) -> Result<()> {
        tx.run(
            "DELETE FROM entries WHERE parent = ?1 AND name = ?2",
            (self.parent, self.name),
        )?;
        self.touch_parent(tx, None, -i64::from(inode.is_dir()))
    }

    /// Gives the entry of `inode` the free name `to` in the same directory. That takes half the
    /// statements of a removal and an addition.
    fn change_name(&self, tx: &Transaction<'_>, to: &Entry<'_>, inode: &Inode) -> Result<()> {
        tx.run(
            "UPDATE entries SET name = ?3 WHERE parent = ?1 AND name = ?2",
            (self.parent, self.name, to.name),
        )?;
        tx.plan(|plan| {
            plan.written_names
                .push((self.parent, self.name.to_owned(), None))
        });
        to.touch_parent(tx, Some(inode.number), 0)
    }

    /// Records that the name leads to `inode` now. Changes of other names are no conflict for this.
    fn touch_parent(
        &self,
        tx: &Transaction<'_>,
        inode: Option<u64>,
        new_subdirectories: i64,
    ) -> Result<()> {
        tx.plan(|plan| {
            plan.locked.entry(self.parent).or_default();
            plan.written_names
                .push((self.parent, self.name.to_owned(), inode));
        });
        tx.run(
            "UPDATE inodes SET mtime = ?2, ctime = ?2, links = links + ?3, revision = revision + 1
             WHERE number = ?1",
            (self.parent, tx.now, new_subdirectories),
        )
    }

    /// Removes the name, which must be that of an empty directory if `is_dir`, else of none.
    pub(crate) fn remove(&self, tx: &Transaction<'_>, is_dir: bool) -> Result<()> {
        let mut inode = self.existing()?;
        match (is_dir, inode.is_dir()) {
            (true, false) => return Err(Refusal::NotADirectory.into()),
            (false, true) => return Err(Refusal::IsADirectory.into()),
            (true, true)
                if tx.exists(
                    "SELECT 1 FROM entries WHERE parent = ?1 LIMIT 1",
                    [inode.number],
                )? =>
            {
                return Err(Refusal::NotEmpty.into());
            }
            (true, true) => inode.links = 0,
            (false, false) => inode.links = inode.links.saturating_sub(1),
        }
        self.detach(tx, &inode)?;
        touch(tx, inode)
    }
}

pub(crate) fn check_form(path: &str) -> Result<()> {
    match is_well_formed(split_inode_path(path).1) {
        true => Ok(()),
        false => Err(Failure::invalid(MALFORMED)),
    }
}

/// Refuses a path whose last name no entry can have.
pub(crate) fn check_name(path: &str) -> Result<()> {
    check_form(path)?;
    match path.rsplit('/').next().unwrap_or(path) {
        name if name.len() > MAX_NAME => Err(Refusal::NameTooLong.into()),
        name if name.starts_with(UNFINISHED) => Err(Failure::invalid("the name is reserved")),
        _ => Ok(()),
    }
}

pub(crate) fn hard_link(tx: &Transaction<'_>, from: &str, to: &str) -> Result<()> {
    let (mut inode, entry) = (resolve(tx, from)?, Entry::free(tx, to)?);
    if inode.is_dir() {
        return Err(Refusal::NotPermitted.into());
    }
    if inode.links == 0 {
        return Err(Failure::not_found());
    }
    entry.attach(tx, &inode)?;
    inode.links += 1;
    touch(tx, inode)
}

pub(crate) fn rename(tx: &Transaction<'_>, from: &str, to: &str, mode: RenameMode) -> Result<()> {
    let source = Entry::at(tx, from, Refusal::InUse)?;
    let target = Entry::at(tx, to, Refusal::InUse)?;
    let moved = source.existing()?;
    let moves_directory = moved.is_dir() || target.inode.as_ref().is_some_and(Inode::is_dir);
    tx.plan(|plan| plan.is_exclusive |= moves_directory && source.parent != target.parent);
    let makes_loop =
        |moved: &Inode, parent: u64| -> Result<bool> {
            Ok(moved.is_dir()
                && source.parent != target.parent
                && is_within(tx, parent, moved.number)?)
        };
    let exchanged = target
        .inode
        .as_ref()
        .filter(|_| mode == RenameMode::Exchange);
    if makes_loop(&moved, target.parent)?
        || exchanged.map_or(Ok(false), |other| makes_loop(other, source.parent))?
    {
        return Err(Failure::invalid("a directory cannot be moved below itself"));
    }
    match (&target.inode, mode) {
        (Some(_), RenameMode::NoReplace) => return Err(Refusal::Exists.into()),
        (Some(there), _) if there.number == moved.number => return Ok(()),
        (Some(_), RenameMode::Replace) => target.remove(tx, moved.is_dir())?,
        _ => {}
    }
    if source.parent == target.parent && mode != RenameMode::Exchange {
        source.change_name(tx, &target, &moved)?;
        return touch(tx, moved);
    }
    source.detach(tx, &moved)?;
    if mode == RenameMode::Exchange {
        let other = target.existing()?;
        target.detach(tx, &other)?;
        source.attach(tx, &other)?;
        touch(tx, other)?;
    }
    target.attach(tx, &moved)?;
    touch(tx, moved)
}

/// Saves `inode` as changed now.
fn touch(tx: &Transaction<'_>, mut inode: Inode) -> Result<()> {
    inode.ctime = tx.now;
    inode.save(tx)
}
