//! The attributes of a draft: those that the store has, and the changes that it lacks. Pure.

use std::time::SystemTime;

use millpond_ufs::{AttributeChange, Attributes};

use crate::attr::Attr;
use crate::changing::write::content_map::ContentMap;

/// Three layers of attributes, each of which hides the one before: `stored`, `initial`, `change`.
#[derive(Debug)]
pub(super) struct DraftAttributes {
    /// The attributes of the base version, or the defaults of a new file.
    stored: Attr,
    /// The attributes with which a new file is made.
    initial: Attributes,
    /// Changes since the base version.
    change: AttributeChange,
    /// Time of the last change of the content.
    modified: SystemTime,
    /// False if the store keeps no attributes. `initial` and `change` then stay empty.
    are_kept: bool,
}

impl DraftAttributes {
    pub(super) fn new(stored: Attr, are_kept: bool) -> Self {
        Self {
            stored,
            initial: Attributes::default(),
            change: AttributeChange::default(),
            modified: SystemTime::now(),
            are_kept,
        }
    }

    /// Continues from what an earlier process has saved.
    pub(super) fn resume(
        &mut self,
        initial: Attributes,
        change: AttributeChange,
        modified: SystemTime,
    ) {
        self.initial = initial;
        self.change = change;
        self.modified = modified;
    }

    /// Returns the attributes of the base version.
    pub(super) const fn stored(&self) -> &Attr {
        &self.stored
    }

    /// Returns the attributes of a new file, and the changes since the base version.
    pub(super) const fn unsent(&self) -> (&Attributes, &AttributeChange) {
        (&self.initial, &self.change)
    }

    /// Returns the time of the last change of the content.
    pub(super) const fn modified(&self) -> SystemTime {
        self.modified
    }

    pub(super) fn is_changed(&self) -> bool {
        !self.change.is_empty()
    }

    /// Returns the inode and the generation of the base version, if a volume has it.
    pub(super) fn base_inode(&self) -> Option<(u64, u64)> {
        self.stored.version.as_ref()?.inode()
    }

    pub(super) fn mode(&self) -> Option<u32> {
        self.change.mode.or(self.initial.mode).or(self.stored.mode)
    }

    /// Returns the attributes that programs see of a file with this `content`.
    pub(super) fn present(&self, content: &ContentMap) -> Attr {
        let (initial, change) = self.unsent();
        let mut attr = self.stored.clone();
        attr.size = content.size();
        attr.mode = self.mode();
        attr.uid = change.uid.or(initial.uid).or(attr.uid);
        attr.gid = change.gid.or(initial.gid).or(attr.gid);
        if content.is_changed() {
            attr.version.take_if(|version| version.inode().is_none());
            attr.file_id = None;
            attr.mtime = Some(self.modified);
            attr.ctime = Some(self.modified);
        }
        attr.mtime = change.mtime.or(attr.mtime);
        attr.atime = change.atime.or(attr.atime);
        attr
    }

    /// Sets the attributes of a new file.
    pub(super) fn set_initial(&mut self, initial: Attributes) {
        if self.are_kept {
            self.initial = initial;
        }
    }

    /// Applies `change`, which the next upload stores unless it `is_only_shown`. Returns `false` if
    /// the store keeps no attributes.
    pub(super) fn apply(&mut self, change: &AttributeChange, is_only_shown: bool) -> bool {
        if self.are_kept && is_only_shown {
            let shown = &mut self.stored;
            shown.mode = change.mode.or(shown.mode);
            shown.uid = change.uid.or(shown.uid);
            shown.gid = change.gid.or(shown.gid);
            shown.mtime = change.mtime.or(shown.mtime);
            shown.atime = change.atime.or(shown.atime);
        } else if self.are_kept {
            let merged = &mut self.change;
            merged.mode = change.mode.or(merged.mode);
            merged.uid = change.uid.or(merged.uid);
            merged.gid = change.gid.or(merged.gid);
            merged.mtime = change.mtime.or(merged.mtime);
            merged.atime = change.atime.or(merged.atime);
            merged.xattrs.extend(change.xattrs.clone());
        }
        self.are_kept
    }

    /// Gives the unsent changes the present time.
    pub(super) fn touch(&mut self) {
        self.modified = SystemTime::now();
    }

    /// Records a change of the content.
    pub(super) fn on_write(&mut self) {
        self.touch();
        // A time that was set explicitly is valid until the next write.
        self.change.mtime = None;
    }

    /// Records that the base version has the attributes `stored`. The changes stay.
    pub(super) fn on_base(&mut self, stored: &Attr) {
        self.stored = stored.clone();
    }

    /// Records that a file with the attributes `stored` exists, so that no new one is made.
    pub(super) fn on_existing(&mut self, stored: &Attr) {
        self.on_base(stored);
        self.initial = Attributes::default();
    }

    /// Records that the base version is gone. The new file gets its owner and mode.
    pub(super) fn on_missing(&mut self) {
        self.set_initial(Attributes {
            mode: self.stored.mode,
            uid: self.stored.uid,
            gid: self.stored.gid,
            ..Attributes::default()
        });
    }

    /// Records that the store has the changes.
    pub(super) fn on_sent(&mut self) {
        self.change = AttributeChange::default();
    }
}
