//! The cluster's certificate authority. A coordinator creates it once, and it signs the keys of all processes that
//! join.

use std::path::Path;
use std::time::Duration;

use millpond_proto::ClusterId;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ED25519, SanType,
};
use rustls::pki_types::PrivatePkcs8KeyDer;
use time::OffsetDateTime;

use crate::tls::{
    CLOCK_SKEW, KeyRequest, PeerIdentity, PeerRole, TlsIdentity, pem_sections, tls_error,
};
use crate::{NetError, file};

/// Lifetime of the authority's own certificate: ten years.
const CA_LIFETIME: Duration = Duration::from_secs(3650 * 24 * 3600);

/// The step that errors of creating an authority name.
const DOING: &str = "create the cluster authority";

/// An authority that signs certificates for the processes of one cluster.
pub struct ClusterCa {
    cert_pem: String,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl ClusterCa {
    /// Name of the authority's file in a data directory.
    pub const FILE: &'static str = "ca.pem";

    /// Creates a new authority for `cluster`.
    ///
    /// # Errors
    /// Fails when the system gives no random numbers.
    pub fn create(cluster: &ClusterId) -> Result<Self, NetError> {
        let key = KeyPair::generate().map_err(|e| tls_error(DOING, e))?;
        Self::with_key(&format!("millpond cluster {cluster}"), key)
    }

    /// Derives an authority from the seed of its Ed25519 key (RFC 8032). Authorities with the same `name` and `seed`
    /// trust the same certificates.
    ///
    /// # Errors
    /// An error of the library; none is known to occur.
    pub fn from_seed(name: &str, seed: &[u8; 32]) -> Result<Self, NetError> {
        // The fixed head of a PKCS #8 document for such a key (RFC 8410, 7).
        let mut der = vec![
            0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22,
            0x04, 0x20,
        ];
        der.extend_from_slice(seed);
        let der = PrivatePkcs8KeyDer::from(der);
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519);
        Self::with_key(name, key.map_err(|e| tls_error(DOING, e))?)
    }

    /// Returns an authority with this key, whose certificate it signs itself.
    fn with_key(name: &str, key: KeyPair) -> Result<Self, NetError> {
        let params = authority_params(name);
        let key_pem = key.serialize_pem();
        let certified =
            CertifiedIssuer::self_signed(params, key).map_err(|e| tls_error(DOING, e))?;
        Self::from_pem(certified.pem(), key_pem)
    }

    /// Signs a certificate for `next`, the authority that will replace this one. Processes that trust only this
    /// authority accept certificates of `next` if they are shown together with it ("new with old", RFC 4210, 4.4).
    ///
    /// # Errors
    /// An error of the library; none is known to occur.
    pub fn cross_sign(&self, name: &str, next: &Self) -> Result<String, NetError> {
        const DOING: &str = "vouch for the next authority";
        let key = KeyPair::from_pem(&next.key_pem).map_err(|e| tls_error(DOING, e))?;
        let cert = authority_params(name).signed_by(&key, &self.issuer);
        Ok(cert.map_err(|e| tls_error(DOING, e))?.pem())
    }

    /// Returns the authority with this certificate and key.
    ///
    /// # Errors
    /// `Invalid` if the texts are not the PEM of a certificate and its key.
    pub fn from_pem(cert_pem: String, key_pem: String) -> Result<Self, NetError> {
        const DOING: &str = "read the cluster authority";
        let key = KeyPair::from_pem(&key_pem).map_err(|e| tls_error(DOING, e))?;
        let issuer = Issuer::from_ca_cert_pem(&cert_pem, key).map_err(|e| tls_error(DOING, e))?;
        Ok(Self {
            cert_pem,
            key_pem,
            issuer,
        })
    }

    /// Reads the authority from its file in `dir`; `None` if there is no file.
    ///
    /// # Errors
    /// Fails when the file cannot be read, or `Invalid` when it is damaged.
    pub fn load(dir: &Path) -> Result<Option<Self>, NetError> {
        let path = dir.join(Self::FILE);
        let Some(text) = file::read(&path)? else {
            return Ok(None);
        };
        let mut sections = pem_sections(&text).into_iter();
        match (sections.next(), sections.next()) {
            (Some(key), Some(cert)) => Self::from_pem(cert, key)
                .map(Some)
                .map_err(|e| NetError::damaged(&path, e)),
            _ => Err(NetError::damaged(
                &path,
                "it does not hold a key and a certificate",
            )),
        }
    }

    /// Writes the authority to its file in `dir`, readable by the owner alone.
    ///
    /// # Errors
    /// Fails when the file cannot be written.
    pub fn save(&self, dir: &Path) -> Result<(), NetError> {
        let text = format!(
            "{}\n{}\n",
            self.key_pem.trim_end(),
            self.cert_pem.trim_end()
        );
        file::write(&dir.join(Self::FILE), text.as_bytes())
    }

    /// Returns the authority's certificate, which every member of the cluster trusts.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Returns the authority's private key, which the coordinators keep in their state.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Signs a certificate for the key in a certificate request, with the names and limits of `owner`. Names in the
    /// request are ignored. The certificate is valid for `lifetime` after `owner.since`. With a client's certificate,
    /// nobody can act as a server.
    ///
    /// # Errors
    /// `Invalid` if the text is not a certificate request, or its signature is wrong.
    pub fn sign_csr(
        &self,
        csr_pem: &str,
        owner: &PeerIdentity,
        lifetime: Duration,
    ) -> Result<String, NetError> {
        const DOING: &str = "sign a certificate request";
        let mut csr =
            CertificateSigningRequestParams::from_pem(csr_pem).map_err(|e| tls_error(DOING, e))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, owner.name.as_str());
        let role = owner.role.to_string().try_into();
        // Others connect to a process by its role, not by its address, so that addresses may change.
        params.subject_alt_names = vec![SanType::DnsName(role.map_err(|e| tls_error(DOING, e))?)];
        for uri in owner.uris() {
            let uri = uri.try_into().map_err(|e| tls_error(DOING, e))?;
            params.subject_alt_names.push(SanType::URI(uri));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        // The key of a client cannot be used to pose as a node.
        if owner.role != PeerRole::Client {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.use_authority_key_identifier_extension = true;
        let signed = i64::try_from(owner.since).ok();
        let signed = signed.and_then(|at| OffsetDateTime::from_unix_timestamp(at).ok());
        let signed = signed.ok_or_else(|| tls_error(DOING, "the time makes no sense"))?;
        (params.not_before, params.not_after) = (signed - CLOCK_SKEW, signed + lifetime);
        csr.params = params;
        let cert = csr
            .signed_by(&self.issuer)
            .map_err(|e| tls_error(DOING, e))?;
        Ok(cert.pem())
    }

    /// Creates a key and a certificate of `role` that is valid as long as the authority. For processes that hold the
    /// authority themselves and never write the key to disk.
    ///
    /// # Errors
    /// Fails when the system gives no random numbers.
    pub fn issue(&self, role: PeerRole) -> Result<TlsIdentity, NetError> {
        let request = KeyRequest::generate()?;
        let owner = PeerIdentity::new(role);
        let cert_pem = self.sign_csr(&request.csr_pem, &owner, CA_LIFETIME)?;
        Ok(request.certified(self.cert_pem.clone(), cert_pem))
    }
}

millpond_proto::debug_fields!(ClusterCa {});

/// Returns the content of the certificate of an authority that is created now.
fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    // The authority can certify processes, but no further authorities.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = (now - CLOCK_SKEW, now + CA_LIFETIME);
    params
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use millpond_proto::NodeId;
    use millpond_proto::mount::MountPath;

    use super::*;

    #[test]
    fn a_certificate_has_the_names_that_the_authority_chooses() {
        let ca = ClusterCa::create(&ClusterId([1; 16])).unwrap();
        let key = KeyPair::generate().unwrap();
        let asked = CertificateParams::new(vec!["coordinator".to_owned()]).unwrap();
        let csr = asked.serialize_request(&key).unwrap().pem().unwrap();
        let mounts = ["/", "/a b/ü%"].map(|path| MountPath::parse(path).unwrap());
        let holder = PeerIdentity {
            name: "node-9 of old".into(),
            mounts: Some(mounts.into()),
            nodes_only: true,
            ..PeerIdentity::new(PeerRole::Node(NodeId(9)))
        };
        let hour = Duration::from_secs(3600);
        let cert = ca.sign_csr(&csr, &holder, hour).unwrap();
        let identity = TlsIdentity::new(ca.cert_pem().into(), cert, key.serialize_pem());
        assert_eq!(identity.holder().unwrap(), holder);
        let signed = SystemTime::UNIX_EPOCH + Duration::from_secs(holder.since);
        assert_eq!(identity.expires_at().unwrap(), signed + hour);
        assert_eq!(identity.renew_at().unwrap(), signed + hour / 2);
    }

    #[test]
    fn a_saved_authority_is_loaded_again() {
        let dir = tempfile::tempdir().unwrap();
        assert!(ClusterCa::load(dir.path()).unwrap().is_none());
        let ca = ClusterCa::create(&ClusterId([1; 16])).unwrap();
        ca.save(dir.path()).unwrap();
        let back = ClusterCa::load(dir.path()).unwrap().unwrap();
        assert_eq!(back.cert_pem().trim(), ca.cert_pem().trim());
        back.issue(PeerRole::Client).unwrap();
    }

    #[test]
    fn a_malformed_certificate_request_is_refused() {
        let ca = ClusterCa::create(&ClusterId([1; 16])).unwrap();
        let client = PeerIdentity::new(PeerRole::Client);
        assert!(ca.sign_csr("nonsense", &client, CA_LIFETIME).is_err());
    }
}
