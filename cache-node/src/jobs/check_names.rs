//! The last step of a load: finds out whether the nodes have kept the names that it has listed.

use std::time::{Duration, Instant};

use millpond_names::age_in_ms;
use millpond_names::calls::trees::FindLostNames;
use millpond_net::clock;
use millpond_proto::wire::manage::split_for_calls;
use millpond_proto::{MetadataMode, MetadataOptions, MountPath};

use super::run::JobRun;

/// Longest wait for a node. One that does not answer is not held against the job.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl JobRun {
    /// Fails the paths whose names a node has dropped for lack of room since the job `began`.
    pub(super) async fn check_names(&self, began: Instant) {
        let checked = self.spec.paths.iter().filter(|path| self.needs_names(path));
        for trees in split_for_calls(checked.map(ToString::to_string)) {
            let call = FindLostNames {
                trees,
                age_ms: age_in_ms(began, clock::now()),
            };
            let answers = self.nodes.ask_serving(&call, CHECK_TIMEOUT);
            for (node, lost) in answers.await {
                for tree in &lost {
                    let reason = format!(
                        "its names do not all fit into node {node}, so lookups will ask the store \
                         again; give the nodes more --memory or disk space"
                    );
                    self.progress.fail(tree, &reason);
                }
            }
        }
    }

    /// Reports whether the names below `path` are a purpose of this load. Others expire anyway.
    fn needs_names(&self, path: &MountPath) -> bool {
        let view = self.files.view();
        let mut mounts = view.mounts.iter().filter(|it| path.overlaps(&it.path));
        self.spec.metadata_only
            || mounts.any(|mount| {
                let options = MetadataOptions::from_options(&mount.options);
                options.is_ok_and(|it| it.mode == Some(MetadataMode::Immutable))
            })
    }
}
