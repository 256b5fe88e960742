//! Accepts a server whose own certificate the user has named, although it is marked as that of an
//! authority, or has its host only as the common name. `openssl req -x509` makes such certificates,
//! and rustls refuses them for servers.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// Returns the settings that trust `certificates`; `None` if the usual ones do that, because none
/// of them is a server's that rustls would refuse.
pub(super) fn tls_config(certificates: &[CertificateDer<'static>]) -> Option<ClientConfig> {
    let servers = certificates.iter().filter(|it| is_refused_server(it));
    let servers: Vec<_> = servers.cloned().collect();
    servers.first()?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let others = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let verifier = NamedServers {
        servers,
        others: others.build().ok()?,
    };
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().ok()?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Some(builder.with_no_client_auth())
}

pub(super) fn is_refused_server(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return false;
    };
    let is_host = |name: &GeneralName<'_>| {
        matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_))
    };
    let names = parsed.subject_alternative_name().ok().flatten();
    let has_host = names.is_some_and(|it| it.value.general_names.iter().any(is_host));
    (parsed.is_ca() && has_host) || common_name_as_host(&parsed).is_some()
}

/// Returns the common name of a certificate without alternative names, if it looks like a host.
/// The common names of public authorities have capital letters, and so do not count.
fn common_name_as_host<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let has_no_other = matches!(certificate.subject_alternative_name(), Ok(None));
    let name = certificate
        .subject()
        .iter_common_name()
        .next()?
        .as_str()
        .ok()?;
    let is_host = ServerName::try_from(name).is_ok() && name == name.to_lowercase();
    (has_no_other && is_host).then_some(name)
}

#[derive(Debug)]
struct NamedServers {
    servers: Vec<CertificateDer<'static>>,
    others: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for NamedServers {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.servers.iter().any(|it| it[..] == certificate[..]) {
            return (self.others).verify_server_cert(certificate, issuers, name, ocsp, now);
        }
        let parsed = X509Certificate::from_der(certificate);
        let (_, parsed) = parsed.map_err(|_| CertificateError::BadEncoding)?;
        let now = now.as_secs().cast_signed();
        if now < parsed.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > parsed.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        if common_name_as_host(&parsed) != Some(&name.to_str()) {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        (self.others).verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        (self.others).verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.others.supported_verify_schemes()
    }
}
