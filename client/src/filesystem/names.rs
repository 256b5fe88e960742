//! Changes of names and attributes.

use futures::future::BoxFuture;
use millpond_proto::{Refusal, SpecialFile, compiled_once};
use millpond_ufs::{AttributeChange, Attributes, RenameMode};

use super::FileSystem;
use crate::attr::Attr;
use crate::changing::names::{HiddenData, Removal};
use crate::cluster::namespace;
use crate::error::ClientError;

impl FileSystem {
    /// Makes the directory `path`.
    ///
    /// # Errors
    /// Refused as `Exists`, `NotADirectory`, `NameTooLong`, `ReadOnly`, `NoSpace` or `Quota`; `NotFound` if its parent
    /// does not exist; `Invalid` for a name that the store cannot hold; an error of the store.
    pub fn mkdir<'a>(
        &'a self,
        path: &'a str,
        attributes: &'a Attributes,
    ) -> BoxFuture<'a, Result<Attr, ClientError>> {
        Box::pin(self.services.changing.mkdir(path, attributes))
    }

    /// Makes a symbolic link at `path` with the target `link`, which need not exist.
    ///
    /// # Errors
    /// The errors of [`mkdir`](Self::mkdir); refused as `NotPermitted` where the store has no links.
    pub fn symlink<'a>(
        &'a self,
        path: &'a str,
        link: &'a str,
        attributes: &'a Attributes,
    ) -> BoxFuture<'a, Result<Attr, ClientError>> {
        Box::pin(self.services.changing.symlink(path, link, attributes))
    }

    /// Makes the pipe, socket or device `special` at `path`. Only its name and attributes are shared: the data stays in
    /// the kernel of the host that opens it.
    ///
    /// # Errors
    /// The errors of [`mkdir`](Self::mkdir); refused as `NotPermitted` where the store has no such files, or the system
    /// does not let this process make them.
    pub fn make_special<'a>(
        &'a self,
        path: &'a str,
        special: SpecialFile,
        attributes: &'a Attributes,
    ) -> BoxFuture<'a, Result<Attr, ClientError>> {
        Box::pin(
            self.services
                .changing
                .make_special(path, special, attributes),
        )
    }

    /// Makes `to` another name of the file `from`. Returns the attributes that both have then. In a store without hard
    /// links, the option `copy_on_link` makes `to` a copy of a small file that this client has just written.
    ///
    /// # Errors
    /// The errors of [`mkdir`](Self::mkdir); refused as `OtherMount` between mounts, as `NotPermitted` for directories
    /// and where the store has no hard links.
    pub fn hard_link<'a>(
        &'a self,
        from: &'a str,
        to: &'a str,
    ) -> BoxFuture<'a, Result<Attr, ClientError>> {
        Box::pin(self.services.changing.hard_link(from, to))
    }

    /// Tells the cluster that the local file at `path` has a new version, because another of its
    /// names has changed.
    pub fn announce_link_change<'a>(&'a self, path: &'a str) -> BoxFuture<'a, ()> {
        let changes = [crate::metadata::change_of(path)];
        Box::pin(async move { self.services.metadata.announce(&changes).await })
    }

    /// Removes the file or link `path`. Open handles can still read the bytes that this client or the nodes hold.
    ///
    /// # Errors
    /// `NotFound`; refused as `IsADirectory`, `ReadOnly`, or `InUse` for a mount; an error of the store.
    pub fn unlink<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(self.services.changing.unlink(path))
    }

    /// Removes the empty directory `path`, or one whose unfinished rename has ended.
    ///
    /// # Errors
    /// `NotFound`; refused as `NotEmpty`, `NotADirectory`, `ReadOnly`, or `InUse` for a mount and for directories above
    /// one; an error of the store.
    pub fn rmdir<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(self.services.changing.rmdir(path))
    }

    /// Removes the directory `path` with everything below it, `at_once` files at a time. Calls `note` with the outcome
    /// for each file and directory. A failure does not stop the rest. `hidden` says what becomes of
    /// the objects that no listing shows.
    ///
    /// # Errors
    /// Before anything is removed: `ReadOnly`, `InUse` for a mount and for directories above one, `NotEmpty` if a file
    /// is being written there.
    pub async fn remove_all(
        &self,
        path: &str,
        at_once: usize,
        hidden: HiddenData,
        note: impl Fn(Removal) + Send + Sync,
    ) -> Result<(), ClientError> {
        let changing = &self.services.changing;
        changing.remove_all(path, at_once, hidden, note).await
    }

    /// Renames `from` to `to`, and replaces what POSIX allows to be replaced.
    ///
    /// In an object store, other clients may see a file at both paths for a moment, and a directory in two parts until
    /// the rename ends.
    ///
    /// # Errors
    /// - `NotFound`;
    /// - refused as `Exists`, `NotEmpty`, `IsADirectory`, `NotADirectory`, `NameTooLong` or `ReadOnly`, as `InUse` for
    ///   a mount, as `OtherMount` between mounts and for directories of more than
    ///   [`ClientConfig::rename_limit`](crate::ClientConfig) members;
    /// - `Invalid` if a directory would come to lie below itself, and for an exchange that the store does not support;
    /// - an error of the store.
    pub fn rename<'a>(
        &'a self,
        from: &'a str,
        to: &'a str,
        mode: RenameMode,
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(self.services.changing.rename(from, to, mode))
    }

    /// Copies the file `from`, with the attributes that its store keeps, to the path `to` of `to_client`, and
    /// replaces a file there in one step. The store copies it: no byte passes through this client.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if both paths lead to one file, since a move would then remove its only copy; else
    /// refused as `OtherMount` between mounts or clients, and like [`rename`](Self::rename); an error of the store.
    #[compiled_once]
    pub async fn copy(&self, from: &str, to_client: &Self, to: &str) -> Result<Attr, ClientError> {
        let source = self.writable_uri(from).await?;
        if source.is_some() && source == to_client.writable_uri(to).await? {
            let why = format!("cannot copy {from} onto itself");
            return Err(ClientError::invalid(why));
        }
        if !self.is_same(to_client) {
            return Err(ClientError::refused("copy", to, Refusal::OtherMount));
        }
        self.services.changing.check_one_name(to).await?;
        self.services.changing.copy(from, to).await
    }

    /// Returns the URI of the object that a change of `path` would affect, whether or not it exists. That is the
    /// same through all mounts and clients. Returns `None` outside of writable stores: a snapshot has the URIs of
    /// the live files.
    ///
    /// # Errors
    /// The error by which the store could not be opened.
    #[compiled_once]
    pub async fn writable_uri(&self, path: &str) -> Result<Option<String>, ClientError> {
        let path = namespace::normalize(path)?;
        let target = self.services.cluster.find_target(path).await?;
        let target = target.filter(|target| target.abilities.write);
        Ok(target.map(|target| target.ufs.object_uri(&target.below)))
    }

    /// Changes attributes of `path`, and returns all that it has then. Of a link, its own are changed. Where the store
    /// keeps no attributes the call succeeds and changes nothing, since programs that copy files with their attributes
    /// expect that.
    ///
    /// # Errors
    /// `NotFound`; `Denied`; refused as `NotPermitted`, `ReadOnly` or `TooLarge`; `Unsupported` for extended attributes
    /// that the store does not keep; an error of the store.
    pub fn set_attributes<'a>(
        &'a self,
        path: &'a str,
        change: &'a AttributeChange,
    ) -> BoxFuture<'a, Result<Attr, ClientError>> {
        Box::pin(self.services.changing.set_attributes(path, change))
    }

    /// Gives `path` the present time, also in a store that keeps no attributes.
    ///
    /// # Errors
    /// The errors of [`set_attributes`](Self::set_attributes); refused as `NotPermitted` for a
    /// directory in such a store.
    pub fn touch<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Attr, ClientError>> {
        Box::pin(self.services.changing.touch(path))
    }

    /// Returns all attributes of `path`, extended ones included. Those that its store does not keep are absent.
    ///
    /// # Errors
    /// The errors of [`FileSystem::stat`].
    pub fn attributes<'a>(
        &'a self,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Attributes, ClientError>> {
        Box::pin(self.services.changing.attributes(path))
    }
}
