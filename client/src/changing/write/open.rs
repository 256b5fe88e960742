//! Opens files for writing.

use std::sync::Arc;
use std::time::Instant;

use millpond_net::clock;
use millpond_proto::{ErrorKind, Refusal, compiled_once};
use millpond_ufs::{Attributes, EntryKind};

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::changing::names::validation::{check_name, inherit};
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::cache::PathState;

use super::draft::life::Purpose;
use super::draft::{Draft, OpenStart};
use super::writer::Writer;

/// The way in which a call that creates a file finds out whether there is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameCheck {
    /// It looks the name up, and opens a file that exists.
    LookUp,
    /// Its caller has found the name free in the same system call. That answer holds even if a slow
    /// store has let it expire, unless a change is known since.
    Done,
    /// It asks the store, and fails if a file exists.
    Exclusive,
}

impl NameCheck {
    pub(crate) const fn or_exclusive(self, exclusive: bool) -> Self {
        if exclusive { Self::Exclusive } else { self }
    }
}

impl ChangeService {
    /// Creates the file `path`, or opens the existing one. The store gets a new file when it is flushed.
    pub(crate) async fn create(
        self: &Arc<Self>,
        path: &str,
        attributes: Attributes,
        check: NameCheck,
        purpose: Purpose,
    ) -> Result<Writer, ClientError> {
        let exclusive = check == NameCheck::Exclusive;
        let target = self
            .cluster
            .writable_target("create", namespace::normalize(path)?)
            .await?;
        check_name(&target).await?;
        let start = self.begin_open(&target.path).await?;
        if self.drafts.changed(&target.path).is_some() && exclusive {
            return Err(target.refusal("create", Refusal::Exists));
        }
        let known_parent = match check {
            NameCheck::Done => self.metadata.directory_of_absent(&target.path),
            NameCheck::LookUp | NameCheck::Exclusive => None,
        };
        // Programs use such files as locks. A cached answer could be too old for that, so the store is asked.
        if exclusive {
            self.check_absent(&target).await?;
        } else if known_parent.is_none()
            && let Some(attr) = self.find_existing(&target.path).await?
        {
            return self.open_existing(&target, attr, purpose, start).await;
        }
        let parent = match known_parent {
            Some(parent) => parent,
            None => self.parent_of(&target.path).await?,
        };
        self.note_parent_exists(&target);
        let attributes = inherit(&parent, &attributes, false);
        let draft = Draft::new_file(self, &target, attributes, exclusive);
        let draft = draft.opened(purpose, start);
        self.check_draft_name(&target.path).await;
        let mut is_taken = false;
        let joined = self.drafts.join_or_insert(&target.path, draft, |there| {
            is_taken = there.is_changed();
            is_taken && (exclusive || may_share(there, purpose))
        });
        if exclusive && is_taken {
            // Another call of this client was faster.
            return Err(target.refusal("create", Refusal::Exists));
        }
        self.metadata.note_new_file(&target.path);
        Ok(Writer::of(joined))
    }

    /// Opens the file for which [`make_file`](crate::ChangeService::make_file) has just returned `attr`, in a call
    /// that `began` then.
    ///
    /// # Errors
    /// The errors of [`create`](crate::FileSystem::create).
    // Without a look-up: another host may have removed it already, and it must not be made again.
    #[compiled_once]
    pub async fn open_made(
        self: &Arc<Self>,
        path: &str,
        attr: Attr,
        began: Instant,
    ) -> Result<Writer, ClientError> {
        let path = namespace::normalize(path)?;
        let target = self.cluster.writable_target("create", path).await?;
        let start = OpenStart {
            time: began,
            ..self.begin_open(path).await?
        };
        let opening = self.open_existing(&target, Arc::new(attr), Purpose::Shared, start);
        let writer = opening.await?;
        writer.note_just_made();
        Ok(writer)
    }

    /// Opens the file `path` for reading and writing. With `truncate` it is emptied.
    pub(crate) async fn open_for_writing(
        self: &Arc<Self>,
        path: &str,
        truncate: bool,
    ) -> Result<Writer, ClientError> {
        let target = self
            .cluster
            .writable_target("write", namespace::normalize(path)?)
            .await?;
        let start = self.begin_open(&target.path).await?;
        let writer = match self
            .drafts
            .changed(&target.path)
            .filter(|draft| !draft.is_private())
        {
            Some(draft) => Writer::of(draft),
            None => {
                let attr = self.reading.look_up_for_open(&target.path).await?;
                self.open_existing(&target, attr, Purpose::Shared, start)
                    .await?
            }
        };
        if truncate {
            writer.truncate(0).await?;
        }
        Ok(writer)
    }

    /// Opens the file `path` as a draft for reading, also on read-only mounts.
    pub(crate) async fn follow(self: &Arc<Self>, path: &str) -> Result<Arc<Draft>, ClientError> {
        let path = namespace::normalize(path)?;
        let not_a_file = || ClientError::not_a_file(path);
        let target = self
            .cluster
            .find_target(path)
            .await?
            .ok_or_else(not_a_file)?;
        let start = self.open_start();
        let attr = self.metadata.look_up(path).await?;
        let writer = self
            .open_existing(&target, attr, Purpose::Shared, start)
            .await?;
        Ok(Arc::clone(writer.draft()))
    }

    /// Opens another handle on `draft`, whose base the normalized `path` has now, with `attr`.
    ///
    /// # Errors
    /// Refused as `ReadOnly`. `Stale` if that is another file.
    #[compiled_once]
    pub async fn reopen(
        &self,
        path: &str,
        draft: &Arc<Draft>,
        attr: &Attr,
    ) -> Result<Writer, ClientError> {
        self.cluster.writable_target("write", path).await?;
        self.begin_open(path).await?;
        if draft.is_unlinked() {
            return Err(ClientError::Stale {
                path: path.to_owned(),
            });
        }
        draft.show_attributes(attr);
        self.drafts.list(path, draft);
        Ok(Writer::reopen(draft))
    }

    /// Prepares the open of the normalized `path` for writing, before the file is looked up.
    async fn begin_open(&self, path: &str) -> Result<OpenStart, ClientError> {
        self.metadata.watch_name(path).await;
        self.check_draft_name(path).await;
        self.drafts.flush_unlisted(path).await?;
        Ok(self.open_start())
    }

    /// Returns the present moment. What other hosts do from then on may have escaped a look-up.
    pub(crate) fn open_start(&self) -> OpenStart {
        OpenStart {
            time: clock::now(),
            known_change: self.metadata.coherence.seq(),
        }
    }

    /// Lets the normalized `path` lead to no draft whose file another host has unlinked.
    pub(crate) async fn check_draft_name(&self, path: &str) {
        if let Some(draft) = self.drafts.get(path) {
            draft.check_name().await;
        }
    }

    /// Returns the draft of `path`, if it has changes that the store does not have.
    pub(crate) fn draft(self: &Arc<Self>, path: &str) -> Option<Arc<Draft>> {
        let path = namespace::normalize(path).ok()?;
        let by_path = self.drafts.changed(path);
        if by_path.is_some() || !self.drafts.has_inodes() {
            return by_path;
        }
        match self.metadata.cached(path).map(|cached| cached.known) {
            Some(PathState::Present(attr)) => self.draft_of(&attr),
            Some(PathState::Absent) => None,
            // No store may be asked here.
            None => (self.drafts.all().into_iter())
                .find(|draft| draft.is_changed() && draft.path().as_deref() == Some(path)),
        }
    }

    /// Returns the attributes of the normalized `path` for a call that makes the file if there is
    /// none. In a volume, it must not miss a file that another host has made.
    async fn find_existing(&self, path: &str) -> Result<Option<Arc<Attr>>, ClientError> {
        if !self.reading.misses_changes(path) {
            return Ok(match self.metadata.find(path).await?.known {
                PathState::Present(attr) => Some(attr),
                PathState::Absent => None,
            });
        }
        match Box::pin(self.metadata.look_up_fresh(path)).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// Opens the existing file at `target`, whose attributes `attr` were looked up after `start`.
    pub(crate) async fn open_existing(
        self: &Arc<Self>,
        target: &Target,
        attr: Arc<Attr>,
        purpose: Purpose,
        start: OpenStart,
    ) -> Result<Writer, ClientError> {
        match attr.kind {
            EntryKind::File => {}
            EntryKind::Directory => {
                return Err(target.refusal("write", Refusal::IsADirectory));
            }
            EntryKind::Symlink | EntryKind::Special(_) => {
                return Err(ClientError::not_a_file(&target.path));
            }
        }
        self.note_parent_exists(target);
        let base = self.reading.open_target(target, Arc::clone(&attr))?;
        let id = base.file_id();
        let draft = Draft::with_base(self, target, base);
        let draft = draft.opened(purpose, start);
        if let Some(inode) = attr.inode_id() {
            let writer = Writer::of(self.drafts.join_inode(inode, draft));
            writer.advance(attr).await?;
            return Ok(writer);
        }
        // A new file can have the version of one that was removed during the look-up.
        self.check_draft_name(&target.path).await;
        let is_same = |there: &Draft| may_share(there, purpose) && there.stands_for(id);
        let joined = self.drafts.join_or_insert(&target.path, draft, is_same);
        joined.show_attributes(&attr);
        Ok(Writer::of(joined))
    }

    /// Checks with the store that `target` does not exist.
    async fn check_absent(&self, target: &Target) -> Result<(), ClientError> {
        let Some(found) = target.stat(None).await? else {
            return Ok(());
        };
        Box::pin(self.forget_if_outdated(target, Some(found))).await;
        Err(target.refusal("create", Refusal::Exists))
    }
}

/// Reports whether a handle with this `purpose` may join `draft`.
fn may_share(draft: &Draft, purpose: Purpose) -> bool {
    purpose != Purpose::Private && !draft.is_private()
}
