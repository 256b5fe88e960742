//! Calls about trees that are listed as a whole. [`TreeCall`] describes their fields.

use millpond_proto::{FileVersion, MountId, PathChange};
use millpond_ufs::object_call::ObjectInfo;

use super::{InMount, NO_MOUNT};
use crate::{
    FlatProgress, HeardChanges, KeyQuestion, ListingId, ListingPart, LoadedTree, NamesPage,
    TreeAnswer, TreeCall, TreeQuestion, WantedListing,
};

calls! {
    /// A received call that travels as a [`TreeCall`].
    enum AboutTrees travels as InMount, by super::tree_query;

    /// Has a tree listed flat, unless that was done.
    ListFlat { mount: MountId, below: String, wanted: WantedListing } -> FlatProgress,
        from All, as [InMount(mount, TreeCall::ListFlat { below, wanted })];
    /// Has the holder ask the store for one page of keys. Answered with them and the next token.
    Keys { mount: MountId, question: KeyQuestion } -> (Vec<NamesPage>, Option<String>),
        from All, as [InMount(mount, TreeCall::Keys(question))];
    /// Asks the node that holds the flat listings.
    Ask { mount: MountId, question: TreeQuestion } -> TreeAnswer,
        from Nodes, as [InMount(mount, TreeCall::Ask(question))];
    /// Passes on changes that a client has told only to the owner of their directory.
    Forget { changes: Vec<PathChange>, origin: u64 } -> (),
        from Nodes, as [InMount(NO_MOUNT, TreeCall::Forget { changes, origin })];
    /// Says that a load is about to list these paths.
    Loading { paths: Vec<String> } -> (),
        from Nodes, as [InMount(NO_MOUNT, TreeCall::Loading(paths))];
    /// Says that these trees were loaded.
    Remember { trees: Vec<LoadedTree> } -> (),
        from Nodes, as [InMount(NO_MOUNT, TreeCall::Remember(trees))];
    /// Asks which trees were loaded.
    Recall {} -> Vec<LoadedTree>,
        from Nodes, as [InMount(NO_MOUNT, TreeCall::Recall)];
    /// Says that a holder has some keys of these trees.
    RememberParts { trees: Vec<LoadedTree> } -> (),
        from Nodes, as [InMount(NO_MOUNT, TreeCall::RememberParts(trees))];
    /// Asks for such trees.
    RecallParts {} -> Vec<LoadedTree>,
        from Nodes, as [InMount(NO_MOUNT, TreeCall::RecallParts)];
    /// Asks in which of `trees` the node has dropped names for lack of room.
    FindLostNames { trees: Vec<String>, age_ms: u64 } -> Vec<String>,
        from Nodes, as [InMount(NO_MOUNT, TreeCall::FindLostNames { trees, age_ms })];
    /// Has the node copy a flat listing of the caller, which stops.
    TakeOver { mount: MountId, below: String, listing: ListingId, age_ms: u64 } -> (),
        from Nodes, as [InMount(mount, TreeCall::TakeOver { below, listing, age_ms })];
    /// Does the same for a listing whose gaps are not to be listed.
    TakeOverPart { mount: MountId, below: String, listing: ListingId, age_ms: u64 } -> (),
        from Nodes, as [InMount(mount, TreeCall::TakeOverPart { below, listing, age_ms })];
    /// Asks what has changed since a listing. Answered with `None` if that was dropped.
    ChangedPaths { listing: ListingId } -> Option<crate::ChangedPaths>,
        from Nodes, as [InMount(NO_MOUNT, TreeCall::ChangedPaths(listing))];
    /// Asks for some pages of a listing, which are none at its end.
    Pages { listing: ListingId, from: String } -> Vec<ListingPart>,
        from Nodes, as [InMount(NO_MOUNT, TreeCall::Pages { listing, from })];

    // These concern no tree. They came when only `TreeCall` could grow.

    /// Asks for the directories of the commits of a model hub that have cached files.
    CachedCommits { mount: MountId, dir: String } -> Vec<String>,
        from All, as [InMount(mount, TreeCall::CachedCommits(dir))];
    /// Asks for the latest changes. Answered with `None` if there were too many.
    ChangesSince { age_ms: u64 } -> Option<HeardChanges>,
        from Nodes, as [InMount(NO_MOUNT, TreeCall::ChangesSince(age_ms))];
    /// Asks for the description of an object and its age in milliseconds.
    NewKey { mount: MountId, below: String, max_age_ms: u64 } -> Option<(ObjectInfo, u64)>,
        from All, as [InMount(mount, TreeCall::NewKey { below, max_age_ms })];
    /// Asks for the unused bytes of the node's disks, and the number of disks that it is scanning.
    DiskState {} -> (u64, u64),
        from All, as [InMount(NO_MOUNT, TreeCall::DiskState)];
    /// Asks for the present path and version of a file, and else whether it may be being renamed.
    FindRenamed { mount: MountId, below: String, version: FileVersion, size: u64 }
        -> (Option<(String, FileVersion)>, bool),
        from All, as [InMount(mount, TreeCall::FindRenamed { below, version, size })];
}
