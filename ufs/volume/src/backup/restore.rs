//! Loads a backup into a new database, which then owns the blocks.

use std::fs::File;
use std::sync::Arc;

use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{Attributes, Condition, Ufs, UfsContext, UfsError, UfsOp};
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};

use super::dump::{self, in_temporary_file};
use super::{Backup, names, path_of};
use crate::database::Database;
use crate::descriptor::{DESCRIPTOR, Descriptor, new_id};
use crate::failure::{Failure, Result};
use crate::volume::{Stores, store_uri};
use crate::{DatabaseAddress, StoreOptions, Volume};

/// The settings of [`restore`].
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// The new database; by default it takes the place of the lost one.
    pub database: Option<DatabaseAddress>,
    /// The name of the backup; by default the last one.
    pub from: Option<String>,
    /// Restores also while processes use the old database.
    pub force: bool,
}

/// Gives the volume at `uri` a new database with the content of a backup, and opens it. The old
/// database stays as it is, but cannot be mounted and deletes no block any more.
///
/// # Errors
/// `NotFound` without a backup; refused as `InUse` while the volume is mounted, and as `Exists` if
/// the new database has a volume; the errors of [`Volume::open`]. None of them changes anything.
pub fn restore<'a>(
    uri: &'a str,
    options: &'a StoreOptions,
    settings: RestoreOptions,
    context: UfsContext,
) -> BoxFuture<'a, Result<(Arc<Volume>, Backup), UfsError>> {
    Box::pin(async move {
        let mut stores = Stores::open(store_uri(uri), options, &context).await?;
        let loaded = async {
            if !settings.force
                && let Ok(old) = Volume::open(uri, options, context.clone()).await
            {
                check_unused(&old).await?;
            }
            let database = stores
                .address(settings.database.clone(), options, &context)
                .await?;
            let backup = load(&mut stores, database.clone(), settings).await?;
            Ok::<_, Failure>((database, backup))
        };
        let (database, backup) = loaded
            .await
            .map_err(|failure| failure.at(UfsOp::Put, &stores.uri()))?;
        Ok((
            Arc::new(stores.connect(Some(database), options, &context).await?),
            backup,
        ))
    })
}

async fn check_unused(volume: &Volume) -> Result<()> {
    // A database that cannot tell is what a backup is for.
    let sessions = volume.status().await.map(|status| status.sessions);
    let Some(user) = sessions.into_iter().flatten().find(|session| !session.dead) else {
        return Ok(());
    };
    let cause = format!(
        "process {} on {} still uses its database; unmount it everywhere, or give --force",
        user.process, user.host
    );
    Err(Failure::Refused(Refusal::InUse, cause))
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
        // No garbage is deleted until this database has a backup of its own.
        tx.run("UPDATE volume SET id = ?1, backed_up = 0", [&*id])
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
