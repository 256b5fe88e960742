//! The certificate authorities that clients of a mount trust.

mod self_signed;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use object_store::client::{HttpClient, HttpConnector as _, ReqwestConnector};
use object_store::{ClientConfigKey, ClientOptions};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use self::self_signed::is_refused_server;
use super::resolver::SharedResolver;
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
    /// Set if one of them is a server's own, which these clients would refuse.
    self_signed: Option<rustls::ClientConfig>,
}

impl TrustedRoots {
    /// Reads the file in `named`, which is a setting and its path, or else the one in
    /// `SSL_CERT_FILE`.
    ///
    /// # Errors
    /// Fails when the file cannot be read or holds no certificate.
    // `SSL_CERT_DIR`, alone or beside that file, is left to the TLS library, which reads both from
    // the variables of the process. But it refuses self-signed certificates of servers.
    pub(crate) fn from_options(
        options: &OptionSet<'_>,
        environment: &Environment,
        named: Option<(&str, &str)>,
    ) -> Result<Self, UfsError> {
        let by_variable = || Some(("SSL_CERT_FILE", environment.get("SSL_CERT_FILE")?));
        let Some((setting, path)) = named.or_else(by_variable) else {
            return Ok(Self::default());
        };
        let mut pem = millpond_proto::text::read(Path::new(path))
            .map_err(|error| format!("cannot be read: {error}"));
        if let Some(dirs) = environment.get("SSL_CERT_DIR").filter(|_| named.is_none()) {
            let is_refused = |pem: &str| certificates_in(pem).iter().any(is_refused_server);
            match &mut pem {
                Ok(pem) if is_refused(pem) => append_directories(pem, dirs),
                _ => return Ok(Self::default()),
            }
        }
        let given = pem
            .and_then(|pem| GivenRoots::parse(path, &pem))
            .map_err(|why| invalid(options.uri(), format_args!("{setting}: {path} {why}")))?;
        Ok(Self { given: Some(given) })
    }

    /// Makes the clients of credential services trust these authorities.
    pub(crate) fn apply(&self, builder: reqwest::ClientBuilder) -> reqwest::ClientBuilder {
        match &self.given {
            Some(GivenRoots {
                self_signed: Some(tls),
                ..
            }) => builder.tls_backend_preconfigured(tls.clone()),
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

    /// Returns the client of a store for `options`, to which these authorities were applied.
    // That of `object_store` takes no verifier. So ours has to repeat the settings of
    // `network::client_options`.
    pub(crate) fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let allows_http = allows_http.as_deref() == Some("true");
        if self
            .given
            .as_ref()
            .is_none_or(|it| it.self_signed.is_none())
        {
            let connector = ReqwestConnector::default();
            let options = &options
                .clone()
                .with_dns_resolver(Arc::new(SharedResolver::default()));
            return match connector.connect(options) {
                // The system may have no authorities, and plain HTTP needs none.
                Err(_) if allows_http => {
                    connector.connect(&options.clone().with_no_system_certificates(true))
                }
                client => client,
            };
        }
        let time = |key| humantime::parse_duration(&options.get_config_value(&key)?).ok();
        let agent = options.get_config_value(&ClientConfigKey::UserAgent);
        let mut builder = (self.apply(reqwest::Client::builder()))
            .http1_only()
            .dns_resolver(SharedResolver::default())
            .https_only(!allows_http)
            .user_agent(agent.unwrap_or_default())
            .default_headers(options.get_default_headers().cloned().unwrap_or_default())
            .pool_idle_timeout(time(ClientConfigKey::PoolIdleTimeout))
            .no_gzip()
            .no_brotli()
            .no_zstd()
            .no_deflate();
        if let Some(limit) = time(ClientConfigKey::ConnectTimeout) {
            builder = builder.connect_timeout(limit);
        }
        if let Some(limit) = time(ClientConfigKey::ReadTimeout) {
            builder = builder.read_timeout(limit);
        }
        let client = builder
            .build()
            .map_err(|error| object_store::Error::Generic {
                store: "HTTP client",
                source: error.into(),
            })?;
        Ok(HttpClient::new(client))
    }
}

impl GivenRoots {
    /// Parses `pem`, the text of the file at `path`.
    fn parse(path: &str, pem: &str) -> Result<Self, String> {
        let broken = |why: &dyn fmt::Display| format!("is no file of PEM certificates: {why}");
        let plain = reqwest::Certificate::from_pem_bundle(pem.as_bytes())
            .map_err(|error| broken(&error))?;
        let of_store = object_store::Certificate::from_pem_bundle(pem.as_bytes())
            .map_err(|error| broken(&error))?;
        if plain.is_empty() {
            return Err(broken(&"it holds none"));
        }
        Ok(Self {
            self_signed: self_signed::tls_config(&certificates_in(pem)),
            path: path.to_owned(),
            plain,
            of_store,
        })
    }
}

fn certificates_in(pem: &str) -> Vec<CertificateDer<'static>> {
    let all = CertificateDer::pem_slice_iter(pem.as_bytes());
    all.flatten().collect()
}

/// Appends the files with certificates in `dirs`, which is a list as in `PATH`.
fn append_directories(pem: &mut String, dirs: &str) {
    let entries = std::env::split_paths(dirs).flat_map(std::fs::read_dir);
    let texts = entries
        .flatten()
        .flatten()
        .flat_map(|entry| std::fs::read_to_string(entry.path()));
    // Such a directory has each certificate under two names.
    let texts: BTreeSet<_> = texts.filter(|it| !certificates_in(it).is_empty()).collect();
    for text in texts {
        pem.push('\n');
        pem.push_str(&text);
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

    use object_store::client::{HttpRequest, HttpRequestBody};
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::pki_types::PrivateKeyDer;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::object::credentials::TokenClient;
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
        let of = |name: &str, is_ca| {
            let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
            params.is_ca = is_ca;
            params
        };
        let authority = IsCa::Ca(BasicConstraints::Unconstrained);
        check_trust(of("localhost", IsCa::NoCa), true).await;
        check_trust(of("localhost", authority), true).await;
        check_trust(of("other", authority), false).await;
        let mut expired = of("localhost", authority);
        expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
        check_trust(expired, false).await;
        for name in ["localhost", "other"] {
            let mut plain = of(name, authority);
            plain.subject_alt_names.clear();
            plain.distinguished_name.push(DnType::CommonName, name);
            check_trust(plain, name == "localhost").await;
        }
    }

    /// Serves with a self-signed certificate, and checks that it counts only if it is named and `is_valid`.
    async fn check_trust(params: CertificateParams, is_valid: bool) {
        let key = KeyPair::generate().expect("a key");
        let cert = params.self_signed(&key).expect("a certificate");
        let private = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions of TLS")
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
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = ("SSL_CERT_DIR", dir.path().to_str().expect("UTF-8"));
        let beside_dir = trust(&[("SSL_CERT_FILE", path), dir]).expect("certificates");
        // The TLS library reads other certificates from the variables of the process.
        let is_kept = is_valid && is_refused_server(cert.der());
        for (trust, is_trusted) in [
            (given, is_valid),
            (beside_dir, is_kept),
            (TrustedRoots::default(), false),
        ] {
            let answer = TokenClient::new(trust.clone())
                .text(http::Request::get(&url), "")
                .await;
            assert_eq!(answer.is_ok(), is_trusted, "{answer:?}");
            let settings = trust.apply_to_store(ClientOptions::new());
            let client = trust.connect(&settings).expect("a client");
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
