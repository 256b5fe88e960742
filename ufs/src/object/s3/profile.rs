//! The settings of the AWS command line: variables, `~/.aws/config` and `~/.aws/credentials`.
//!
//! The parser of aws-config refuses files that the command line reads, such as those with indented
//! keys, and skips profiles with spaces in their names.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use millpond_proto::ErrorKind;

use crate::environment::Environment;
use crate::options::OptionSet;

/// The settings that apply to one mount.
pub(super) struct AwsSettings<'a> {
    pub(super) options: &'a OptionSet<'a>,
    pub(super) environment: &'a Environment,
    /// The profile that an option or a variable names.
    pub(super) named: Option<&'a str>,
    /// The error of a file that cannot be read. Mounts with keys from elsewhere work despite it.
    pub(super) damage: Option<(ErrorKind, String)>,
    /// Values by title, such as `profile default`, and by key, such as `s3.endpoint_url`.
    sections: BTreeMap<String, BTreeMap<String, String>>,
    paths: Vec<String>,
}

impl<'a> AwsSettings<'a> {
    /// Reads both files. A missing one counts as empty, and the later one overrides.
    pub(super) fn read(options: &'a OptionSet<'a>, environment: &'a Environment) -> Self {
        let by_variable = environment.first(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]);
        let mut settings = Self {
            options,
            environment,
            named: options.text("profile").or(by_variable),
            damage: None,
            sections: BTreeMap::new(),
            paths: Vec::new(),
        };
        for (variable, default) in [
            ("AWS_CONFIG_FILE", "~/.aws/config"),
            ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        ] {
            let path = Path::new(environment.get(variable).unwrap_or(default));
            let path = environment.expand_home(path);
            settings.paths.push(path.display().to_string());
            if let Err(error) = millpond_proto::text::read(&path).map(|text| settings.add(&text)) {
                let kind = match error.kind() {
                    io::ErrorKind::NotFound => continue,
                    io::ErrorKind::InvalidData => ErrorKind::Invalid,
                    _ => ErrorKind::Denied,
                };
                settings.damage = Some((kind, format!("cannot read {}: {error}", path.display())));
            }
        }
        settings
    }

    fn add(&mut self, text: &str) {
        let mut title = String::new();
        // The last key and its indentation. Lines with more indentation belong to it.
        let mut parent = (String::new(), usize::MAX);
        for line in text.lines() {
            let (indent, line) = (line.len() - line.trim_start().len(), line.trim());
            if let Some(rest) = line.strip_prefix('[') {
                title = full_title(rest.split(']').next().unwrap_or_default().trim());
                parent.1 = usize::MAX;
            } else if let Some((key, mut value)) = line.split_once('=')
                && !line.starts_with(['#', ';'])
            {
                let mut key = key.trim().to_ascii_lowercase();
                match indent > parent.1 {
                    true => key = format!("{}.{key}", parent.0),
                    false => parent = (key.clone(), indent),
                }
                // In a command line, `#` and `;` begin no comment.
                if key != "credential_process" {
                    for comment in [" #", " ;", "\t#", "\t;"] {
                        value = value.split(comment).next().unwrap_or_default();
                    }
                }
                let section = self.sections.entry(title.clone()).or_default();
                section.insert(key, value.trim().to_owned());
            }
        }
    }

    /// Returns a value of the section `[kind name]`, or else of one that differs only in case.
    pub(super) fn value(&self, kind: &str, name: &str, key: &str) -> Option<&str> {
        let (title, mut all) = (format!("{kind} {name}"), self.sections.iter());
        let similar = all.find(|(other, _)| other.eq_ignore_ascii_case(&title));
        let (_, section) = self.sections.get_key_value(&title).or(similar)?;
        Some(section.get(key)?.as_str()).filter(|value| !value.is_empty())
    }

    /// Returns a value of the mount's profile.
    pub(super) fn of_profile(&self, key: &str) -> Option<&str> {
        self.value("profile", self.named.unwrap_or("default"), key)
    }

    /// Returns the variable `AWS_KEY`, or else `key` of the mount's profile.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.variable(key).or_else(|| self.of_profile(key))
    }

    pub(super) fn variable(&self, key: &str) -> Option<&str> {
        self.environment.get(&variable_of(key))
    }

    pub(super) fn flag(&self, key: &str) -> bool {
        self.get(key).unwrap_or("").eq_ignore_ascii_case("true")
    }

    pub(super) fn given_region(&self) -> Option<&str> {
        let variable = self.environment.first(&REGION_VARIABLES);
        let region = self.options.text("region").or(variable);
        region.or_else(|| self.of_profile("region"))
    }

    pub(super) fn region(&self) -> &str {
        self.given_region().unwrap_or("us-east-1")
    }

    /// Returns the address that is set for `service`, in the order of
    /// <https://docs.aws.amazon.com/sdkref/latest/guide/feature-ss-endpoints.html>.
    pub(super) fn endpoint(&self, service: &str) -> Option<&str> {
        let variable = variable_of(&format!("endpoint_url_{service}"));
        let key = format!("{service}.endpoint_url");
        (self.environment.first(&[&variable, "AWS_ENDPOINT_URL"]))
            .or_else(|| self.value("services", self.of_profile("services")?, &key))
            .or_else(|| self.of_profile("endpoint_url"))
            .filter(|_| !self.flag("ignore_configured_endpoint_urls"))
    }

    /// Describes a profile that does not exist, or has nothing to sign requests with.
    pub(super) fn describe_missing(&self, name: &str) -> String {
        let (places, titles) = (self.paths.join(" or "), self.sections.keys());
        let known = titles.filter_map(|title| title.strip_prefix("profile "));
        let known: Vec<_> = known.collect();
        match known.contains(&name) {
            true => format!("there are no keys for the profile {name:?} in {places}"),
            false => format!("there is no profile {name:?} in {places}, only {known:?}"),
        }
    }
}

/// Variables that name the region, in order.
pub(in crate::object) const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

/// Returns the variable that stands for `key` of a profile.
pub(super) fn variable_of(key: &str) -> String {
    format!("AWS_{}", key.to_ascii_uppercase())
}

/// Returns `title` with its kind and without quotes. Either file may leave out the kind `profile`.
fn full_title(title: &str) -> String {
    let (word, rest) = title.split_once(char::is_whitespace).unwrap_or_default();
    let mut kinds = ["profile", "sso-session", "services"].into_iter();
    let kind = kinds.find(|kind| word.eq_ignore_ascii_case(kind));
    let (kind, name) = kind.map_or(("profile", title), |kind| (kind, rest));
    format!("{kind} {}", name.trim().trim_matches(['"', '\'']))
}

#[cfg(test)]
mod tests;
