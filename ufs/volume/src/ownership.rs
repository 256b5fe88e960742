//! A database belongs to one store. A copy of that store has the same `volume.json`, but a process
//! that used it would put blocks where no other process looks for them.

pub(crate) mod history;
mod location;
mod probe;

use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use millpond_proto::{Refusal, compiled_once};
use millpond_ufs::{UfsContext, UfsError, UfsOp};

use crate::database::{Access, Binding, Transaction, blocking};
use crate::descriptor::local_directory;
use crate::failure::{Failure, Result};
use crate::volume::{Stores, store_uri};
use crate::{CheckOptions, StoreOptions, Volume, backup, session};
use location::Location;
pub(crate) use probe::{Relation, relation};

/// The relation of a database to the store through which it was opened.
pub(crate) enum Ownership {
    /// It has this `row` in `stores`. An outdated one describes the store as it was.
    Own { row: i64, is_outdated: bool },
    /// The database is new or of release 0.4.0, and knows no store yet.
    Unbound,
    /// The database belongs to the store that `other` describes. With `has_known_mark`, this one
    /// differs from it only by lacking the last backup.
    Foreign { other: String, has_known_mark: bool },
}

/// Returns the rows of `stores`.
async fn known_stores(volume: &Volume) -> Result<Vec<(i64, Location)>> {
    let known = volume.database.transact(Access::LookUp, |tx| {
        let rows: Vec<(i64, String)> =
            tx.rows("SELECT id, location FROM stores ORDER BY id", ())?;
        let parse = |(row, text): (i64, String)| Ok((row, serde_json::from_str(&text)?));
        rows.into_iter()
            .map(parse)
            .collect::<Result<Vec<(i64, Location)>>>()
    });
    known.await
}

/// Compares the store of `volume` with those that its database knows. Changes nothing.
pub(crate) async fn examine(volume: &Volume) -> Result<Ownership> {
    let known = known_stores(volume).await?;
    let here = Location::find(&*volume.plain).await?;
    let mut same = None;
    if let Some(here) = &here {
        for (row, place) in known.iter().filter(|(_, place)| here.is_same(place)) {
            let (row, is_outdated) = (*row, here != place);
            if here.uri == place.uri {
                return Ok(Ownership::Own { row, is_outdated });
            }
            same = Some(row);
        }
    }
    let own = |row, is_outdated| Ownership::Own { row, is_outdated };
    if contains_database(volume).await? {
        let first = known.first();
        return Ok(first.map_or(Ownership::Unbound, |(row, _)| own(*row, true)));
    }
    // A snapshot of a disk may look the same as its origin, but lacks the later backups.
    if (same.is_some() || known.is_empty()) && backup::has_last(volume).await? {
        return Ok(same.map_or(Ownership::Unbound, |row| own(row, false)));
    }
    let other = match known.first() {
        Some((_, place)) => format!("the store that it has known at {}", place.uri),
        None => "a store with a later backup".to_owned(),
    };
    Ok(Ownership::Foreign {
        other,
        has_known_mark: same.is_some(),
    })
}

/// Reports whether the database is a file in the store, and so was copied or moved with it.
async fn contains_database(volume: &Volume) -> Result<bool> {
    let file = volume.database.address.file().map(ToOwned::to_owned);
    let Some((dir, file)) = local_directory(volume.plain.uri()).zip(file) else {
        return Ok(false);
    };
    blocking(move || {
        Ok(file.canonicalize()?.starts_with(dir.canonicalize()?) && file.metadata()?.nlink() == 1)
    })
    .await
}

/// Refuses a store that is not that of the database, and an older copy of the database. Otherwise
/// ties the process to both. A database that knows no store gets this one.
pub(crate) async fn bind(volume: &Volume) -> Result<()> {
    let mut found = examine(volume).await?;
    if !matches!(found, Ownership::Foreign { .. }) {
        match history::check(volume).await {
            // It is checked again before a block is deleted.
            Err(Failure::Store(error)) => {
                tracing::warn!(%error, "the database may be an older copy")
            }
            checked => checked?,
        }
    }
    if volume.is_writable {
        match record(volume, &found).await {
            // Another process may have been faster.
            Ok(()) if matches!(found, Ownership::Unbound) => found = examine(volume).await?,
            Err(Failure::Store(error)) if !error.kind().is_transient() => {
                tracing::warn!(%error, "the store has no mark, so its copies are not recognised");
            }
            recorded => recorded?,
        }
    }
    let store = match found {
        Ownership::Own { row, .. } => Some(row),
        Ownership::Unbound => None,
        Ownership::Foreign { other, .. } => {
            return Err(Failure::invalid(format!(
                "this is a copy of the volume, or it has moved: its database belongs to {other}. \
                 `millpond volume restore {0} --database NEW` makes a copy a volume of its own. \
                 After a move, or if store-mark was rewritten, run `millpond volume adopt {0}`; add \
                 --alias if this is another way to the very same objects",
                volume.uri()
            )));
        }
    };
    volume.database.bind(Binding {
        volume: volume.descriptor.id.clone(),
        store,
    });
    Ok(())
}

/// Adds the first row of `stores`, or renews an outdated one.
async fn record(volume: &Volume, found: &Ownership) -> Result<()> {
    let (sql, row) = match *found {
        Ownership::Own {
            row,
            is_outdated: true,
        } => ("UPDATE stores SET location = ?2 WHERE id = ?1", row),
        Ownership::Unbound => (
            "INSERT INTO stores SELECT ?1, ?2 WHERE NOT EXISTS (SELECT 1 FROM stores)",
            rand::random(),
        ),
        _ => return Ok(()),
    };
    let here = serde_json::to_string(&Location::mark(&*volume.plain).await?)?;
    let database = &volume.database;
    let recorded = database.transact(Access::Housekeeping, move |tx| tx.run(sql, (row, &*here)));
    recorded.await?;
    database.sync().await
}

/// Stops all processes that have the database of `volume` open.
pub(crate) async fn unbind_all(volume: &Volume) -> Result<()> {
    let database = &volume.database;
    let deleted = database.transact(Access::Repair, |tx| tx.run("DELETE FROM stores", ()));
    deleted.await
}

/// The settings of [`adopt`].
#[derive(Debug, Clone, Copy, Default)]
pub struct AdoptOptions {
    /// The URI is a further way to the same objects, so the known ones stay valid.
    pub alias: bool,
    /// Adopts the store also while the volume is mounted, if a check finds problems, if an alias
    /// cannot be verified, or if the database is an older copy.
    pub force: bool,
}

/// Tells the database of the volume that its store is now at `uri`, and opens it. The former store
/// counts as a copy from then on.
///
/// # Errors
/// Refused as `InUse` while the former store is mounted; `Invalid` if the new one lacks blocks,
/// or is no alias; the errors of [`Volume::open`].
#[compiled_once]
pub async fn adopt(
    uri: &str,
    options: &StoreOptions,
    settings: AdoptOptions,
    context: UfsContext,
) -> Result<Arc<Volume>, UfsError> {
    let stores = Stores::open(store_uri(uri), options, &context).await?;
    let adopted = async {
        let address = stores.address(None, options, &context)?;
        let volume = Arc::new(stores.attach(address, &context).await?);
        let found = examine(&volume).await?;
        if !settings.force {
            history::check(&volume).await?;
        }
        if let Ownership::Foreign { has_known_mark, .. } = found
            && settings.alias
        {
            let relation = Box::pin(relation(&volume, options, &context)).await?;
            check_alias(relation, has_known_mark || settings.force)?;
        }
        if !matches!(found, Ownership::Own { .. }) {
            enter_store(&volume, settings).await?;
        }
        if settings.force {
            history::overtake(&volume).await?;
        }
        bind(&volume).await.map(|()| volume)
    };
    adopted
        .await
        .map_err(|failure| failure.at(UfsOp::Open, &stores.uri()))
}

/// Refuses a copy as an alias, and also a doubtful one unless it `is_trusted`.
fn check_alias(relation: Relation, is_trusted: bool) -> Result<()> {
    match relation {
        Relation::Copy => Err(Failure::invalid(
            "it is a copy and no alias: an object written here does not show in the known store. \
             Use `millpond volume restore`, or after a move leave out --alias",
        )),
        Relation::Unknown if !is_trusted => Err(Failure::invalid(
            "it cannot be compared with the known store from here; give --force if both are the \
             very same objects",
        )),
        _ => Ok(()),
    }
}

async fn enter_store(
    volume: &Arc<Volume>,
    AdoptOptions { alias, force }: AdoptOptions,
) -> Result<()> {
    if !volume.is_writable && !alias {
        return Err(Refusal::ReadOnly.into());
    }
    let must_be_unused = !(alias || force);
    let lease = volume.lease;
    let check_unused = move |tx: &Transaction<'_>| match must_be_unused {
        true => session::check_unused(tx, lease),
        false => Ok(()),
    };
    volume
        .database
        .transact(Access::LookUp, check_unused)
        .await?;
    if !force
        && let Some(problem) = volume
            .check(CheckOptions::default())
            .await?
            .problems
            .first()
    {
        return Err(Failure::invalid(format!(
            "{}: {}; copy all objects after the last unmount, or give --force",
            problem.subject, problem.fault
        )));
    }
    let here = serde_json::to_string(&Location::mark(&*volume.plain).await?)?;
    let row: i64 = rand::random();
    let entered = volume.database.transact(Access::Repair, move |tx| {
        check_unused(tx)?;
        if !alias {
            tx.run("DELETE FROM stores", ())?;
        }
        tx.run("INSERT INTO stores VALUES (?1, ?2)", (row, &*here))
    });
    entered.await?;
    volume.database.sync().await
}
