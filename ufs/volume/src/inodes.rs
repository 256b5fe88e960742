//! The rows of inodes, with their attributes and versions.

use std::collections::BTreeMap;

use bytes::Bytes;
use millpond_proto::clock::from_unix_ns;
use millpond_proto::{FileVersion, Refusal, SpecialFile};
use millpond_ufs::digest::DIGEST;
use millpond_ufs::object_call::ObjectHeaders;
use millpond_ufs::{AttributeChange, Attributes, EntryKind, Metadata};

use crate::database::{FromRow, Row, Transaction, pack_time};
use crate::failure::{Failure, Result};

/// Number of the root directory.
pub(crate) const ROOT: u64 = 1;

/// Most bytes of all extended attributes of an inode, with their names.
const MAX_XATTR_BYTES: usize = 1 << 20;

/// Numbers of inodes that a process takes from a server at a time.
const RESERVED_NUMBERS: u64 = 4096;

/// A row of `inodes`. Changes reach the table by [`save`](Self::save).
#[derive(Debug, Clone)]
pub(crate) struct Inode {
    pub(crate) number: u64,
    pub(crate) kind: EntryKind,
    mode: u32,
    uid: u32,
    gid: u32,
    pub(crate) links: u32,
    pub(crate) size: u64,
    atime: i64,
    pub(crate) mtime: i64,
    pub(crate) ctime: i64,
    pub(crate) generation: u64,
    pub(crate) stamp: i64,
    /// As it was read; `None` in the transaction that has made the inode.
    pub(crate) revision: Option<u64>,
    pub(crate) base: Generation,
}

/// The number, the stamp and the size of one version of a file.
pub(crate) type Generation = (u64, i64, u64);

impl FromRow for Inode {
    fn from_row(row: &Row) -> Result<Self> {
        let device = row.get::<i64>(2)?.cast_unsigned();
        Ok(Self {
            number: row.get(0)?,
            kind: match row.get::<String>(1)?.as_str() {
                "d" => EntryKind::Directory,
                "l" => EntryKind::Symlink,
                "p" => EntryKind::Special(SpecialFile::Pipe),
                "s" => EntryKind::Special(SpecialFile::Socket),
                "b" => EntryKind::Special(SpecialFile::BlockDevice(device)),
                "c" => EntryKind::Special(SpecialFile::CharDevice(device)),
                _ => EntryKind::File,
            },
            mode: row.get(3)?,
            uid: row.get(4)?,
            gid: row.get(5)?,
            links: row.get(6)?,
            size: row.get(7)?,
            atime: row.get(8)?,
            mtime: row.get(9)?,
            ctime: row.get(10)?,
            generation: row.get(11)?,
            stamp: row.get(12)?,
            revision: row.get(14)?,
            base: (row.get(15)?, row.get(16)?, row.get(17)?),
        })
    }
}

impl Inode {
    pub(crate) fn find(tx: &Transaction<'_>, number: u64) -> Result<Option<Self>> {
        if let Some((inode, _)) = tx.guesses().and_then(|cache| cache.inode(number)) {
            return Ok(Some(inode));
        }
        let found = tx
            .rows("SELECT * FROM inodes WHERE number = ?1", [number])?
            .pop();
        if let (Some(cache), Some(inode)) = (tx.cache, &found) {
            cache.put_inode(inode, tx.begun);
        }
        Ok(found)
    }

    pub(crate) fn get(tx: &Transaction<'_>, number: u64) -> Result<Self> {
        Self::find(tx, number)?.ok_or_else(Failure::not_found)
    }

    /// Returns the inode of `version` as it is now, and the generation and size of that version.
    pub(crate) fn of_version(
        tx: &Transaction<'_>,
        version: &FileVersion,
    ) -> Result<(Self, u64, u64)> {
        let &FileVersion::Inode {
            number,
            generation,
            stamp,
            ..
        } = version
        else {
            return Err(Failure::stale());
        };
        let inode = Self::get(tx, number)?;
        let size = match (inode.generation, inode.stamp) == (generation, stamp) {
            true => Some(inode.size),
            false => tx.value(
                "SELECT size FROM versions WHERE inode = ?1 AND generation = ?2 AND stamp = ?3",
                (number, generation, stamp),
            )?,
        };
        Ok((inode, generation, size.ok_or_else(Failure::stale)?))
    }

    /// Adds an inode that counts one name. The caller has to make that entry.
    pub(crate) fn create(
        tx: &Transaction<'_>,
        kind: EntryKind,
        attributes: &Attributes,
    ) -> Result<Self> {
        let (letter, device, mode) = match kind {
            EntryKind::File => ("f", 0, 0o644),
            EntryKind::Directory => ("d", 0, 0o755),
            EntryKind::Symlink => ("l", 0, 0o777),
            EntryKind::Special(SpecialFile::Pipe) => ("p", 0, 0o644),
            EntryKind::Special(SpecialFile::Socket) => ("s", 0, 0o644),
            EntryKind::Special(SpecialFile::BlockDevice(device)) => ("b", device, 0o644),
            EntryKind::Special(SpecialFile::CharDevice(device)) => ("c", device, 0o644),
        };
        let stamp = rand::random();
        let mut inode = Self {
            number: next_number(tx)?,
            kind,
            mode,
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            links: if kind == EntryKind::Directory { 2 } else { 1 },
            size: 0,
            atime: tx.now,
            mtime: tx.now,
            ctime: tx.now,
            generation: 1,
            stamp,
            revision: None,
            base: (1, stamp, 0),
        };
        inode.change_columns(&attributes.to_change());
        let mut row = inode.changing_columns();
        row.0.extend([letter.into(), device.cast_signed().into()]);
        tx.run(
            "INSERT INTO inodes VALUES (?1, ?15, ?16, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, 0,
                0, ?12, ?13, ?14, NULL, NULL, NULL)",
            row,
        )?;
        tx.plan(|plan| plan.new_inodes.push(inode.number));
        inode.set_all(tx, attributes)?;
        Ok(inode)
    }

    /// Writes the row. Each change of what belongs to the inode needs this, to exclude other ones.
    pub(crate) fn save(&self, tx: &Transaction<'_>) -> Result<()> {
        tx.has_saved.set(true);
        if self.revision.is_some() {
            tx.plan(|plan| plan.locked.extend([(self.number, self.revision)]));
        }
        tx.run(
            "UPDATE inodes SET mode = ?2, uid = ?3, gid = ?4, links = ?5, size = ?6, atime = ?7,
                mtime = ?8, ctime = ?9, generation = ?10, stamp = ?11,
                base_generation = ?12, base_stamp = ?13, base_size = ?14, revision = revision + 1
             WHERE number = ?1",
            self.changing_columns(),
        )
    }

    fn changing_columns(&self) -> Row {
        Row(vec![
            self.number.into(),
            self.mode.into(),
            self.uid.into(),
            self.gid.into(),
            self.links.into(),
            self.size.into(),
            self.atime.into(),
            self.mtime.into(),
            self.ctime.into(),
            self.generation.into(),
            self.stamp.into(),
            self.base.0.into(),
            self.base.1.into(),
            self.base.2.into(),
        ])
    }

    /// Begins the next generation. The present one stays readable until it is collected.
    pub(crate) fn next_generation(&mut self, tx: &Transaction<'_>) -> Result<()> {
        // Nobody reads an empty version.
        if self.size > 0 {
            tx.run(
                "INSERT INTO versions VALUES (?1, ?2, ?3, ?4, ?5)",
                (self.number, self.generation, self.stamp, self.size, tx.now),
            )?;
        }
        self.generation += 1;
        self.stamp = rand::random();
        Ok(())
    }

    /// Sets the attributes that are given, and keeps the others.
    pub(crate) fn set_all(&mut self, tx: &Transaction<'_>, given: &Attributes) -> Result<()> {
        if let Some(headers) = &given.headers {
            self.set_headers(tx, Some(headers))?;
        }
        self.change(tx, &given.to_change())
    }

    fn change_columns(&mut self, change: &AttributeChange) {
        self.mode = change.mode.unwrap_or(self.mode) & 0o7777;
        self.uid = change.uid.unwrap_or(self.uid);
        self.gid = change.gid.unwrap_or(self.gid);
        self.atime = change.atime.map_or(self.atime, pack_time);
        self.mtime = change.mtime.map_or(self.mtime, pack_time);
    }

    pub(crate) fn change(&mut self, tx: &Transaction<'_>, change: &AttributeChange) -> Result<()> {
        self.change_columns(change);
        if change.xattrs.is_empty() {
            return Ok(());
        }
        let mut all = self.attributes(tx)?;
        all.apply(change);
        check_xattrs(&all)?;
        for (name, value) in change.xattrs.clone() {
            tx.run(
                "DELETE FROM xattrs WHERE inode = ?1 AND name = ?2",
                (self.number, &*name),
            )?;
            if let Some(value) = value {
                tx.run(
                    "INSERT INTO xattrs VALUES (?1, ?2, ?3)",
                    (self.number, name, value),
                )?;
            }
        }
        Ok(())
    }

    pub(crate) fn attributes(&self, tx: &Transaction<'_>) -> Result<Attributes> {
        let xattrs: Vec<(String, Bytes)> = tx.rows(
            "SELECT name, value FROM xattrs WHERE inode = ?1",
            [self.number],
        )?;
        Ok(Attributes {
            xattrs: BTreeMap::from_iter(xattrs),
            ..Attributes::of(&self.metadata())
        })
    }

    /// Returns the headers of a file, or of the marker of a directory.
    pub(crate) fn headers(&self, tx: &Transaction<'_>) -> Result<Option<ObjectHeaders>> {
        let sql = "SELECT headers, headers_stamp FROM inodes WHERE number = ?1";
        let (text, stamp) = tx.rows(sql, [self.number])?.pop().unwrap_or_default();
        self.parse_headers(text, stamp)
    }

    /// Leaves out the digest if the content has changed since the headers were set.
    pub(crate) fn parse_headers(
        &self,
        text: Option<String>,
        stamp: Option<i64>,
    ) -> Result<Option<ObjectHeaders>> {
        let Some(text) = text else { return Ok(None) };
        let mut headers: ObjectHeaders = serde_json::from_str(&text)?;
        if stamp != Some(self.stamp) {
            headers.user.remove(DIGEST);
        }
        Ok(Some(headers))
    }

    pub(crate) fn set_headers(
        &self,
        tx: &Transaction<'_>,
        headers: Option<&ObjectHeaders>,
    ) -> Result<()> {
        let text = headers.map(serde_json::to_string).transpose()?;
        tx.run(
            "UPDATE inodes SET headers = ?2, headers_stamp = ?3 WHERE number = ?1",
            (self.number, text, self.stamp),
        )
    }

    pub(crate) fn is_dir(&self) -> bool {
        self.kind == EntryKind::Directory
    }

    pub(crate) const fn version(&self) -> FileVersion {
        FileVersion::Inode {
            number: self.number,
            generation: self.generation,
            stamp: self.stamp,
            is_patched: self.generation != self.base.0,
        }
    }

    pub(crate) fn metadata(&self) -> Metadata {
        Metadata {
            kind: self.kind,
            size: self.size,
            version: Some(self.version()),
            mtime: Some(from_unix_ns(self.mtime)),
            atime: Some(from_unix_ns(self.atime)),
            ctime: Some(from_unix_ns(self.ctime)),
            mode: Some(self.mode),
            uid: Some(self.uid),
            gid: Some(self.gid),
            nlink: Some(self.links),
        }
    }
}

/// Refuses more extended attributes than an inode keeps.
pub(crate) fn check_xattrs(attributes: &Attributes) -> Result<()> {
    let lengths = attributes
        .xattrs
        .iter()
        .map(|(name, value)| name.len() + value.len());
    if lengths.sum::<usize>() <= MAX_XATTR_BYTES {
        return Ok(());
    }
    let cause = "the extended attributes of a file have at most 1 MiB";
    Err(Failure::Refused(Refusal::NoSpace, cause.to_owned()))
}

fn next_number(tx: &Transaction<'_>) -> Result<u64> {
    let reserve = |count: u64| {
        let sql = "UPDATE volume SET last_inode = last_inode + ?1 RETURNING last_inode - ?1 + 1";
        tx.value::<u64>(sql, [count])?
            .ok_or_else(Failure::not_found)
    };
    let Some(cache) = tx.cache else {
        return reserve(1);
    };
    if let Some(number) = cache.free_numbers.lock().next() {
        return Ok(number);
    }
    // The queries of a planned change are no part of its commit, so this counts also if that fails.
    let first = reserve(RESERVED_NUMBERS)?;
    *cache.free_numbers.lock() = first + 1..first + RESERVED_NUMBERS;
    Ok(first)
}
