//! The mount options that a volume may have, and their form in the configuration of `millpond mount`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use clap::{Arg, Args as _, Command};
use millpond_client::Attributes;
use millpond_fuse::settings::SettingFlags;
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
    /// Words with `|` between them.
    OneOf(&'static str),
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
        let Some((name, kind)) = known_options().find(|(known, _)| *known == name) else {
            let known: Vec<&str> = known_options().map(|(name, _)| name).collect();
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
        let is_harmless =
            |name: &str| FOR_EVERYBODY.contains(&name) || KERNEL_FLAGS.contains(&name);
        match self.0.keys().find(|name| !is_harmless(name)) {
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
    /// Returns the values of a flag of `millpond mount`; `None` if volumes cannot have the flag.
    fn of(flag: &'static Arg) -> Option<Self> {
        let name = flag.get_id().as_str();
        if FOR_THE_DRIVER.contains(&name) {
            return None;
        }
        if !flag.get_action().takes_values() {
            return Some(Self::Switch);
        }
        Some(match flag.get_value_names()?.first()?.as_str() {
            _ if name == "metadata" => Self::OneOf("strict|ttl|immutable"),
            "N" | "UID" | "GID" | "PERCENT" => Self::Number,
            "MODE" => Self::Mode,
            "SIZE" => Self::Size,
            "DURATION" => Self::Duration,
            "NAME" | "PATTERN:…" => Self::Text,
            words if words.contains('|') => Self::OneOf(words),
            // No option names a path: the driver chooses all of them.
            _ => return None,
        })
    }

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
            Self::OneOf(words) => {
                let parsed = as_text(words.split('|').any(|word| word == text));
                (parsed, words.replace('|', " or "))
            }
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

/// Returns the options that a volume may have.
fn known_options() -> impl Iterator<Item = (&'static str, ValueKind)> {
    static MOUNT: LazyLock<Command> =
        LazyLock::new(|| SettingFlags::augment_args(Command::new("mount")));
    let flags = MOUNT.get_arguments();
    flags
        .filter_map(|flag| Some((flag.get_id().as_str(), ValueKind::of(flag)?)))
        .chain(KERNEL_FLAGS.map(|name| (name, ValueKind::Switch)))
        .chain([("read_ahead", ValueKind::Size), ("label", ValueKind::Text)])
}

/// Settings of a mount that no volume may have.
const FOR_THE_DRIVER: [&str; 4] = ["allow_other", "mount_flags", "admin", "insecure_plaintext"];

/// Settings that inline volumes may have, too. The others are for administrators.
const FOR_EVERYBODY: &[&str] = &[
    "read_only",
    "uid",
    "gid",
    "file_mode",
    "dir_mode",
    "umask",
    "metadata",
    "metadata_ttl",
    "if_match",
    "send_killed",
    "log_interval",
    "log_names",
    "locks",
    "xattr",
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

    /// A new flag of `millpond mount` fails this test, so that somebody decides who may set it.
    #[test]
    fn volumes_have_exactly_these_options() {
        let for_everybody = "read_only,noexec,nosymfollow,sync,dirsync,uid=1,gid=1,file_mode=600,\
            dir_mode=700,umask=7,metadata=strict,metadata_ttl=1s,if_match,send_killed,\
            log_interval=1s,log_names=*.out,locks=cluster,xattr=off";
        let for_administrators = "memory_limit=1Gi,staging_size=1Gi,staging_reserve=1,\
            read_ahead=1Mi,cache_size=1Gi,rename_limit=1,nodes_only,transport=tcp,encryption=off,\
            local_socket=off,passthrough=off,page_cache=never,zone=a,label=a=b";
        parse(for_everybody).unwrap().check_inline().unwrap();
        for option in for_administrators.split(',') {
            assert!(parse(option).unwrap().check_inline().is_err(), "{option}");
        }
        let all = parse(&format!("{for_everybody},{for_administrators}")).unwrap();
        assert_eq!(all.0.len(), known_options().count());
        let section: Result<millpond_fuse::settings::MountSection, _> = all.to_section().try_into();
        assert_eq!(section.unwrap().zone, "a");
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
