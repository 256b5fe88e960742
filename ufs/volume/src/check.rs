//! The check of a volume, which may be mounted meanwhile. A repair deletes no data.

mod objects;
mod tables;

use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_ufs::{UfsError, UfsOp};
use serde::Serialize;

use crate::Volume;
use crate::database::{Access, Transaction};
use crate::failure::Result;
use crate::inodes::ROOT;

/// The work of a check beside the comparison of tables and listings.
#[derive(Debug, Default, Clone, Copy)]
pub struct CheckOptions {
    /// Reads all blocks, and verifies their checksums.
    pub read_data: bool,
    /// Corrects link counts, removes names without an inode, and names lost inodes in `lost+found`.
    pub repair: bool,
}

/// The findings of a check.
#[derive(Debug, Default, Clone, Serialize)]
pub struct CheckReport {
    /// Inodes that were checked.
    pub inodes: u64,
    /// Blocks that were checked.
    pub blocks: u64,
    /// The faults, repaired ones included.
    pub problems: Vec<Problem>,
    /// Objects among the blocks that the database does not know. They are never deleted.
    pub unknown_objects: Vec<String>,
}

/// One fault of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The path that it concerns, else `inode N` or `database`.
    pub subject: String,
    /// Its description.
    pub fault: String,
    /// True if it is gone now.
    pub repaired: bool,
}

impl Problem {
    fn of_inode(tx: &Transaction<'_>, number: u64, fault: String, repaired: bool) -> Result<Self> {
        let subject = match crate::lookup::paths_of(tx, number, 1)?.pop() {
            Some(path) => format!("/{path}"),
            None if number == ROOT => "/".to_owned(),
            None => format!("inode {number}"),
        };
        Ok(Self {
            subject,
            fault,
            repaired,
        })
    }
}

impl Volume {
    /// Checks the database, names, link counts, extents and blocks.
    ///
    /// # Errors
    /// Errors of the store and of the database that keep the check from its end.
    pub fn check(
        self: &Arc<Self>,
        options: CheckOptions,
    ) -> BoxFuture<'_, Result<CheckReport, UfsError>> {
        let op = if options.repair {
            UfsOp::Put
        } else {
            UfsOp::Read
        };
        Box::pin(self.call(op, "", async move {
            let problems = match self.database.address.is_server() {
                true => Vec::new(),
                false => {
                    self.database
                        .transact(Access::Survey, tables::check_file)
                        .await?
                }
            };
            if !problems.is_empty() {
                // A repair by wrong rows would do more harm.
                return Ok(CheckReport {
                    problems,
                    ..CheckReport::default()
                });
            }
            let mut report = self
                .database
                .transact(Access::Survey, |tx| tables::check(tx, false))
                .await?;
            // Mounts wait for a repair, so it runs only if it is needed.
            if options.repair && !report.problems.is_empty() {
                report = self
                    .database
                    .transact(Access::Repair, |tx| tables::check(tx, true))
                    .await?;
                self.database.sync().await?;
            }
            objects::check(self, options.read_data, &mut report).await?;
            Ok(report)
        }))
    }
}
