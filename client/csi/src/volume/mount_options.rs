//! The mount options that a volume may have, and their form in the configuration of `millpond mount`.

use std::collections::BTreeMap;

use millpond_client::Attributes;
use millpond_process::Size;
use serde::Serialize;
use toml::Value;
use tonic::Status;

use super::inline::denied;

/// Checked options, by their keys in the `[mount]` section. Kernel flags are switches under their own names.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct MountOptions(BTreeMap<&'static str, Value>);

/// The values that an option takes.
#[derive(Debug, Clone, Copy)]
enum ValueKind {
    Switch,
    Number,
    Mode,
    Size,
    Duration,
    Text,
    OneOf(&'static [&'static str]),
}

impl MountOptions {
    /// Parses `flags`, each of which is `KEY`, `KEY=VALUE`, or several of these with commas between them.
    pub(crate) fn parse(flags: &[String]) -> Result<Self, Status> {
        let mut options = Self::default();
        let flags = flags.iter().flat_map(|flag| flag.split(','));
        for flag in flags.map(str::trim).filter(|flag| !flag.is_empty()) {
            match flag.split_once('=') {
                Some((key, value)) => options.set(key, Some(value))?,
                None => options.set(flag, None)?,
            }
        }
        Ok(options)
    }

    /// Sets the option `key`. Errors do not repeat `value`: the specification counts mount options as sensitive.
    pub(super) fn set(&mut self, key: &str, value: Option<&str>) -> Result<(), Status> {
        let name = key.trim_start_matches('-').replace('-', "_");
        let (name, value) = match (name.as_str(), value) {
            ("ro", value) => ("read_only", value),
            ("rw", None) => ("read_only", Some("false")),
            ("exec", None) => ("noexec", Some("false")),
            ("async", None) => ("sync", Some("false")),
            (name, None | Some("true")) if ALWAYS.contains(&name) => return Ok(()),
            other => other,
        };
        let all = || FOR_EVERYBODY.iter().chain(FOR_ADMINISTRATORS);
        let Some((name, kind)) = all().find(|(known, _)| *known == name) else {
            let known: Vec<&str> = all().map(|(name, _)| *name).collect();
            return Err(Status::invalid_argument(format!(
                "{key:?} is no attribute or mount option; the attributes are source, capacity, option.KEY \
                 and these mount options: {}",
                known.join(", ")
            )));
        };
        self.0.insert(name, kind.parse(name, value)?);
        Ok(())
    }

    /// Returns these options, overridden by `others`.
    pub(super) fn with(&self, others: &Self) -> Self {
        let mut all = self.clone();
        all.0.extend(others.0.clone());
        all
    }

    /// Checks that the options spend none of the host's resources and weaken none of its settings.
    pub(super) fn check_inline(&self) -> Result<(), Status> {
        let mut reserved = FOR_ADMINISTRATORS.iter().map(|(name, _)| name);
        match reserved.find(|name| self.0.contains_key(*name)) {
            Some(name) => Err(denied(&format!("set the mount option {name}"))),
            None => Ok(()),
        }
    }

    /// Makes the mount refuse every change.
    pub(crate) fn set_read_only(&mut self) {
        self.0.insert("read_only", true.into());
    }

    /// Makes the mount leave all access to stores to the cache nodes.
    pub(super) fn set_nodes_only(&mut self) {
        self.0.insert("nodes_only", true.into());
    }

    /// Keeps staged writes from filling the host's disk so far that the kubelet evicts pods, which it
    /// does below 15 % of free space.
    pub(super) fn set_default_reserve(&mut self) {
        self.0
            .entry("staging_reserve")
            .or_insert(Value::Integer(16));
    }

    /// Has `millpond top` count the mount under the volume's `name`, unless it has a label.
    pub(super) fn set_default_label(&mut self, name: &str) {
        let plain = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
        let name: String = name.chars().filter(plain).take(63).collect();
        let label = self.0.entry("label");
        label.or_insert_with(|| format!("volume={name}").into());
    }

    /// Reports whether the switch `key` is on.
    pub(crate) fn is_on(&self, key: &str) -> bool {
        self.0.get(key).and_then(Value::as_bool) == Some(true)
    }

    /// Returns the options as a `[mount]` section, with the defaults that differ from those of `millpond mount`.
    pub(crate) fn to_section(&self) -> toml::Table {
        let settings = self.0.iter().filter(|(key, _)| !KERNEL_FLAGS.contains(key));
        let mut section: toml::Table = settings
            .map(|(key, value)| ((*key).to_owned(), value.clone()))
            .collect();
        let flags = KERNEL_FLAGS.into_iter().filter(|flag| self.is_on(flag));
        section.insert("mount_flags".into(), flags.collect::<Vec<_>>().into());
        section.insert("allow_other".into(), true.into());
        for (key, all) in [("file_mode", 0o666), ("dir_mode", 0o777)] {
            section.insert(key.into(), format!("{:o}", self.mode(key, all)).into());
        }
        section
    }

    /// Returns owner and mode for the directory of a new volume, in a store that keeps them.
    pub(crate) fn directory_attributes(&self) -> Attributes {
        let id = |key| u32::try_from(self.0.get(key)?.as_integer()?).ok();
        Attributes {
            mode: Some(self.mode("dir_mode", 0o777)),
            uid: id("uid"),
            gid: id("gid"),
            ..Attributes::default()
        }
    }

    /// Returns the mode `key`. The default is `all`, but others may not write if the volume names an owner.
    fn mode(&self, key: &str, all: u32) -> u32 {
        let has_owner = self.0.contains_key("uid") || self.0.contains_key("gid");
        let given = self.0.get(key).and_then(Value::as_str).and_then(parse_mode);
        given.unwrap_or(if has_owner { all & !0o002 } else { all })
    }
}

impl ValueKind {
    /// Converts the `value` of the option `key`.
    fn parse(self, key: &str, value: Option<&str>) -> Result<Value, Status> {
        let text = value.unwrap_or_default();
        let as_text = |is_valid: bool| is_valid.then(|| Value::from(text));
        let (parsed, expected) = match self {
            Self::Switch => {
                let parsed = value.map_or(Some(true), |text| text.parse().ok());
                (parsed.map(Value::Boolean), "true or false".to_owned())
            }
            Self::Number => {
                let parsed = text.parse::<u32>().ok().filter(|it| *it != u32::MAX);
                (parsed.map(Value::from), "a whole number".to_owned())
            }
            Self::Mode => {
                let parsed = as_text(parse_mode(text).is_some());
                (parsed, "an octal mode such as 0644".to_owned())
            }
            Self::Size => return Ok(format!("{}B", parse_size(key, text)?).into()),
            Self::Duration => {
                let parsed = as_text(humantime::parse_duration(text).is_ok());
                (parsed, "a duration such as 30s".to_owned())
            }
            Self::Text => {
                let parsed = as_text(!text.is_empty() && !text.contains(char::is_control));
                (parsed, "a text without control characters".to_owned())
            }
            Self::OneOf(words) => (as_text(words.contains(&text)), words.join(" or ")),
        };
        parsed.ok_or_else(|| Status::invalid_argument(format!("{key} must be {expected}")))
    }
}

/// Parses the `text` of the size `key`, with a unit of Millpond (`10GiB`) or of Kubernetes (`10Gi`).
pub(super) fn parse_size(key: &str, text: &str) -> Result<u64, Status> {
    let size = format!("{}B", text.trim_end_matches(['B', 'b'])).parse::<Size>();
    size.map(Size::bytes)
        .map_err(|_| Status::invalid_argument(format!("{key} must be a size such as 10GiB")))
}

/// Parses octal permission bits.
fn parse_mode(text: &str) -> Option<u32> {
    let mode = u32::from_str_radix(text, 8).ok();
    mode.filter(|mode| *mode <= 0o7777)
}

const AUTO_OR_OFF: ValueKind = ValueKind::OneOf(&["auto", "off"]);

/// Options that inline volumes may have, too.
const FOR_EVERYBODY: &[(&str, ValueKind)] = &[
    ("read_only", ValueKind::Switch),
    ("noexec", ValueKind::Switch),
    ("nosymfollow", ValueKind::Switch),
    ("sync", ValueKind::Switch),
    ("dirsync", ValueKind::Switch),
    ("uid", ValueKind::Number),
    ("gid", ValueKind::Number),
    ("file_mode", ValueKind::Mode),
    ("dir_mode", ValueKind::Mode),
    ("umask", ValueKind::Mode),
    (
        "metadata",
        ValueKind::OneOf(&["strict", "ttl", "immutable"]),
    ),
    ("metadata_ttl", ValueKind::Duration),
    ("if_match", ValueKind::Switch),
    ("send_killed", ValueKind::Switch),
    ("log_interval", ValueKind::Duration),
    ("log_names", ValueKind::Text),
    ("locks", ValueKind::OneOf(&["local", "cluster"])),
    ("xattr", AUTO_OR_OFF),
];

/// The other options. None names a path: the driver chooses all of them.
const FOR_ADMINISTRATORS: &[(&str, ValueKind)] = &[
    ("memory_limit", ValueKind::Size),
    ("staging_size", ValueKind::Size),
    ("staging_reserve", ValueKind::Number),
    ("read_ahead", ValueKind::Size),
    ("cache_size", ValueKind::Size),
    ("rename_limit", ValueKind::Number),
    ("nodes_only", ValueKind::Switch),
    ("transport", ValueKind::OneOf(&["auto", "quic", "tcp"])),
    ("encryption", ValueKind::OneOf(&["on", "off"])),
    ("local_socket", AUTO_OR_OFF),
    ("passthrough", AUTO_OR_OFF),
    ("page_cache", ValueKind::OneOf(&["auto", "always", "never"])),
    ("io_uring", AUTO_OR_OFF),
    ("zone", ValueKind::Text),
    ("label", ValueKind::Text),
];

/// The switches that the kernel enforces.
const KERNEL_FLAGS: [&str; 4] = ["noexec", "nosymfollow", "sync", "dirsync"];

/// Options that are accepted because they always apply.
const ALWAYS: [&str; 6] = [
    "nosuid",
    "nodev",
    "noatime",
    "allow_other",
    "defaults",
    "_netdev",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &str) -> Result<MountOptions, Status> {
        MountOptions::parse(&[flags.to_owned()])
    }

    #[test]
    fn options_become_settings_of_the_mount() {
        let options = parse("ro, noexec,gid=7,--memory-limit=1Gi,cache_size=2GB,nosuid").unwrap();
        let expected = toml::toml! {
            read_only = true
            mount_flags = ["noexec"]
            gid = 7
            memory_limit = "1073741824B"
            cache_size = "2000000000B"
            allow_other = true
            file_mode = "664"
            dir_mode = "775"
        };
        assert_eq!(options.to_section(), expected);
        assert!(!parse("ro,rw").unwrap().is_on("read_only"));
    }

    #[test]
    fn errors_name_the_option_and_not_its_value() {
        for key in ["uid", "file_mode", "metadata", "cache_size", "cache_dir"] {
            let status = parse(&format!("{key}=/private")).unwrap_err();
            assert!(status.message().contains(key), "{status}");
            assert!(!status.message().contains("private"), "{status}");
        }
        assert!(parse("uid").is_err() && parse("suid").is_err());
    }
}
