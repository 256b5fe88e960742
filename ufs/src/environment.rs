//! The environment variables from which credentials may come, as a value.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Environment variables and the home directory, read once at the start of the process. Debug
/// output shows the names of the variables and not their values.
// Tests pass an environment of their own, so nothing below reads the state of the process.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Environment {
    variables: BTreeMap<String, String>,
    home: Option<PathBuf>,
}

impl Environment {
    /// Reads the environment of this process: the home directory, and the variables by which the
    /// SDKs of object stores find credentials and certificates (`AWS_`, `GOOGLE_`, `AZURE_` and
    /// others). Variables that are not UTF-8 are left out.
    pub fn of_process() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .filter(|(name, _)| name == VARIABLES_DIR || is_for_stores(name))
            .collect();
        Self {
            variables,
            home: std::env::home_dir(),
        }
    }

    /// Creates an environment with exactly these variables and this home directory.
    pub fn new(variables: BTreeMap<String, String>, home: Option<PathBuf>) -> Self {
        Self { variables, home }
    }

    /// Returns the value of the variable `name`, or `None` if it is unset or empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns the value of the first variable in `names` that is set and not empty.
    pub(crate) fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }

    /// Returns the home directory.
    pub fn home(&self) -> Option<&Path> {
        self.home.as_deref()
    }

    /// Returns `path` with a leading `~` replaced by the home directory.
    pub(crate) fn expand_home(&self, path: &Path) -> PathBuf {
        match (path.strip_prefix("~"), self.home()) {
            (Ok(rest), Some(home)) => home.join(rest),
            _ => path.to_owned(),
        }
    }

    /// Returns a copy with the variables that the directory `MILLPOND_STORE_ENV_DIR` has now: a file
    /// for each, as in a mounted Secret. Blocks.
    pub(crate) fn with_mounted_variables(&self) -> Self {
        let entries = self
            .get(VARIABLES_DIR)
            .and_then(|dir| std::fs::read_dir(dir).ok());
        let variables = entries.into_iter().flatten().flatten().filter_map(|entry| {
            let name = entry
                .file_name()
                .into_string()
                .ok()
                .filter(|name| is_for_stores(name))?;
            let value = millpond_proto::text::read(&entry.path()).ok()?;
            Some((name, value.trim_end().to_owned()))
        });
        self.with_variables(variables.collect())
    }

    /// Returns a copy in which `variables` override those of the same name.
    pub fn with_variables(&self, variables: BTreeMap<String, String>) -> Self {
        let mut all = self.clone();
        all.variables.extend(variables);
        all
    }
}

millpond_proto::debug_fields!(Environment as it { variables: it.variables.keys(), home });

/// Parses the lines `NAME=value` of a `.env` file into variables, with names in upper case.
/// `export`, `set` or `$env:` may stand before a name, as shells have it. `#` begins a comment.
/// Values may be in single or double quotes, where double ones allow `\"`, `\\` and `\n`. Nothing
/// is expanded.
///
/// # Errors
/// The number of the first line that has another form.
pub fn parse_env_file(text: &str) -> Result<BTreeMap<String, String>, usize> {
    let mut variables = BTreeMap::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line = strip_shell_command(line);
        let (name, value) = line.split_once('=').ok_or(index + 1)?;
        let name = name.trim();
        let well_formed = !name.is_empty()
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !well_formed {
            return Err(index + 1);
        }
        let value = parse_value(value.trim()).ok_or(index + 1)?;
        variables.insert(name.to_ascii_uppercase(), value);
    }
    Ok(variables)
}

/// Removes `export`, `set` or `$env:` from the beginning of `line`.
fn strip_shell_command(line: &str) -> &str {
    if let Some((word, rest)) = line.split_once(char::is_whitespace)
        && ["export", "set"]
            .iter()
            .any(|known| word.eq_ignore_ascii_case(known))
    {
        return rest.trim_start();
    }
    match line.split_at_checked(5) {
        Some((word, rest)) if word.eq_ignore_ascii_case("$env:") => rest,
        _ => line,
    }
}

/// Removes quotes and a trailing comment from a value. Returns `None` if a quote is not closed.
fn parse_value(text: &str) -> Option<String> {
    if let Some(rest) = text.strip_prefix('\'') {
        let (value, after) = rest.split_once('\'')?;
        return only_comment(after).then(|| value.to_owned());
    }
    if let Some(rest) = text.strip_prefix('"') {
        let mut value = String::new();
        let mut chars = rest.chars();
        loop {
            match chars.next()? {
                '"' => return only_comment(chars.as_str()).then_some(value),
                '\\' => match chars.next()? {
                    'n' => value.push('\n'),
                    other => value.push(other),
                },
                other => value.push(other),
            }
        }
    }
    let value = text.split(" #").next().unwrap_or(text);
    Some(value.trim_end().to_owned())
}

/// Reports whether `text` is empty or a comment.
fn only_comment(text: &str) -> bool {
    let text = text.trim_start();
    text.is_empty() || text.starts_with('#')
}

fn is_for_stores(name: &str) -> bool {
    matches!(name, "PGPASSWORD" | "HF_TOKEN" | "KUBERNETES_SERVICE_HOST")
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The variable that names a directory of further variables.
const VARIABLES_DIR: &str = "MILLPOND_STORE_ENV_DIR";

/// Prefixes of the variables that stores and their SDKs use.
const PREFIXES: [&str; 9] = [
    "AWS_",
    "AZURE_",
    "AZURITE_",
    "CLOUDSDK_",
    "GCE_METADATA_",
    "GOOGLE_",
    "IDENTITY_",
    "MSI_",
    "SSL_CERT_",
];

/// Returns the name of this host.
pub fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn env_file_takes_quotes_comments_and_export() {
        let text = "# keys\n\nexport AWS_ACCESS_KEY_ID=AKIA # mine\nAWS_SECRET_ACCESS_KEY='a#b'\n\
                    A=\"x \\\"y\\\"\"\nEMPTY=\n";
        let variables = parse_env_file(text).expect("well formed");
        assert_eq!(variables["AWS_ACCESS_KEY_ID"], "AKIA");
        assert_eq!(variables["AWS_SECRET_ACCESS_KEY"], "a#b");
        assert_eq!(variables["A"], "x \"y\"");
        assert_eq!(variables["EMPTY"], "");
    }

    #[test]
    fn env_file_takes_the_syntax_of_other_shells() {
        let text = "SET AWS_ACCESS_KEY_ID=AKIA\n$Env:AWS_SECRET_ACCESS_KEY=\"S\"\naws_region = x \n\
                    export\tsettings=y\n";
        let variables = parse_env_file(text).expect("well formed");
        assert_eq!(variables["AWS_ACCESS_KEY_ID"], "AKIA");
        assert_eq!(variables["AWS_SECRET_ACCESS_KEY"], "S");
        assert_eq!(variables["AWS_REGION"], "x");
        assert_eq!(variables["SETTINGS"], "y");
    }

    #[test]
    fn env_file_error_gives_the_line() {
        assert_eq!(parse_env_file("A=1\nnonsense\n"), Err(2));
        assert_eq!(parse_env_file("A='open\n"), Err(1));
    }

    #[test]
    fn debug_shows_no_value() {
        let environment = Environment::new(
            BTreeMap::from([("AWS_SECRET_ACCESS_KEY".into(), "hunter2".into())]),
            None,
        );
        assert!(!format!("{environment:?}").contains("hunter2"));
    }
}
