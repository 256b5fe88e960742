//! The mount table as a TOML file, in which `${NAME}` stands for a secret.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail};
use millpond_proto::credentials::is_credential_option;
use millpond_proto::{Mount, MountId, MountPath, MountTable};
use serde::{Deserialize, Serialize};
use toml::Value;

use crate::options::parse_option;

const HEADER: &str = "\
# A mount table for `millpond mounts apply`. A value \"${NAME}\" is taken from that environment
# variable. Without the variable, the mount keeps the value that it has in the cluster.
";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TableFile {
    /// The entries by their paths. Required, so that an empty file does not remove all mounts.
    mounts: BTreeMap<String, FileEntry>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FileEntry {
    store: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    options: BTreeMap<String, Value>,
}

/// Returns the file for `table`. The same table always gives the same text.
pub(super) fn write(table: &MountTable) -> anyhow::Result<String> {
    let (mut mounts, mut variables) = (BTreeMap::new(), BTreeSet::new());
    for mount in table.iter() {
        let mut public = |key: &str, value: &str| {
            if !is_secret(key, value) {
                return value.to_owned();
            }
            let name = format!("mount{}_{key}", mount.path).to_ascii_uppercase();
            let mut name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            // The paths /a-b and /a/b must not share a secret.
            while !variables.insert(name.clone()) {
                name.push('_');
            }
            format!("${{{name}}}")
        };
        let store = public("store", &mount.ufs);
        let options = mount
            .options
            .iter()
            .map(|(key, value)| (key.clone(), public(key, value).into()))
            .collect();
        mounts.insert(mount.path.to_string(), FileEntry { store, options });
    }
    Ok(format!(
        "{HEADER}\n{}",
        toml::to_string(&TableFile { mounts })?
    ))
}

/// Returns the table in `text`, with secrets from `variable` or else from the table `present`.
pub(super) fn read(
    text: &str,
    present: &MountTable,
    variable: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<MountTable> {
    let resolve = |value: String, known: Option<&String>| {
        let Some(name) = value.strip_prefix("${").and_then(|it| it.strip_suffix('}')) else {
            anyhow::ensure!(value != "***", "*** is a hidden value: write \"${{NAME}}\"");
            return Ok(value);
        };
        // CI systems pass a secret that is not defined as an empty variable.
        let value = variable(name).filter(|value| !value.is_empty());
        value
            .or_else(|| known.cloned())
            .with_context(|| format!("the cluster has no value for it: set the variable {name}"))
    };
    let mut table = MountTable::default();
    for (id, (path, entry)) in (1..).zip(toml::from_str::<TableFile>(text)?.mounts) {
        let path = MountPath::parse(&path)?;
        let known = present.at(&path);
        let ufs = resolve(entry.store, known.map(|mount| &mount.ufs))
            .with_context(|| format!("the store of {path}"))?;
        // The secrets of one store are not sent to another one.
        let known = known.filter(|mount| mount.ufs == ufs);
        let mut options = BTreeMap::new();
        for (key, value) in entry.options {
            let value = match value {
                Value::String(text) => text,
                Value::Array(_) | Value::Table(_) => {
                    bail!("option {key} of {path} must be a string, a number, true or false")
                }
                other => other.to_string(),
            };
            let value = resolve(value, known.and_then(|mount| mount.options.get(&key)))
                .with_context(|| format!("option {key} of {path}"))?;
            options.extend([parse_option(&format!("{key}={value}"))?]);
        }
        let about = format!("the mount {path}");
        table
            .add(Mount {
                id: MountId(id),
                path,
                ufs,
                options,
            })
            .context(about)?;
    }
    Ok(table)
}

/// Reports whether a value must stay out of the file: a credential, or a URL that carries one.
pub(super) fn is_secret(key: &str, value: &str) -> bool {
    let is_secret_parameter =
        |name: &str| is_credential_option(name) || name.to_ascii_lowercase().contains("sig");
    is_credential_option(key)
        || reqwest::Url::parse(value).is_ok_and(|url| {
            url.password().is_some()
                || url
                    .query_pairs()
                    .any(|(name, _)| is_secret_parameter(&name))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = r#"
        [mounts."/a-b"]
        store = "s3://one"
        options = { secret_access_key = "hush1", path_style = true, concurrency = 8 }
        [mounts."/a/b"]
        store = "volume+s3://two"
        options = { secret_access_key = "hush2", database = "postgres://me:hush3@db/x" }
    "#;

    #[test]
    fn secrets_leave_the_file_and_return_from_the_cluster_or_a_variable() {
        let table = read(TABLE, &MountTable::default(), |_| None).unwrap();
        let text = write(&table).unwrap();
        assert!(!text.contains("hush"), "{text}");
        assert_eq!(read(&text, &table, |_| Some(String::new())).unwrap(), table);

        let named = read(&text, &table, |name| Some(name.to_owned())).unwrap();
        let secrets: BTreeSet<_> = named
            .iter()
            .map(|it| &it.options["secret_access_key"])
            .collect();
        assert_eq!(secrets.len(), 2);
        assert!(secrets.iter().all(|it| it.starts_with("MOUNT_A_B_SECRET")));
        assert!(read(&text.replace("//one", "//other"), &table, |_| None).is_err());
    }

    #[test]
    fn an_empty_table_is_not_an_empty_file() {
        let empty = MountTable::default();
        assert_eq!(
            read(&write(&empty).unwrap(), &empty, |_| None).unwrap(),
            empty
        );
        assert!(read("", &empty, |_| None).is_err());
    }
}
