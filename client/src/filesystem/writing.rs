//! Changes of file contents.

use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_ufs::{Attributes, Condition};

use super::FileSystem;
use crate::attr::Attr;
use crate::changing::write::open::NameCheck;
use crate::changing::write::{Draft, Purpose, Unsent, UploadSource, Writer};
use crate::error::ClientError;

impl FileSystem {
    /// Returns the way to the logs and shards of write-back mounts; `None` without a cluster.
    pub fn write_back(&self) -> Option<&Arc<millpond_write_back::Cluster>> {
        self.services
            .cluster
            .peers
            .as_ref()
            .map(|peers| &peers.write_back)
    }

    /// Makes the file `path` with `attributes`, or opens the existing one. With `exclusive` no file may exist: the
    /// store is asked now, and once more when the file is sent. A new file appears in this client at once, and in the
    /// store when it is flushed or closed.
    ///
    /// # Errors
    /// Refused: `ReadOnly`, `Exists`, `IsADirectory`. `Invalid` for a symbolic link. Errors of [`stat`](Self::stat).
    pub fn create<'a>(
        &'a self,
        path: &'a str,
        attributes: Attributes,
        exclusive: bool,
    ) -> BoxFuture<'a, Result<Writer, ClientError>> {
        Box::pin(self.create_for(Purpose::Shared, path, attributes, exclusive))
    }

    /// Does the same for a kernel, which has found the name free in the same system call.
    ///
    /// # Errors
    /// The errors of [`create`](Self::create).
    pub fn create_looked_up<'a>(
        &'a self,
        path: &'a str,
        attributes: Attributes,
    ) -> BoxFuture<'a, Result<Writer, ClientError>> {
        let check = NameCheck::Done;
        Box::pin((self.services.changing).create(path, attributes, check, Purpose::Shared))
    }

    /// Does the same as [`create`](Self::create), but the handle shares its changes with no other one. Of two such
    /// handles on one path, the one that is closed last replaces the file, whole.
    ///
    /// # Errors
    /// The errors of [`create`](Self::create).
    pub fn create_private<'a>(
        &'a self,
        path: &'a str,
        attributes: Attributes,
        exclusive: bool,
    ) -> BoxFuture<'a, Result<Writer, ClientError>> {
        Box::pin(self.create_for(Purpose::Private, path, attributes, exclusive))
    }

    /// Opens the file `path` for reading and writing. With `truncate` it is emptied.
    ///
    /// # Errors
    /// Refused: `ReadOnly`, `IsADirectory`. `NotFound`; `Invalid` for a symbolic link. Errors of [`stat`](Self::stat).
    pub fn open_for_writing<'a>(
        &'a self,
        path: &'a str,
        truncate: bool,
    ) -> BoxFuture<'a, Result<Writer, ClientError>> {
        Box::pin(self.services.changing.open_for_writing(path, truncate))
    }

    /// Sends the lines that handles on earlier versions of the normalized `path` have appended.
    ///
    /// # Errors
    /// The errors of [`Draft::flush`].
    pub fn flush_earlier_appends<'a>(
        &'a self,
        path: &'a str,
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(self.services.changing.drafts.flush_unlisted(path))
    }

    /// Returns the draft of `path`, if this client changed the file and the store does not have the change yet.
    pub fn draft(&self, path: &str) -> Option<Arc<Draft>> {
        self.services.changing.draft(path)
    }

    /// Opens the file `path` as a draft for reading, also on read-only mounts. The reader can go over to later versions
    /// with [`Draft::renew`].
    ///
    /// # Errors
    /// The errors of [`open`](Self::open).
    pub fn follow<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Arc<Draft>, ClientError>> {
        Box::pin(self.services.changing.follow(path))
    }

    /// Replaces the whole content of the file `path` by `source`, in one step, if `condition`
    /// holds for the present file. Returns the new attributes. A long file is sent in parts, several at
    /// once. Only stores with real directories check that the parent exists.
    ///
    /// # Errors
    /// The errors of `source`; refused as `ReadOnly`, `IsADirectory`, `TooLarge`, or `Exists` if the file is being
    /// written here; an error of the store. The old file stays then, but after `Timeout` and `Unavailable` the new one
    /// may be there. Refused as `Exists`, or `Stale`, if the condition does not hold.
    pub async fn send<S: UploadSource>(
        &self,
        path: &str,
        attributes: &Attributes,
        condition: &Condition,
        source: &S,
    ) -> Result<Attr, S::Error> {
        let changing = &self.services.changing;
        if *condition != Condition::Absent {
            changing.check_one_name(path).await?;
        }
        changing.send(path, attributes, condition, source).await
    }

    async fn create_for(
        &self,
        purpose: Purpose,
        path: &str,
        attributes: Attributes,
        exclusive: bool,
    ) -> Result<Writer, ClientError> {
        let changing = &self.services.changing;
        if !exclusive {
            changing.check_one_name(path).await?;
        }
        let check = NameCheck::LookUp.or_exclusive(exclusive);
        changing.create(path, attributes, check, purpose).await
    }

    /// Makes the stored content of `path` survive a power failure: a file, or the names in a directory. Does not send
    /// drafts: see [`Draft::flush`].
    ///
    /// # Errors
    /// Refused as `ReadOnly`; errors of the store. It is no error if `path` does not exist.
    pub fn sync<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(self.services.changing.sync(path))
    }

    /// Returns the files of which this client, or an earlier process of its mount, has accepted bytes
    /// that their stores lack. Leaves out those that were removed or wholly written anew since.
    /// [`Unsent::kept`] may be the staging directory, and is empty if there is no copy.
    pub fn not_stored(&self) -> Vec<Unsent> {
        self.services.changing.staging.lost.list()
    }

    /// Records that files of unknown names may be [not stored](Self::not_stored).
    pub fn note_unknown_losses(&self, why: &str) {
        self.services.changing.staging.lost.add_unknown(why);
    }
}
