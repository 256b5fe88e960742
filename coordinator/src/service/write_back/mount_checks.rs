//! Errors and warnings for a mount that asks for write-back.

use std::collections::BTreeSet;

use millpond_proto::StoreKind;
use millpond_proto::overlap::share_files;
use millpond_proto::store_kind::is_snapshot;
use millpond_proto::{Finding, Mount, MountTable};
use millpond_write_log::Layout;

use crate::engine::write_back::writes_back;
use crate::failure::Failure;
use crate::service::ControlService;

impl ControlService {
    /// Checks that the store and the cluster can keep the promise of `mount`'s option, if it has it.
    pub(in crate::service) fn check_write_back(&self, mount: &Mount) -> Result<(), Failure> {
        let Some(layout) = Layout::from_options(&mount.options).map_err(Failure::invalid)? else {
            return Ok(());
        };
        let view = self.view()?;
        check_store(mount, &view.mounts).map_err(Failure::invalid)?;
        let (needed, serving) = (layout.shards(), view.serving().count());
        if serving < needed {
            return Err(Failure::invalid(format!(
                "write_back={layout} needs {needed} cache nodes in service, and the cluster has \
                 {serving}: start more nodes, or ask for fewer copies or shards"
            )));
        }
        Ok(())
    }

    /// Returns the ways in which write-back on `mount` is less safe than its option suggests.
    /// `findings` are from the trial of its store.
    pub(in crate::service) fn write_back_warnings(
        &self,
        mount: &Mount,
        findings: &[Finding],
    ) -> Result<Vec<String>, Failure> {
        let Ok(Some(layout)) = Layout::from_options(&mount.options) else {
            return Ok(Vec::new());
        };
        let mut warnings = Vec::new();
        if self.context.consensus.group_members().len() == 1 {
            warnings.push(
                "a single coordinator keeps the write-back log: the mount fails while it is down, \
                 and the log is lost with its disk; run three coordinators"
                    .to_owned(),
            );
        }
        let view = self.view()?;
        let hosts: BTreeSet<_> = view
            .serving()
            .filter_map(|it| Some(it.addr.rsplit_once(':')?.0))
            .collect();
        let (hosts, shards) = (hosts.len(), layout.shards());
        if hosts < shards {
            warnings.push(format!(
                "the cache nodes run on fewer hosts ({hosts}) than a file has shards ({shards}), so \
                 one host's loss can cost several; add nodes on other hosts"
));
        }
        let fails = |what| {
            findings
                .iter()
                .any(|it| it.what == what && it.problem.is_some())
        };
        if fails("write") {
            warnings.push(
                "the cache nodes cannot write to the store, so nothing will be shipped; give the \
                 mount credentials that can"
                    .to_owned(),
            );
        }
        if fails("write exclusively to") {
            warnings.push(
                "the store ignores conditions, so shipping can overwrite the changes of other \
                 programs; write to it only through this mount"
                    .to_owned(),
            );
        }
        Ok(warnings)
    }
}

/// Checks that the store of `mount` can follow a log, and follows no other one in `table`.
fn check_store(mount: &Mount, table: &MountTable) -> Result<(), String> {
    match StoreKind::of(&mount.ufs.to_ascii_lowercase()) {
        _ if is_snapshot(&mount.ufs) => {
            Err("write_back needs a writable store, and a snapshot is read-only: leave it out")
        }
        StoreKind::Volume => Err("write_back is for plain stores, not for volumes: leave it out"),
        StoreKind::Web => {
            Err("write_back needs a writable store, and HTTP is read-only: leave it out")
        }
        StoreKind::Hub => Err("write_back needs a writable store, and the hub is read-only"),
        StoreKind::OwnDisks | StoreKind::Memory | StoreKind::Other => Ok(()),
    }?;
    let mut others = table
        .iter()
        .filter(|it| it.path != mount.path && writes_back(it));
    match others.find(|other| share_files(mount, other)) {
        Some(other) => Err(format!(
            "{} overlaps {} of the write-back mount {}, and two logs cannot keep one order: use \
             that mount, or another prefix",
            mount.ufs, other.ufs, other.path
        )),
        None => Ok(()),
    }
}
