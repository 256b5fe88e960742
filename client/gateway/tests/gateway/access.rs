//! Access keys, and the addresses at which a gateway listens.

use std::net::SocketAddr;
use std::sync::Arc;

use millpond_gateway::{AccessKeys, CertificateFiles, GatewayOptions, GatewayServer};
use millpond_s3_fixture::S3Client;
use millpond_test_cluster::usual_timeouts;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::cluster::{Cluster, options_of_gateway};

#[tokio::test]
async fn only_requests_with_an_accepted_key_are_served() {
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "k", "content");
    let addr = cluster.gateway.addr();
    for (access, secret, status, code) in [
        ("READER", "secret", 200, ""),
        ("OTHER", "other", 200, ""),
        ("READER", "wrong", 403, "SignatureDoesNotMatch"),
        ("NOBODY", "secret", 403, "InvalidAccessKeyId"),
    ] {
        let client = S3Client::new(addr, access, secret);
        let reply = client.request("GET", "/lake/k", "", &[], b"").await;
        assert_eq!(reply.status, status, "{access} {secret}");
        assert!(reply.text().contains(code), "{}", reply.text());
    }
    let unsigned = cluster.client().send("GET", "/lake/k", "", &[], b"").await;
    assert_eq!(
        (unsigned.status, unsigned.elements("Code")),
        (403, vec!["AccessDenied"])
    );
    cluster.end().await;
}

#[tokio::test]
async fn a_key_is_not_called_unknown_while_no_coordinator_answers() {
    let _usual = usual_timeouts();
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "k", "content");
    let coordinator = cluster.servers.process("coordinator-0");
    let stranger = S3Client::new(cluster.gateway.addr(), "NOBODY", "secret");
    coordinator.freeze().unwrap();
    let reply = stranger.request("GET", "/lake/k", "", &[], b"").await;
    assert_eq!(reply.status, 503, "{}", reply.text());
    assert_eq!(cluster.get("/lake/k", "", &[]).await.status, 200);
    coordinator.resume().unwrap();
    cluster.end().await;
}

#[tokio::test]
async fn without_keys_a_gateway_serves_all_programs_of_this_host() {
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "k", "content");
    let open = GatewayOptions {
        keys: None,
        ..options_of_gateway(cluster.servers.dir())
    };
    let gateway = GatewayServer::start(
        cluster.fs.clone(),
        open.clone(),
        millpond_process::shared_registry(),
    )
    .await
    .unwrap();
    let client = S3Client::new(gateway.addr(), "ANY", "key");
    assert_eq!(
        client.send("GET", "/lake/k", "", &[], b"").await.text(),
        "content"
    );
    let signed = client.request("GET", "/lake/k", "", &[], b"").await;
    assert_eq!(signed.text(), "content");
    gateway.shutdown().await;

    // Checked before the address is used, which is one for documentation.
    let listen = SocketAddr::from(([192, 0, 2, 1], 9000));
    let keys = || Some(AccessKeys::parse("A:1").unwrap());
    for keys in [None, keys()] {
        let options = GatewayOptions {
            listen,
            keys,
            ..open.clone()
        };
        let error = options.check().unwrap_err().to_string();
        assert!(error.contains("--insecure-plaintext"), "{error}");
    }
    cluster.end().await;
}

#[tokio::test]
async fn requests_in_progress_end_before_the_gateway() {
    const SIZE: usize = 32 << 20;
    let cluster = Cluster::start().await;
    cluster.store.put_generated("lake", "k", SIZE as u64, 1);
    let open = GatewayOptions {
        keys: None,
        ..options_of_gateway(cluster.servers.dir())
    };
    let gateway = GatewayServer::start(
        cluster.fs.clone(),
        open,
        millpond_process::shared_registry(),
    )
    .await
    .unwrap();
    let addr = gateway.addr();
    let mut reading = TcpStream::connect(addr).await.unwrap();
    let idle = TcpStream::connect(addr).await.unwrap();
    let request = "GET /lake/k HTTP/1.1\r\nhost: localhost\r\n\r\n";
    reading.write_all(request.as_bytes()).await.unwrap();
    let mut received = vec![0; 1];
    reading.read_exact(&mut received).await.unwrap();
    let rest = async {
        reading.read_to_end(&mut received).await.unwrap();
        received.len()
    };
    let (received, ()) = tokio::join!(rest, gateway.shutdown());
    assert!(received > SIZE, "{received} bytes arrived");
    drop(idle);
    assert!(TcpStream::connect(addr).await.is_err());
    cluster.end().await;
}

#[tokio::test]
async fn a_gateway_with_a_certificate_speaks_https() {
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "k", "content");
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let files = CertificateFiles {
        certificate: cluster.servers.dir().join("gateway.pem"),
        key: cluster.servers.dir().join("gateway.key"),
    };
    let options = GatewayOptions {
        keys: None,
        certificate: Some(files.clone()),
        ..options_of_gateway(cluster.servers.dir())
    };
    let missing = options.check().unwrap_err().to_string();
    assert!(missing.contains("gateway.pem"), "{missing}");
    std::fs::write(&files.certificate, made.cert.pem()).unwrap();
    std::fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
    let gateway = GatewayServer::start(
        cluster.fs.clone(),
        options,
        millpond_process::shared_registry(),
    )
    .await
    .unwrap();

    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from(made.cert.der().to_vec()))
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect(gateway.addr()).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect(name, stream).await.unwrap();
    let request = "GET /lake/k HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    assert!(reply.ends_with("content"), "{reply}");
    gateway.shutdown().await;
    cluster.end().await;
}
