//! Makes a new volume.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{Attributes, Condition, EntryKind, Ufs, UfsContext, UfsError, UfsOp};

use crate::database::{Database, blocking, nanos};
use crate::descriptor::{
    DESCRIPTOR, Descriptor, FORMAT, KEY_CHECK, local_directory, plain_options,
};
use crate::failure::{Failure, Result};
use crate::inodes::Inode;
use crate::volume::store_uri;
use crate::{StoreOptions, Volume};

/// The settings of a new volume.
#[derive(Debug, Clone)]
pub struct FormatOptions {
    /// Absolute path of the database. By default, that of a local directory is in the directory,
    /// and others are in `~/.local/share/millpond/volumes`.
    pub database: Option<PathBuf>,
    /// Time without a heartbeat after which a session counts as dead, from 1 s to 1 h.
    pub lease: Duration,
    /// Time for which mounts keep replaced and removed data that nobody has open.
    pub retention: Duration,
}

impl Default for FormatOptions {
    fn default() -> Self {
        Self {
            database: None,
            lease: Duration::from_secs(30),
            retention: Duration::from_secs(600),
        }
    }
}

/// Makes a volume in the empty store at `uri`, and opens it. A missing local directory is made.
///
/// # Errors
/// Refused as `Exists` or `NotEmpty` if the database or the store is in use; both stay as they are.
/// The errors of the store.
pub fn format<'a>(
    uri: &'a str,
    options: &'a StoreOptions,
    settings: FormatOptions,
    context: UfsContext,
) -> BoxFuture<'a, Result<Arc<Volume>, UfsError>> {
    Box::pin(async move {
        let uri = store_uri(uri);
        if let Some(dir) = local_directory(uri) {
            let made = blocking(move || {
                fs::create_dir_all(dir).map_err(|error| Failure::invalid(error.to_string()))
            });
            made.await
                .map_err(|failure| failure.at(UfsOp::CreateDir, uri))?;
        }
        let plain = millpond_ufs::open(uri, &plain_options(options), context.clone()).await?;
        let encoded = millpond_ufs::open(uri, options, context.clone()).await?;
        let home = context.environment.home();
        let made = make(&*plain, &*encoded, options, settings, home).await;
        made.map_err(|failure| failure.at(UfsOp::Put, plain.uri()))?;
        Volume::open(uri, options, context).await
    })
}

async fn make(
    plain: &dyn Ufs,
    encoded: &dyn Ufs,
    options: &StoreOptions,
    settings: FormatOptions,
    home: Option<&Path>,
) -> Result<()> {
    if !(1..=3600).contains(&settings.lease.as_secs()) {
        return Err(Failure::invalid("the lease must be from 1s to 1h"));
    }
    check_empty(plain).await?;
    let id = format!("{:032x}", rand::random::<u128>());
    let database = match (&settings.database, local_directory(plain.uri()), home) {
        (Some(path), ..) => path.clone(),
        (None, Some(_), _) => "volume.db".into(),
        (None, None, Some(home)) => home.join(format!(".local/share/millpond/volumes/{id}.db")),
        (None, None, None) => {
            return Err(Failure::invalid(
                "there is no home directory; give --database",
            ));
        }
    };
    let descriptor = Descriptor::new(id.clone(), database, options);
    let text = serde_json::to_string_pretty(&descriptor)? + "\n";
    let path = descriptor.database_path(plain);
    let path = blocking(move || create_database(&path, &id, &settings).map(|()| path)).await?;

    // The descriptor comes last, so that it never names half a volume.
    let published = async {
        if descriptor.encrypted {
            put_new(encoded, KEY_CHECK, descriptor.id).await?;
        }
        put_new(plain, DESCRIPTOR, text).await
    };
    match published.await {
        // After a transient failure the descriptor may be there, and then needs its database.
        Err(failure) if !failure.kind().is_transient() => {
            blocking(move || Ok(fs::remove_file(path)?)).await?;
            Err(failure)
        }
        published => published,
    }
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

async fn put_new(store: &dyn Ufs, key: &str, text: String) -> Result<()> {
    store
        .put(key, text.into(), &Attributes::default(), &Condition::Absent)
        .await?;
    Ok(store.sync(key).await?)
}

/// Makes the database of the volume `id` with an empty root directory. Blocks the thread.
fn create_database(path: &Path, id: &str, settings: &FormatOptions) -> Result<()> {
    let shown = path.display();
    create_file(path).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::Refused(
            Refusal::Exists,
            format!("the database {shown} exists already; name a new file with --database"),
        ),
        _ => Failure::new(ErrorKind::Denied, format!("cannot create {shown}: {error}")),
    })?;
    let filled = Database::create(path, |tx| {
        tx.run(
            "INSERT INTO volume (id, format, lease, retention, last_inode)
             VALUES (?1, ?2, ?3, ?4, 0)",
            (id, FORMAT, nanos(settings.lease), nanos(settings.retention)),
        )?;
        Inode::create(tx, EntryKind::Directory, &Attributes::default())?.save(tx)
    });
    filled.inspect_err(|_| drop(fs::remove_file(path)))
}

fn create_file(path: &Path) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    File::open(dir)?.sync_all()
}
