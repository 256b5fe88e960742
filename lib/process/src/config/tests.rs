use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use super::*;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    listen: String,
    zone: Option<String>,
    #[serde(with = "humantime_serde")]
    interval: Duration,
    options: BTreeMap<String, String>,
    memory: Memory,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Memory {
    capacity: Size,
    shards: u32,
    secret_token: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            listen: "0.0.0.0:7000".to_owned(),
            zone: None,
            interval: Duration::from_secs(1),
            options: BTreeMap::new(),
            memory: Memory::default(),
        }
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            capacity: Size::gib(1),
            shards: 4,
            secret_token: "hush".to_owned(),
        }
    }
}

#[derive(Default, Serialize)]
struct Flags {
    listen: Option<String>,
    memory: MemoryFlags,
}

#[derive(Default, Serialize)]
struct MemoryFlags {
    capacity: Option<Size>,
}

/// Writes `text` to a new file.
fn file(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file
}

/// Loads [`Settings`] from a file with this text, environment variables and flags.
fn load_test(toml: &str, env: &[(&str, &str)], flags: &Flags) -> Result<Settings, UsageError> {
    let file = file(toml);
    let env = env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
    load_from(Some(file.path()), env, flags)
}

/// Returns the error that loading ends with.
fn load_error(toml: &str, env: &[(&str, &str)]) -> String {
    load_test(toml, env, &Flags::default())
        .unwrap_err()
        .to_string()
}

#[test]
fn later_layers_replace_only_the_keys_that_they_set() {
    let toml = "listen = \"file:1\"\ninterval = \"2s\"\n[memory]\ncapacity = \"2GiB\"\nshards = 8";
    let env = [
        ("MILLPOND_LISTEN", "env:1"),
        ("MILLPOND_ZONE", "12"),
        ("MILLPOND_MEMORY__CAPACITY", "3GiB"),
        ("MILLPOND_OPTIONS__REGION", "eu-1"),
    ];
    let flags = Flags {
        listen: None,
        memory: MemoryFlags {
            capacity: Some(Size::gib(4)),
        },
    };
    let settings = load_test(toml, &env[..1], &flags).unwrap();
    assert_eq!(settings.listen, "env:1");
    assert_eq!(settings.interval, Duration::from_secs(2));
    assert_eq!(settings.memory.capacity, Size::gib(4));
    assert_eq!(settings.memory.shards, 8);
    let settings = load_test(toml, &env[2..], &Flags::default()).unwrap();
    assert_eq!(settings.memory.capacity, Size::gib(3));
    assert_eq!(settings.options["region"], "eu-1");
    let env = std::iter::empty();
    let defaults: Settings = load_from(None, env, &Flags::default()).unwrap();
    assert_eq!(defaults, Settings::default());
}

#[test]
fn the_error_for_an_unknown_key_names_the_file_and_a_similar_key() {
    let message = load_error("[memory]\ncapcity = \"1GiB\"", &[]);
    assert!(message.contains("`memory.capcity`"), "{message}");
    assert!(
        message.contains("did you mean `memory.capacity`?"),
        "{message}"
    );
    assert!(
        message.contains("/tmp") || message.contains("tmp"),
        "{message}"
    );
    let message = load_error("qqq = 1", &[]);
    assert!(
        message.contains("`qqq`") && message.contains("--print-config"),
        "{message}"
    );
}

#[test]
fn a_file_may_have_any_encoding_and_keys_in_any_case() {
    let text = "Listen = \"a:1\"  \n[Memory]\nSHARDS = 7\n[options]\nOdd = \"x\"\n";
    let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), saved.as_bytes(), &utf16] {
        let file = file("");
        std::fs::write(file.path(), bytes).unwrap();
        let env = std::iter::empty();
        let settings: Settings = load_from(Some(file.path()), env, &Flags::default()).unwrap();
        assert_eq!(
            (settings.listen.as_str(), settings.memory.shards),
            ("a:1", 7)
        );
        assert_eq!(
            settings.options["Odd"], "x",
            "keys of a free map are unchanged"
        );
    }
    let both = load_test("LISTEN = \"a:1\"\nlisten = \"b:1\"", &[], &Flags::default());
    assert_eq!(both.unwrap().listen, "b:1");
}

#[test]
fn a_free_map_accepts_any_key() {
    let settings = load_test("[options]\nendpoint = \"x\"", &[], &Flags::default()).unwrap();
    assert_eq!(settings.options["endpoint"], "x");
}

#[test]
fn unknown_variables_are_ignored() {
    let env = [
        ("MILLPOND_COORDINATOR_PORT", "tcp://10.0.0.1:7000"),
        ("MILLPOND_MEMORY", "3"),
        ("MILLPOND_MEMORY__CAPACITY__X", "3"),
        ("PATH", "/bin"),
    ];
    let settings = load_test("", &env, &Flags::default()).unwrap();
    assert_eq!(settings, Settings::default());
}

#[test]
fn the_error_for_an_invalid_value_names_the_key_and_its_origin() {
    let message = load_error("[memory]\ncapacity = \"4 elephants\"", &[]);
    assert!(
        message.contains("`memory.capacity`") && message.contains("elephants"),
        "{message}"
    );
    let message = load_error("interval = \"soon\"", &[]);
    assert!(message.contains("`interval`"), "{message}");
    let message = load_error("", &[("MILLPOND_MEMORY__CAPACITY", "-1")]);
    assert!(
        message.contains("environment variable MILLPOND_MEMORY__CAPACITY"),
        "{message}"
    );
    let message = load_error("listen = 7000", &[]);
    assert!(
        message.contains("`listen`") && message.contains("string"),
        "{message}"
    );
}

#[test]
fn the_error_names_an_invalid_or_missing_file() {
    let message = load_error("listen = [", &[]);
    assert!(
        message.contains("not valid TOML") && message.contains("line 1"),
        "{message}"
    );
    let missing = Path::new("/nonexistent/node.toml");
    let error = load::<Settings>(Some(missing), &Flags::default()).unwrap_err();
    assert!(
        error.to_string().contains("/nonexistent/node.toml"),
        "{error}"
    );
}

#[test]
fn printed_settings_can_be_loaded_and_lack_their_secrets() {
    let mut settings = Settings::default();
    settings
        .options
        .insert("endpoint".to_owned(), "http://x\"y\n".to_owned());
    settings
        .options
        .insert("secret_access_key".to_owned(), "hush".to_owned());
    let toml = to_toml(&settings).unwrap();
    assert!(!toml.contains("hush"), "{toml}");
    let back = load_test(&toml, &[], &Flags::default()).unwrap();
    assert_eq!(back.options["endpoint"], settings.options["endpoint"]);
    assert_eq!(back.options["secret_access_key"], "***");
    assert_eq!(back.memory.capacity, settings.memory.capacity);
    assert_eq!(back.interval, settings.interval);
}

#[test]
fn the_data_directory_ends_with_the_role() {
    let dir = default_data_dir("cache-node");
    assert!(
        dir.is_absolute() && dir.ends_with("cache-node"),
        "{}",
        dir.display()
    );
}

/// Does the work of `load` with these environment `variables`.
fn load_from(
    file: Option<&Path>,
    variables: impl Iterator<Item = (String, String)>,
    flags: &Flags,
) -> Result<Settings, UsageError> {
    extract(&merge_layers::<Settings>(file, variables, flags)?, file)
}
