//! File locks between the mounts of a volume. Each mount settles those of its own programs, and has
//! one row with all of them for each locked file.

use millpond_proto::Lock;
use millpond_ufs::inodes::locks_conflict;

use crate::database::Transaction;
use crate::failure::Result;
use crate::inodes::Inode;

/// Returns a lock on the inode `number` that a client other than `client` holds, and that conflicts
/// with one of `wanted`.
pub(crate) fn conflict(
    tx: &Transaction<'_>,
    number: u64,
    client: u64,
    wanted: &[Lock],
) -> Result<Option<Lock>> {
    let others = tx.rows_of_each::<(String,)>(
        "SELECT ranges FROM locks WHERE inode = ?1 AND client <> ?2 AND expires > ?3",
        (!wanted.is_empty()).then_some((number, client.cast_signed(), tx.now)),
    )?;
    for (text,) in others {
        let mut held = serde_json::from_str::<Vec<Lock>>(&text)?.into_iter();
        if let Some(found) = held.find(|held| wanted.iter().any(|it| locks_conflict(held, it))) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Makes `locks` those of `client` for `lease` nanoseconds, unless there is a [`conflict`], which
/// is returned.
pub(crate) fn set(
    tx: &Transaction<'_>,
    number: u64,
    client: u64,
    locks: &[Lock],
    lease: i64,
) -> Result<Option<Lock>> {
    // Read before the locks and saved with them, so that two changes of locks exclude each other.
    let inode = Inode::get(tx, number)?;
    if let Some(held) = conflict(tx, number, client, locks)? {
        return Ok(Some(held));
    }
    let client = client.cast_signed();
    tx.run(
        "DELETE FROM locks WHERE inode = ?1 AND (client = ?2 OR expires <= ?3)",
        (number, client, tx.now),
    )?;
    if !locks.is_empty() {
        let expires = tx.now.saturating_add(lease);
        tx.run(
            "INSERT INTO locks VALUES (?1, ?2, ?3, ?4)",
            (number, client, expires, serde_json::to_string(locks)?),
        )?;
    }
    inode.save(tx).map(|()| None)
}
