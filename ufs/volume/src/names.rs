//! Directory entries: finding, making, removing and renaming them within a transaction.

use std::collections::HashSet;

use millpond_proto::Refusal;
use millpond_ufs::name::{MAX_NAME, UNFINISHED, is_well_formed};
use millpond_ufs::{Attributes, EntryKind, RenameMode, UfsEntry};

use crate::database::Transaction;
use crate::failure::{Failure, Result};
use crate::inodes::{Inode, ROOT};

/// Most entries in a page of a listing.
pub(crate) const PAGE_LEN: usize = 1000;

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
        if path.is_empty() {
            return Err(if_root.into());
        }
        check_name(path)?;
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = resolve(tx, dir)?;
        if !parent.is_dir() {
            return Err(Refusal::NotADirectory.into());
        }
        let inode = child(tx, parent.number, name)?.map(|number| Inode::get(tx, number));
        Ok(Self {
            parent: parent.number,
            name,
            inode: inode.transpose()?,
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

    /// Gives the free name a new inode, which the caller has to save.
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
        self.touch_parent(tx, inode.is_dir().into())
    }

    /// Removes the entry, and leaves the row of `inode` as it is.
    fn detach(&self, tx: &Transaction<'_>, inode: &Inode) -> Result<()> {
        tx.run(
            "DELETE FROM entries WHERE parent = ?1 AND name = ?2",
            (self.parent, self.name),
        )?;
        self.touch_parent(tx, -i64::from(inode.is_dir()))
    }

    fn touch_parent(&self, tx: &Transaction<'_>, new_subdirectories: i64) -> Result<()> {
        tx.run(
            "UPDATE inodes SET mtime = ?2, ctime = ?2, links = links + ?3 WHERE number = ?1",
            (self.parent, tx.now, new_subdirectories),
        )
        .map(drop)
    }

    /// Removes the name, which must be that of an empty directory if `is_dir`, else of none.
    pub(crate) fn remove(&self, tx: &Transaction<'_>, is_dir: bool) -> Result<()> {
        let mut inode = self.existing()?;
        match (is_dir, inode.is_dir()) {
            (true, false) => return Err(Refusal::NotADirectory.into()),
            (false, true) => return Err(Refusal::IsADirectory.into()),
            (true, true)
                if tx.exists("SELECT 1 FROM entries WHERE parent = ?1", [inode.number])? =>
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
    match is_well_formed(path) {
        true => Ok(()),
        false => Err(Failure::invalid("the path has empty, . or .. components")),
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

fn child(tx: &Transaction<'_>, parent: u64, name: &str) -> Result<Option<u64>> {
    tx.value(
        "SELECT inode FROM entries WHERE parent = ?1 AND name = ?2",
        (parent, name),
    )
}

/// Returns the number of the inode at `path`. Symbolic links are not followed.
pub(crate) fn number_at(tx: &Transaction<'_>, path: &str) -> Result<Option<u64>> {
    let mut number = ROOT;
    for name in path.split_terminator('/') {
        let Some(next) = child(tx, number, name)? else {
            return Ok(None);
        };
        number = next;
    }
    Ok(Some(number))
}

pub(crate) fn resolve(tx: &Transaction<'_>, path: &str) -> Result<Inode> {
    Inode::get(tx, number_at(tx, path)?.ok_or_else(Failure::not_found)?)
}

/// Returns up to `most` paths of the inode `number`.
pub(crate) fn paths_of(tx: &Transaction<'_>, number: u64, most: u32) -> Result<Vec<String>> {
    let names_of = |number: u64, most: u32| {
        tx.tuples::<(u64, String)>(
            "SELECT parent, name FROM entries WHERE inode = ?1 LIMIT ?2",
            (number, most),
        )
    };
    let mut paths = Vec::new();
    for (mut dir, mut path) in names_of(number, most)? {
        // In a damaged database, directories may form a loop.
        let mut seen = HashSet::new();
        while seen.insert(dir)
            && let Some((parent, name)) = names_of(dir, 1)?.pop()
        {
            (dir, path) = (parent, format!("{name}/{path}"));
        }
        paths.extend((dir == ROOT).then_some(path));
    }
    Ok(paths)
}

/// Returns the next page of the directory `dir`, in the order of the names.
pub(crate) fn page(tx: &Transaction<'_>, dir: u64, after: &str) -> Result<Vec<UfsEntry>> {
    tx.rows(
        "SELECT inodes.*, name FROM entries JOIN inodes ON number = inode
         WHERE parent = ?1 AND name > ?2 ORDER BY name LIMIT ?3",
        (dir, after, PAGE_LEN),
        |row| {
            Ok(UfsEntry {
                name: row.get(row.as_ref().column_count() - 1)?,
                metadata: Inode::from_row(row)?.metadata(),
            })
        },
    )
}

pub(crate) fn hard_link(tx: &Transaction<'_>, from: &str, to: &str) -> Result<()> {
    let (mut inode, entry) = (resolve(tx, from)?, Entry::free(tx, to)?);
    if inode.is_dir() {
        return Err(Refusal::NotPermitted.into());
    }
    entry.attach(tx, &inode)?;
    inode.links += 1;
    touch(tx, inode)
}

pub(crate) fn rename(tx: &Transaction<'_>, from: &str, to: &str, mode: RenameMode) -> Result<()> {
    let source = Entry::at(tx, from, Refusal::InUse)?;
    let target = Entry::at(tx, to, Refusal::InUse)?;
    let moved = source.existing()?;
    // A directory has one path, and no other writer runs, so the texts show every loop.
    let is_below = |path: &str, dir| {
        path.strip_prefix(dir)
            .is_some_and(|rest| rest.starts_with('/'))
    };
    if is_below(to, from) || (mode == RenameMode::Exchange && is_below(from, to)) {
        return Err(Failure::invalid("a directory cannot be moved below itself"));
    }
    match (&target.inode, mode) {
        (Some(_), RenameMode::NoReplace) => return Err(Refusal::Exists.into()),
        (Some(there), _) if there.number == moved.number => return Ok(()),
        (Some(_), RenameMode::Replace) => target.remove(tx, moved.is_dir())?,
        _ => {}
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
