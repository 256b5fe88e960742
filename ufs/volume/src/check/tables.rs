//! Checks and repairs the rows of a volume, in one transaction.

use millpond_proto::Refusal;
use millpond_ufs::EntryKind;

use super::{CheckReport, Problem};
use crate::blocks::private;
use crate::database::Transaction;
use crate::failure::Result;
use crate::inodes::{Inode, ROOT};
use crate::lookup::paths_of;
use crate::names::Entry;

const LOST_AND_FOUND: &str = "lost+found";

/// Returns the damage that SQLite finds in its file.
pub(super) fn check_file(tx: &Transaction<'_>) -> Result<Vec<Problem>> {
    let lines: Vec<(String,)> = tx.rows("PRAGMA integrity_check", ())?;
    let problem = |(fault,)| Problem {
        subject: "database".to_owned(),
        fault,
        repaired: false,
    };
    Ok(lines
        .into_iter()
        .filter(|(line,)| line != "ok")
        .map(problem)
        .collect())
}

pub(super) fn check(tx: &Transaction<'_>, repair: bool) -> Result<CheckReport> {
    // Each repair relies on those before it.
    let problems = [
        dangling_entries(tx, repair)?,
        lost_inodes(tx, repair)?,
        wrong_link_counts(tx, repair)?,
        wrong_extents(tx)?,
    ];
    Ok(CheckReport {
        inodes: tx
            .value("SELECT count(*) FROM inodes WHERE links > 0", ())?
            .unwrap_or_default(),
        problems: problems.concat(),
        ..CheckReport::default()
    })
}

fn dangling_entries(tx: &Transaction<'_>, repair: bool) -> Result<Vec<Problem>> {
    let found = tx.rows(
        "SELECT parent, name FROM entries
         WHERE NOT EXISTS (SELECT 1 FROM inodes WHERE number = inode)
            OR NOT EXISTS (SELECT 1 FROM inodes WHERE number = parent AND kind = 'd')",
        (),
    )?;
    let report = |(parent, name): (u64, String)| {
        if repair {
            tx.run(
                "DELETE FROM entries WHERE parent = ?1 AND name = ?2",
                (parent, &*name),
            )?;
        }
        let fault = format!("the entry {name:?} lacks its inode or its directory");
        Problem::of_inode(tx, parent, fault, repair)
    };
    found.into_iter().map(report).collect()
}

fn lost_inodes(tx: &Transaction<'_>, repair: bool) -> Result<Vec<Problem>> {
    // The tops of lost trees come first, and bring back all that is below them.
    let found: Vec<(u64,)> = tx.rows(
        "WITH RECURSIVE reached (number) AS (
            SELECT ?1 UNION SELECT inode FROM entries JOIN reached ON parent = number)
         SELECT number FROM inodes WHERE number IN (
            SELECT number FROM inodes WHERE links > 0 EXCEPT SELECT number FROM reached)
         ORDER BY EXISTS (SELECT 1 FROM entries WHERE inode = number), kind <> 'd', number",
        [ROOT],
    )?;
    let mut problems = Vec::new();
    for (number,) in found {
        if repair {
            if !paths_of(tx, number, u32::MAX)?.is_empty() {
                continue;
            }
            adopt(tx, number)?;
        }
        let fault = "it was not reachable from the root".to_owned();
        problems.push(Problem::of_inode(tx, number, fault, repair)?);
    }
    Ok(problems)
}

/// Moves the inode `number` to `lost+found`.
fn adopt(tx: &Transaction<'_>, number: u64) -> Result<()> {
    let dir = Entry::at(tx, LOST_AND_FOUND, Refusal::Exists)?;
    if dir.inode.is_none() {
        dir.create(tx, EntryKind::Directory, &private(0o700))?;
    }
    tx.run("DELETE FROM entries WHERE inode = ?1", [number])?;
    Entry::free(tx, &format!("{LOST_AND_FOUND}/{number}"))?.attach(tx, &Inode::get(tx, number)?)
}

fn wrong_link_counts(tx: &Transaction<'_>, repair: bool) -> Result<Vec<Problem>> {
    let found = tx.rows(
        "SELECT number, links, counted FROM (
            SELECT number, links, CASE kind
                WHEN 'd' THEN 2 + (SELECT count(*) FROM entries JOIN inodes c ON c.number = inode
                                   WHERE parent = i.number AND c.kind = 'd')
                ELSE (SELECT count(*) FROM entries WHERE inode = i.number) END AS counted
            FROM inodes i
            WHERE number = ?1 OR EXISTS (SELECT 1 FROM entries WHERE inode = i.number)) AS named
         WHERE links <> counted",
        [ROOT],
    )?;
    let report = |(number, links, counted): (u64, u64, u64)| {
        if repair {
            tx.run(
                "UPDATE inodes SET links = ?2, revision = revision + 1 WHERE number = ?1",
                (number, counted),
            )?;
        }
        Problem::of_inode(
            tx,
            number,
            format!("its link count was {links}, not {counted}"),
            repair,
        )
    };
    found.into_iter().map(report).collect()
}

fn wrong_extents(tx: &Transaction<'_>) -> Result<Vec<Problem>> {
    let found = tx.rows(
        "SELECT inode, start, stop FROM (
            SELECT *, lag(stop) OVER (PARTITION BY inode ORDER BY start) AS last_stop
            FROM extents WHERE dropped = 0) AS e
         JOIN inodes i ON i.number = inode
         WHERE links > 0 AND (start < last_stop OR stop > i.size OR skip + stop - start >
            coalesce(
                (SELECT sum(b.size) FROM blocks b WHERE b.slice = e.slice),
                (SELECT s.size FROM slices s
                 WHERE id = e.slice AND (inline IS NOT NULL OR pack IS NOT NULL)), 0))",
        (),
    )?;
    let report = |(number, start, stop): (u64, u64, u64)| {
        let fault =
            format!("the extent {start}..{stop} overlaps another, or exceeds file or slice");
        Problem::of_inode(tx, number, fault, false)
    };
    found.into_iter().map(report).collect()
}
