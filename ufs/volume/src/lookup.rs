//! Finds inodes by their paths, paths by their inodes, and the entries of directories.

use std::collections::HashSet;
use std::time::Instant;

use millpond_ufs::NamePage;
use millpond_ufs::inodes::split_inode_path;
use millpond_ufs::object_call::ObjectHeaders;

use crate::database::{FromRow, Row, RowCache, Transaction};
use crate::failure::{Failure, Result};
use crate::inodes::{Inode, ROOT};

/// Most entries in a page of a listing.
pub(crate) const PAGE_LEN: usize = 1000;

/// An entry of a directory.
pub(crate) struct Listed {
    pub(crate) name: String,
    pub(crate) inode: Inode,
    pub(crate) headers: Option<ObjectHeaders>,
}

impl FromRow for Listed {
    fn from_row(row: &Row) -> Result<Self> {
        let inode = Inode::from_row(row)?;
        Ok(Self {
            headers: inode.parse_headers(row.get(19)?, row.get(20)?)?,
            name: row.get(21)?,
            inode,
        })
    }
}

/// Returns the inode at which `path` starts, and those along it as far as they exist. Links are not
/// followed.
pub(crate) fn walk(tx: &Transaction<'_>, path: &str) -> Result<Vec<Inode>> {
    let (start, path) = split_inode_path(path);
    let start = start.unwrap_or(tx.root);
    let Some(cache) = tx.cache else {
        return walk_by_steps(tx, start, path);
    };
    // The last name may be unknown: it is then taken to be free.
    let guessed = tx.guesses().map(|cache| walk_cached(cache, start, path));
    let inodes: Vec<Inode> = match guessed.filter(|known| known.len() >= path.split('/').count()) {
        Some(known) => known.into_iter().map(|(inode, _)| inode).collect(),
        None => {
            let found = tx.rows("SELECT * FROM walk(?1, ?2)", (start, path))?;
            found
                .iter()
                .for_each(|inode| cache.put_inode(inode, tx.begun));
            names_along(&found, path).for_each(|name| cache.put_name(name));
            found
        }
    };
    tx.plan(|plan| plan.assumed_names.extend(names_along(&inodes, path)));
    Ok(inodes)
}

fn names_along(inodes: &[Inode], path: &str) -> impl Iterator<Item = (u64, String, Option<u64>)> {
    let children = inodes
        .iter()
        .skip(1)
        .map(|inode| Some(inode.number))
        .chain([None]);
    let steps = inodes.iter().zip(path.split_terminator('/')).zip(children);
    steps.map(|((dir, name), child)| (dir.number, name.to_owned(), child))
}

fn walk_by_steps(tx: &Transaction<'_>, start: u64, path: &str) -> Result<Vec<Inode>> {
    let (mut inodes, mut dir) = (Vec::from_iter(Inode::find(tx, start)?), start);
    for name in path.split_terminator('/') {
        let Some(Listed { inode, .. }) = entries(tx, dir, [name])?.pop() else {
            break;
        };
        dir = inode.number;
        inodes.push(inode);
    }
    Ok(inodes)
}

/// Does the same as [`walk`] as far as `cache` knows, and adds when each row was read.
pub(crate) fn walk_cached(cache: &RowCache, root: u64, path: &str) -> Vec<(Inode, Instant)> {
    let (start, path) = split_inode_path(path);
    let mut names = path.split_terminator('/');
    let next = |(dir, _): &(Inode, Instant)| cache.inode(cache.child(dir.number, names.next()?)?);
    std::iter::successors(cache.inode(start.unwrap_or(root)), next).collect()
}

/// Returns the last step of a walk, if that has reached the end of `path`.
pub(crate) fn end_of<T>(steps: Vec<T>, path: &str) -> Option<T> {
    let (_, names) = split_inode_path(path);
    steps.into_iter().nth(names.split_terminator('/').count())
}

pub(crate) fn number_at(tx: &Transaction<'_>, path: &str) -> Result<Option<u64>> {
    Ok(end_of(walk(tx, path)?, path).map(|inode| inode.number))
}

pub(crate) fn resolve(tx: &Transaction<'_>, path: &str) -> Result<Inode> {
    end_of(walk(tx, path)?, path).ok_or_else(Failure::not_found)
}

pub(crate) fn directory(tx: &Transaction<'_>, path: &str) -> Result<Inode> {
    Some(resolve(tx, path)?)
        .filter(Inode::is_dir)
        .ok_or_else(Failure::not_found)
}

/// Returns up to `most` paths of the inode `number`.
pub(crate) fn paths_of(tx: &Transaction<'_>, number: u64, most: u32) -> Result<Vec<String>> {
    let names_of = |number: u64, most: u32| {
        tx.rows::<(u64, String)>(
            "SELECT parent, name FROM entries WHERE inode = ?1 LIMIT ?2",
            (number, most),
        )
    };
    let mut paths = Vec::new();
    for (mut dir, mut path) in names_of(number, most)? {
        // In a damaged database, directories may form a loop.
        let mut seen = HashSet::from([tx.root]);
        while seen.insert(dir)
            && let Some((parent, name)) = names_of(dir, 1)?.pop()
        {
            (dir, path) = (parent, format!("{name}/{path}"));
        }
        paths.extend((dir == tx.root).then_some(path));
    }
    Ok(paths)
}

/// Reports whether the directory `dir` is `ancestor`, or lies below it. A change then counts only
/// if no directory above `dir` has moved.
pub(crate) fn is_within(tx: &Transaction<'_>, mut dir: u64, ancestor: u64) -> Result<bool> {
    // In a damaged database, directories may form a loop.
    let mut seen = HashSet::new();
    while dir != ancestor && dir != ROOT && seen.insert(dir) {
        let sql = "SELECT parent, name FROM entries WHERE inode = ?1 LIMIT 1";
        let Some((parent, name)) = tx.rows::<(u64, String)>(sql, [dir])?.pop() else {
            break;
        };
        tx.plan(|plan| plan.assumed_names.extend([(parent, name, Some(dir))]));
        dir = parent;
    }
    Ok(dir == ancestor)
}

/// Returns those of `names` that the directory `dir` has.
pub(crate) fn entries<'a>(
    tx: &Transaction<'_>,
    dir: u64,
    names: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<Listed>> {
    tx.rows_of_each(
        "SELECT inodes.*, name FROM entries JOIN inodes ON number = inode
         WHERE parent = ?1 AND name = ?2",
        names.into_iter().map(|name| (dir, name)),
    )
}

/// Returns the next `len` entries of the directory `dir`, in the order of their names.
pub(crate) fn page(tx: &Transaction<'_>, dir: u64, after: &str, len: usize) -> Result<Vec<Listed>> {
    let page: Vec<Listed> = tx.rows(
        "SELECT inodes.*, name FROM (
            SELECT name, inode FROM entries WHERE parent = ?1 AND name > ?2 ORDER BY name LIMIT ?3
         ) AS page JOIN inodes ON number = inode ORDER BY name",
        (dir, after, len),
    )?;
    if let Some(cache) = tx.cache {
        for Listed { name, inode, .. } in &page {
            cache.put_inode(inode, tx.begun);
            cache.put_name((dir, name.clone(), Some(inode.number)));
        }
    }
    Ok(page)
}

/// Returns up to `most` of the names in the directory at `path` that begin with `start`.
pub(crate) fn names_beginning(
    tx: &Transaction<'_>,
    path: &str,
    start: &str,
    most: usize,
) -> Result<NamePage> {
    let found: Vec<(String,)> = tx.rows_of_each(
        "SELECT name FROM entries WHERE parent = ?1 AND name >= ?2 ORDER BY name LIMIT ?3",
        number_at(tx, path)?.map(|dir| (dir, start, most.saturating_add(1))),
    )?;
    let mut names: Vec<_> = found.into_iter().map(|(name,)| name).collect();
    names.retain(|name| name.starts_with(start));
    let is_complete = names.len() <= most;
    names.truncate(most);
    Ok(NamePage { names, is_complete })
}
