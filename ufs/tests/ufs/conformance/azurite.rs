//! Microsoft's emulator of Azure's blob service, as a process of its own.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use object_store::ClientOptions;
use object_store::azure::{AzureAccessKey, AzureAuthorizer, AzureCredential};
use object_store::client::{HttpConnector, HttpRequest, HttpRequestBody, ReqwestConnector};

/// A running emulator without data. It is killed when it is dropped.
pub(crate) struct Azurite {
    child: Child,
    url: String,
}

impl Azurite {
    /// The account of every emulator, and its key
    /// (<https://learn.microsoft.com/azure/storage/common/storage-use-azurite>).
    pub(crate) const ACCOUNT: &'static str = "devstoreaccount1";
    pub(crate) const KEY: &'static str =
        "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

    /// Starts the emulator. Returns `None`, and prints a line that says so, if it is not installed.
    pub(crate) fn start() -> Option<Self> {
        let started = Command::new("azurite-blob")
            .args(["--blobPort", "0", "--inMemoryPersistence", "--silent"])
            .arg("--disableTelemetry")
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let Ok(mut child) = started else {
            millpond_s3_fixture::skip("there is no azurite-blob; .ci/azurite installs it");
            return None;
        };
        let output = BufReader::new(child.stdout.take().unwrap());
        let url = output.lines().find_map(|line| {
            let line = line.unwrap();
            let (_, url) = line.split_once("listens on ")?;
            Some(url.trim().to_owned())
        });
        Some(Self {
            child,
            url: url.unwrap(),
        })
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("{}/{}", self.url, Self::ACCOUNT)
    }

    pub(crate) async fn create_container(&self, name: &str) {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = reqwest::Method::PUT;
        let uri = format!("{}/{name}?restype=container", self.endpoint());
        *request.uri_mut() = uri.parse().unwrap();
        let headers = request.headers_mut();
        headers.insert("content-length", reqwest::header::HeaderValue::from(0));
        let key = AzureCredential::AccessKey(AzureAccessKey::try_new(Self::KEY).unwrap());
        AzureAuthorizer::new(&key, Self::ACCOUNT)
            .try_authorize(&mut request)
            .unwrap();
        let options = ClientOptions::new().with_allow_http(true);
        let client = ReqwestConnector::default().connect(&options).unwrap();
        let made = client.execute(request).await.unwrap();
        assert!(made.status().is_success(), "{:?}", made.status());
    }
}

impl Drop for Azurite {
    fn drop(&mut self) {
        // The process may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
