//! The identity in a certificate: role, name, and limits of its owner.
//!
//! The role is the certificate's only DNS name, under which others connect to the process. The common name
//! distinguishes processes of the same role. Limits to certain mounts are further names, in the form of URIs.

use std::borrow::Cow;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millpond_proto::mount::MountPath;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::PeerRole;

/// Prefix of the URIs that name a mount which the owner may use.
const MOUNT: &str = "millpond-mount:";

/// The URI for owners that get no credentials of stores.
const NODES_ONLY: &str = "millpond-nodes-only:";

/// Certificates are valid from this long before they were signed, because clocks differ.
pub(crate) const CLOCK_SKEW: Duration = Duration::from_secs(24 * 3600);

/// The owner of a certificate, and what the certificate allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Role of the owner.
    pub role: PeerRole,
    /// Name of the owner, such as `node-7` or `client-1f2e3d4c`. The name of the role if it has none of its own.
    pub name: String,
    /// Time of the signature in seconds since 1970.
    // Revocation is by name and time: certificates that were signed earlier are refused.
    pub since: u64,
    /// Paths of the mounts that the owner may use; `None` for all.
    // The limits are in the certificate so that nodes can check them without a coordinator. No list of clients has to
    // be kept, which would grow with every command that a user runs.
    pub mounts: Option<Vec<MountPath>>,
    /// True if the owner gets no credentials of stores, and reaches them through the cache nodes.
    pub nodes_only: bool,
}

impl PeerIdentity {
    /// Returns an identity of `role` without a name of its own, signed at the present time.
    pub fn new(role: PeerRole) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        Self {
            role,
            name: role.to_string(),
            since: now.map_or(0, |now| now.as_secs()),
            mounts: None,
            nodes_only: false,
        }
    }

    /// Reports whether the owner may use the normalized `path` of the namespace.
    pub fn may_use(&self, path: &str) -> bool {
        let mounts = self.mounts.as_ref();
        mounts.is_none_or(|mounts| mounts.iter().any(|mount| mount.strip(path).is_some()))
    }

    /// Returns the URIs that express the owner's limits.
    pub(crate) fn uris(&self) -> impl Iterator<Item = String> {
        let mounts = self.mounts.iter().flatten();
        let mounts = mounts.map(|mount| {
            let path = utf8_percent_encode(mount.as_str(), NON_ALPHANUMERIC);
            format!("{MOUNT}{path}")
        });
        let nodes_only = self.nodes_only.then(|| NODES_ONLY.to_owned());
        mounts.chain(nodes_only)
    }

    /// Reads the identity in a certificate whose signature was verified before.
    pub(crate) fn from_certificate(cert: &CertificateDer<'_>) -> Result<Self, String> {
        let (_, parsed) = X509Certificate::from_der(cert).map_err(|e| e.to_string())?;
        let names = parsed
            .subject_alternative_name()
            .map_err(|e| e.to_string())?
            .ok_or("its certificate has no name")?;
        let mut role = None;
        let mut mounts = Vec::new();
        let mut nodes_only = false;
        for name in &names.value.general_names {
            match name {
                GeneralName::DNSName(name) if role.is_none() => {
                    let known = PeerRole::from_name(name);
                    role = Some(known.ok_or_else(|| {
                        format!("the name {name:?} in its certificate is not a role")
                    })?);
                }
                GeneralName::URI(uri) if *uri == NODES_ONLY => nodes_only = true,
                // An unknown name is an error: a release that does not understand a limit must not ignore it.
                GeneralName::URI(uri) => mounts.push(mount(uri)?),
                _ => return Err("its certificate does not have exactly one DNS name".into()),
            }
        }
        let role = role.ok_or("its certificate does not have exactly one DNS name")?;
        let mut common = parsed.subject().iter_common_name();
        let name = common.next().and_then(|name| name.as_str().ok());
        let begins = parsed.validity().not_before.timestamp();
        let begins = u64::try_from(begins).unwrap_or(0);
        Ok(Self {
            role,
            name: name.map_or_else(|| role.to_string(), str::to_owned),
            since: begins + CLOCK_SKEW.as_secs(),
            mounts: (!mounts.is_empty()).then_some(mounts),
            nodes_only,
        })
    }
}

/// Returns the mount path that a URI in a certificate names.
fn mount(uri: &str) -> Result<MountPath, String> {
    let path = uri.strip_prefix(MOUNT);
    let path = path.map(|path| percent_decode_str(path).decode_utf8());
    let Some(Ok(path)) = path else {
        return Err(format!(
            "the name {uri:?} in its certificate is not a mount"
        ));
    };
    let path: Cow<'_, str> = path;
    MountPath::parse(&path).map_err(|e| e.to_string())
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_may_use_its_mounts_and_what_is_below_them() {
        let mounts = vec![MountPath::parse("/data/a").unwrap()];
        let some = PeerIdentity {
            mounts: Some(mounts),
            ..PeerIdentity::new(PeerRole::Client)
        };
        for (path, may) in [
            ("/data/a", true),
            ("/data/a/x/y", true),
            ("/data/ab", false),
            ("/data", false),
            ("/", false),
        ] {
            assert_eq!(some.may_use(path), may, "{path}");
            assert!(PeerIdentity::new(PeerRole::Client).may_use(path));
        }
    }
}
