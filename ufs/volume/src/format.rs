//! Makes a new volume.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::{Refusal, compiled_once};
use millpond_ufs::{Attributes, Condition, EntryKind, Ufs, UfsContext, UfsError, UfsOp};

use crate::database::{Database, DatabaseAddress, blocking, nanos};
use crate::descriptor::{
    DESCRIPTOR, Descriptor, FORMAT, KEY_CHECK, local_directory, new_id, plain_options,
    store_options,
};
use crate::failure::{Failure, Result};
use crate::inodes::Inode;
use crate::volume::{Stores, store_uri};
use crate::{StoreOptions, Volume};

/// The settings of a new volume.
#[derive(Debug, Clone)]
pub struct FormatOptions {
    /// The database. By default it is a SQLite file: that of a local directory is in the directory,
    /// and others are in `~/.local/share/millpond/volumes`.
    pub database: Option<DatabaseAddress>,
    /// Time without a heartbeat after which a session counts as dead, from 1 s to 1 h.
    pub lease: Duration,
    /// Time for which mounts keep replaced and removed data that nobody has open.
    pub retention: Duration,
    /// Time between the backups that mounts make; zero for none.
    pub backup_interval: Duration,
}

impl Default for FormatOptions {
    fn default() -> Self {
        Self {
            database: None,
            lease: Duration::from_secs(30),
            retention: Duration::from_secs(600),
            backup_interval: Duration::from_secs(3600),
        }
    }
}

/// Makes a volume in the empty store at `uri`, and opens it. A missing local directory is made.
///
/// # Errors
/// Refused as `Exists` or `NotEmpty` if the database or the store is in use; both stay as they are.
/// The errors of the store.
#[compiled_once]
pub async fn format(
    uri: &str,
    options: &StoreOptions,
    settings: FormatOptions,
    context: UfsContext,
) -> Result<Arc<Volume>, UfsError> {
    let uri = store_uri(uri);
    if let Some(dir) = local_directory(uri) {
        let made = blocking(move || {
            fs::create_dir_all(dir).map_err(|error| Failure::invalid(error.to_string()))
        });
        made.await
            .map_err(|failure| failure.at(UfsOp::CreateDir, uri))?;
    }
    let plain = millpond_ufs::open(uri, &plain_options(options), context.clone()).await?;
    let encoded = millpond_ufs::open(uri, &store_options(options), context.clone()).await?;
    let (shown, database) = (plain.uri().to_owned(), settings.database.clone());
    let stores = make(plain, encoded, options, settings, &context).await;
    let stores = stores.map_err(|failure| failure.at(UfsOp::Put, &shown))?;
    stores
        .connect(database, options, &context)
        .await
        .map(Arc::new)
}

async fn make(
    plain: Arc<dyn Ufs>,
    encoded: Arc<dyn Ufs>,
    options: &StoreOptions,
    settings: FormatOptions,
    context: &UfsContext,
) -> Result<Stores> {
    if !(1..=3600).contains(&settings.lease.as_secs()) {
        return Err(Failure::invalid("the lease must be from 1s to 1h"));
    }
    check_empty(&*plain).await?;
    let (id, home) = (new_id(), context.environment.home());
    let database = match (&settings.database, local_directory(plain.uri()), home) {
        (Some(address), ..) => address.to_string(),
        _ if options.contains_key("database") => {
            return Err(Failure::invalid("name the database with --database"));
        }
        (None, Some(_), _) => "volume.db".into(),
        (None, None, Some(home)) => {
            format!("{}/.local/share/millpond/volumes/{id}.db", home.display())
        }
        (None, None, None) => {
            return Err(Failure::invalid(
                "there is no home directory; give --database",
            ));
        }
    };
    let descriptor = Descriptor::new(id.clone(), database, options);
    let stores = Stores {
        descriptor,
        plain,
        encoded,
    };
    let database = stores.address(settings.database, options, context)?;
    let filled = Database::create(database.clone(), move |tx| {
        let [lease, retention, interval] =
            [settings.lease, settings.retention, settings.backup_interval].map(nanos);
        tx.run(
            "INSERT INTO volume VALUES (?1, ?2, ?3, ?4, ?5, 0, ?6, NULL, NULL, 0)",
            (&*id, FORMAT, lease, retention, interval, tx.now),
        )?;
        Inode::create(tx, EntryKind::Directory, &Attributes::default()).map(drop)
    });
    filled.await?;

    // The descriptor comes last, so that it never names half a volume.
    let publish = async {
        if stores.descriptor.encrypted {
            put_new(&*stores.encoded, KEY_CHECK, stores.descriptor.id.clone()).await?;
        }
        put_new(&*stores.plain, DESCRIPTOR, stores.descriptor.text()?).await
    };
    undo_if_refused(publish.await, database).await?;
    Ok(stores)
}

/// Removes the new `database` if the store has refused the descriptor that names it.
pub(crate) async fn undo_if_refused(
    published: Result<()>,
    database: DatabaseAddress,
) -> Result<()> {
    // After a transient failure the descriptor may be there, and then needs its database.
    if let Err(Failure::Store(error)) = &published
        && error.op() == UfsOp::Put
        && !error.kind().is_transient()
    {
        Database::destroy(database).await?;
    }
    published
}

async fn check_empty(store: &dyn Ufs) -> Result<()> {
    if !store.abilities().write {
        return Err(Refusal::ReadOnly.into());
    }
    if !millpond_ufs::probe(store).await? {
        return Ok(store.find_conditions().await?);
    }
    let cause = match store.stat(DESCRIPTOR).await {
        Ok(_) => "it holds a volume already; mount that, or choose an empty prefix",
        Err(_) => "it is not empty; choose an empty prefix or directory",
    };
    Err(Failure::Refused(Refusal::NotEmpty, cause.to_owned()))
}

pub(crate) async fn put_new(store: &dyn Ufs, key: &str, text: String) -> Result<()> {
    store
        .put(key, text.into(), &Attributes::default(), &Condition::Absent)
        .await?;
    Ok(store.sync(key).await?)
}
