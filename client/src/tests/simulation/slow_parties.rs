//! Holds a change or a confirmation open while a fault strikes. Random calls end too soon for
//! that, so each seed ends with one of these checks.

use std::sync::Arc;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::faults::{Fault, READER};
use super::host::HostState;
use super::network::HostId;
use super::workload::DIRECTORIES;
use crate::metadata::change_of;
use crate::metadata::turns::Turn;

const WRITER: HostId = CLIENTS[0];

/// Runs the check of `seed` in a calm cluster, and records its failure.
pub(super) fn check(cluster: &mut SimulatedCluster, seed: u64) {
    let mut files = Files::default();
    let checked = files.read(cluster).and_then(|()| match seed % 5 {
        0 => check_slow_follower(cluster),
        1 => check_frozen_writer(cluster, &mut files),
        2 => check_new_process(cluster, &mut files, Fault::Restart),
        3 => check_new_process(cluster, &mut files, Fault::UnseenJoin),
        _ => check_returning_node(cluster, &mut files),
    });
    cluster.history.lock().failures.extend(checked.err());
}

/// No change reaches the store before a follower, such as a mount's kernel, has confirmed it.
fn check_slow_follower(cluster: &mut SimulatedCluster) -> Result<(), String> {
    // The reader will lose its lease, although no host has a fault.
    cluster.invariants = None;
    let _follower = cluster.programs[2].fs.changes_to_confirm();
    let began = cluster.now();
    let change = OpenChange::begin(cluster);
    let waited = cluster.now() - began;
    change.end(cluster);
    match waited < cluster.timeouts().lease() / 2 {
        true => Err(format!("a writer waits only {waited:?} for a follower")),
        false => Ok(()),
    }
}

/// A change that has expired at the nodes is announced again before its call returns.
fn check_frozen_writer(cluster: &mut SimulatedCluster, files: &mut Files) -> Result<(), String> {
    let change = OpenChange::begin(cluster);
    cluster.host(WRITER).state = HostState::Frozen;
    cluster.run_ms(cluster.timeouts().pending().as_millis() as u64 + 1000);
    files.read(cluster)?;
    files.replace(cluster);
    cluster.host(WRITER).state = HostState::Running;
    change.end(cluster);
    files.read(cluster)
}

/// A node that starts by `fault` caches nothing of a change that began before.
fn check_new_process(
    cluster: &mut SimulatedCluster,
    files: &mut Files,
    fault: Fault,
) -> Result<(), String> {
    let change = OpenChange::begin(cluster);
    let fault = fault.begin_at(cluster, cluster.owner_of_directory("a"));
    files.keep_replacing(cluster)?;
    change.end(cluster);
    fault.end(cluster);
    Ok(())
}

/// A node that was passed over learns of a change before its quarantine ends.
fn check_returning_node(cluster: &mut SimulatedCluster, files: &mut Files) -> Result<(), String> {
    let fault = Fault::FrozenNode.begin_at(cluster, cluster.owner_of_directory("a"));
    // The second change is not even sent to it.
    OpenChange::begin(cluster).end(cluster);
    let change = OpenChange::begin(cluster);
    fault.end(cluster);
    files.keep_replacing(cluster)?;
    change.end(cluster);
    Ok(())
}

/// One file in each directory, which the workload leaves alone.
#[derive(Default)]
struct Files {
    /// Their size in the store; `None` before they exist.
    size: Option<u64>,
}

impl Files {
    fn paths() -> [String; DIRECTORIES.len()] {
        DIRECTORIES.map(|dir| format!("/data/{dir}/slow"))
    }

    fn replace(&mut self, cluster: &SimulatedCluster) {
        let size = self.size.map_or(1, |size| size + 1);
        self.size = Some(size);
        for dir in DIRECTORIES {
            cluster
                .store
                .put(&format!("{dir}/slow"), vec![0; size as usize]);
        }
    }

    /// Fails unless the reader finds what the store has.
    fn read(&self, cluster: &mut SimulatedCluster) -> Result<(), String> {
        for path in Self::paths() {
            let fs = cluster.programs[2].fs.clone();
            let found = cluster.call(READER, async move { fs.look_up(&path).await });
            let size = found
                .map_err(|error| error.to_string())?
                .attr
                .map(|it| it.size);
            if size != self.size {
                let now = cluster.now();
                return Err(format!(
                    "{now:?}: a slow change has made {:?}, but the reader finds {size:?}",
                    self.size
                ));
            }
        }
        Ok(())
    }

    /// Replaces and reads the files until a pending change has been renewed.
    fn keep_replacing(&mut self, cluster: &mut SimulatedCluster) -> Result<(), String> {
        let end = cluster.now() + cluster.timeouts().pending() / 2;
        while cluster.now() < end {
            cluster.run_ms(100);
            self.replace(cluster);
            self.read(cluster)?;
        }
        Ok(())
    }
}

/// A change of the [`Files`], whose call to the store lasts until it is ended.
struct OpenChange {
    answered: CancellationToken,
    task: JoinHandle<()>,
}

impl OpenChange {
    /// Runs until the writer calls the store.
    fn begin(cluster: &mut SimulatedCluster) -> Self {
        let writer = Arc::clone(&cluster.programs[0].fs.services.metadata);
        let (call, called) = tokio::sync::oneshot::channel();
        let task = cluster.host(WRITER).spawn(async move {
            let changes = Files::paths().map(|path| change_of(&path));
            let store = async {
                let answered = CancellationToken::new();
                call.send(answered.clone()).unwrap();
                answered.cancelled().await;
            };
            writer.change(&changes, Turn::Exclusive, store).await;
        });
        let answered = cluster.call(WRITER, called).unwrap();
        Self { answered, task }
    }

    /// Lets the store answer, and runs until the writer's call has returned.
    fn end(self, cluster: &mut SimulatedCluster) {
        self.answered.cancel();
        cluster.call(WRITER, self.task).unwrap();
    }
}
