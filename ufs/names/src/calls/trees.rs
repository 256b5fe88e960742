//! Calls about trees that are listed as a whole.

use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::query::PathQuery;
use millpond_proto::{FileVersion, MountId, PathChange};
use millpond_ufs::object_call::ObjectInfo;

use crate::{
    FlatProgress, HeardChanges, KeyQuestion, LoadedTree, NamesPage, TreeAnswer, TreeQuestion,
    WantedListing,
};

millpond_proto::calls! {
    /// A call about trees, as it travels. Its paths are relative to its mount, if it has one.
    enum TreeCall, received as AboutTrees, sent by tree_query;

    /// Has a tree listed flat, unless that was done. Answered within a second, and repeated by a
    /// caller who wants to wait longer.
    ListFlat in mount { below: String, wanted: WantedListing } -> FlatProgress, from All;
    /// Asks the node that holds the flat listings.
    Ask in mount (question: TreeQuestion) -> TreeAnswer, from Nodes;
    /// Passes on changes that a client has told only to the owner of their directory.
    Forget { changes: Vec<PathChange>, origin: u64 } -> (), from Nodes;
    /// Says that these trees were loaded.
    Remember(trees: Vec<LoadedTree>) -> (), from Nodes;
    /// Asks which trees were loaded.
    Recall -> Vec<LoadedTree>, from Nodes;
    [reserved: TakeOver, ChangedPaths, Pages]
    /// Asks in which of `trees` the node has dropped names for lack of room, from listings that are
    /// at most `age_ms` old.
    FindLostNames { trees: Vec<String>, age_ms: u64 } -> Vec<String>, from Nodes;
    /// Asks for the directories of the commits of a model hub that have cached files.
    CachedCommits in mount (dir: String) -> Vec<String>, from All;
    /// Has the holder ask the store for one page of keys, and keep it. Answered with the keys, and
    /// the token of the next page if there is one.
    Keys in mount (question: KeyQuestion) -> (Vec<NamesPage>, Option<String>), from All;
    /// Says that a holder has some keys of these trees.
    RememberParts(trees: Vec<LoadedTree>) -> (), from Nodes;
    /// Asks for such trees.
    RecallParts -> Vec<LoadedTree>, from Nodes;
    [reserved: TakeOverPart]
    /// Says that a load is about to list these paths.
    Loading(paths: Vec<String>) -> (), from Nodes;

    // These concern no tree, but have their numbers here.

    /// Asks for the latest changes. Answered with `None` if there were too many.
    ChangesSince(age_ms: u64) -> Option<HeardChanges>, from Nodes;
    /// Has the owner of a directory [describe](crate::describe_key) an object in it. Answered with
    /// the description and its age in milliseconds, or `None` if the path is to be looked up.
    NewKey in mount { below: String, max_age_ms: u64 } -> Option<(ObjectInfo, u64)>, from All;
    /// Asks for the bytes of the node's disks that their default capacity leaves unused, and for
    /// the number of disks that it is scanning.
    DiskState -> (u64, u64), from All;
    /// Asks where renames have taken a version of a file. Answered with its present path and
    /// version, and else with whether a change is in progress that may be its rename.
    FindRenamed in mount { below: String, version: FileVersion, size: u64 }
        -> (Option<(String, FileVersion)>, bool), from All;
}

fn tree_query(call: TreeCall, mount: MountId) -> (NodeOp, PathQuery) {
    (NodeOp::Manage, super::wrap(&call, mount))
}
