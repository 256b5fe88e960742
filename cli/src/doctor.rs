//! The `millpond doctor` command: checks this host, its mounts and their cluster.
//!
//! The modules `*_facts` look at the world, and `*_checks` judge what they saw without any I/O.

mod cluster_checks;
pub(crate) mod cluster_facts;
mod finding;
mod host_checks;
mod host_facts;
mod mount_checks;
pub(crate) mod mount_facts;
mod node_checks;
mod node_facts;

use std::path::PathBuf;
use std::time::SystemTime;

use serde::Serialize;

use crate::output::{PrintArgs, printable};
use cluster_facts::ClusterFacts;
use finding::{DoctorFinding, Severity};
use host_facts::HostFacts;
use mount_facts::MountFacts;

/// The release of this program.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Check this host, its mounts and the cluster, and say how to repair what is wrong
///
/// The checks cover the kernel, FUSE, limits, UDP buffers, clocks, certificates, disks and versions. Every coordinator
/// and cache node is contacted from this host. The exit code is 1 if a check fails, and 0 if there are only warnings.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond doctor
  millpond doctor /mnt/data --json")]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// The arguments that name the mounts and the cluster to examine.
#[derive(Debug, clap::Args)]
pub(crate) struct ScopeArgs {
    /// Mount point, or any path on a mount of this host [default: all mounts]
    pub(crate) dir: Option<PathBuf>,
    /// Coordinators of the cluster [default: those of the mounts, else 127.0.0.1:7000]
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        env = "MILLPOND_COORDINATOR",
        value_delimiter = ','
    )]
    coordinator: Vec<String>,
    /// File with a token, needed if the coordinators are on other hosts
    /// [default: the certificate of a mount]
    #[arg(long, value_name = "FILE", env = "MILLPOND_TOKEN_FILE")]
    pub(crate) token_file: Option<PathBuf>,
}

/// Everything that was seen of the host, the mounts and the cluster.
#[derive(Debug)]
pub(crate) struct Examination {
    pub(crate) host: HostFacts,
    pub(crate) mounts: Vec<MountFacts>,
    /// `None` if DIR is a mount of one store, and no coordinator was named.
    pub(crate) cluster: Option<ClusterFacts>,
}

/// The result of all checks.
#[derive(Debug, Serialize)]
pub(crate) struct DoctorReport {
    failures: usize,
    warnings: usize,
    findings: Vec<DoctorFinding>,
}

/// Runs `millpond doctor`.
pub(crate) async fn run(args: DoctorArgs) -> anyhow::Result<()> {
    let report = Box::pin(Examination::make(&args.scope)).await?.judge();
    args.output.print(&report, report.text())?;
    anyhow::ensure!(report.failures == 0, "not all checks passed");
    Ok(())
}

impl Examination {
    /// Looks at everything in `scope`.
    ///
    /// # Errors
    /// If DIR is on no mount, or an address is malformed. Everything else that goes wrong is a fact.
    pub(crate) async fn make(scope: &ScopeArgs) -> anyhow::Result<Self> {
        let mounts = mount_facts::gather(scope.dir.as_deref()).await?;
        let cluster = Box::pin(ClusterFacts::gather(scope, &mounts)).await?;
        let host = HostFacts::gather();
        Ok(Self {
            host,
            mounts,
            cluster,
        })
    }

    /// Runs all checks.
    pub(crate) fn judge(&self) -> DoctorReport {
        let now = SystemTime::now();
        let mut findings = host_checks::check(&self.host);
        for mount in &self.mounts {
            findings.extend(mount_checks::check(mount, now));
        }
        if let Some(cluster) = &self.cluster {
            findings.extend(cluster_checks::check(cluster, now));
        }
        findings.push(cluster_checks::versions(&self.versions()));
        let count = |severity| findings.iter().filter(|f| f.severity == severity).count();
        DoctorReport {
            failures: count(Severity::Failure),
            warnings: count(Severity::Warning),
            findings,
        }
    }

    /// Returns the name and the release of every process whose release is known.
    pub(crate) fn versions(&self) -> Vec<(String, String)> {
        let mut all = vec![("this program".to_owned(), VERSION.to_owned())];
        all.extend(self.mounts.iter().filter_map(|mount| {
            Some((
                mount.dir.display().to_string(),
                mount.config()?.version.clone(),
            ))
        }));
        if let Some(cluster) = &self.cluster {
            let group = cluster.group.iter();
            all.extend(group.map(|one| (format!("coordinator {}", one.addr), one.release.clone())));
            let nodes = cluster.status.iter().flat_map(|status| &status.nodes);
            all.extend(nodes.map(|node| (node.node.to_string(), node.release.clone())));
        }
        all.retain(|(_, version)| !version.is_empty());
        all
    }
}

impl DoctorReport {
    /// Returns a line for each finding and remedy, and a summary.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        for finding in &self.findings {
            let (word, message) = (finding.severity.word(), printable(&finding.message));
            text += &format!("{word:<8} {:<13} {message}\n", finding.check);
            if let Some(remedy) = &finding.remedy {
                text += &format!("{:<22} -> {}\n", "", printable(remedy));
            }
        }
        format!(
            "{text}\nfailures: {}, warnings: {}",
            self.failures, self.warnings
        )
    }
}
