//! Loads a backup into a new database, which then owns the blocks.

use std::fs::File;
use std::sync::Arc;

use futures::TryStreamExt as _;
use millpond_proto::{ErrorKind, compiled_once};
use millpond_ufs::{Attributes, Condition, Ufs, UfsContext, UfsError, UfsOp};
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};

use super::dump::{self, in_temporary_file};
use super::{Backup, names, path_of};
use crate::database::{Access, Database, Transaction};
use crate::descriptor::{DESCRIPTOR, Descriptor, new_id};
use crate::failure::{Failure, Result};
use crate::ownership::{self, Ownership, Relation};
use crate::volume::{Stores, store_uri};
use crate::{DatabaseAddress, StoreOptions, Volume, session};

/// Inode numbers that a restore skips: at least, and for each second since the last change in the
/// backup. The old database has given out some, and staged writes may still name them.
const SKIPPED_NUMBERS: (i64, i64) = (1 << 24, 10_000);

/// The settings of [`restore`].
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// The new database; by default it takes the place of the lost one.
    pub database: Option<DatabaseAddress>,
    /// The name of the backup; by default the last one.
    pub from: Option<String>,
    /// Restores also while processes use the old database, or if that cannot be examined.
    pub force: bool,
}

/// Gives the volume at `uri` a new database with the content of a backup, and opens it. The old
/// database keeps its rows, but its processes stop. A copy of a store becomes a volume of its own,
/// and the original goes on.
///
/// # Errors
/// `NotFound` without a backup; refused as `InUse` while the volume is mounted, and as `Exists` if
/// the new database has a volume; the errors of an old database that may be intact; the errors of
/// [`Volume::open`]. None of them changes anything.
#[compiled_once]
pub async fn restore(
    uri: &str,
    options: &StoreOptions,
    settings: RestoreOptions,
    context: UfsContext,
) -> Result<(Arc<Volume>, Backup), UfsError> {
    let mut stores = Stores::open(store_uri(uri), options, &context).await?;
    let loaded = Box::pin(async {
        let old = match find_old(&stores, options, &context, settings.force).await {
            Err(_) if settings.force => None,
            old => old?,
        };
        let database = stores.address(settings.database.clone(), options, &context)?;
        let backup = load(&mut stores, database.clone(), settings).await?;
        if let Some(old) = old
            && let Err(error) = ownership::unbind_all(&old).await
        {
            tracing::warn!(%error, "mounts of the old database stop only within a lease");
        }
        Ok::<_, Failure>((database, backup))
    });
    let (database, backup) = loaded
        .await
        .map_err(|failure| failure.at(UfsOp::Put, &stores.uri()))?;
    Ok((
        Arc::new(stores.connect(Some(database), options, &context).await?),
        backup,
    ))
}

/// Returns the volume with its old database; `None` if that is lost, or belongs to another store.
/// Unless it is `forced`, fails if processes use it and this store is not proved to be a copy.
async fn find_old(
    stores: &Stores,
    options: &StoreOptions,
    context: &UfsContext,
    forced: bool,
) -> Result<Option<Volume>> {
    // An option that names a wrong database must not hide the one in the descriptor.
    let mut without = options.clone();
    let without = without.remove("database").map(|_| without);
    for options in std::iter::once(options).chain(&without) {
        let examined = async {
            let address = stores.address(None, options, context)?;
            let old = stores.attach(address, context).await?;
            let is_own = !matches!(ownership::examine(&old).await?, Ownership::Foreign { .. });
            if is_own {
                // An older copy does not know the sessions of the later one.
                ownership::history::check(&old).await?;
            }
            Ok::<_, Failure>((old, is_own))
        };
        let (old, is_own) = match examined.await {
            Err(Failure::Lost(..) | Failure::Other(ErrorKind::Corrupt, _)) => continue,
            Err(failure) => {
                return Err(failure.with_hint(
                    "it may be intact and in use, so nothing was restored; give --force if it is lost",
                ));
            }
            Ok(examined) => examined,
        };
        if !forced {
            let lease = old.lease;
            let unused = move |tx: &Transaction<'_>| session::check_unused(tx, lease);
            match old.database.transact(Access::LookUp, unused).await {
                Err(Failure::Refused(refusal, cause)) if !is_own => {
                    if Box::pin(ownership::relation(&old, options, context)).await?
                        != Relation::Copy
                    {
                        let cause = format!("this may be the original and no copy, and {cause}");
                        return Err(Failure::Refused(refusal, cause));
                    }
                }
                checked => checked?,
            }
        }
        return Ok(is_own.then_some(old));
    }
    Ok(None)
}

async fn load(
    stores: &mut Stores,
    database: DatabaseAddress,
    settings: RestoreOptions,
) -> Result<Backup> {
    let mut names = names(&*stores.encoded).await?;
    let name = match settings.from {
        Some(name) if names.contains(&name) => name,
        Some(_) if !names.is_empty() => {
            return Err(Failure::invalid(format!(
                "its backups are {}",
                names.join(", ")
            )));
        }
        _ => names
            .pop()
            .ok_or_else(|| Failure::new(ErrorKind::NotFound, "it has no backup"))?,
    };
    let (dump, bytes) = download(&*stores.encoded, &path_of(&name)).await?;
    let Descriptor {
        id,
        database: named,
        ..
    } = &mut stores.descriptor;
    *id = new_id();
    if settings.database.is_some() {
        *named = database.to_string();
    }
    let id = id.clone();
    let filled = Database::create(database.clone(), move |tx| {
        dump::load(tx, &dump)?;
        let changed = tx.value("SELECT max(ctime) FROM inodes", ())?;
        let seconds = tx.now.saturating_sub(changed.unwrap_or(tx.now)).max(0) / 1_000_000_000;
        // No garbage is deleted until this database has a backup of its own.
        tx.run(
            "UPDATE volume SET id = ?1, backed_up = 0, last_inode = last_inode + ?2",
            (&*id, SKIPPED_NUMBERS.0 + SKIPPED_NUMBERS.1 * seconds),
        )
    });
    filled.await?;
    let publish = async {
        stores
            .plain
            .put(
                DESCRIPTOR,
                stores.descriptor.text()?.into(),
                &Attributes::default(),
                &Condition::Any,
            )
            .await?;
        Ok(stores.plain.sync(DESCRIPTOR).await?)
    };
    crate::format::undo_if_refused(publish.await, database).await?;
    Ok(Backup { name, bytes })
}

async fn download(store: &dyn Ufs, path: &str) -> Result<(File, u64)> {
    let found = store.stat(path).await?;
    let version = found.version.ok_or_else(Failure::not_found)?;
    let mut pieces = store.read(path, &version, 0..found.size).await?;
    let mut file = tokio::fs::File::from(tempfile::tempfile().map_err(in_temporary_file)?);
    while let Some(piece) = pieces.try_next().await? {
        file.write_all(&piece).await.map_err(in_temporary_file)?;
    }
    file.flush()
        .await
        .and(file.rewind().await)
        .map_err(in_temporary_file)?;
    Ok((file.into_std().await, found.size))
}
