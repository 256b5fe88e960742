//! An open volume: its database together with its store.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::{ErrorKind, compiled_once};
use millpond_ufs::inodes::VOLUME_PREFIX;
use millpond_ufs::{Ufs, UfsContext, UfsError, UfsOp, UfsUri};

use crate::blocks::{BLOCK, BlockStore};
use crate::database::{Access, Database, DatabaseAddress};
use crate::descriptor::{
    Descriptor, DescriptorWatch, KEY_CHECK, check_format, local_directory, plain_options,
    read_short,
};
use crate::failure::{Failure, Result};
use crate::session::Session;
use crate::slices::SliceId;
use crate::{StoreOptions, lookup, ownership};

/// An open volume, for its administration. [`open`](crate::open) gives access to its files.
#[derive(Debug)]
pub struct Volume {
    uri: String,
    pub(crate) descriptor: Descriptor,
    /// The store without encryption and compression, which has the descriptor.
    pub(crate) plain: Arc<dyn Ufs>,
    pub(crate) blocks: BlockStore,
    pub(crate) database: Database,
    pub(crate) session: Arc<Session>,
    pub(crate) lease: Duration,
    pub(crate) retention: Duration,
    pub(crate) is_writable: bool,
    /// Held during a compaction, which limits the memory of all to a few blocks.
    pub(crate) compacting: tokio::sync::Mutex<()>,
    /// Held during a backup that is due, so that the end of the process waits for it.
    pub(crate) backing_up: tokio::sync::Mutex<()>,
    /// The damaged slices and packs that the worker has reported, and leaves alone.
    pub(crate) unpackable: parking_lot::Mutex<HashSet<SliceId>>,
    /// Bytes of the windows that reads may assemble from several blocks at a time.
    pub(crate) gathering: tokio::sync::Semaphore,
}

impl Volume {
    /// Opens the volume at `uri`, which may lack the prefix `volume+`. Changes no file. The database
    /// of an earlier release gets the tables that it lacks, and learns its store.
    ///
    /// # Errors
    /// `NotFound` if there is no volume; `Unsupported` for a newer format; `Invalid` for wrong
    /// options, the database of another volume, or a copy of the store; `Denied` for wrong keys;
    /// errors of the store and the database.
    #[compiled_once]
    pub async fn open(
        uri: &str,
        options: &StoreOptions,
        context: UfsContext,
    ) -> Result<Arc<Self>, UfsError> {
        let stores = Stores::open(store_uri(uri), options, &context).await?;
        stores.connect(None, options, &context).await.map(Arc::new)
    }

    /// Opens the volume at or above `uri`, with the directory that `uri` names as its root.
    pub(crate) async fn open_directory(
        uri: &str,
        options: &StoreOptions,
        context: &UfsContext,
    ) -> Result<Self, UfsError> {
        let uri = store_uri(uri);
        let (mut top, mut found) = (
            uri.trim_end_matches('/'),
            Stores::open(uri, options, context).await,
        );
        while found
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::NotFound)
            && let Some((parent, _)) = top
                .rsplit_once('/')
                .filter(|(parent, _)| !parent.ends_with('/'))
        {
            top = parent;
            found = match Stores::open(top, options, context).await {
                Err(error) if error.kind() == ErrorKind::NotFound => found,
                above => above,
            };
        }
        let mut volume = found?.connect(None, options, context).await?;
        let root_of = |uri| {
            UfsUri::parse(uri)
                .map(|uri| uri.root().to_owned())
                .unwrap_or_default()
        };
        let path = root_of(uri)
            .strip_prefix(&root_of(top))
            .unwrap_or_default()
            .trim_start_matches('/')
            .to_owned();
        volume.uri = volume.uri_of(&path);
        let root = volume
            .database
            .transact(Access::LookUp, move |tx| lookup::directory(tx, &path));
        volume.database.root = volume.call(UfsOp::Open, "", root).await?.number;
        Ok(volume)
    }

    /// Fails if a backup was restored into another database, or a later copy of this one is in use.
    /// The other database then owns the blocks.
    pub(crate) async fn check_ownership(&self) -> Result<()> {
        if Descriptor::read(&*self.plain).await?.text()? == self.descriptor.text()? {
            return ownership::history::check(self).await;
        }
        let cause =
            "volume.json has changed, so no block is deleted and no backup made; mount it again";
        Err(Failure::new(ErrorKind::Stale, cause))
    }

    /// Returns the URI by which the volume is mounted.
    pub fn uri(&self) -> &str {
        &self.uri
    }

    pub(crate) fn uri_of(&self, path: &str) -> String {
        match millpond_ufs::inodes::split_inode_path(path) {
            (Some(number), "") => format!("{}/(inode {number})", self.uri),
            (Some(number), names) => format!("{}/(inode {number})/{names}", self.uri),
            (None, "") => self.uri.clone(),
            (None, path) => format!("{}/{path}", self.uri),
        }
    }

    /// Runs `work` as the operation `op` on `path`, if the path is well formed and the volume
    /// allows the operation.
    pub(crate) async fn call<T>(
        &self,
        op: UfsOp,
        path: &str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T, UfsError> {
        let result = if op.changes() && !self.is_writable {
            Err(millpond_proto::Refusal::ReadOnly.into())
        } else if let Err(failure) = crate::names::check_form(path) {
            Err(failure)
        } else {
            work.await
        };
        result.map_err(|failure| failure.at(op, &self.uri_of(path)))
    }
}

/// The part of a volume that is in its store.
pub(crate) struct Stores {
    pub(crate) descriptor: Descriptor,
    pub(crate) plain: Arc<dyn Ufs>,
    pub(crate) encoded: Arc<dyn Ufs>,
}

impl Stores {
    pub(crate) async fn open(
        uri: &str,
        options: &StoreOptions,
        context: &UfsContext,
    ) -> Result<Self, UfsError> {
        let plain = millpond_ufs::open(uri, &plain_options(options), context.clone()).await?;
        let shown = format!("{VOLUME_PREFIX}{}", plain.uri());
        let opened = async {
            let descriptor = Descriptor::read(&*plain).await?;
            let options = descriptor.block_options(options)?;
            let encoded = match options == plain_options(&options) {
                true => Arc::clone(&plain),
                false => millpond_ufs::open(uri, &options, context.clone()).await?,
            };
            if descriptor.encrypted {
                check_keys(&*encoded).await?;
            }
            Ok(Self {
                descriptor,
                plain,
                encoded,
            })
        };
        opened
            .await
            .map_err(|failure: Failure| failure.at(UfsOp::Open, &shown))
    }

    pub(crate) fn uri(&self) -> String {
        format!("{VOLUME_PREFIX}{}", self.plain.uri())
    }

    /// Returns the database with its password: `given`, else that of the options or the descriptor.
    pub(crate) fn address(
        &self,
        given: Option<DatabaseAddress>,
        options: &StoreOptions,
        context: &UfsContext,
    ) -> Result<DatabaseAddress> {
        let named = options.get("database").unwrap_or(&self.descriptor.database);
        let named: DatabaseAddress = named
            .parse()
            .map_err(|why| Failure::invalid(format!("its database: {why}")))?;
        if named.has_password() {
            return Err(Failure::invalid(
                "move the password from the URL to the option database_password",
            ));
        }
        let dir = local_directory(self.plain.uri()).unwrap_or_default();
        let address = given.unwrap_or(named).relative_to(&dir);
        let address = address.or_root_file_in(context.environment.home());
        Ok(
            match ["database_password", "database_password_file"].map(|key| options.get(key)) {
                [Some(password), _] => address.or_password(Some(password)),
                [None, Some(file)] => address.or_password_file(Path::new(file)),
                [None, None] => address.or_password(context.environment.get("PGPASSWORD")),
            },
        )
    }

    /// Opens the database that [`address`](Self::address) returns, if it belongs to this store.
    pub(crate) async fn connect(
        self,
        given: Option<DatabaseAddress>,
        options: &StoreOptions,
        context: &UfsContext,
    ) -> Result<Volume, UfsError> {
        let connected = Box::pin(async {
            let address = self.address(given, options, context)?;
            let volume = self.attach(address, context).await?;
            ownership::bind(&volume).await.map(|()| volume)
        });
        connected
            .await
            .map_err(|failure| failure.at(UfsOp::Open, &self.uri()))
    }

    /// Opens the database at `address`, which has this volume but may belong to a copy of its store.
    pub(crate) async fn attach(
        &self,
        address: DatabaseAddress,
        context: &UfsContext,
    ) -> Result<Volume> {
        let (uri, id) = (self.uri(), self.descriptor.id.clone());
        let hint = match address.is_server() {
            true => format!("the database is {address}"),
            false => {
                format!("volume.json names {address}, which must be on this host, and writable")
            }
        };
        let unusable = |failure: Failure| failure.with_hint(&hint);
        let watch = DescriptorWatch::new(&self.plain, &self.descriptor);
        let database = Database::open(address, watch, context.metrics.of_volume(&uri));
        let database = database.await.map_err(unusable)?;
        let settings = database.transact(Access::LookUp, move |tx| {
            check_format(
                tx.value("SELECT format FROM volume", ())?
                    .unwrap_or_default(),
            )?;
            let mut rows = tx.rows("SELECT lease, retention FROM volume WHERE id = ?1", [&*id])?;
            let cause = "its database belongs to another volume";
            rows.pop()
                .ok_or_else(|| Failure::Lost(ErrorKind::Invalid, cause.to_owned()))
        });
        let (lease, retention): (u64, u64) = settings.await.map_err(unusable)?;
        database.upgrade().await.map_err(unusable)?;
        Ok(Volume {
            uri,
            is_writable: self.plain.abilities().write,
            descriptor: self.descriptor.clone(),
            plain: Arc::clone(&self.plain),
            blocks: BlockStore::new(Arc::clone(&self.encoded)),
            database,
            session: Arc::new(Session::new()),
            lease: Duration::from_nanos(lease),
            retention: Duration::from_nanos(retention),
            compacting: tokio::sync::Mutex::default(),
            backing_up: tokio::sync::Mutex::default(),
            unpackable: parking_lot::Mutex::default(),
            gathering: tokio::sync::Semaphore::new(4 * BLOCK as usize),
        })
    }
}

/// Returns the URI of the store that holds the volume at `uri`.
pub(crate) fn store_uri(uri: &str) -> &str {
    uri.strip_prefix(VOLUME_PREFIX).unwrap_or(uri)
}

async fn check_keys(encoded: &dyn Ufs) -> Result<()> {
    match read_short(encoded, KEY_CHECK).await {
        Err(failure) if !failure.kind().is_transient() => Err(Failure::new(
            ErrorKind::Denied,
            format!("this is not the keyset with which it was formatted ({failure})"),
        )),
        read => read.map(drop),
    }
}
