//! The right of a team's token to run jobs in its own cluster mounts, and to see those jobs.
//!
//! Coordinators check the paths that a job names. They cannot see where its list, links and patterns
//! lead, so they also tell the node that runs it which paths it must not leave.

use millpond_proto::job::{Job, JobId, JobList, JobSpec};
use millpond_proto::wire::pb;
use millpond_proto::{ClusterView, MountPath};
use tonic::Request;

use super::ControlService;
use super::audit::token_of_author;
use super::rights::{Right, denied, shown_token};
use crate::engine::TokenRole;
use crate::engine::tokens::is_team_id;
use crate::failure::Failure;
use crate::group::Caller;

/// The jobs that a caller may start, see and change, and the paths at which it may mount snapshots.
#[derive(Debug)]
pub(super) enum JobScope {
    All,
    Team {
        /// The id of the token, which owns the jobs that were submitted with it.
        token: String,
        mounts: Vec<MountPath>,
    },
}

impl ControlService {
    /// Returns the scope of a caller who has `right`, or else shows a team's token.
    ///
    /// # Errors
    /// `Denied`, with the remedy.
    pub(super) fn authorize_jobs<T>(
        &self,
        request: &Request<T>,
        right: Right,
    ) -> Result<JobScope, Failure> {
        let Err(refusal) = self.authorize(request, right) else {
            return Ok(JobScope::All);
        };
        let caller = request.extensions().get::<Caller>();
        // Tokens count only over TLS.
        let shown = shown_token(request).filter(|_| caller.is_some_and(|it| it.uses_tls));
        let (id, secret) = shown.filter(|(id, _)| is_team_id(id)).ok_or(refusal)?;
        if !self.admits(id, secret, TokenRole::Client) {
            return Err(denied(self.explain_refusal(id, secret, TokenRole::Client)));
        }
        Ok(JobScope::Team {
            token: id.to_owned(),
            mounts: self.mounts_of_token(id),
        })
    }

    /// Returns those of `jobs` that teams have submitted, each with the paths that it must not leave.
    pub(super) fn confined_jobs(&self, jobs: &[Job]) -> Vec<(JobId, Vec<MountPath>)> {
        let confined = jobs.iter().filter_map(|job| {
            let token = token_of_author(&job.by).filter(|id| is_team_id(id))?;
            Some((job.id, self.mounts_of_token(token)))
        });
        confined.collect()
    }

    /// Returns the paths to which the token in `request` is limited; none if it shows no such one.
    pub(super) fn mounts_of_caller<T>(&self, request: &Request<T>) -> Vec<MountPath> {
        shown_token(request).map_or_else(Vec::new, |(id, _)| self.mounts_of_token(id))
    }

    /// Returns the paths of a team's token; none if it is gone.
    fn mounts_of_token(&self, id: &str) -> Vec<MountPath> {
        let state = self.context.consensus.state();
        let token = state.tokens.get(id);
        token.map_or_else(Vec::new, |token| token.mounts.clone())
    }
}

/// Checks the order for a team's token, whose `paths` are parsed.
pub(super) fn check_team_token(
    request: &pb::CreateTokenRequest,
    paths: &[MountPath],
    view: &ClusterView,
) -> Result<(), Failure> {
    if paths.is_empty() {
        let message = "a team's token needs the team's cluster mounts: name them with --mount";
        return Err(Failure::invalid(message));
    }
    if request.uses > 0 {
        let message =
            "a team's token runs any number of jobs, so it takes no --uses: limit it with --ttl";
        return Err(Failure::invalid(message));
    }
    for path in paths {
        let has_mount = view.mounts.iter().any(|it| path.covers(it.path.as_str()));
        if let Some((outer, _)) = view.mounts.resolve(path.as_str()).filter(|_| !has_mount) {
            return Err(Failure::invalid(format!(
                "{path} is only a directory of the cluster mount {}, and rights and quotas hold for whole \
                 mounts: first add it with `millpond mounts add {path} URI`",
                outer.path
            )));
        }
    }
    Ok(())
}

impl JobScope {
    /// Checks the paths that `spec` names.
    pub(super) fn check_order(&self, spec: &JobSpec) -> Result<(), Failure> {
        let Self::Team { token, mounts } = self else {
            return Ok(());
        };
        match spec.paths.iter().find(|path| !self.covers(path)) {
            None => Ok(()),
            Some(path) => {
                let own = Vec::from_iter(mounts.iter().map(MountPath::as_str)).join(" and ");
                Err(denied(format!(
                    "token {token} may run jobs only at and below {own}, and not for {path}"
                )))
            }
        }
    }

    /// Checks that the caller may see, cancel and retry `job`.
    pub(super) fn check_job(&self, job: &Job) -> Result<(), Failure> {
        match self.owns(job) {
            true => Ok(()),
            false => Err(denied(format!(
                "job {} was not submitted with this token; `millpond job ls` lists those that were",
                job.id
            ))),
        }
    }

    /// Returns the mounts in which the list of `spec` lies: a team's own, or else the `named` ones.
    pub(super) fn mounts_of_list(&self, spec: &JobSpec, named: Vec<MountPath>) -> Vec<MountPath> {
        match self {
            Self::Team { mounts, .. } if spec.list.is_some() => {
                let are_own = !named.is_empty() && named.iter().all(|it| self.covers(it));
                if are_own { named } else { mounts.clone() }
            }
            _ => named,
        }
    }

    /// Removes the jobs, pins and pinned loads of others.
    pub(super) fn filter(&self, all: &mut JobList) {
        all.jobs.retain(|job| self.owns(job));
        all.pins.retain(|pin| self.covers(pin));
        all.pinned_loads.retain(|load| self.covers(&load.path));
        all.quotas.retain(|quota| self.covers(&quota.mount));
        all.gone_snapshots.retain(|gone| self.covers(&gone.mount));
    }

    fn owns(&self, job: &Job) -> bool {
        match self {
            Self::All => true,
            Self::Team { token, .. } => token_of_author(&job.by) == Some(token),
        }
    }

    /// Reports whether `path` is one of the caller's.
    pub(super) fn covers(&self, path: &MountPath) -> bool {
        match self {
            Self::All => true,
            Self::Team { mounts, .. } => mounts.iter().any(|it| it.covers(path.as_str())),
        }
    }
}
