//! Asks each coordinator for the state of the cluster.

use std::time::{Duration, SystemTime};

use futures::future::join_all;
use millpond_fuse::control::Config;
use millpond_net::NetError;
use millpond_net::control::{ClusterStatus, ControlAccess, ControlClient, ControlConfig};
use millpond_net::tls::{KeyRequest, TlsIdentity};
use millpond_process::UsageError;
use millpond_proto::ErrorKind;
use millpond_proto::clock::unix_ms;
use millpond_proto::error::error_chain;
use millpond_proto::health::StoreHealth;
use millpond_proto::mount_report::GoneSnapshot;
use millpond_proto::pinned_load::PinnedLoad;
use millpond_proto::usage::UsageTables;
use millpond_proto::wire::pb;

use super::ScopeArgs;
use super::mount_facts::MountFacts;
use super::node_facts::{self, NodeContact};
use crate::cluster_access::{DEFAULT_COORDINATOR, own_host_first};

/// One attempt for each call: a coordinator that needs a second one is a finding.
const ONE_ATTEMPT: ControlConfig = ControlConfig {
    connect_timeout: Duration::from_secs(2),
    call_timeout: Duration::from_secs(4),
    patience: Duration::ZERO,
};

/// The cluster, as this host sees it.
#[derive(Debug, Default)]
pub(crate) struct ClusterFacts {
    /// True if nobody named the address that was tried, so that there may be no cluster at all.
    pub(super) is_guess: bool,
    /// The outcome of contacting each coordinator, by address.
    pub(super) contacts: Vec<(String, Result<(), ContactError>)>,
    /// A client of the coordinator that gave `status`.
    pub(crate) control: Option<ControlClient>,
    pub(crate) status: Option<ClusterStatus>,
    pub(crate) group: Vec<pb::Coordinator>,
    /// Milliseconds by which this host's clock is certainly ahead of the coordinator's; negative if behind.
    pub(super) clock_ahead_ms: Option<i64>,
    /// The reason why the token file cannot be used.
    pub(super) token_error: Option<String>,
    /// The valid tokens; `None` if the caller may not list them.
    pub(crate) tokens: Option<Vec<pb::Token>>,
    /// The usage; empty if the caller may not see it.
    pub(super) usage: UsageTables,
    /// The state of each store; empty if the caller may not see it.
    pub(super) stores: Vec<StoreHealth>,
    /// The pinned loads; empty if the caller may not see them.
    pub(super) pinned_loads: Vec<PinnedLoad>,
    /// The cluster mounts whose snapshots are gone, as far as the caller may see them.
    pub(super) gone_snapshots: Vec<GoneSnapshot>,
    /// True if the question for `usage` or `stores` got no answer.
    pub(super) is_incomplete: bool,
    /// The end of the authority's certificate.
    pub(super) authority_end: Option<SystemTime>,
    /// The reason why this command has no certificate, without which no node answers.
    pub(super) certificate_error: Option<String>,
    pub(super) nodes: Vec<NodeContact>,
    /// The setting of `--transport` of each mount of the cluster on this host.
    pub(super) mount_transports: Vec<String>,
}

/// The reason why a coordinator gave no status.
#[derive(Debug, Clone)]
pub(super) enum ContactError {
    /// It answered, but refused the caller.
    Refused(String),
    Unreachable(String),
}

/// The answer of one coordinator.
#[derive(Debug)]
struct StatusAnswer {
    control: ControlClient,
    status: ClusterStatus,
    clock_ahead_ms: Option<i64>,
}

impl ClusterFacts {
    /// Examines the cluster that `scope` names, or else that of the first of `mounts` which has one. `None` if `scope`
    /// names only a mount that shows no cluster.
    ///
    /// # Errors
    /// [`UsageError`] for a malformed address.
    pub(super) async fn gather(
        scope: &ScopeArgs,
        mounts: &[MountFacts],
    ) -> Result<Option<Self>, UsageError> {
        let mut facts = Self::default();
        let configs = || mounts.iter().filter_map(MountFacts::config);
        let mut addrs = match configs().find(|config| config.cluster.is_some()) {
            _ if !scope.coordinator.is_empty() => scope.coordinator.clone(),
            Some(config) => config.coordinators.clone(),
            None if scope.dir.is_some() => return Ok(None),
            None => {
                facts.is_guess = true;
                vec![DEFAULT_COORDINATOR.to_owned()]
            }
        };
        own_host_first(&mut addrs);
        let is_member =
            |config: &Config| config.coordinators.iter().any(|addr| addrs.contains(addr));
        let members: Vec<_> = mounts
            .iter()
            .filter(|mount| mount.config().is_some_and(is_member))
            .collect();
        let configs = members.iter().filter_map(|mount| mount.config());
        facts.mount_transports = configs.map(|it| it.transport.clone()).collect();
        let saved = members.iter().find_map(|mount| saved_identity(mount));
        let mut access = ControlAccess::from_saved(scope.token_file.as_deref(), None)
            .unwrap_or_else(|error| {
                facts.token_error = saved.is_none().then(|| error_chain(&error));
                ControlAccess::default()
            });
        // A token may give more rights than the certificate of a mount, which would take its place.
        if access.token.is_none() {
            access.identity.clone_from(&saved);
        }
        let mut answers = facts.contact(addrs, &access).await?;
        answers.sort_by_key(|answer| answer.status.leader.is_empty());
        if let Some(answer) = answers.into_iter().next() {
            Box::pin(facts.examine(answer, &access, saved)).await?;
        }
        Ok(Some(facts))
    }

    /// Asks the coordinators at `addrs` at the same time, notes the outcomes, and returns the answers.
    async fn contact(
        &mut self,
        addrs: Vec<String>,
        access: &ControlAccess,
    ) -> Result<Vec<StatusAnswer>, UsageError> {
        let client = |addr: &String| {
            ControlClient::with_access(vec![addr.clone()], ONE_ATTEMPT, access.clone())
        };
        let clients: Result<Vec<_>, _> = addrs.iter().map(client).collect();
        let clients = clients.map_err(|error| UsageError(format!("--coordinator: {error}")))?;
        let results = join_all(clients.into_iter().map(ask_status)).await;
        let mut answers = Vec::new();
        for (addr, result) in addrs.into_iter().zip(results) {
            self.contacts
                .push((addr, result.map(|answer| answers.push(answer))));
        }
        Ok(answers)
    }

    /// Asks the coordinator of `answer` for the rest, and contacts the other coordinators and the nodes.
    async fn examine(
        &mut self,
        answer: StatusAnswer,
        access: &ControlAccess,
        saved: Option<TlsIdentity>,
    ) -> Result<(), UsageError> {
        let StatusAnswer {
            control,
            status,
            clock_ahead_ms,
        } = answer;
        // A new certificate may cost one of the token's uses, so a mount's is preferred.
        let identity = async {
            match saved {
                Some(identity) => Ok(identity),
                None => certify(&control).await,
            }
        };
        let (group, tokens, usage, stores, jobs, identity) = tokio::join!(
            control.coordinators(),
            control.tokens(),
            control.usage(),
            control.store_health(),
            control.jobs(None),
            identity
        );
        let errors = [usage.as_ref().err(), stores.as_ref().err()];
        self.is_incomplete = errors.iter().flatten().any(|it| it.kind().is_transient());
        self.usage = usage.unwrap_or_default();
        self.stores = stores.unwrap_or_default();
        let jobs = jobs.unwrap_or_default();
        self.pinned_loads = jobs.pinned_loads;
        self.gone_snapshots = jobs.gone_snapshots;
        (self.group, self.tokens) = (group.unwrap_or_default(), tokens.ok());
        self.certificate_error = identity.as_ref().err().map(|error| error_chain(error));
        let identity = identity.ok();
        self.authority_end = identity.as_ref().and_then(authority_end);
        // A single coordinator has just answered, under whatever name.
        let group = self.group.iter().filter(|_| self.group.len() > 1);
        let is_new = |addr: &String| {
            addr.contains(':') && self.contacts.iter().all(|(known, _)| known != addr)
        };
        let others = group.map(|one| one.addr.clone()).filter(is_new).collect();
        let mut access = access.clone();
        if access.token.is_none() {
            access.identity.clone_from(&identity);
        }
        let nodes = Box::pin(node_facts::contact_all(
            &status.view.members,
            identity.as_ref(),
            status.view.cluster.timeouts().longest_stall(),
        ));
        let (contacted, nodes) = tokio::join!(self.contact(others, &access), nodes);
        contacted?;
        match nodes {
            Ok(nodes) => self.nodes = nodes,
            Err(error) => self.certificate_error = Some(error_chain(&error)),
        }
        (self.control, self.status, self.clock_ahead_ms) =
            (Some(control), Some(status), clock_ahead_ms);
        Ok(())
    }
}

/// Asks one coordinator for the status, and compares the clocks.
async fn ask_status(control: ControlClient) -> Result<StatusAnswer, ContactError> {
    let before = unix_ms(SystemTime::now()) as i64;
    // A follower whose leader has just died is not unreachable.
    let waiting = control
        .clone()
        .waiting_for_elections(crate::status::ELECTION_TIMEOUT);
    let status = waiting.status().await.map_err(|error| match error {
        NetError::NoCoordinator { last, .. } => ContactError::Unreachable(last),
        error if error.kind() == ErrorKind::Denied => ContactError::Refused(error_chain(&error)),
        error => ContactError::Unreachable(error_chain(&error)),
    })?;
    let after = (unix_ms(SystemTime::now()) as i64).max(before);
    // The coordinator read its clock at some time during the call.
    let ahead = |theirs: u64| (theirs as i64).clamp(before, after) - theirs as i64;
    Ok(StatusAnswer {
        clock_ahead_ms: Some(ahead(status.clock_ms)),
        control,
        status,
    })
}

/// Returns the certificate of `mount`, if it is readable and has not expired.
fn saved_identity(mount: &MountFacts) -> Option<TlsIdentity> {
    let identity = TlsIdentity::load(mount.state_dir()?).ok()??;
    (identity.expires_at().ok()? > SystemTime::now()).then_some(identity)
}

/// Gets a client certificate for this command.
async fn certify(control: &ControlClient) -> Result<TlsIdentity, NetError> {
    let request = KeyRequest::generate()?;
    let reply = control.certify(&request.csr_pem).await?;
    Ok(request.certified(reply.ca_pem, reply.cert_pem))
}

/// Returns the end of the authority that signed `identity`.
fn authority_end(identity: &TlsIdentity) -> Option<SystemTime> {
    let authority = TlsIdentity::new(String::new(), identity.ca_pem.clone(), String::new());
    authority.expires_at().ok()
}
