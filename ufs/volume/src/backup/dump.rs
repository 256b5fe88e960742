//! The content of a backup: the rows of a database, in a form that both kinds can load.
//!
//! It is one frame of zstd with a checksum. That has [`MAGIC`], and for each of [`TABLES`] its rows
//! and an empty one. A row is its length as a little-endian `u32`, and its values as postcard.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write as _};

use millpond_proto::ErrorKind;

use crate::database::{Row, Transaction};
use crate::failure::{Failure, Result};

const MAGIC: &[u8; 26] = b"millpond volume backup, 1\n";

/// Most bytes of a row. The longest has an extended attribute of 1 MiB.
const MAX_ROW_BYTES: usize = 16 << 20;

/// The query and the insert of each table, in the order of the foreign keys. Sessions are left
/// out, so their pending slices are garbage.
const TABLES: [(&str, &str); 12] = [
    (
        "SELECT id, format, lease, retention, backup_interval, last_inode, created FROM volume",
        "INSERT INTO volume VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, NULL, NULL, 0)",
    ),
    (
        "SELECT * FROM inodes",
        "INSERT INTO inodes VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14,
            ?15, ?16, ?17, ?18, ?19, ?20, ?21)",
    ),
    (
        "SELECT * FROM xattrs",
        "INSERT INTO xattrs VALUES (?1, ?2, ?3)",
    ),
    (
        "SELECT * FROM entries",
        "INSERT INTO entries VALUES (?1, ?2, ?3)",
    ),
    (
        "SELECT * FROM slices WHERE session IS NULL AND pack IS NULL",
        "INSERT INTO slices VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
    ),
    (
        "SELECT * FROM slices WHERE pack IS NOT NULL",
        "INSERT INTO slices VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
    ),
    (
        "SELECT * FROM blocks",
        "INSERT INTO blocks VALUES (?1, ?2, ?3, ?4, ?5)",
    ),
    (
        "SELECT * FROM extents",
        "INSERT INTO extents VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
    ),
    (
        "SELECT * FROM versions",
        "INSERT INTO versions VALUES (?1, ?2, ?3, ?4, ?5)",
    ),
    (
        "SELECT * FROM patched_blocks",
        "INSERT INTO patched_blocks VALUES (?1, ?2, ?3, ?4, ?5)",
    ),
    (
        "SELECT * FROM patched_chunks",
        "INSERT INTO patched_chunks VALUES (?1, ?2, ?3, ?4)",
    ),
    (
        "SELECT * FROM garbage UNION ALL SELECT id, size, 0 FROM slices WHERE session IS NOT NULL",
        "INSERT INTO garbage VALUES (?1, ?2, ?3)",
    ),
];

/// Writes all rows to a new temporary file, so that the transaction does not wait for the store.
pub(super) fn write(tx: &Transaction<'_>) -> Result<File> {
    let begin = || {
        let mut encoder = zstd::Encoder::new(tempfile::tempfile()?, 1)?;
        encoder.include_checksum(true)?;
        encoder.write_all(MAGIC)?;
        Ok(BufWriter::new(encoder))
    };
    let mut out = begin().map_err(in_temporary_file)?;
    let mut put = |row: Row| {
        let bytes = postcard::to_vec(&row).map_err(io::Error::other)?;
        out.write_all(&(bytes.len() as u32).to_le_bytes())?;
        out.write_all(&bytes)
    };
    for (select, _) in TABLES {
        tx.scan(select, |row| put(row).map_err(in_temporary_file))?;
        put(Row(Vec::new())).map_err(in_temporary_file)?;
    }
    let encoder = out.into_inner().map_err(io::Error::from);
    encoder
        .and_then(zstd::Encoder::finish)
        .map_err(in_temporary_file)
}

/// Fills empty tables from `dump`.
pub(super) fn load(tx: &Transaction<'_>, dump: &File) -> Result<()> {
    let mut dump = BufReader::new(zstd::Decoder::new(dump).map_err(damaged)?);
    let mut magic = [0; MAGIC.len()];
    dump.read_exact(&mut magic).map_err(damaged)?;
    if magic != *MAGIC {
        return Err(Failure::new(
            ErrorKind::Unsupported,
            "the backup has an unknown format; upgrade Millpond",
        ));
    }
    for (_, insert) in TABLES {
        while let Some(row) = read_row(&mut dump).map_err(damaged)? {
            tx.run(insert, row)?;
        }
    }
    // This verifies the checksum.
    io::copy(&mut dump, &mut io::sink())
        .map(drop)
        .map_err(damaged)
}

fn read_row(dump: &mut impl Read) -> io::Result<Option<Row>> {
    let mut len = [0; 4];
    dump.read_exact(&mut len)?;
    let mut bytes = vec![0; (u32::from_le_bytes(len) as usize).min(MAX_ROW_BYTES)];
    dump.read_exact(&mut bytes)?;
    let row: Row = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
    Ok((!row.0.is_empty()).then_some(row))
}

fn damaged(error: io::Error) -> Failure {
    let cause = format!("the backup is damaged ({error}); name an earlier one with --from");
    Failure::new(ErrorKind::Corrupt, cause)
}

pub(super) fn in_temporary_file(error: io::Error) -> Failure {
    let cause = format!("the backup needs room in the directory that TMPDIR names: {error}");
    Failure::new(ErrorKind::Internal, cause)
}
