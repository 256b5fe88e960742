//! Plans the requests that make a changed file the store's new version. Pure.

use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use millpond_ufs::inodes::Patch;
use millpond_ufs::parts::{self, UploadPart};
use millpond_ufs::{Abilities, AttributeChange, Condition, Upload};
use rangemap::RangeSet;

use crate::changing::write::content_map::ContentMap;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::early_upload::EarlyUpload;
use super::holes;

/// One attempt to store a file.
#[derive(Debug)]
pub(crate) struct FlushPlan {
    pub(crate) size: u64,
    pub(crate) condition: Condition,
    /// The version from which the store copies parts.
    pub(crate) base: Option<Arc<FileHandle>>,
    pub(crate) requests: Requests,
}

/// The requests of a [`FlushPlan`].
#[derive(Debug)]
pub(crate) enum Requests {
    /// One request with all bytes.
    Put,
    /// A new upload of these numbered parts.
    Parts(Vec<(u32, UploadPart)>),
    /// The `parts` that the early `upload` lacks, unless one of its last parts had this `failure`.
    Rest {
        upload: Arc<dyn Upload>,
        parts: Vec<(u32, UploadPart)>,
        failure: Option<ClientError>,
    },
    /// The written bytes of a file in a volume.
    Patch(PatchPlan),
}

/// A change of a file in a volume.
#[derive(Debug)]
pub(crate) struct PatchPlan {
    pub(super) patch: Patch,
    /// The early upload, which has the written bytes that are not `unsent`.
    pub(super) upload: Option<Arc<dyn Upload>>,
    pub(super) unsent: RangeSet<u64>,
}

/// A change that depends on nothing that the draft knows of the file, and is committed at once.
#[derive(Debug, Clone)]
pub(crate) enum Edit {
    /// Sets the size.
    Resize(u64),
    /// Extends a shorter file to this size.
    Extend(u64),
    /// Makes a hole within the file. The draft must have no changes.
    Punch(Range<u64>),
}

impl Requests {
    /// Returns the requests that send all of `content`. With `keeps_holes`, ranges that were never
    /// written are left out.
    pub(crate) fn whole(content: &ContentMap, abilities: &Abilities, keeps_holes: bool) -> Self {
        if content.size() <= parts::FIRST.min(abilities.parts.max) {
            return Self::Put;
        }
        let copies = abilities.copy_parts;
        let is_copied = |range: &Range<u64>| copies && content.is_clean(range);
        let parts = match keeps_holes {
            true => holes::plan(content, copies),
            false => parts::plan(&abilities.parts, content.size(), is_copied),
        };
        Self::Parts((0..).zip(parts).collect())
    }
}

impl PatchPlan {
    /// Returns the plan that makes `content`, and then `edit`, of the file `inode`, whose base
    /// version has `base_size` bytes.
    pub(crate) fn new(
        (inode, base_size): (u64, u64),
        content: &ContentMap,
        edit: Option<&Edit>,
        (modified, attributes): (SystemTime, AttributeChange),
        early: Option<&EarlyUpload>,
    ) -> Self {
        let (cut, min_size, written) = plan_bytes(content, base_size, edit);
        let mut unsent = content.written();
        for sent in early.into_iter().flat_map(EarlyUpload::sent_ranges) {
            unsent.remove(sent);
        }
        Self {
            patch: Patch {
                inode,
                cut,
                written,
                min_size,
                modified,
                attributes,
            },
            upload: early.map(|early| Arc::clone(&early.upload)),
            unsent,
        }
    }
}

/// Returns the `cut`, the `min_size` and the `written` ranges of the [`Patch`] that makes `content`,
/// whose base version has `base_size` bytes, and then `edit`.
fn plan_bytes(
    content: &ContentMap,
    base_size: u64,
    edit: Option<&Edit>,
) -> (Option<u64>, u64, Vec<Range<u64>>) {
    let cut = Some(content.base()).filter(|kept| *kept < base_size);
    // A length that was not changed here must not undo the cut of another client.
    let min_size = Some(content.size()).filter(|size| *size > content.base());
    let (min_size, written) = (
        min_size.unwrap_or(0),
        content.written().into_iter().collect(),
    );
    match edit {
        None => (cut, min_size, written),
        Some(&Edit::Resize(size)) => (Some(cut.unwrap_or(size).min(size)), size, written),
        Some(&Edit::Extend(size)) => (cut, min_size.max(size), written),
        Some(Edit::Punch(hole)) => (
            None,
            0,
            Vec::from_iter((!hole.is_empty()).then(|| hole.clone())),
        ),
    }
}

#[cfg(test)]
mod tests {
    use millpond_ufs::PartRules;
    use proptest::prelude::*;

    use super::*;
    use crate::changing::write::content_map::model::{Model, steps};

    /// A byte of the model stands for this many bytes of the file, so that files have several parts.
    const UNIT: u64 = 1 << 20;

    proptest! {
        #[test]
        fn the_parts_of_a_plan_make_the_file(
            base in 0..64_u64,
            steps in steps(),
            (copy_parts, equal, keeps_holes) in any::<(bool, bool, bool)>(),
        ) {
            let model = Model::after(UNIT, base, steps);
            let parts = PartRules { equal, ..PartRules::default() };
            let abilities = Abilities { copy_parts, parts, ..Abilities::default() };
            let Requests::Parts(parts) = Requests::whole(&model.content, &abilities, keeps_holes) else {
                prop_assert!(model.content.size() <= parts::FIRST);
                return Ok(());
            };
            let mut stored = vec![0; model.bytes.len()];
            for (_, UploadPart { range, copied }) in parts {
                let cells = model.cells(&range);
                prop_assert!(copy_parts || !copied);
                match copied {
                    true => stored[cells.clone()].copy_from_slice(&model.below[cells]),
                    false => stored[cells].copy_from_slice(&model.read(range)),
                }
            }
            prop_assert_eq!(stored, model.bytes);
        }

        #[test]
        fn a_patch_makes_the_file(base in 0..64_u64, steps in steps()) {
            let model = Model::after(1, base, steps);
            let mut stored = model.below.clone();
            let (cut, min_size, written) = plan_bytes(&model.content, stored.len() as u64, None);
            stored.truncate(cut.map_or(usize::MAX, |cut| cut as usize));
            let end = written.last().map_or(0, |range| range.end).max(min_size);
            stored.resize(stored.len().max(end as usize), 0);
            for range in written {
                stored[model.cells(&range)].copy_from_slice(&model.read(range.clone()));
            }
            prop_assert_eq!(stored, model.bytes);
        }
    }

    #[test]
    fn a_plan_says_only_what_was_done_here() {
        let mut content = ContentMap::of_base(100);
        let plan = |content: &ContentMap, edit: Option<Edit>| {
            let (cut, min_size, written) = plan_bytes(content, 100, edit.as_ref());
            (
                cut,
                min_size,
                written
                    .iter()
                    .map(|it| (it.start, it.end))
                    .collect::<Vec<_>>(),
            )
        };
        // Another host may have changed the size, so the known one is no reason to do nothing.
        assert_eq!(
            plan(&content, Some(Edit::Resize(100))),
            (Some(100), 100, vec![])
        );
        assert_eq!(plan(&content, Some(Edit::Extend(50))), (None, 50, vec![]));
        assert_eq!(
            plan(&content, Some(Edit::Punch(5..9))),
            (None, 0, vec![(5, 9)])
        );
        content.write(10..20);
        assert_eq!(plan(&content, None), (None, 0, vec![(10, 20)]));
        content.truncate(15);
        assert_eq!(
            plan(&content, Some(Edit::Resize(300))),
            (Some(15), 300, vec![(10, 15)])
        );
    }
}
