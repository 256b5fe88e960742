//! The certificate authorities that clients of a mount trust.

use std::fmt;
use std::path::Path;

use object_store::ClientOptions;

use crate::environment::Environment;
use crate::error::UfsError;
use crate::options::{OptionSet, invalid};

/// The authorities of the system, or those of a file in their place.
#[derive(Clone, Default)]
pub(crate) struct TrustedRoots {
    given: Option<GivenRoots>,
}

/// The certificates of a file, in the types of both HTTP clients.
#[derive(Clone)]
struct GivenRoots {
    path: String,
    plain: Vec<reqwest::Certificate>,
    of_store: Vec<object_store::Certificate>,
}

impl TrustedRoots {
    /// Reads the file in `named`, which is a setting and its path, or else the one in
    /// `SSL_CERT_FILE`.
    ///
    /// # Errors
    /// Fails when the file cannot be read or holds no certificate.
    // `SSL_CERT_DIR`, alone or beside that file, is left to the TLS library, which reads both from
    // the variables of the process.
    pub(crate) fn from_options(
        options: &OptionSet<'_>,
        environment: &Environment,
        named: Option<(&str, &str)>,
    ) -> Result<Self, UfsError> {
        let by_variable = || {
            let file = environment.get("SSL_CERT_FILE")?;
            environment
                .get("SSL_CERT_DIR")
                .is_none()
                .then_some(("SSL_CERT_FILE", file))
        };
        let Some((setting, path)) = named.or_else(by_variable) else {
            return Ok(Self::default());
        };
        let given = GivenRoots::read(path)
            .map_err(|why| invalid(options.uri(), format_args!("{setting}: {path} {why}")))?;
        Ok(Self { given: Some(given) })
    }

    /// Makes the clients of credential services trust these authorities.
    pub(crate) fn apply(&self, builder: reqwest::ClientBuilder) -> reqwest::ClientBuilder {
        match &self.given {
            Some(given) => builder.tls_certs_only(given.plain.clone()),
            None => builder,
        }
    }

    /// Makes the clients of stores trust these authorities.
    pub(crate) fn apply_to_store(&self, options: ClientOptions) -> ClientOptions {
        let Some(given) = &self.given else {
            return options;
        };
        let options = options.with_no_system_certificates(true);
        let add = |options: ClientOptions, one: &object_store::Certificate| {
            options.with_root_certificate(one.clone())
        };
        given.of_store.iter().fold(options, add)
    }
}

impl GivenRoots {
    /// Reads a file of PEM certificates.
    fn read(path: &str) -> Result<Self, String> {
        let pem = millpond_proto::text::read(Path::new(path))
            .map_err(|error| format!("cannot be read: {error}"))?;
        let broken = |why: &dyn fmt::Display| format!("is no file of PEM certificates: {why}");
        let plain = reqwest::Certificate::from_pem_bundle(pem.as_bytes())
            .map_err(|error| broken(&error))?;
        let of_store = object_store::Certificate::from_pem_bundle(pem.as_bytes())
            .map_err(|error| broken(&error))?;
        if plain.is_empty() {
            return Err(broken(&"it holds none"));
        }
        Ok(Self {
            path: path.to_owned(),
            plain,
            of_store,
        })
    }
}

impl fmt::Debug for TrustedRoots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.given {
            Some(given) => write!(f, "TrustedRoots({})", given.path),
            None => f.write_str("TrustedRoots(system)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use object_store::client::{
        HttpConnector as _, HttpRequest, HttpRequestBody, ReqwestConnector,
    };
    use rcgen::{CertificateParams, KeyPair};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::pki_types::PrivateKeyDer;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::object::credentials::TokenClient;
    use crate::object::install_crypto;
    use crate::options::tests::text_map;
    use crate::uri::Scheme;

    fn trust(variables: &[(&str, &str)]) -> Result<TrustedRoots, UfsError> {
        let none = BTreeMap::new();
        let options = OptionSet::new("s3://b".into(), Scheme::S3, &none).expect("no options");
        let environment = Environment::new(text_map(variables), None);
        TrustedRoots::from_options(&options, &environment, None)
    }

    #[tokio::test]
    async fn only_the_given_certificates_are_trusted() {
        install_crypto();
        let key = KeyPair::generate().expect("a key");
        let names = vec!["localhost".to_owned()];
        let params = CertificateParams::new(names).expect("a name");
        let cert = params.self_signed(&key).expect("a certificate");
        let private = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
        let config = ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], private)
            .expect("a certificate and its key");
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let serving = TaskTracker::new().spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // A client that does not trust the certificate closes the connection.
                let Ok(mut stream) = acceptor.accept(stream).await else {
                    continue;
                };
                let _ = stream.read(&mut [0; 4096]).await;
                let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok";
                let _ = stream.write_all(answer).await;
                let _ = stream.shutdown().await;
            }
        });

        // As an editor on Windows saves it.
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let pem = format!("\u{feff}{}", cert.pem().replace('\n', "\r\n"));
        std::fs::write(file.path(), pem).expect("written");
        let path = file.path().to_str().expect("UTF-8");
        let url = format!("https://localhost:{port}/");
        let given = trust(&[("SSL_CERT_FILE", path)]).expect("certificates");
        for (trust, is_trusted) in [(given, true), (TrustedRoots::default(), false)] {
            let answer = TokenClient::new(trust.clone())
                .text(http::Request::get(&url), "")
                .await;
            assert_eq!(answer.is_ok(), is_trusted, "{answer:?}");
            let settings = trust.apply_to_store(ClientOptions::new());
            let client = ReqwestConnector::default()
                .connect(&settings)
                .expect("a client");
            let mut asked = HttpRequest::new(HttpRequestBody::empty());
            *asked.uri_mut() = url.parse().expect("a URL");
            assert_eq!(client.execute(asked).await.is_ok(), is_trusted);
        }
        serving.abort();
    }

    #[test]
    fn a_file_without_certificates_is_named() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let path = file.path().to_str().expect("UTF-8");
        let error = trust(&[("SSL_CERT_FILE", path)])
            .expect_err("refused")
            .to_string();
        assert!(
            error.contains(path) && error.contains("SSL_CERT_FILE"),
            "{error}"
        );
    }
}
