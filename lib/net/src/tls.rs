//! The identities of processes, and the TLS settings that prove them.
//!
//! Every process of a cluster has a key and a certificate that the cluster's own authority signed (see
//! [`ca`](crate::ca)). The certificate's only DNS name is the role of the process: `node-7`, `client` or `coordinator`.
//! [`PeerIdentity`] describes what else it contains. Connections use TLS 1.3 with certificates on both sides, and ALPN
//! [`QUIC_ALPN`] or [`TCP_ALPN`].

use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millpond_proto::NodeId;
use millpond_proto::wire::frame::{QUIC_ALPN, SEALED_ALPN, TCP_ALPN};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, version};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::{NetError, file};

pub(crate) mod cipher;
mod peer_identity;
mod pinned;

pub use peer_identity::PeerIdentity;

use cipher::provider;
pub(crate) use peer_identity::CLOCK_SKEW;
use pinned::PinnedVerifier;

// The steps that errors name.
const LISTENING: &str = "set up TLS for listening";
const CONNECTING: &str = "set up TLS for connecting";

/// The role of a process, as its certificate states it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PeerRole {
    /// A cache node.
    Node(NodeId),
    /// A client.
    Client,
    /// A coordinator.
    Coordinator,
    /// A member of the group of coordinators, in connections to other members. The group's own authority certifies this
    /// role, never the cluster's.
    GroupMember,
}

impl PeerRole {
    /// Parses the DNS name in a certificate; `None` for a name that is not a role.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "client" => Some(Self::Client),
            "coordinator" => Some(Self::Coordinator),
            "group-member" => Some(Self::GroupMember),
            node => {
                let number: u64 = node.strip_prefix("node-")?.parse().ok()?;
                let id = NodeId(number);
                // One spelling per node: "node-07" is not "node-7".
                (id.to_string() == node).then_some(Self::Node(id))
            }
        }
    }
}

impl fmt::Display for PeerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => id.fmt(f),
            Self::Client => f.write_str("client"),
            Self::Coordinator => f.write_str("coordinator"),
            Self::GroupMember => f.write_str("group-member"),
        }
    }
}

/// A process's key and certificate, with the authority that it trusts. All fields are PEM.
///
/// - `cert_pem` belongs to `key_pem` and was signed by `ca_pem`.
/// - While one authority replaces another, `ca_pem` contains both. `cert_pem` is then followed by the new authority's
///   certificate, signed by the old one.
/// - `Debug` does not print the key.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsIdentity {
    /// Certificate of the cluster's authority.
    pub ca_pem: String,
    /// Certificate of this process.
    pub cert_pem: String,
    /// Private key of this process.
    pub key_pem: String,
}

impl TlsIdentity {
    /// Name of the identity's file in a data directory.
    pub const FILE: &'static str = "identity.pem";

    /// Combines the authority's answer with the key that it certified.
    pub const fn new(ca_pem: String, cert_pem: String, key_pem: String) -> Self {
        Self {
            ca_pem,
            cert_pem,
            key_pem,
        }
    }

    /// Reads the identity from its file in `dir`; `None` if there is no file.
    ///
    /// # Errors
    /// Fails when the file cannot be read, or `Invalid` when it is damaged.
    pub fn load(dir: &Path) -> Result<Option<Self>, NetError> {
        let path = dir.join(Self::FILE);
        let Some(text) = file::read(&path)? else {
            return Ok(None);
        };
        let sections = pem_sections(&text);
        let [key, cert, ca] = sections.as_slice() else {
            let why = format!("{} PEM sections instead of 3", sections.len());
            return Err(NetError::damaged(&path, why));
        };
        let identity = Self::new(ca.clone(), cert.clone(), key.clone());
        match identity.role() {
            Ok(_) => Ok(Some(identity)),
            Err(error) => Err(NetError::damaged(&path, error)),
        }
    }

    /// Writes the identity to its file in `dir`, readable by the owner alone.
    ///
    /// # Errors
    /// Fails when the file cannot be written.
    pub fn save(&self, dir: &Path) -> Result<(), NetError> {
        // One file, so that key and certificate always belong together.
        let text = [&self.key_pem, &self.cert_pem, &self.ca_pem]
            .map(|pem| pem.trim_end())
            .join("\n");
        file::write(&dir.join(Self::FILE), format!("{text}\n").as_bytes())
    }

    /// Returns the role in the certificate.
    ///
    /// # Errors
    /// `Invalid` if it is not a certificate of a Millpond cluster.
    pub fn role(&self) -> Result<PeerRole, NetError> {
        self.holder().map(|holder| holder.role)
    }

    /// Returns the identity in the certificate.
    ///
    /// # Errors
    /// `Invalid` if it is not a certificate of a Millpond cluster.
    pub fn holder(&self) -> Result<PeerIdentity, NetError> {
        let cert = certificate(&self.cert_pem)?;
        PeerIdentity::from_certificate(&cert)
            .map_err(|why| tls_error("read the own certificate", why))
    }

    /// Returns the time at which to request a new certificate: half of the present one's lifetime after it was signed.
    ///
    /// # Errors
    /// `Invalid` if the certificate cannot be read.
    pub fn renew_at(&self) -> Result<SystemTime, NetError> {
        let signed = SystemTime::UNIX_EPOCH + Duration::from_secs(self.holder()?.since);
        let ends = self.expires_at()?;
        // The second half of the lifetime is left for failed attempts: the coordinators may be down for days.
        Ok(signed + ends.duration_since(signed).unwrap_or_default() / 2)
    }

    /// Returns the time at which the certificate expires.
    ///
    /// # Errors
    /// `Invalid` if the certificate cannot be read.
    pub fn expires_at(&self) -> Result<SystemTime, NetError> {
        let cert = certificate(&self.cert_pem)?;
        let (_, parsed) = X509Certificate::from_der(&cert)
            .map_err(|e| tls_error("read the own certificate", e))?;
        let seconds = parsed.validity().not_after.timestamp();
        Ok(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.max(0) as u64))
    }
}

millpond_proto::debug_fields!(TlsIdentity as it { role: it.role().ok() });

/// A new key, and the request to certify it. The authority chooses the names in the certificate.
pub struct KeyRequest {
    /// The private key, PEM. It never leaves the process.
    pub key_pem: String,
    /// The certificate request, PEM.
    pub csr_pem: String,
}

impl KeyRequest {
    /// Creates a P-256 key and its certificate request.
    ///
    /// # Errors
    /// Fails when the system gives no random numbers.
    pub fn generate() -> Result<Self, NetError> {
        const DOING: &str = "generate a key";
        let key = KeyPair::generate().map_err(|e| tls_error(DOING, e))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let csr = params
            .serialize_request(&key)
            .and_then(|csr| csr.pem())
            .map_err(|e| tls_error(DOING, e))?;
        Ok(Self {
            key_pem: key.serialize_pem(),
            csr_pem: csr,
        })
    }

    /// Returns the identity that consists of this key and the authority's answer.
    pub fn certified(self, ca_pem: String, cert_pem: String) -> TlsIdentity {
        TlsIdentity::new(ca_pem, cert_pem, self.key_pem)
    }
}

millpond_proto::debug_fields!(KeyRequest {});

/// Returns the TLS settings for accepting QUIC connections. Callers must show a certificate of the same cluster.
///
/// # Errors
/// `Invalid` if key, certificate and authority do not belong together.
pub(crate) fn server_config(identity: &TlsIdentity) -> Result<QuicServerConfig, NetError> {
    let mut tls = tcp_server_config(identity)?;
    tls.alpn_protocols = vec![QUIC_ALPN.to_vec()];
    QuicServerConfig::try_from(tls).map_err(|e| tls_error(LISTENING, e))
}

/// Returns the TLS settings for accepting TCP connections, with the same rules as [`server_config`].
///
/// # Errors
/// Like [`server_config`].
pub(crate) fn tcp_server_config(identity: &TlsIdentity) -> Result<rustls::ServerConfig, NetError> {
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots(identity)?), provider())
            .build()
            .map_err(|e| tls_error(LISTENING, e))?;
    let (chain, key) = chain_and_key(identity)?;
    let mut tls = server_tls(verifier, chain, key)?;
    tls.alpn_protocols = vec![SEALED_ALPN.to_vec(), TCP_ALPN.to_vec()];
    // The node's order of ciphers counts, whatever a client prefers.
    tls.ignore_client_order = true;
    tls.enable_secret_extraction = true;
    Ok(tls)
}

/// Returns TLS 1.3 settings for accepting connections whose callers `verifier` accepts. The protocol is left to the
/// caller.
fn server_tls(
    verifier: Arc<dyn ClientCertVerifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<rustls::ServerConfig, NetError> {
    rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])
        .map_err(|e| tls_error(LISTENING, e))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .map_err(|e| tls_error(LISTENING, e))
}

/// Returns the TLS settings for connecting over QUIC. The peer's certificate must have the name that is asked for.
///
/// # Errors
/// `Invalid` if key, certificate and authority do not belong together.
pub fn client_config(identity: &TlsIdentity) -> Result<QuicClientConfig, NetError> {
    let mut tls = tcp_client_config(identity)?;
    tls.alpn_protocols = vec![QUIC_ALPN.to_vec()];
    QuicClientConfig::try_from(tls).map_err(|e| tls_error(CONNECTING, e))
}

/// Returns the TLS settings for connecting over TCP, with the same rules as [`client_config`].
///
/// # Errors
/// Like [`client_config`].
pub fn tcp_client_config(identity: &TlsIdentity) -> Result<rustls::ClientConfig, NetError> {
    let mut tls = client_config_for(identity, TCP_ALPN)?;
    tls.alpn_protocols.insert(0, SEALED_ALPN.to_vec());
    tls.enable_secret_extraction = true;
    Ok(tls)
}

/// Returns the TLS settings for connecting to a peer of the same cluster that speaks `protocol`.
pub(crate) fn client_config_for(
    identity: &TlsIdentity,
    protocol: &[u8],
) -> Result<rustls::ClientConfig, NetError> {
    let (chain, key) = chain_and_key(identity)?;
    let mut tls = client_tls()?
        .with_root_certificates(roots(identity)?)
        .with_client_auth_cert(chain, key)
        .map_err(|e| tls_error(CONNECTING, e))?;
    tls.alpn_protocols = vec![protocol.to_vec()];
    Ok(tls)
}

/// Returns the TLS settings for accepting gRPC connections. Callers must show a certificate of the same authority; if
/// `anonymous` is true, they may also show none.
///
/// # Errors
/// `Invalid` if key, certificate and authority do not belong together.
pub fn grpc_server_config(
    identity: &TlsIdentity,
    anonymous: bool,
) -> Result<rustls::ServerConfig, NetError> {
    let mut verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots(identity)?), provider());
    if anonymous {
        verifier = verifier.allow_unauthenticated();
    }
    let (mut chain, key) = chain_and_key(identity)?;
    // Callers that have only a token know the authority by its fingerprint, so they need its certificate too.
    chain.push(certificate(&identity.ca_pem)?);
    let verifier = verifier.build().map_err(|e| tls_error(LISTENING, e))?;
    let mut tls = server_tls(verifier, chain, key)?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    Ok(tls)
}

/// Returns the TLS settings for gRPC connections without a certificate. The server's authority is recognised by the
/// SHA-256 of its certificate.
///
/// # Errors
/// An error of the library; none is known to occur.
pub(crate) fn grpc_pinned_config(fingerprint: [u8; 32]) -> Result<rustls::ClientConfig, NetError> {
    let mut tls = client_tls()?
        // rustls calls every custom verifier dangerous. This one checks the whole chain up to the authority with the
        // fingerprint.
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedVerifier::new(fingerprint)))
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    Ok(tls)
}

/// Returns the SHA-256 of a certificate.
///
/// # Errors
/// `Invalid` if the text is not a certificate.
pub fn fingerprint(pem: &str) -> Result<[u8; 32], NetError> {
    Ok(pinned::sha256(&certificate(pem)?))
}

/// Returns the start of a client's TLS settings: TLS 1.3 alone.
fn client_tls()
-> Result<rustls::ConfigBuilder<rustls::ClientConfig, rustls::WantsVerifier>, NetError> {
    rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])
        .map_err(|e| tls_error(CONNECTING, e))
}

/// Returns the identity in the first certificate of a verified chain.
///
/// # Errors
/// The problem with the certificate.
pub fn identity_in_chain(chain: Option<&[CertificateDer<'_>]>) -> Result<PeerIdentity, String> {
    let first = chain.and_then(<[_]>::first);
    PeerIdentity::from_certificate(first.ok_or("it shows no certificate")?)
}

/// Returns the identity of the peer of a QUIC connection.
///
/// # Errors
/// The problem with its certificate.
pub(crate) fn connection_peer(connection: &quinn::Connection) -> Result<PeerIdentity, String> {
    identity_in_chain(peer_chain(connection).as_deref())
}

/// Returns the [hash](chain_hash) of the certificates of the peer of a QUIC connection.
pub(crate) fn peer_hash(connection: &quinn::Connection) -> u64 {
    chain_hash(peer_chain(connection).as_deref())
}

/// Returns a hash of `chain`. It tells apart processes that have got the same name with one token.
pub(crate) fn chain_hash(chain: Option<&[CertificateDer<'_>]>) -> u64 {
    let mut hasher = DefaultHasher::new();
    for certificate in chain.unwrap_or_default() {
        hasher.write(certificate);
    }
    hasher.finish()
}

fn peer_chain(connection: &quinn::Connection) -> Option<Vec<CertificateDer<'static>>> {
    // quinn returns the chain of rustls as `Any`.
    let chain = connection.peer_identity()?.downcast().ok()?;
    Some(*chain)
}

/// Returns the error for the failed step `doing`.
pub(crate) fn tls_error(doing: &'static str, why: impl fmt::Display) -> NetError {
    NetError::Invalid(format!("{doing}: {why}"))
}

/// Returns the authorities that the identity trusts.
fn roots(identity: &TlsIdentity) -> Result<RootCertStore, NetError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(&identity.ca_pem)? {
        roots
            .add(authority)
            .map_err(|e| tls_error("read the cluster authority's certificate", e))?;
    }
    Ok(roots)
}

/// Returns the first certificate in a text.
fn certificate(pem: &str) -> Result<CertificateDer<'static>, NetError> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| tls_error("read a certificate", e))
}

/// Returns all certificates in a text.
fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, NetError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    all.map_err(|e| tls_error("read certificates", e))
}

/// Returns the certificates and the private key of the identity.
fn chain_and_key(
    identity: &TlsIdentity,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), NetError> {
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())
        .map_err(|e| tls_error("read a private key", e))?;
    Ok((certificates(&identity.cert_pem)?, key))
}

/// Returns the sections from `-----BEGIN …` to `-----END …` of a text, in order.
pub(crate) fn pem_sections(text: &str) -> Vec<String> {
    let mut sections = Vec::new();
    let mut open: Option<String> = None;
    for line in text.lines() {
        if line.starts_with("-----BEGIN ") {
            open = Some(String::new());
        }
        if let Some(section) = &mut open {
            section.push_str(line);
            section.push('\n');
        }
        if line.starts_with("-----END ") {
            sections.extend(open.take());
        }
    }
    sections
}

#[cfg(test)]
mod tests {
    use millpond_proto::ClusterId;

    use super::*;
    use crate::ca::ClusterCa;

    #[test]
    fn a_role_has_one_spelling() {
        for role in [
            PeerRole::Node(NodeId(7)),
            PeerRole::Client,
            PeerRole::Coordinator,
            PeerRole::GroupMember,
        ] {
            assert_eq!(PeerRole::from_name(&role.to_string()), Some(role));
        }
        for name in ["node-", "node-07", "node-+7", "7", "Client", ""] {
            assert_eq!(PeerRole::from_name(name), None, "{name}");
        }
    }

    #[test]
    fn a_saved_identity_is_complete_and_readable_by_its_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        assert!(TlsIdentity::load(dir.path()).unwrap().is_none());
        let ca = ClusterCa::create(&ClusterId([1; 16])).unwrap();
        let identity = ca.issue(PeerRole::Node(NodeId(3))).unwrap();
        identity.save(dir.path()).unwrap();
        let back = TlsIdentity::load(dir.path()).unwrap().unwrap();
        assert_eq!(back.role().unwrap(), PeerRole::Node(NodeId(3)));
        client_config(&back).unwrap();
        server_config(&back).unwrap();
        assert!(back.expires_at().unwrap() > SystemTime::now());

        use std::os::unix::fs::PermissionsExt;
        let file = dir.path().join(TlsIdentity::FILE);
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(!format!("{back:?}").contains("PRIVATE"));

        std::fs::write(&file, "-----BEGIN X-----\n").unwrap();
        let error = TlsIdentity::load(dir.path()).unwrap_err();
        assert!(error.to_string().contains("identity.pem"), "{error}");
    }

    #[test]
    fn a_key_that_does_not_fit_its_certificate_is_refused() {
        let ca = ClusterCa::create(&ClusterId([1; 16])).unwrap();
        let mut identity = ca.issue(PeerRole::Client).unwrap();
        identity.key_pem = ca.issue(PeerRole::Client).unwrap().key_pem;
        assert!(client_config(&identity).is_err());
    }
}
