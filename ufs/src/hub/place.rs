//! The paths below `hf://`, and the names of repositories and revisions. Pure.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::record::RecordFile;

/// The kinds of repository, as the URLs of the hub's API name them. Other paths omit the first.
const KINDS: [&str; 4] = ["models", "datasets", "spaces", "kernels"];

/// The directory of the repositories that are named without an owner.
const NO_OWNER: &str = "-";

/// The end of the name of a description. Git allows no colon in a revision.
const INFO: &str = ":info";

/// Characters that are encoded in a revision.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Characters that are encoded in the path of a file. Some clients end a path at a `;`.
const ENCODED_IN_PATH: &AsciiSet = &ENCODED.remove(b'/');

/// A branch, tag or commit of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HubRevision {
    pub(super) kind: &'static str,
    /// `OWNER/NAME` or `NAME`.
    pub(super) repository: String,
    /// Percent-encoded.
    pub(super) revision: String,
}

/// The meaning of a path.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HubPlace {
    /// A directory above the repositories.
    Above,
    /// The description of a revision.
    Info(HubRevision),
    /// A file that holds the tree or the description of a revision's commit.
    Record(HubRevision, RecordFile),
    /// A path in a revision.
    Tree(HubRevision, String),
}

impl HubRevision {
    /// Returns `revision` of the repository with these `names`: its owner, if any, and its own.
    /// Returns `None` if the hub cannot have such names.
    pub fn new(kind: &str, names: &[&str], revision: &str) -> Option<Self> {
        let is_revision = !matches!(revision, "" | "." | "..") && !revision.contains(':');
        let is_repository = matches!(names.len(), 1 | 2) && names.iter().all(|name| is_name(name));
        let kind = KINDS.into_iter().find(|known| *known == kind)?;
        (is_revision && is_repository).then(|| Self {
            kind,
            repository: names.join("/"),
            revision: utf8_percent_encode(revision, ENCODED).to_string(),
        })
    }

    /// Returns the commit, if the revision is named by one.
    pub fn commit(&self) -> Option<&str> {
        self.is_commit().then_some(self.revision.as_str())
    }

    pub(super) fn is_commit(&self) -> bool {
        is_hex(&self.revision, 40)
    }

    /// Returns `commit` of the same repository.
    #[must_use]
    pub fn at(&self, commit: &str) -> Self {
        Self {
            revision: commit.to_owned(),
            ..self.clone()
        }
    }

    /// Returns the path of the directory with the revision's files, below `hf://`.
    pub fn directory(&self) -> String {
        let owner = match self.repository.contains('/') {
            true => String::new(),
            false => format!("{NO_OWNER}/"),
        };
        format!(
            "{}{owner}{}@{}",
            self.kind_prefix(),
            self.repository,
            self.revision
        )
    }

    /// Returns the path of the revision's description, below `hf://`.
    pub fn info_file(&self) -> String {
        self.directory() + INFO
    }

    /// Returns the path of the URL from which the hub sends `file` of this revision.
    pub fn download_path(&self, file: &str) -> String {
        let (kind, file) = (
            self.kind_prefix(),
            utf8_percent_encode(file, ENCODED_IN_PATH),
        );
        format!(
            "/{kind}{}/resolve/{}/{file}",
            self.repository, self.revision
        )
    }

    fn kind_prefix(&self) -> String {
        match self.kind {
            "models" => String::new(),
            kind => format!("{kind}/"),
        }
    }
}

impl HubPlace {
    /// Returns the meaning of `path`, or `None` if the hub can have nothing there.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        let (kind, rest) = match split_first(path) {
            (kind, rest) if KINDS[1..].contains(&kind) => (kind, rest),
            _ => ("models", path),
        };
        let (owner, rest) = split_first(rest);
        if rest.is_empty() {
            return (matches!(owner, "" | NO_OWNER) || is_name(owner)).then_some(Self::Above);
        }
        let (name, below) = split_first(rest);
        let described = name.strip_suffix(INFO).filter(|_| below.is_empty());
        let name = described.unwrap_or(name);
        let (name, revision) = name.split_once('@').unwrap_or((name, "main"));
        let names = [owner, name];
        let revision = percent_decode_str(revision).decode_utf8().ok()?;
        let revision = HubRevision::new(kind, &names[usize::from(owner == NO_OWNER)..], &revision)?;
        Some(match (described, RecordFile::at(below)) {
            (Some(_), _) => Self::Info(revision),
            (None, Some((file, _))) => Self::Record(revision, file),
            (None, None) => Self::Tree(revision, below.to_owned()),
        })
    }
}

/// Reports whether the URLs of the hub's API have repositories below `name`.
pub fn is_repository_kind(name: &str) -> bool {
    KINDS.contains(&name)
}

fn split_first(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

/// Reports whether an owner or a repository can be called `name`.
fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=96).contains(&name.len()) && !name.starts_with(['.', '-']) && name.bytes().all(is_allowed)
}

/// Reports whether `text` is `len` hexadecimal digits in lower case.
pub(super) fn is_hex(text: &str, len: usize) -> bool {
    text.len() == len
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_paths_of_a_revision_lead_back_to_it() {
        for (kind, names, revision, path) in [
            ("models", &["org", "m"][..], "main", "org/m@main"),
            ("models", &["gpt2"], "v1.0", "-/gpt2@v1.0"),
            (
                "datasets",
                &["org", "d"],
                "refs/pr/1",
                "datasets/org/d@refs%2Fpr%2F1",
            ),
        ] {
            let revision = HubRevision::new(kind, names, revision).unwrap();
            assert_eq!(revision.directory(), path);
            let file = HubPlace::Tree(revision.clone(), "a/b@c".to_owned());
            assert_eq!(HubPlace::parse(&format!("{path}/a/b@c")), Some(file));
            assert_eq!(
                HubPlace::parse(&revision.info_file()),
                Some(HubPlace::Info(revision))
            );
        }
    }

    #[test]
    fn names_that_would_change_a_url_are_nowhere() {
        for path in [
            "a b",
            "org/.git",
            "org/m?x",
            "org/m@",
            "org/m@%2E%2E",
            "org/m:info/x",
        ] {
            assert_eq!(HubPlace::parse(path), None, "{path}");
        }
    }
}
