//! Gives the rows of a user's list their meaning in a data set.

use std::time::SystemTime;

use millpond_list::ListRow;
use millpond_ufs::name::find_fault;

use crate::row::{MAX_DEPTH, MAX_PATH_LEN, bare_etag, hidden_name, is_own_name};

/// A file or directory that a list names.
#[derive(Debug)]
pub(super) struct ListedFile {
    pub(super) line: u64,
    /// Relative to the data set. That of a directory ends in a slash.
    pub(super) path: String,
    pub(super) size: Option<u64>,
    pub(super) etag: Option<String>,
    pub(super) mtime: Option<SystemTime>,
}

impl ListedFile {
    /// Parses `row`, whose path may begin with one of `roots`. Errors are texts for the user.
    pub(super) fn parse(row: &ListRow, roots: &[String]) -> Result<Self, String> {
        let parse = || {
            Ok(Self {
                line: row.line,
                path: relative_path(&row.path, roots)?,
                size: row.size.as_deref().map(parse_size).transpose()?,
                etag: row.etag.as_deref().map(parse_etag).transpose()?,
                mtime: row.mtime.as_deref().map(parse_time).transpose()?,
            })
        };
        parse().map_err(|cause: String| format!("line {}: {cause}", row.line))
    }

    /// Returns its path without the blanks, empty cells and backslashes that spreadsheets and
    /// Windows add, if that is another valid one. Only the store can tell which of the two is meant.
    pub(super) fn tidy_path(&self) -> Option<String> {
        let is_padding = |c: char| c.is_whitespace() || c == ',' || c == ';';
        let bare = self.path.trim_start().trim_end_matches(is_padding);
        if bare.len() == self.path.len() && !bare.contains('\\') {
            return None;
        }
        relative_path(&bare.replace('\\', "/"), &[]).ok()
    }
}

/// Returns the remedy for a `path` that may be a row with several columns, or nothing.
pub(super) fn header_hint(path: &str) -> &'static str {
    match path.contains([',', ';', '\t', '|']) {
        true => "; a list with columns must begin with a header that has the column `path`",
        false => "",
    }
}

/// Returns the path that `text` has in the data set, whose own names with a slash are `roots`.
fn relative_path(text: &str, roots: &[String]) -> Result<String, String> {
    let mut starts = roots.iter().map(String::as_str).chain(["./"]);
    let path = starts.find_map(|it| text.strip_prefix(it)).unwrap_or(text);
    let Some((_, name)) = hidden_name(path) else {
        return Ok(path.to_owned());
    };
    let shown: String = text.chars().take(200).collect();
    let leaves = path.starts_with('/') || path.contains("://") || name == "..";
    Err(match find_fault(name) {
        _ if path.is_empty() => "it has no path".to_owned(),
        _ if leaves => format!(
            "{shown:?} leaves the prefix; write paths relative to {}",
            roots.join(" or ")
        ),
        _ if is_own_name(name) => format!("{shown:?} is one of Millpond's own objects"),
        Some(fault) => format!("{shown:?} has a name that {fault}{}", header_hint(path)),
        None => format!("{shown:?} has more than {MAX_PATH_LEN} bytes or {MAX_DEPTH} levels"),
    })
}

fn parse_size(text: &str) -> Result<u64, String> {
    // pandas writes a column with gaps as floats.
    let size = text.strip_suffix(".0").unwrap_or(text).parse::<i64>().ok();
    size.and_then(|size| size.try_into().ok())
        .ok_or_else(|| format!("the size {text:?} is no number of bytes; write only digits"))
}

fn parse_etag(text: &str) -> Result<String, String> {
    let etag = bare_etag(text).map(str::to_owned);
    etag.ok_or_else(|| format!("{text:?} is no ETag"))
}

pub(super) fn parse_time(text: &str) -> Result<SystemTime, String> {
    // The parser ignores another zone behind a fraction of a second.
    let clock = text.get(10..).unwrap_or_default();
    let is_utc = !clock.trim_end_matches("+00:00").contains(['+', '-']);
    let time = humantime::parse_rfc3339_weak(text).ok();
    time.filter(|_| is_utc).ok_or_else(|| {
        format!("the mtime {text:?} is not like 2026-01-31T12:00:00Z; mend or remove that column")
    })
}
