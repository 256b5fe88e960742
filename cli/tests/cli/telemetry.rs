//! Traces and metrics reach an OpenTelemetry collector.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use millpond_process::ready;
use millpond_s3_fixture::S3Client;
use millpond_test_cluster::{free_addrs, ready_line};
use nix::sys::signal::Signal;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use tokio::runtime::Runtime;

use super::support::cluster::Cluster;
use super::support::collector::Collector;
use super::support::mount_fixture::{MountFixture, succeeds, wait_for};
use super::support::process::{Process, isolated_millpond};

/// Mounts the store of `fixture` by `command`, with exports to `url`, and reads its 20 files.
fn mount_and_read(fixture: &MountFixture, command: Command, url: &str) -> Process {
    let flags = ["--otlp-endpoint", url, "--admin", "127.0.0.1:0"].map(str::to_owned);
    let mount = Process(fixture.foreground(command, &fixture.uri(), &flags));
    for n in 0..20 {
        assert_eq!(
            fs::read(fixture.dir().join(format!("d/{n:02}"))).unwrap(),
            [n; 10_000]
        );
    }
    mount
}

/// Returns the names of all spans that came over gRPC.
fn span_names(collector: &Collector) -> Vec<String> {
    let traces = collector.traces.lock();
    let scopes = traces
        .iter()
        .flat_map(|export| &export.resource_spans)
        .flat_map(|one| &one.scope_spans);
    scopes
        .flat_map(|scope| &scope.spans)
        .map(|span| span.name.clone())
        .collect()
}

#[test]
fn a_mount_sends_its_spans_and_last_metrics_over_grpc_when_it_ends() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let (runtime, collector) = (Runtime::new().unwrap(), Collector::default());
    let url = collector.serve_grpc(&runtime);
    let opens = |sampler: &str| {
        let mut command = isolated_millpond();
        command
            .env("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")
            .env("OTEL_TRACES_SAMPLER", sampler);
        command.env("OTEL_RESOURCE_ATTRIBUTES", "rack=r7");
        collector.traces.lock().clear();
        assert!(
            mount_and_read(&fixture, command, &url)
                .end(Signal::SIGTERM)
                .success()
        );
        span_names(&collector)
            .iter()
            .filter(|name| *name == "open")
            .count()
    };
    assert_eq!(opens("always_on"), 20);
    assert!(opens("") < 10 && !span_names(&collector).is_empty());

    let export = collector.metrics.lock().pop().unwrap();
    let resource = format!("{:?}", export.resource_metrics[0].resource);
    assert!(
        resource.contains("\"millpond-mount\"") && resource.contains("\"r7\""),
        "{resource}"
    );
    let metrics = &export.resource_metrics[0].scope_metrics[0].metrics;
    let data = |name: &str| {
        metrics
            .iter()
            .find(|metric| metric.name == name)
            .unwrap()
            .data
            .clone()
            .unwrap()
    };
    let Data::Sum(read) = data("millpond_fuse_read_bytes_total") else {
        panic!("a counter is no sum");
    };
    assert!(read.is_monotonic);
    assert_eq!(read.data_points[0].value, Some(Value::AsDouble(200_000.0)));
    assert!(matches!(data("millpond_fuse_inodes"), Data::Gauge(_)));
    assert!(
        format!(
            "{:?}",
            data("millpond_fuse_request_duration_seconds_bucket")
        )
        .contains("+Inf")
    );
}

#[test]
#[ignore = "long"]
fn a_node_and_a_gateway_export_over_http_while_they_run() {
    let collector = Collector::default();
    let url = collector.serve_http();
    let command = || {
        let mut command = isolated_millpond();
        command
            .env("MILLPOND_OTLP_ENDPOINT", &url)
            .env("OTEL_TRACES_SAMPLER", "always_on");
        command
            .env("OTEL_METRIC_EXPORT_INTERVAL", "500")
            .env("OTEL_BSP_SCHEDULE_DELAY", "100");
        command.env("OTEL_EXPORTER_OTLP_HEADERS", "x-tenant=blue");
        command
    };
    let mut cluster = Cluster::start(1, 10);
    fs::create_dir(cluster.path("store")).unwrap();
    fs::write(cluster.path("store/a"), vec![1; 1 << 20]).unwrap();
    let store = format!("file://{}", cluster.path("store").display());
    succeeds(&cluster.command(&["mounts", "add", "/data", &store]));
    cluster.node_by(
        "node",
        0,
        command(),
        &["--listen", "127.0.0.1:0", "--disk-capacity", "64MiB"],
    );
    succeeds(&cluster.command(&["load", "/data", "--wait"]));
    let mut gateway = command();
    gateway.args([
        "gateway",
        "--listen",
        "127.0.0.1:0",
        "--coordinator",
        &cluster.addrs[0],
        "--state-dir",
    ]);
    gateway
        .arg(cluster.path("gateway"))
        .env("OTEL_SERVICE_NAME", "edge");
    gateway.env("MILLPOND_GATEWAY_KEYS", "READER:planted-secret");
    let mut gateway = Process(gateway.stdout(Stdio::piped()).spawn().unwrap());
    let addr = ready::field(&ready_line(&mut gateway.0), "listen")
        .unwrap()
        .parse()
        .unwrap();
    let read = async {
        S3Client::new(addr, "READER", "planted-secret")
            .request("GET", "/data/a", "", &[], b"")
            .await
    };
    assert_eq!(Runtime::new().unwrap().block_on(read).status, 200);

    let (traces, metrics) = ("POST /v1/traces ", "POST /v1/metrics ");
    for texts in [
        [traces, "millpond-cache-node", "fill"],
        [traces, "millpond-cache-node", "job"],
        [traces, "millpond-cache-node", "request"],
        [traces, "edge", "/data/a"],
        [metrics, "edge", "x-tenant: blue"],
    ] {
        wait_for(&format!("{texts:?}"), || collector.has_post(&texts));
    }
    let served = cluster.metrics("node");
    let samples = served.lines().filter(|line| line.starts_with("millpond_"));
    let names: BTreeSet<_> = samples
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect();
    assert!(names.len() > 20);
    for name in names {
        wait_for(name, || {
            collector.has_post(&[metrics, "millpond-cache-node", name])
        });
    }
    assert!(!collector.has_post(&["planted-secret"]) && !collector.has_post(&["READER"]));
}

#[test]
fn all_processes_of_dev_export() {
    let collector = Collector::default();
    let mut dev = isolated_millpond();
    dev.args([
        "dev",
        "--once",
        "--no-mount",
        "--nodes",
        "2",
        "--dataset-size",
        "1MiB",
        "--otlp-endpoint",
    ]);
    succeeds(&dev.arg(collector.serve_http()).output().unwrap());
    for texts in [
        ["/v1/metrics", "millpond-dev", "millpond_client_"],
        ["/v1/metrics", "millpond-cache-node", "millpond_node_"],
        [
            "/v1/metrics",
            "millpond-coordinator",
            "millpond_coordinator_",
        ],
        ["/v1/traces", "millpond-coordinator", "add_mount"],
    ] {
        wait_for(&format!("{texts:?}"), || collector.has_post(&texts));
    }
}

#[test]
fn a_collector_that_is_down_or_hangs_does_no_harm() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let (down, hangs) = (
        free_addrs(1).remove(0),
        hanging.local_addr().unwrap().to_string(),
    );
    for protocol in ["grpc", "http/protobuf"] {
        for addr in [&down, &hangs] {
            let log = fixture.root().join("log");
            let mut command = isolated_millpond();
            command
                .env("OTEL_EXPORTER_OTLP_PROTOCOL", protocol)
                .env("OTEL_EXPORTER_OTLP_TIMEOUT", "60000");
            command
                .env("OTEL_METRIC_EXPORT_INTERVAL", "100")
                .stderr(fs::File::create(&log).unwrap());
            let mut mount = mount_and_read(&fixture, command, &format!("http://{addr}"));
            let warnings = || {
                fs::read_to_string(&log)
                    .unwrap()
                    .matches("does not take exports")
                    .count()
            };
            wait_for("a warning", || *addr == hangs || warnings() > 0);
            let start = Instant::now();
            assert!(mount.end(Signal::SIGTERM).success());
            assert!(
                start.elapsed() < Duration::from_secs(20),
                "{protocol} {addr}"
            );
            assert!(warnings() <= 2);
        }
    }
}

#[test]
fn a_wrong_endpoint_in_a_settings_file_is_a_usage_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("settings.toml");
    fs::write(&file, "otlp_endpoint = \"ftp://127.0.0.1\"").unwrap();
    let mut command = isolated_millpond();
    command.args([
        "dev-coordinator",
        "--listen",
        "127.0.0.1:0",
        "--admin",
        "none",
        "--config",
    ]);
    let output = command
        .arg(file)
        .arg("--data-dir")
        .arg(dir.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("is not a URL: write http://HOST:4317")
    );
}
