//! Lets a mount use the cloud identity of one pod's service account.
//!
//! With each `NodePublishVolume`, the kubelet sends fresh tokens of the account. The driver keeps them
//! in files, and the mount exchanges them for credentials as a process in that pod would.

mod exchange;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use futures::future::BoxFuture;
use millpond_proto::credentials::is_secret_option;
use millpond_ufs::Scheme;
use serde::Deserialize;
use tonic::Status;

use self::exchange::{Audience, Exchange};
use crate::volume::{SourceAccess, TextMap, VolumeAttributes, VolumeMount, VolumeSource, env_line};

/// The attributes in which the kubelet describes the pod. They override what the pod's author wrote.
const NAMESPACE: &str = "csi.storage.k8s.io/pod.namespace";
const ACCOUNT: &str = "csi.storage.k8s.io/serviceAccount.name";
pub(crate) const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// The start of a mount's advice to give it keys, which a volume with its pod's identity cannot follow.
const KEYS_ADVICE: &str = "; give ";

/// Store options that choose credentials, and are no secrets themselves.
const CREDENTIAL_SOURCES: [&str; 7] = [
    "credentials",
    "env_file",
    "profile",
    "service_account_file",
    "federated_token_file",
    "client_id",
    "tenant_id",
];

/// The service accounts of a Kubernetes cluster.
pub trait ServiceAccounts: fmt::Debug + Send + Sync {
    /// Returns the annotations of an account, or the reason why they cannot be read.
    fn annotations<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<BTreeMap<String, String>, String>>;
}

/// The service account of a pod, with its present tokens.
#[derive(Clone)]
pub(crate) struct PodAccount {
    namespace: String,
    name: String,
    /// Tokens by their audiences.
    tokens: BTreeMap<String, IssuedToken>,
}

millpond_proto::debug_fields!(PodAccount { namespace, name });

#[derive(Clone, Deserialize)]
struct IssuedToken {
    token: String,
}

/// A pod's account, and the way from its token to credentials.
#[derive(Debug, Clone)]
pub(crate) struct PodIdentity {
    pub(crate) account: PodAccount,
    exchange: Exchange,
}

impl PodAccount {
    /// Takes the account from the attributes of a `NodePublishVolume`.
    pub(crate) fn from_context(context: &TextMap) -> Result<Self, Status> {
        let get = |key| context.get(key).ok_or_else(not_enabled);
        // The parser's own message could quote a token.
        let tokens = serde_json::from_str(get(TOKENS)?)
            .map_err(|_| Status::invalid_argument(format!("{TOKENS} is malformed")))?;
        Ok(Self {
            namespace: get(NAMESPACE)?.clone(),
            name: get(ACCOUNT)?.clone(),
            tokens,
        })
    }

    /// Finds out who the account is in the cloud of `source`.
    pub(crate) async fn identity(
        &self,
        source: &VolumeSource,
        accounts: &dyn ServiceAccounts,
    ) -> Result<PodIdentity, Status> {
        let scheme = cloud_scheme(source)?;
        let annotations = accounts.annotations(&self.namespace, &self.name).await;
        let annotations = annotations
            .map_err(|why| Status::unavailable(format!("cannot read the account: {why}")))?;
        Ok(PodIdentity {
            exchange: Exchange::choose(scheme, self, &annotations)?,
            account: self.clone(),
        })
    }

    /// Returns the tokens for the clouds, each with the name of its file.
    pub(crate) fn token_files(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.tokens.iter().filter_map(|(audience, issued)| {
            Some((Audience::parse(audience)?.file(), issued.token.as_str()))
        })
    }

    /// Returns the failure `status` of `mount` with the account's name, and without its tokens.
    pub(crate) fn explain(&self, mount: &VolumeMount, status: &Status) -> Status {
        let mut cause = status.message().to_owned();
        for issued in self.tokens.values().filter(|it| !it.token.is_empty()) {
            cause = cause.replace(&issued.token, "***");
        }
        if let Some(at) = cause.rfind(KEYS_ADVICE) {
            cause.replace_range(
                at..,
                "; check that the cloud trusts this account, and lets it list the bucket",
            );
        }
        let identity = mount.identity.as_ref();
        let role = identity.map_or_else(String::new, |it| format!(" as {}", it.exchange));
        let Self {
            namespace, name, ..
        } = self;
        let source = &mount.access.source;
        let message =
            format!("the service account {namespace}/{name} cannot mount {source}{role}: {cause}");
        Status::new(status.code(), message)
    }

    /// Returns the name of `audience` as the CSIDriver object has it, and the token for it.
    fn token(&self, audience: Audience) -> Option<(&str, &str)> {
        let mut tokens = self.tokens.iter();
        let (name, issued) = tokens.find(|(name, _)| Audience::parse(name) == Some(audience))?;
        Some((name, &issued.token))
    }
}

impl PodIdentity {
    /// Returns the `env_file` of a mount whose tokens are in `dir`.
    pub(crate) fn env_file(&self, dir: &Path) -> String {
        let variables = self.exchange.variables(&self.account, dir);
        let lines = variables.iter().map(|(name, value)| env_line(name, value));
        lines.collect()
    }
}

/// Reports whether the attributes of a volume ask for the identity of its pod.
pub(crate) fn is_requested(context: &TextMap) -> bool {
    context.get("identity").is_some_and(|value| value == "pod")
}

/// Checks that a volume which asks for its pod's identity is a bucket, and has no other credentials.
pub(crate) fn check(attributes: &VolumeAttributes, access: &SourceAccess) -> Result<(), Status> {
    if !attributes.has_pod_identity {
        return Ok(());
    }
    cloud_scheme(&access.source)?;
    let mut keys = access.store_options.keys();
    match keys.find(|key| is_secret_option(key) || CREDENTIAL_SOURCES.contains(&key.as_str())) {
        None => Ok(()),
        Some(key) => Err(Status::invalid_argument(format!(
            "a volume with identity: pod takes no other credentials; remove {key} from its attributes or Secret"
        ))),
    }
}

fn cloud_scheme(source: &VolumeSource) -> Result<Scheme, Status> {
    match source {
        VolumeSource::Store(uri)
            if matches!(uri.scheme(), Scheme::S3 | Scheme::Gcs | Scheme::Azure) =>
        {
            Ok(uri.scheme())
        }
        _ => Err(Status::invalid_argument(
            "identity: pod needs a bucket as source: s3://, gs:// or az://. For a path of the cluster, put a \
             token into the volume's Secret",
        )),
    }
}

/// Returns the status of a driver that gets no tokens, or may not use them.
pub(crate) fn not_enabled() -> Status {
    Status::failed_precondition(
        "identity: pod is not turned on: set csi.podIdentity.provider in the Helm chart. Other manifests need \
         --pod-identity for the driver, and tokenRequests in the CSIDriver object",
    )
}

/// Returns the status of a dynamic volume that asks for the identity of its pod.
pub(crate) fn no_pod_identity() -> Status {
    Status::invalid_argument(
        "identity: pod is only for static and inline volumes: the driver creates and measures a dynamic one \
         without a pod",
    )
}
