//! Checks the order for a job before it is proposed.

use millpond_proto::job::{JobKind, JobSpec, MAX_JOB_PATHS};
use millpond_proto::ring::MAX_OWNERS;
use millpond_proto::{ClusterView, ErrorKind, MountPath};
use serde_json::Value;

use super::audit::token_prefix;
use crate::engine::jobs::{JobOp, NewJob, OrderOp};
use crate::engine::{ClusterCommand, ClusterOp};
use crate::failure::Failure;

/// A field beside those of a submitted [`JobSpec`]: the cluster mounts in which its list lies.
const LIST_WITHIN_FIELD: &str = "list_within";

/// Returns the command that queues `job`. It is one of format 9 only if it needs that.
pub(super) fn command_for(job: NewJob, list_within: Vec<MountPath>) -> ClusterCommand {
    let joins_author = token_prefix(&job.by).filter(|_| job.spec.kind == JobKind::Load);
    if !(job.spec.pin || joins_author.is_some() || !list_within.is_empty()) {
        return ClusterOp::Job(JobOp::Submit(job)).into();
    }
    ClusterCommand::from(OrderOp::Submit {
        job,
        list_within,
        joins_author,
    })
}

/// Returns the order in `json`, and the mounts in which its list lies, if it names few enough.
fn parse_json(json: &[u8]) -> serde_json::Result<(JobSpec, Vec<MountPath>)> {
    let mut fields: Value = serde_json::from_slice(json)?;
    let within = (fields.as_object_mut()).and_then(|it| it.remove(LIST_WITHIN_FIELD));
    let Some(within) = within else {
        return Ok((serde_json::from_slice(json)?, Vec::new()));
    };
    let spec: JobSpec = serde_json::from_value(fields)?;
    let mut within: Vec<MountPath> = serde_json::from_value(within)?;
    if spec.list.is_none() || within.len() > MAX_JOB_PATHS || !spec.can_name(&within) {
        within.clear();
    }
    Ok((spec, within))
}

/// Returns the order in `json`, without paths that others of it cover, and the mounts of its list.
pub(super) fn parse_order(
    json: &[u8],
    view: &ClusterView,
) -> Result<(JobSpec, Vec<MountPath>), Failure> {
    let (mut spec, list_within) = parse_json(json)
        .map_err(|error| Failure::invalid(format!("the job is not valid: {error}")))?;
    if !spec.can_name(&spec.paths) {
        let (count, bytes) = spec.path_limits();
        return Err(Failure::invalid(format!(
            "a job may name {count} paths of {bytes} bytes together: name their directory, or use `millpond {} --list`",
            spec.kind
        )));
    }
    check_options(&spec, view).map_err(Failure::invalid)?;
    spec.paths.sort();
    spec.paths.dedup();
    let all = spec.paths.clone();
    spec.paths.retain(|path| {
        !all.iter()
            .any(|other| other != path && other.covers(path.as_str()))
    });
    // The pin of a removed mount can still be ended.
    if spec.kind != JobKind::Unpin {
        spec.paths
            .iter()
            .try_for_each(|path| check_mounted(path, view))?;
    }
    Ok((spec, list_within))
}

/// Checks that `path` is in a mount, or above one.
pub(super) fn check_mounted(path: &MountPath, view: &ClusterView) -> Result<(), Failure> {
    if view.mounts.iter().any(|mount| mount.path.overlaps(path)) {
        return Ok(());
    }
    let message =
        format!("{path} is in no mount; `millpond mounts ls` lists the paths of the namespace");
    Err(Failure::new(ErrorKind::NotFound, message))
}

/// Checks that the options of `spec` fit its kind, each other and the cluster.
fn check_options(spec: &JobSpec, view: &ClusterView) -> Result<(), String> {
    let is_for_data = spec.pin || spec.replicas != 1 || spec.max_rate.is_some();
    let (replicas, nodes) = (usize::from(spec.replicas), view.serving().count());
    Err(if spec.paths.is_empty() && spec.list.is_none() {
        "the job names no path".to_owned()
    } else if spec.kind != JobKind::Load && (is_for_data || spec.metadata_only) {
        "replicas, pin, metadata_only and max_rate are only for a load".to_owned()
    } else if spec.force && spec.kind != JobKind::Free {
        "force is only for a free".to_owned()
    } else if spec.metadata_only && is_for_data {
        "a load of metadata reads no blocks, so it takes no replicas, pin or max_rate".to_owned()
    } else if !(1..=MAX_OWNERS).contains(&replicas) {
        format!("replicas must be from 1 to {MAX_OWNERS}")
    } else if replicas > nodes.max(1) {
        format!("{replicas} replicas need as many cache nodes, and {nodes} are in service")
    } else if spec.max_rate == Some(0) {
        "max_rate must be above 0; leave it out for no limit".to_owned()
    } else {
        return Ok(());
    })
}
