//! TLS as libpq has it: the checks that `sslmode` asks for, and certificates of any version.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use tokio_postgres_rustls::MakeRustlsConnect;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509Version};

use crate::database::address::{Tls, Trust};
use crate::failure::{Failure, Result};

/// Most intermediate authorities above a certificate of version 1.
const MAX_INTERMEDIATES: u32 = 4;

/// Reads all files anew, so that a running mount follows their rotation.
pub(super) fn connector(tls: &Tls) -> Result<MakeRustlsConnect> {
    let mut trusted = Vec::new();
    if tls.trusts_host {
        trusted = rustls_native_certs::load_native_certs().certs;
    }
    match (tls.trust, &tls.root_file) {
        (Trust::Issuer, None) => {
            return Err(Failure::invalid("sslmode=verify-ca needs sslrootcert=FILE"));
        }
        (Trust::Nothing, _) | (_, None) => {}
        (_, Some(file)) => trusted.extend(read_certificates("sslrootcert", file)?),
    }
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let verifier = Verifier {
        trust: tls.trust,
        trusted,
        takes_common_name: tls.root_file.is_some(),
        algorithms: provider.signature_verification_algorithms,
    };
    let versions = match tls.needs_tls13 {
        true => &[&rustls::version::TLS13][..],
        false => rustls::DEFAULT_VERSIONS,
    };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(versions)
        .map_err(|error| Failure::invalid(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &tls.client_files {
        None => builder.with_no_client_auth(),
        Some((chain, file)) => {
            let key = PrivateKeyDer::from_pem_file(file).map_err(unusable("sslkey", file))?;
            let key = provider.key_provider.load_private_key(key);
            let key = key.map_err(unusable("sslkey", file))?;
            let key = CertifiedKey::new(read_certificates("sslcert", chain)?, key);
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
    };
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(MakeRustlsConnect::new(config))
}

fn read_certificates(parameter: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_file_iter(file)
        .and_then(Iterator::collect)
        .map_err(unusable(parameter, file))
}

fn unusable<E: std::fmt::Display>(parameter: &str, file: &Path) -> impl FnOnce(E) -> Failure {
    move |error| Failure::invalid(format!("{parameter} {}: {error}", file.display()))
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    trusted: Vec<CertificateDer<'static>>,
    /// False with only public authorities, which name hosts in alternative names.
    takes_common_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = parse(certificate)?;
        // A self-signed certificate that the user has named needs no issuer.
        let is_named = self.trusted.iter().any(|it| it[..] == certificate[..]);
        let needs_issuer = self.trust >= Trust::Issuer && !is_named;
        if needs_issuer && parsed.version() == X509Version::V1 {
            verify_version_1(&parsed, issuers, &self.trusted)?;
        } else if needs_issuer {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(self.trusted.iter().cloned());
            verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(certificate)?,
                &roots,
                issuers,
                now,
                self.algorithms.all,
            )?;
        }
        if self.trust == Trust::IssuerAndName
            && !(self.takes_common_name && has_name_as_text(&parsed, name))
        {
            let parsed = ParsedCertificate::try_from(certificate);
            let parsed = parsed.map_err(|_| CertificateError::NotValidForName)?;
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let parsed = parse(certificate)?;
        let key = &*parsed.public_key().subject_public_key.data;
        let schemes = self.algorithms.mapping.iter();
        let is_signed = schemes
            .filter(|(scheme, _)| *scheme == signature.scheme)
            .flat_map(|(_, algorithms)| algorithms.iter())
            .any(|it| {
                it.verify_signature(key, message, signature.signature())
                    .is_ok()
            });
        match is_signed {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = parse(certificate)?.public_key().raw.to_vec().into();
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    let parsed = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.1)
}

/// Follows the issuers of `certificate` to a trusted one. rustls refuses version 1, which the recipe
/// in the manual of PostgreSQL makes with OpenSSL 3.0.
fn verify_version_1(
    certificate: &X509Certificate<'_>,
    issuers: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Result<(), CertificateError> {
    let issuers: Vec<_> = issuers.iter().flat_map(parse).collect();
    let trusted: Vec<_> = trusted.iter().flat_map(parse).collect();
    let mut subject = certificate;
    for depth in 0..=MAX_INTERMEDIATES {
        if !subject.validity().is_valid() {
            return Err(CertificateError::Expired);
        }
        // An authority of version 1 cannot say that it is one, so only the user can.
        let is_root = |it: &X509Certificate<'_>| {
            may_issue(it, depth)
                || it.version() == X509Version::V1 && it.subject().as_raw() == it.issuer().as_raw()
        };
        if trusted
            .iter()
            .any(|it| has_signed(it, subject) && is_root(it))
        {
            return Ok(());
        }
        let next = issuers
            .iter()
            .find(|it| has_signed(it, subject) && may_issue(it, depth));
        subject = next.ok_or(CertificateError::UnknownIssuer)?;
    }
    Err(CertificateError::UnknownIssuer)
}

fn has_signed(issuer: &X509Certificate<'_>, subject: &X509Certificate<'_>) -> bool {
    let algorithm = &subject.signature_algorithm.algorithm;
    issuer.subject().as_raw() == subject.issuer().as_raw()
        && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(algorithm)
        && subject.verify_signature(Some(issuer.public_key())).is_ok()
}

/// Reports whether `issuer` is an authority for any name, and allows `depth` others below it.
fn may_issue(issuer: &X509Certificate<'_>, depth: u32) -> bool {
    let constraints = issuer.basic_constraints().ok().flatten().map(|it| it.value);
    constraints.is_some_and(|it| it.ca && it.path_len_constraint.is_none_or(|max| depth <= max))
        && issuer
            .key_usage()
            .is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()))
        && issuer.name_constraints().is_ok_and(|it| it.is_none())
}

/// Compares `host` with the DNS names of `certificate`, and with its common name unless it has an
/// alternative name of the host's kind.
fn has_name_as_text(certificate: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let (is_address, host) = (matches!(host, ServerName::IpAddress(_)), host.to_str());
    let is_host = |name: &str| match name.strip_prefix("*.").zip(host.split_once('.')) {
        Some((domain, (_, own))) if !is_address => domain.eq_ignore_ascii_case(own),
        _ => name.eq_ignore_ascii_case(&host),
    };
    let Ok(alternatives) = certificate.subject_alternative_name() else {
        return false;
    };
    let mut has_that_kind = false;
    for name in alternatives.iter().flat_map(|it| &it.value.general_names) {
        match name {
            GeneralName::DNSName(name) if is_host(name) => return true,
            GeneralName::DNSName(_) => has_that_kind |= !is_address,
            GeneralName::IPAddress(_) => has_that_kind |= is_address,
            _ => {}
        }
    }
    let common = certificate.subject().iter_common_name().next();
    !has_that_kind && common.is_some_and(|it| it.as_str().is_ok_and(is_host))
}
