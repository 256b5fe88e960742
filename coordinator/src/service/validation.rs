//! Checks of requests, and their conversion to commands.
//!
//! These checks may grow stricter from release to release. The rules of the engine may not, because old logs must give
//! the same state.

use std::collections::{BTreeMap, BTreeSet};

use millpond_net::tls::PeerRole;
use millpond_proto::ring::MAX_WEIGHT;
use millpond_proto::store_kind::{SNAPSHOT_PREFIX, VOLUME_PREFIX, is_snapshot};
use millpond_proto::wire::pb;
use millpond_proto::{ClusterId, Lock, LockCall, Mount, MountPath, MountTable, NodeId};

use crate::engine::command::JoinIdentity;
use crate::engine::{MountChange, NewMount, NodeJoin, OperatorChange};
use crate::failure::Failure;

/// Schemes that the URI of a store may have. `millpond-ufs` has a driver for each.
const UFS_SCHEMES: [&str; 14] = [
    "s3", "s3a", "gs", "gcs", "az", "azure", "abfs", "abfss", "http", "https", "file", "memory",
    "ec", "hf",
];

/// Longest name, address or zone, in bytes.
const MAX_NAME_BYTES: usize = 255;
/// Longest URI of a store, in bytes.
const MAX_URI_BYTES: usize = 4096;
/// Largest number of options of one mount.
const MAX_OPTIONS: usize = 64;
/// Longest value of an option, in bytes.
const MAX_OPTION_VALUE_BYTES: usize = 32 << 10;
/// Largest number of mounts.
const MAX_MOUNTS: usize = 10_000;
/// Largest size of the mount table's text, in bytes. A view has to fit into one message.
const MAX_TABLE_BYTES: usize = 1 << 20;
/// Longest path of a lock, in bytes: the longest path of the namespace, and what a client may add to it.
const MAX_PATH_BYTES: usize = 4096 + 64;
/// Largest number of lock calls in one request.
const MAX_LOCK_CALLS: usize = 64;

/// Converts an operator's request to change a node's settings.
pub(super) fn node_change(request: &pb::ChangeNodeRequest) -> Result<OperatorChange, Failure> {
    use pb::change_node_request::Change;

    match request.change {
        Some(Change::Cordoned(true)) => Ok(OperatorChange::Cordon),
        Some(Change::Cordoned(false)) => Ok(OperatorChange::Uncordon),
        Some(Change::Weight(0)) => Ok(OperatorChange::SetWeight(None)),
        Some(Change::Weight(weight)) => {
            check_weight(weight)?;
            Ok(OperatorChange::SetWeight(Some(weight)))
        }
        Some(Change::Removed(true)) => Ok(OperatorChange::Remove),
        Some(Change::Drained(true)) => Ok(OperatorChange::Drain),
        Some(Change::Removed(false) | Change::Drained(false)) | None => Err(Failure::invalid(
            "the request changes nothing about the node",
        )),
    }
}

/// Checks that an explicit weight is in the permitted range.
fn check_weight(weight: u32) -> Result<(), Failure> {
    if (1..=MAX_WEIGHT).contains(&weight) {
        return Ok(());
    }
    let message = format!("weight {weight} is not within 1 to {MAX_WEIGHT}");
    Err(Failure::invalid(message))
}

/// Checks that `name` can be the name in the certificate of a node or client, and returns it.
pub(super) fn certificate_holder(name: &str) -> Result<String, Failure> {
    let token_id = name.strip_prefix("client-");
    let is_id = |id: &str| !id.is_empty() && id.bytes().all(|b| b.is_ascii_hexdigit());
    let known = matches!(
        PeerRole::from_name(name),
        Some(PeerRole::Node(_) | PeerRole::Client)
    );
    if known || token_id.is_some_and(is_id) {
        return Ok(name.to_owned());
    }
    Err(Failure::invalid(format!(
        "no certificate has the name {name:?}: nodes have names like node-7, clients have names \
         like client-1f2e3d4c after the id of their token, or client without a token"
    )))
}

/// Checks a node's request to join, and returns it with the node's certificate request. A weight of 0 leaves the weight
/// to the cluster.
pub(super) fn join(request: pb::JoinRequest) -> Result<(NodeJoin, String), Failure> {
    let identity = match (request.cluster_id.as_slice(), request.node_id) {
        ([], 0) => None,
        ([], id) => {
            let node = NodeId(id);
            let message = format!("{node} joins without the id of its cluster");
            return Err(Failure::invalid(message));
        }
        (_, 0) => None,
        (cluster, id) => Some(JoinIdentity {
            cluster: ClusterId::try_from(cluster)?,
            node: NodeId(id),
        }),
    };
    if identity.is_none() && request.data_dir_id.is_empty() {
        let message = "a first join needs the id of the data directory (data_dir_id)";
        return Err(Failure::invalid(message));
    }
    if request.data_dir_id.len() > 64 {
        return Err(Failure::invalid("data_dir_id is longer than 64 bytes"));
    }
    if request.incarnation == 0 {
        let message = "incarnation is 0; it must grow with every start of the process";
        return Err(Failure::invalid(message));
    }
    check_node_address(&request.addr)?;
    check_short_text("zone", &request.zone)?;
    check_short_text("admin address", &request.admin)?;
    if request.weight != 0 {
        check_weight(request.weight)?;
    }
    let join = NodeJoin {
        identity,
        data_dir: hex::encode(&request.data_dir_id),
        incarnation: request.incarnation,
        addr: request.addr,
        admin: request.admin,
        zone: request.zone,
        weight: request.weight,
        capacity: request.capacity,
    };
    Ok((join, request.csr_pem))
}

/// Checks and converts the lock calls of one request.
pub(super) fn lock_calls(calls: Vec<pb::LockCall>) -> Result<Vec<LockCall>, Failure> {
    if calls.len() > MAX_LOCK_CALLS {
        let message = format!("a request can have at most {MAX_LOCK_CALLS} lock calls");
        return Err(Failure::invalid(message));
    }
    let calls = calls.into_iter().map(LockCall::try_from);
    let calls = calls.collect::<Result<Vec<_>, _>>()?;
    let path_len = |call: &LockCall| match call {
        LockCall::Take {
            lock: Lock { path, .. },
            ..
        }
        | LockCall::Test {
            lock: Lock { path, .. },
        }
        | LockCall::Release { path, .. } => path.len(),
        // It has no path.
        LockCall::GiveUp { .. } => 1,
    };
    if calls
        .iter()
        .any(|call| !(1..=MAX_PATH_BYTES).contains(&path_len(call)))
    {
        let message = format!("the path of a lock must have 1 to {MAX_PATH_BYTES} bytes");
        return Err(Failure::invalid(message));
    }
    Ok(calls)
}

/// Checks that `addr` has the form `host:port`, and that others can connect to it.
fn check_node_address(addr: &str) -> Result<(), Failure> {
    check_short_text("address", addr)?;
    let why = match addr.rsplit_once(':') {
        None => "it has no port",
        Some(("", _)) => "it has no host",
        Some((_, port)) => match port.parse::<u16>() {
            Err(_) => "the port is not a number up to 65535",
            Ok(0) => "the port is 0",
            Ok(_) if is_wildcard(addr) => "it stands for all addresses of a machine",
            Ok(_) => return Ok(()),
        },
    };
    Err(Failure::invalid(format!(
        "node address {addr:?} cannot be connected to: {why}; set --advertise HOST:PORT"
    )))
}

/// Reports whether `addr` stands for all addresses of a machine, such as `0.0.0.0`.
fn is_wildcard(addr: &str) -> bool {
    let parsed = addr.parse::<std::net::SocketAddr>();
    parsed.is_ok_and(|a| a.ip().is_unspecified())
}

/// Checks that `text` is short and has no control characters. `what` names it in the error.
pub(super) fn check_short_text(what: &str, text: &str) -> Result<(), Failure> {
    if text.len() > MAX_NAME_BYTES {
        return Err(Failure::invalid(format!(
            "{what} is longer than {MAX_NAME_BYTES} bytes"
        )));
    }
    if text.chars().any(char::is_control) {
        return Err(Failure::invalid(format!(
            "{what} {text:?} has control characters"
        )));
    }
    Ok(())
}

/// Checks that `text` is a path of the namespace.
pub(super) fn mount_path(text: &str) -> Result<MountPath, Failure> {
    Ok(MountPath::parse(text)?)
}

/// Checks a request to add a mount to `table`.
pub(super) fn add_mount(
    request: pb::AddMountRequest,
    table: &MountTable,
) -> Result<NewMount, Failure> {
    let mount = NewMount {
        path: mount_path(&request.path)?,
        ufs: check_ufs_uri(&request.ufs)?,
        options: check_options(request.options)?,
    };
    if table.iter().len() >= MAX_MOUNTS {
        let message = format!("the mount table has {MAX_MOUNTS} entries, which is the limit");
        return Err(Failure::invalid(message));
    }
    let added = mount.ufs.len() + mount.path.as_str().len() + text_size(&mount.options);
    check_table_size(table, added)?;
    Ok(mount)
}

/// Checks that a view with `table` has room for `mount`, with all that it inherits.
pub(super) fn check_room_for(mount: &Mount, table: &MountTable) -> Result<(), Failure> {
    let added = mount.ufs.len() + mount.path.as_str().len() + text_size(&mount.options);
    check_table_size(table, added)
}

/// Checks a request to change the options of a mount in `table`.
pub(super) fn update_mount(
    request: pb::UpdateMountRequest,
    table: &MountTable,
) -> Result<MountChange, Failure> {
    let change = MountChange {
        path: mount_path(&request.path)?,
        set: check_options(request.set)?,
        unset: request.unset.into_iter().collect::<BTreeSet<_>>(),
    };
    if change.set.is_empty() && change.unset.is_empty() {
        let message = "nothing to change: name options to set or to unset";
        return Err(Failure::invalid(message));
    }
    if let Some(both) = change
        .unset
        .iter()
        .find(|key| change.set.contains_key(*key))
    {
        return Err(Failure::invalid(format!(
            "option {both:?} is both set and unset"
        )));
    }
    if let Some(mount) = table.at(&change.path) {
        let new = change
            .set
            .keys()
            .filter(|k| !mount.options.contains_key(*k));
        if mount.options.len() + new.count() > MAX_OPTIONS {
            return Err(too_many_options());
        }
    }
    check_table_size(table, text_size(&change.set))?;
    Ok(change)
}

/// Checks the basic syntax of a store's URI: an absolute path, or `scheme://…` with a known scheme. The driver checks
/// the rest when the mount is used.
fn check_ufs_uri(text: &str) -> Result<String, Failure> {
    let bad = |why: String| {
        Failure::invalid(format!(
            "UFS {:?} is not usable: {why}; write something like s3://bucket/prefix, \
             gs://bucket, az://container, https://host/dir or file:///dir",
            redact_password(text)
        ))
    };
    if text.len() > MAX_URI_BYTES {
        return Err(Failure::invalid(format!(
            "the UFS URI is longer than {MAX_URI_BYTES} bytes"
        )));
    }
    if text.chars().any(char::is_control) {
        return Err(bad("it has control characters".to_owned()));
    }
    if text.starts_with('/') {
        return Ok(text.to_owned());
    }
    let Some((scheme, rest)) = text.split_once("://") else {
        return Err(bad("it is neither a URI nor an absolute path".to_owned()));
    };
    let has_id =
        |(_, id): (&str, &str)| id.len() == 32 && id.bytes().all(|it| it.is_ascii_hexdigit());
    if is_snapshot(text) && !text.rsplit_once('.').is_some_and(has_id) {
        // Hosts that open it at different times might find different snapshots under its name.
        let why = "it lacks the id of the snapshot, which `millpond snapshot ls` shows";
        return Err(Failure::invalid(format!(
            "UFS {:?} is not usable: {why}; end it with @NAME.ID",
            redact_password(text)
        )));
    }
    let scheme = scheme
        .strip_prefix(VOLUME_PREFIX)
        .or_else(|| scheme.strip_prefix(SNAPSHOT_PREFIX))
        .unwrap_or(scheme)
        .to_ascii_lowercase();
    if !UFS_SCHEMES.contains(&scheme.as_str()) {
        let known = UFS_SCHEMES.join(", ");
        return Err(bad(format!(
            "the scheme {scheme:?} is unknown (known: {known})"
        )));
    }
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    // URIs of `abfs` have the container in front of the `@`. A colon there means a password.
    let secret = authority
        .rsplit_once('@')
        .is_some_and(|(user, _)| user.contains(':'));
    if secret {
        let why = "it contains a password; give credentials as --option";
        return Err(bad(why.to_owned()));
    }
    match scheme.as_str() {
        "file" if !authority.is_empty() && authority != "localhost" => Err(bad(format!(
            "a file URI has no host, so write file:///{rest}"
        ))),
        "file" if path.is_empty() => Err(bad("it names no directory".to_owned())),
        "file" | "hf" => Ok(text.to_owned()),
        "memory" => Err(bad(
            "each process of the cluster would have a store of its own".to_owned(),
        )),
        _ if authority.is_empty() => Err(bad("it names no bucket or host".to_owned())),
        _ => Ok(text.to_owned()),
    }
}

/// Returns the URI `text` with `***` in place of a user name and password, for error messages.
fn redact_password(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else {
        return text.to_owned();
    };
    let (authority, path) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
    match authority.rsplit_once('@') {
        Some((user, host)) if user.contains(':') => format!("{scheme}://***@{host}{path}"),
        _ => text.to_owned(),
    }
}

/// Checks the names and the sizes of mount options.
fn check_options(
    options: impl IntoIterator<Item = (String, String)>,
) -> Result<BTreeMap<String, String>, Failure> {
    let options: BTreeMap<_, _> = options.into_iter().collect();
    if options.len() > MAX_OPTIONS {
        return Err(too_many_options());
    }
    for (key, value) in &options {
        let good = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        if key.is_empty() || key.len() > MAX_NAME_BYTES || !key.chars().all(good) {
            return Err(Failure::invalid(format!(
                "{key:?} is not the name of an option"
            )));
        }
        // The value may be a secret, so the message does not repeat it.
        if value.len() > MAX_OPTION_VALUE_BYTES {
            let message =
                format!("the value of option {key:?} exceeds {MAX_OPTION_VALUE_BYTES} bytes");
            return Err(Failure::invalid(message));
        }
    }
    Ok(options)
}

/// Returns the error for a mount with too many options.
fn too_many_options() -> Failure {
    Failure::invalid(format!("a mount can have {MAX_OPTIONS} options"))
}

/// Returns the size of all option names and values, in bytes.
fn text_size(options: &BTreeMap<String, String>) -> usize {
    options.iter().map(|(k, v)| k.len() + v.len()).sum()
}

/// Checks that `more` bytes of text fit into the mount table.
fn check_table_size(table: &MountTable, more: usize) -> Result<(), Failure> {
    let sizes = table
        .iter()
        .map(|m| m.ufs.len() + m.path.as_str().len() + text_size(&m.options));
    let used: usize = sizes.sum();
    if used + more > MAX_TABLE_BYTES {
        let message = format!("the mount table would exceed {MAX_TABLE_BYTES} bytes of text");
        return Err(Failure::invalid(message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use millpond_proto::ErrorKind;

    use super::*;

    /// Returns a join that is accepted.
    fn valid_join() -> pb::JoinRequest {
        pb::JoinRequest {
            addr: "10.0.0.1:7100".into(),
            weight: 100,
            incarnation: 1,
            data_dir_id: vec![1; 16],
            ..pb::JoinRequest::default()
        }
    }

    /// Returns the error for a valid join after `change`.
    fn error_after(change: impl FnOnce(&mut pb::JoinRequest)) -> String {
        let mut request = valid_join();
        change(&mut request);
        let failure = join(request).unwrap_err();
        assert_eq!(failure.kind(), ErrorKind::Invalid);
        failure.to_string()
    }

    #[test]
    fn a_valid_join_is_converted_and_each_mistake_is_named() {
        assert_eq!(join(valid_join()).unwrap().0.data_dir, "01".repeat(16));
        assert!(error_after(|r| r.addr = "10.0.0.1".into()).contains("no port"));
        assert!(error_after(|r| r.addr = ":7100".into()).contains("no host"));
        assert!(error_after(|r| r.addr = "h:0".into()).contains("port is 0"));
        assert!(error_after(|r| r.addr = "0.0.0.0:7100".into()).contains("--advertise"));
        assert!(error_after(|r| r.addr = "[::]:7100".into()).contains("--advertise"));
        assert!(error_after(|r| r.weight = 10_001).contains("weight 10001"));
        assert!(error_after(|r| r.incarnation = 0).contains("incarnation"));
        assert!(error_after(|r| r.data_dir_id.clear()).contains("data_dir_id"));
        assert!(error_after(|r| r.node_id = 3).contains("node-3"));
        assert!(error_after(|r| (r.node_id, r.cluster_id) = (3, vec![1])).contains("cluster id"));
        assert!(error_after(|r| r.zone = "z".repeat(300)).contains("zone"));
    }

    #[test]
    fn ufs_uris_need_a_known_scheme_and_a_bucket_host_or_directory() {
        for uri in [
            "s3://bucket",
            "s3://bucket/a b/c",
            "S3://bucket",
            "gs://b/p",
            "az://c/p",
            "abfss://container@account.dfs.core.windows.net/p",
            "file:///data",
            "https://host:8443/dir/",
            "http://h",
            "/data/sets",
        ] {
            assert_eq!(check_ufs_uri(uri).unwrap(), uri);
        }
        for (uri, why) in [
            ("", "neither a URI"),
            ("memory:///x", "each process"),
            ("bucket/prefix", "neither a URI"),
            ("ftp://host/x", "known: s3"),
            ("s3://", "no bucket"),
            ("s3:///prefix", "no bucket"),
            ("file://host/x", "no host"),
            ("file://", "no directory"),
            ("s3://b/\n", "control"),
        ] {
            let error = check_ufs_uri(uri).unwrap_err().to_string();
            assert!(error.contains(why), "{uri}: {error}");
        }
        let error = check_ufs_uri("https://me:hush@host/x")
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("password") && !error.contains("hush"),
            "{error}"
        );
    }

    #[test]
    fn the_mount_table_has_a_size_limit() {
        let mut table = MountTable::default();
        let big = |n: usize| pb::AddMountRequest {
            path: format!("/{n}"),
            ufs: "s3://b".into(),
            options: (0..60)
                .map(|i| (format!("o{i}"), "x".repeat(10 << 10)))
                .collect(),
            ..pb::AddMountRequest::default()
        };
        let first = add_mount(big(1), &table).unwrap();
        table
            .add(Mount {
                id: millpond_proto::MountId(1),
                path: first.path,
                ufs: first.ufs,
                options: first.options,
            })
            .unwrap();
        let error = add_mount(big(2), &table).unwrap_err().to_string();
        assert!(error.contains("mount table"), "{error}");
    }

    #[test]
    fn errors_about_options_show_the_name_and_never_the_value() {
        let error = check_options([("a b".to_owned(), "hush".to_owned())])
            .unwrap_err()
            .to_string();
        assert!(error.contains("a b") && !error.contains("hush"), "{error}");
        assert!(check_options([("endpoint".to_owned(), "http://x".to_owned())]).is_ok());
    }

    #[test]
    fn an_update_must_name_options_and_each_only_once() {
        let table = MountTable::default();
        let update = |set: &[&str], unset: &[&str]| pb::UpdateMountRequest {
            path: "/d".into(),
            set: set
                .iter()
                .map(|k| ((*k).to_owned(), "v".to_owned()))
                .collect(),
            unset: unset.iter().map(|k| (*k).to_owned()).collect(),
            ..pb::UpdateMountRequest::default()
        };
        assert!(update_mount(update(&["a"], &["b"]), &table).is_ok());
        assert!(update_mount(update(&[], &[]), &table).is_err());
        assert!(update_mount(update(&["a"], &["a"]), &table).is_err());
    }
}
