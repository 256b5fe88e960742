//! The rows of inodes, with their attributes and versions.

use bytes::Bytes;
use millpond_proto::{FileVersion, Refusal, SpecialFile};
use millpond_ufs::object_call::ObjectHeaders;
use millpond_ufs::{AttributeChange, Attributes, EntryKind, Metadata};
use rusqlite::Row;

use crate::database::{Transaction, pack_time, unpack_time};
use crate::failure::{Failure, Result};

/// Number of the root directory.
pub(crate) const ROOT: u64 = 1;

/// Most bytes of all extended attributes of an inode, with their names.
const MAX_XATTR_BYTES: usize = 1 << 20;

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
    stamp: i64,
    pub(crate) unsynced: bool,
}

impl Inode {
    /// Converts a row that begins with the columns of `inodes`.
    pub(crate) fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        let device = row.get::<_, i64>(2)?.cast_unsigned();
        Ok(Self {
            number: row.get(0)?,
            kind: match row.get_ref(1)?.as_str()? {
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
            unsynced: row.get(13)?,
        })
    }

    pub(crate) fn find(tx: &Transaction<'_>, number: u64) -> Result<Option<Self>> {
        Ok(tx
            .rows(
                "SELECT * FROM inodes WHERE number = ?1",
                [number],
                Self::from_row,
            )?
            .pop())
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
        } = version
        else {
            return Err(Failure::stale());
        };
        let inode = Self::get(tx, number)?;
        let size = match inode.version() == *version {
            true => Some(inode.size),
            false => tx.value(
                "SELECT size FROM versions WHERE inode = ?1 AND generation = ?2 AND stamp = ?3",
                (number, generation, stamp),
            )?,
        };
        Ok((inode, generation, size.ok_or_else(Failure::stale)?))
    }

    /// Adds an inode that counts one name. The caller has to save it, and to make that entry.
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
        let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
        let links = if kind == EntryKind::Directory { 2 } else { 1 };
        let stamp = rand::random::<i64>();
        tx.run("UPDATE volume SET last_inode = last_inode + 1", ())?;
        let mut rows = tx.rows(
            "INSERT INTO inodes
             SELECT last_inode, ?1, ?2, ?3, ?4, ?5, ?6, 0, ?7, ?7, ?7, 0, ?8, FALSE, NULL, NULL
             FROM volume RETURNING *",
            (
                letter,
                device.cast_signed(),
                mode,
                uid.as_raw(),
                gid.as_raw(),
                links,
                tx.now,
                stamp,
            ),
            Self::from_row,
        )?;
        let mut inode = rows.pop().ok_or_else(Failure::not_found)?;
        inode.set_all(tx, attributes)?;
        Ok(inode)
    }

    pub(crate) fn save(&self, tx: &Transaction<'_>) -> Result<()> {
        let &Self {
            number,
            mode,
            uid,
            gid,
            links,
            size,
            atime,
            mtime,
            ctime,
            generation,
            stamp,
            unsynced,
            kind: _,
        } = self;
        tx.run(
            "UPDATE inodes SET mode = ?2, uid = ?3, gid = ?4, links = ?5, size = ?6, atime = ?7,
                mtime = ?8, ctime = ?9, generation = ?10, stamp = ?11, unsynced = ?12
             WHERE number = ?1",
            (
                number, mode, uid, gid, links, size, atime, mtime, ctime, generation, stamp,
                unsynced,
            ),
        )
        .map(drop)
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
            self.set_headers(tx, headers)?;
        }
        let xattrs = given.xattrs.clone().into_iter();
        let change = AttributeChange {
            mode: given.mode,
            uid: given.uid,
            gid: given.gid,
            mtime: given.mtime,
            atime: given.atime,
            xattrs: xattrs.map(|(name, value)| (name, Some(value))).collect(),
        };
        self.change(tx, &change)
    }

    pub(crate) fn change(&mut self, tx: &Transaction<'_>, change: &AttributeChange) -> Result<()> {
        self.mode = change.mode.unwrap_or(self.mode) & 0o7777;
        self.uid = change.uid.unwrap_or(self.uid);
        self.gid = change.gid.unwrap_or(self.gid);
        self.atime = change.atime.map_or(self.atime, pack_time);
        self.mtime = change.mtime.map_or(self.mtime, pack_time);
        for (name, value) in &change.xattrs {
            tx.run(
                "DELETE FROM xattrs WHERE inode = ?1 AND name = ?2",
                (self.number, name),
            )?;
            if let Some(value) = value {
                tx.run(
                    "INSERT INTO xattrs VALUES (?1, ?2, ?3)",
                    (self.number, name, &value[..]),
                )?;
            }
        }
        match change.xattrs.is_empty() {
            true => Ok(()),
            false => check_xattrs(&self.attributes(tx)?),
        }
    }

    pub(crate) fn attributes(&self, tx: &Transaction<'_>) -> Result<Attributes> {
        let xattrs = tx.rows(
            "SELECT name, value FROM xattrs WHERE inode = ?1",
            [self.number],
            |row| Ok((row.get(0)?, Bytes::from(row.get::<_, Vec<u8>>(1)?))),
        )?;
        Ok(Attributes {
            mode: Some(self.mode),
            uid: Some(self.uid),
            gid: Some(self.gid),
            mtime: Some(unpack_time(self.mtime)),
            atime: Some(unpack_time(self.atime)),
            xattrs: xattrs.into_iter().collect(),
            ..Attributes::default()
        })
    }

    pub(crate) fn headers(&self, tx: &Transaction<'_>) -> Result<ObjectHeaders> {
        let text = tx.value::<String>(
            "SELECT headers FROM inodes WHERE number = ?1",
            [self.number],
        )?;
        Ok(text
            .as_deref()
            .map(serde_json::from_str)
            .transpose()?
            .unwrap_or_default())
    }

    pub(crate) fn set_headers(&self, tx: &Transaction<'_>, headers: &ObjectHeaders) -> Result<()> {
        let text = serde_json::to_string(headers)?;
        tx.run(
            "UPDATE inodes SET headers = ?2 WHERE number = ?1",
            (self.number, text),
        )
        .map(drop)
    }

    pub(crate) fn is_dir(&self) -> bool {
        self.kind == EntryKind::Directory
    }

    pub(crate) const fn version(&self) -> FileVersion {
        FileVersion::Inode {
            number: self.number,
            generation: self.generation,
            stamp: self.stamp,
        }
    }

    pub(crate) fn metadata(&self) -> Metadata {
        Metadata {
            kind: self.kind,
            size: self.size,
            version: Some(self.version()),
            mtime: Some(unpack_time(self.mtime)),
            atime: Some(unpack_time(self.atime)),
            ctime: Some(unpack_time(self.ctime)),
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
