//! The certificate of a gateway.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use millpond_process::UsageError;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use crate::server::file_watch::{FileWatch, INTERVAL};

/// The files of a certificate and its key, in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, followed by those of its issuers.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl CertificateFiles {
    /// Reads the files, and returns the settings of a server that shows this certificate. Blocks.
    fn load(&self) -> Result<Arc<ServerConfig>, UsageError> {
        let certificates = CertificateDer::pem_file_iter(&self.certificate)
            .and_then(|found| found.collect::<Result<Vec<_>, _>>())
            .map_err(|error| unusable(&self.certificate, error))?;
        if certificates.is_empty() {
            return Err(unusable(&self.certificate, "it has no certificate in PEM"));
        }
        let key =
            PrivateKeyDer::from_pem_file(&self.key).map_err(|error| unusable(&self.key, error))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|versions| {
                let open = versions.with_no_client_auth();
                open.with_single_cert(certificates, key)
            })
            .map_err(|error| unusable(&self.certificate, error))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

fn unusable(file: &Path, why: impl fmt::Display) -> UsageError {
    UsageError(format!("cannot use {}: {why}", file.display()))
}

/// The certificate that a server shows at present. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct ServerCertificate {
    files: CertificateFiles,
    config: Arc<ArcSwap<ServerConfig>>,
}

impl ServerCertificate {
    /// Reads the certificate in `files`. Blocks.
    pub(crate) fn read(files: &CertificateFiles) -> Result<Self, UsageError> {
        let config = files.load()?;
        Ok(Self {
            files: files.clone(),
            config: Arc::new(ArcSwap::new(config)),
        })
    }

    /// Returns the acceptor for a new connection.
    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.config.load_full())
    }

    /// Follows changes of the files, so that a renewed certificate is shown without a restart. Never returns.
    pub(crate) async fn follow_files(&self) {
        let CertificateFiles { certificate, key } = &self.files;
        let mut watch = FileWatch::new([certificate.clone(), key.clone()], INTERVAL);
        loop {
            watch.changed().await;
            let files = self.files.clone();
            match tokio::task::spawn_blocking(move || files.load()).await {
                Ok(Ok(config)) => self.config.store(config),
                Ok(Err(error)) => tracing::warn!(%error, "the certificate stays as it is"),
                // The runtime is shutting down.
                Err(_) => {}
            }
        }
    }
}
