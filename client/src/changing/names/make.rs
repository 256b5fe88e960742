//! Creates directories, links and special files.

use std::sync::Arc;

use millpond_net::clock;
use millpond_proto::{Refusal, SpecialFile, compiled_once};
use millpond_ufs::error::if_found;
use millpond_ufs::{Attributes, Condition, Metadata, RenameMode, UfsError};

use super::entry_changes;
use super::validation::inherit;
use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::changing::write::local_inode;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::coherence::reader::Scope;
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::metadata::turns::Turn;

impl ChangeService {
    /// Creates the directory `path`, and returns its attributes.
    pub(crate) async fn mkdir(
        self: &Arc<Self>,
        path: &str,
        attributes: &Attributes,
    ) -> Result<Attr, ClientError> {
        let path = namespace::normalize(path)?;
        let (target, parent) = self.new_target("make the directory", path).await?;
        self.check_no_draft("make the directory", path)?;
        let attributes = inherit(&parent, attributes, true);
        let call = target.ufs.create_dir(&target.below, &attributes);
        self.metadata.watch(Scope::Entries(path)).await;
        // The time is taken before the directory exists, since from then on other clients may create files in it.
        let at = clock::now();
        let seq = self.metadata.coherence.seq();
        self.make_entry(Turn::Shared, "making the directory", &target, call)
            .await?;
        if millpond_proto::change::parent(path).is_some_and(|dir| self.emptied.get(dir).is_some()) {
            // For other clients, the directories above it have come back.
            Box::pin(self.announce_parents(&target, false)).await;
        }
        self.metadata.marked.insert(path);
        // Such a store has nothing to tell of a directory.
        if !target.abilities.attributes && !target.is_file_system() {
            let attr = Arc::new(target.attr(Metadata::directory()));
            self.metadata.cache_written(path, attr, seq);
        }
        self.metadata.cache_empty_directory(&target, at, seq);
        self.new_attr(&target).await
    }

    /// Makes an empty file at `path`, where there must be nothing.
    ///
    /// # Errors
    /// The errors of [`mkdir`](crate::FileSystem::mkdir).
    #[compiled_once]
    pub async fn make_file(
        self: &Arc<Self>,
        path: &str,
        attributes: &Attributes,
    ) -> Result<Attr, ClientError> {
        let path = namespace::normalize(path)?;
        let (target, parent) = self.new_target("make", path).await?;
        self.check_no_draft("make", path)?;
        let attributes = inherit(&parent, attributes, false);
        self.cluster.test_conditions(&target).await;
        let begun = self.metadata.coherence.seq();
        let none = bytes::Bytes::new();
        let call = target
            .ufs
            .put(&target.below, none, &attributes, &Condition::Absent);
        let metadata = self
            .make_entry(Turn::Exclusive, "making", &target, call)
            .await?;
        let is_object = !target.is_file_system() && !self.cluster.writes_back(target.mount);
        // Another host's `chmod` must not go unnoticed.
        let hears_of_changes = !target.abilities.attributes || self.metadata.hears_others();
        if is_object && attributes.headers.is_none() && hears_of_changes {
            self.placeholders.insert(path, metadata.clone(), attributes);
        }
        let attr = target.attr(metadata);
        self.metadata
            .cache_written(path, Arc::new(attr.clone()), begun);
        Ok(attr)
    }

    /// Creates a symbolic link at `path` with the target `link`, and returns its attributes.
    pub(crate) async fn symlink(
        self: &Arc<Self>,
        path: &str,
        link: &str,
        attributes: &Attributes,
    ) -> Result<Attr, ClientError> {
        let path = namespace::normalize(path)?;
        let (target, parent) = self.new_target("make the link", path).await?;
        if !target.abilities.symlinks {
            self.hints.note_refused_link(path);
            return Err(target.refusal("make the link", Refusal::NotPermitted));
        }
        self.check_no_draft("make the link", path)?;
        let attributes = inherit(&parent, attributes, false);
        let call = target.ufs.symlink(&target.below, link, &attributes);
        self.make_entry(Turn::Exclusive, "making the link", &target, call)
            .await?;
        self.new_attr(&target).await
    }

    /// Creates the pipe, socket or device `special` at `path`, and returns its attributes.
    pub(crate) async fn make_special(
        self: &Arc<Self>,
        path: &str,
        special: SpecialFile,
        attributes: &Attributes,
    ) -> Result<Attr, ClientError> {
        let path = namespace::normalize(path)?;
        let (target, parent) = self.new_target("make the special file", path).await?;
        if !target.abilities.special_files {
            return Err(target.refusal("make the special file", Refusal::NotPermitted));
        }
        self.check_no_draft("make the special file", path)?;
        let attributes = inherit(&parent, attributes, false);
        let call = target.ufs.make_special(&target.below, special, &attributes);
        self.make_entry(Turn::Exclusive, "making", &target, call)
            .await?;
        self.new_attr(&target).await
    }

    /// Makes `to` another name of the file `from`, and returns the attributes that both have then.
    pub(crate) async fn hard_link(
        self: &Arc<Self>,
        from: &str,
        to: &str,
    ) -> Result<Attr, ClientError> {
        let (from, to) = (namespace::normalize(from)?, namespace::normalize(to)?);
        let source = self.cluster.writable_target("link", from).await?;
        let (target, _) = self.new_target("link", to).await?;
        if source.mount != target.mount {
            return Err(ClientError::refused("link", to, Refusal::OtherMount));
        }
        if source.is_fixed {
            return Err(ClientError::refused("link", from, Refusal::NotPermitted));
        }
        if !source.abilities.hard_links {
            return Box::pin(self.link_by_copy(&source, &target)).await;
        }
        self.check_no_draft("link", to)?;
        let held = self.lock_drafts(from).await?;
        let mut changes = entry_changes(&target);
        changes.push(change_of(from));
        let call = target.ufs.hard_link(&source.below, &target.below);
        if source.abilities.local_files {
            // The link count is an attribute of the file.
            let call = async {
                call.await?;
                target.ufs.stat(&target.below).await
            };
            Box::pin(self.change_beside_content("linking", &source, &changes, call)).await?;
        } else {
            self.make_change("linking", &target, &changes, call).await?;
        }
        held.rebase_and_unlock().await;
        self.new_attr(&target).await
    }

    /// Makes `to` a name of the file `from` again, after `from` was written and so became a file of its
    /// own. `to` must hold one of the local files with the inode numbers `replaced`.
    /// Reports whether the two are names of one file now.
    pub(crate) async fn link_over(
        self: &Arc<Self>,
        from: &str,
        to: &str,
        replaced: &[u64],
    ) -> Result<bool, ClientError> {
        let (from, to) = (namespace::normalize(from)?, namespace::normalize(to)?);
        let source = self.cluster.writable_target("link", from).await?;
        let target = self.existing_target("link", to).await?;
        // In a volume the names have stayed one file.
        if target.ufs.inodes().is_some() {
            self.metadata.announce(&entry_changes(&target)).await;
            return Ok(true);
        }
        let held = self.lock_drafts(from).await?;
        // The temporary name is hidden, and `millpond gc` removes it if this process dies now.
        let (temporary, id) = millpond_ufs::name::temporary_path(&target.below);
        let ufs = &target.ufs;
        let call = async {
            let Some(held) = local_inode_at(&target).await? else {
                return Ok(false);
            };
            let is_linked = Some(held) == local_inode_at(&source).await?;
            if is_linked || !replaced.contains(&held) {
                return Ok(is_linked);
            }
            ufs.hard_link(&source.below, &temporary).await?;
            let renamed = ufs
                .rename(&temporary, &target.below, RenameMode::Replace)
                .await;
            if renamed.is_err() {
                let _ = ufs.abort_upload(&target.below, &id).await;
            }
            renamed.map(|()| true)
        };
        let mut changes = entry_changes(&target);
        changes.push(change_of(from));
        let linked = self.make_change("linking", &target, &changes, call).await;
        if matches!(linked, Ok(true)) {
            self.drafts.mark_removed(to);
        }
        held.rebase_and_unlock().await;
        linked
    }

    /// Returns the inode number that the file at `path` has in its local directory now; `None` if
    /// there is no such file.
    ///
    /// # Errors
    /// The errors of the store.
    #[compiled_once]
    pub async fn local_inode(&self, path: &str) -> Result<Option<u64>, ClientError> {
        let target = self
            .cluster
            .mounted_target(namespace::normalize(path)?)
            .await?;
        Ok(local_inode_at(&target).await?)
    }

    /// Returns the attributes of the new entry `target`, as the store reports them.
    async fn new_attr(self: &Arc<Self>, target: &Target) -> Result<Attr, ClientError> {
        Ok((*self.metadata.look_up(&target.path).await?).clone())
    }
}

/// Returns the inode number of the local file at `target`; `None` if there is none.
async fn local_inode_at(target: &Target) -> Result<Option<u64>, UfsError> {
    let found = if_found(target.ufs.stat(&target.below).await)?;
    Ok(found.and_then(|found| local_inode(found.version.as_ref()?)))
}
