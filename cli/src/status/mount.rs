//! The output of `millpond status DIR`: the settings and the state of one mount on this host.

use std::path::Path;
use std::time::{Duration, SystemTime};

use millpond_client::StoreOutage;
use millpond_client::Unsent;
use millpond_fuse::control::{Config, ConfigNode};
use millpond_proto::clock::unix_ms;
use millpond_proto::health::StoreHealth;
use millpond_proto::reachability::{UNREACHABLE_REMEDY, UnreachableNode};
use serde::Serialize;

use super::memory::MountMemory;
use crate::local_mount::{LocalMount, troubles_of};
use crate::mount::describe_locks;
use crate::node_transport::NodeTransport;
use crate::output::{self, PrintArgs, human};

/// The JSON output for a mount.
#[derive(Debug, Serialize)]
struct MountReport<'a> {
    #[serde(flatten)]
    config: &'a Config,
    memory_use: MountMemory,
    unreachable_nodes: &'a [UnreachableNode],
    store_outages: &'a [StoreOutage],
    stores_in_trouble: &'a [StoreHealth],
    stores_with_slow_opens: &'a [StoreHealth],
}

/// Prints the state of the mount that contains `path`.
pub(super) fn show(path: &Path, output: PrintArgs) -> anyhow::Result<()> {
    let mount = LocalMount::require(path)?;
    let (config, stats) = (mount.config()?, mount.stats()?);
    let (memory_use, store_outages) = (MountMemory::of(&stats), &stats.client.store_outages);
    let unreachable_nodes = &stats.client.unreachable_nodes;
    if output.is_json() {
        return output::json(&MountReport {
            config: &config,
            memory_use,
            unreachable_nodes,
            store_outages,
            stores_in_trouble: &stats.stores_in_trouble,
            stores_with_slow_opens: &stats.stores_with_slow_opens,
        });
    }
    let outages = store_outages
        .iter()
        .map(|outage| ("store down", describe_outage(outage)));
    for (name, value) in lines(&config).into_iter().chain(outages) {
        output::line(format!("{name:<12}  {value}"))?;
        if name == "cluster" {
            for node in unreachable_nodes {
                output::line(format!(
                    "{:<12}  {node}: {UNREACHABLE_REMEDY}",
                    "unreachable"
                ))?;
            }
        }
        if name == "memory" {
            for line in memory_use.lines() {
                output::line(format!("{:<12}  {line}", ""))?;
            }
        }
    }
    super::print_troubles(
        &troubles_of(&stats),
        unix_ms(SystemTime::now()),
        config.cluster.is_some(),
    )
}

/// Returns the output lines as names and values.
fn lines(config: &Config) -> Vec<(&'static str, String)> {
    let cluster = match &config.cluster {
        Some(cluster) if config.connected => {
            format!("{cluster}, {}", describe_nodes(&config.nodes))
        }
        Some(cluster) => format!("{cluster}, no coordinator answers (reads go on)"),
        None => "none: a mount of one store".to_owned(),
    };
    let cache = match &config.cache_dir {
        Some(dir) => format!("{dir}, up to {}", human(config.cache_size)),
        None => "none".to_owned(),
    };
    let passthrough = match &config.passthrough_off_because {
        Some(why) => format!("{}: {why}", config.passthrough),
        None => config.passthrough.clone(),
    };
    let process = match config.takeovers {
        Some(count) => format!("{}, supervised; takeovers so far: {count}", config.process),
        None => format!("{}; open files end with it", config.process),
    };
    let page_cache = match &config.page_cache_because {
        Some(why) => format!("{}: {why}", config.page_cache),
        None => config.page_cache.clone(),
    };
    let transports = NodeTransport::of_mount(config).into_iter();
    let transports = transports.map(|transport| ("transport", transport.to_string()));
    let hints = if config.takes_hints {
        "taken"
    } else {
        "not taken: the mount was made without CAP_SYS_ADMIN"
    };
    let not_stored = config.not_stored.iter();
    let not_stored = not_stored.map(|file| ("not stored", file.to_string()));
    let unsent = config
        .unsent
        .iter()
        .map(|file| ("unsent", describe_unsent(file)));
    let caveats = config
        .caveats
        .iter()
        .map(|(path, text)| ("caveat", format!("{path}: {text}")));
    let limit = config.memory_limit.map_or_else(|| "none".to_owned(), human);
    let lines = vec![
        ("mount", config.directory.clone()),
        ("source", config.source.clone()),
        ("cluster", cluster),
    ];
    let rest = vec![
        (
            "memory",
            format!("{} for data, limit {limit}", human(config.memory)),
        ),
        ("cache", cache),
        ("passthrough", passthrough),
        ("page cache", page_cache),
        ("process", process),
        (
            "metadata",
            format!("{}, {} s", config.metadata_mode, config.metadata_ttl),
        ),
        (
            "locks",
            format!("{}: {}", config.locks, describe_locks(config)),
        ),
        ("hints", hints.to_owned()),
        ("version", config.version.clone()),
    ];
    let lines = lines.into_iter().chain(transports).chain(rest);
    lines
        .chain(caveats)
        .chain(not_stored)
        .chain(unsent)
        .collect()
}

/// Describes a store that is down, and its effect on readers.
fn describe_outage(outage: &StoreOutage) -> String {
    let time = |seconds| humantime::format_duration(Duration::from_secs(seconds));
    let effect = match outage.stale_if_error_seconds {
        0 => "calls that need it fail".to_owned(),
        seconds => format!(
            "cached files are served in their last known version, up to {} old (stale_if_error)",
            time(seconds)
        ),
    };
    let length = time(outage.seconds);
    format!("{}: unreachable for {length}; {effect}", outage.path)
}

/// Describes a written file that could not be uploaded.
fn describe_unsent(file: &Unsent) -> String {
    let missing = match file.missing.len() {
        0 => "",
        _ => ", not all of it",
    };
    format!("{file}: kept as {}{missing}", file.kept.display())
}

/// Returns the number of cache nodes, and names those that are bypassed.
fn describe_nodes(nodes: &[ConfigNode]) -> String {
    let slow = nodes.iter().filter(|node| node.gone_round);
    let slow: Vec<&str> = slow.map(|node| node.node.as_str()).collect();
    match slow.as_slice() {
        [] => format!("{} nodes", nodes.len()),
        slow => format!(
            "{} nodes, slower than the store and bypassed: {}",
            nodes.len(),
            slow.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bypassed_nodes_are_named() {
        let node = |id: u32| ConfigNode {
            node: format!("node-{id}"),
            address: String::new(),
            state: "active".to_owned(),
            zone: String::new(),
            bypassed: false,
            gone_round: false,
            transport: None,
            transport_because: None,
        };
        let mut all = [node(1), node(2)];
        assert_eq!(describe_nodes(&all), "2 nodes");
        all[1].gone_round = true;
        assert!(describe_nodes(&all).ends_with("bypassed: node-2"));
    }

    #[test]
    fn unsent_files_are_listed_with_their_copies() {
        let unsent = |path: &str, missing| Unsent {
            path: path.to_owned(),
            kept: "/s/unsent/1-a".into(),
            why: "it was not closed".to_owned(),
            missing,
        };
        let config = Config {
            unsent: vec![
                unsent("/d/a", Vec::new()),
                unsent("", std::iter::once(1..2).collect()),
            ],
            ..Config::default()
        };
        let all = lines(&config).into_iter();
        let told: Vec<String> = all
            .filter(|(name, _)| *name == "unsent")
            .map(|it| it.1)
            .collect();
        assert_eq!(told[0], "/d/a (it was not closed): kept as /s/unsent/1-a");
        assert!(told[1].ends_with("not all of it"), "{}", told[1]);
    }

    #[test]
    fn features_that_do_not_work_are_listed_with_the_reason() {
        let config = Config {
            passthrough: "off".to_owned(),
            passthrough_off_because: Some("the kernel does not offer it".to_owned()),
            cluster: Some("c".to_owned()),
            ..Config::default()
        };
        let line = |name: &str| {
            let all = lines(&config);
            all.into_iter().find(|line| line.0 == name).unwrap().1
        };
        assert_eq!(line("passthrough"), "off: the kernel does not offer it");
        assert!(line("cluster").contains("no coordinator"));
        assert!(line("hints").contains("CAP_SYS_ADMIN"));
    }
}
