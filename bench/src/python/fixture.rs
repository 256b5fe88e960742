//! A store and a cluster for one group of cases, and the comparison of several ways to the same bytes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use millpond_client::ClientConfig;
use millpond_process::Size;
use millpond_s3_fixture::S3Fixture;
use serde_json::json;
use tempfile::TempDir;

use super::SCENARIO;
use super::driver::{Answer, Driver};
use crate::cluster::{Cluster, ClusterSpec};
use crate::measure::{Arm, Sample, interleave};
use crate::record::{Figure, FigureProof, Row};
use crate::scenario::Context;

/// The bucket, which the cluster has at `/bench`.
pub(super) const BUCKET: &str = "bench";
/// Memory for data of every client, in MiB. It is far less than the data, so that all of them read from the node.
pub(super) const CLIENT_MIB: u64 = 64;

pub(super) struct PythonFixture<'a> {
    pub(super) context: &'a Context,
    pub(super) driver: &'a Driver,
    pub(super) cluster: Cluster,
    pub(super) store: S3Fixture,
    /// A directory on the local disk, which the cluster has at `/local`.
    local: TempDir,
}

/// One way to read the data of a case.
pub(super) struct ReadWay<'a> {
    /// The last part of the case's name.
    pub(super) case: &'static str,
    /// The description as a limit.
    pub(super) name: &'static str,
    /// Reads all data once. With `true` the digest covers every byte, and else the ends of each part.
    pub(super) read: &'a dyn Fn(bool) -> Result<Answer>,
}

impl<'a> PythonFixture<'a> {
    pub(super) fn start(context: &'a Context, driver: &'a Driver, one_host: bool) -> Result<Self> {
        let store = context.runtime.block_on(S3Fixture::start());
        store.create_bucket(BUCKET);
        let spec = ClusterSpec {
            death_timeout: "20s".to_owned(),
            one_host,
            ..ClusterSpec::measured(1, Size::mib(256)).with_disk(Size::gib(4))
        };
        let cluster = Cluster::start_in(context, spec)?;
        let local = tempfile::tempdir_in(context.dir())?;
        // So that a mount needs no look-ups either.
        let ttl = BTreeMap::from([("metadata_ttl".to_owned(), "1h".to_owned())]);
        let options = store.options().into_iter().chain(ttl.clone()).collect();
        cluster.add_ufs(&format!("/{BUCKET}"), &format!("s3://{BUCKET}"), &options)?;
        cluster.add_ufs(
            "/local",
            &format!("file://{}", local.path().display()),
            &ttl,
        )?;
        driver.call(
            "configure",
            &json!({"options": {"memory": CLIENT_MIB << 20}}),
        )?;
        Ok(Self {
            context,
            driver,
            cluster,
            store,
            local,
        })
    }

    /// Returns the settings of a Rust client with the same memory as those in Python.
    pub(super) fn client_config() -> ClientConfig {
        ClientConfig {
            memory: CLIENT_MIB << 20,
            metadata_ttl: Duration::from_secs(3600),
            ..ClientConfig::default()
        }
    }

    /// Returns the path of `name` in the local directory.
    pub(super) fn local(&self, name: &str) -> PathBuf {
        self.local.path().join(name)
    }

    /// Returns the URL of a path in the namespace.
    pub(super) fn url(&self, path: &str) -> String {
        format!("millpond://{}{path}", self.cluster.coordinator_addr())
    }

    /// Runs `ours` in turn with each of `limits`, and returns a row for each comparison. All must give the same bytes.
    pub(super) fn compare(
        &self,
        group: &str,
        figure: Figure,
        ours: &dyn Fn(bool) -> Result<Answer>,
        limits: &[ReadWay<'_>],
    ) -> Result<Vec<Row>> {
        let verified = self.cluster.warm_up(&[], || ours(true))?;
        // This starts the workers, too.
        let digest = ours(false)?.digest;
        for limit in limits {
            let is_same = (limit.read)(true)?.digest == verified.digest
                && (limit.read)(false)?.digest == digest;
            ensure!(is_same, "Millpond and {} give different bytes", limit.name);
        }
        // The kernel would write the node's new blocks to the disk during the first runs.
        rustix::fs::sync();
        let arm = |name: &'static str, read: &'_ dyn Fn(bool) -> Result<Answer>| {
            let answer = read(false)?;
            ensure!(answer.digest == digest, "{name} gave wrong bytes");
            Ok(Sample::from(answer))
        };
        let mut arms = vec![Arm::new(group, |_| arm("Millpond", ours))];
        arms.extend(
            limits
                .iter()
                .map(|limit| Arm::new(limit.name, |_| arm(limit.name, limit.read))),
        );
        let before = self.cluster.ufs_usage(&[])?;
        let samples = interleave(self.context.runs, &mut arms)?;
        let proof = FigureProof {
            verified_bytes: Some(verified.bytes),
            mismatches: Some(0),
            ufs_requests: Some((self.cluster.ufs_usage(&[])? - before).requests),
            ..FigureProof::default()
        };
        let row = |(limit, theirs): (&ReadWay<'_>, &Vec<Sample>)| {
            Row::measured(
                SCENARIO,
                format!("{group}/{}", limit.case),
                figure,
                &samples[0],
            )
            .with_limit(limit.name, figure, theirs)
            .with_proof(proof.clone())
        };
        Ok(limits.iter().zip(&samples[1..]).map(row).collect())
    }
}
