//! Services on loopback and a home directory, for tests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tokio_util::task::TaskTracker;

use super::{Found, Identity, Issued, TokenClient};
use crate::environment::Environment;
use crate::object::install_crypto;
use crate::object::trusted_roots::TrustedRoots;
use crate::options::OptionSet;
use crate::options::tests::text_map;
use crate::uri::Scheme;

/// The service. It ends when this is dropped.
pub(crate) struct MockService {
    pub(crate) url: String,
    asked: Arc<Mutex<Vec<String>>>,
    failures: Arc<Mutex<VecDeque<(StatusCode, String)>>>,
    task: AbortHandle,
}

impl MockService {
    /// Starts the service. A request gets the first of `answers` whose text, such as `GET /path`,
    /// is the beginning of its own method and path; others get the status 404.
    pub(crate) async fn start(answers: &[(&'static str, String)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let asked: Arc<Mutex<Vec<String>>> = Arc::default();
        let (log, answers) = (Arc::clone(&asked), answers.to_vec());
        let failures = Arc::new(Mutex::new(VecDeque::<(StatusCode, String)>::new()));
        let next = Arc::clone(&failures);
        let app = axum::Router::new().fallback(move |request: Request| {
            let (log, answers) = (Arc::clone(&log), answers.clone());
            let failure = next.lock().pop_front();
            async move {
                let (parts, body) = request.into_parts();
                let body = axum::body::to_bytes(body, 1 << 20)
                    .await
                    .expect("a small body");
                let line = format!("{} {}", parts.method, parts.uri);
                let headers = parts.headers.iter();
                let headers =
                    headers.map(|(name, value)| format!("{name}: {value:?}\n").replace('"', ""));
                let all = format!(
                    "{line}\n{}{}",
                    headers.collect::<String>(),
                    String::from_utf8_lossy(&body)
                );
                log.lock().push(all);
                if let Some(failure) = failure {
                    return failure;
                }
                match answers.iter().find(|(start, _)| line.starts_with(start)) {
                    Some((_, answer)) => (StatusCode::OK, answer.clone()),
                    None => (StatusCode::NOT_FOUND, String::new()),
                }
            }
        });
        let serving = async move {
            // The result does not matter: the service ends when its task is aborted.
            let _ = axum::serve(listener, app).await;
        };
        let task = TaskTracker::new().spawn(serving).abort_handle();
        Self {
            url,
            asked,
            failures,
            task,
        }
    }

    /// Gives one more of the next requests this answer.
    pub(crate) fn fail_next(&self, status: u16, body: &str) {
        let status = StatusCode::from_u16(status).expect("a status");
        self.failures.lock().push_back((status, body.to_owned()));
    }

    /// Returns all requests so far, each as a text of method, path, headers and body.
    pub(crate) fn asked(&self) -> Vec<String> {
        self.asked.lock().clone()
    }
}

impl Drop for MockService {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Creates a client for such services.
pub(crate) fn client() -> TokenClient {
    install_crypto();
    TokenClient::new(TrustedRoots::default())
}

/// Has the source that was `found` issue credentials, with retries.
pub(crate) async fn issue<I: Identity>(found: Found<I>) -> Issued<I::Key> {
    client()
        .issue(&found.expect("found").expect("signed"))
        .await
}

/// Returns the name of the source that was `found`, or the error.
pub(crate) fn name_of<I>(found: Found<I>) -> String {
    match found {
        Ok(source) => source.expect("signed").name,
        Err(error) => format!("{}: {error}", error.kind()),
    }
}

pub(crate) async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting)
        .await
        .expect("in time");
}

pub(crate) type Pairs<'a> = &'a [(&'a str, &'a str)];

/// A host with a home directory. Services that a test does not name are at a closed port of its
/// own, so that none asks a real one.
pub(crate) struct Machine {
    scheme: Scheme,
    home: tempfile::TempDir,
    closed: tokio::net::TcpSocket,
}

impl Machine {
    pub(crate) fn new(scheme: Scheme) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory");
        let closed = tokio::net::TcpSocket::new_v4().expect("a socket");
        closed
            .bind(([127, 0, 0, 1], 0).into())
            .expect("a free port");
        Self {
            scheme,
            home,
            closed,
        }
    }

    /// Writes a file below the home directory, and returns its path.
    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
        std::fs::write(&path, content).expect("written");
        path.display().to_string()
    }

    pub(crate) fn with<T>(
        &self,
        options: Pairs<'_>,
        variables: Pairs<'_>,
        work: impl FnOnce(&OptionSet<'_>, &Environment) -> T,
    ) -> T {
        let host = self.closed.local_addr().expect("bound").to_string();
        let mut all = text_map(&[("GCE_METADATA_HOST", &host)]);
        for name in [
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            "AWS_ENDPOINT_URL_STS",
            "AWS_ENDPOINT_URL_SSO",
            "AWS_ENDPOINT_URL_SSO_OIDC",
            "AZURE_AUTHORITY_HOST",
            "AZURE_POD_IDENTITY_AUTHORITY_HOST",
        ] {
            all.insert(name.to_owned(), format!("http://{host}"));
        }
        all.extend(text_map(variables));
        let values = text_map(options);
        let options = OptionSet::new("b".into(), self.scheme, &values).expect("known options");
        work(
            &options,
            &Environment::new(all, Some(self.home.path().to_owned())),
        )
    }
}
