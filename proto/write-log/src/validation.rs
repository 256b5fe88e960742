//! The checks of an operation before it is proposed. Unlike the rules, they may grow stricter.

use std::collections::BTreeSet;

use millpond_proto::FileVersion;

use crate::{Change, Commit, Content, Expected, LogOp, MAX_BACKLOG, NewRecord};

/// Most records of one commit: both names of 2,000 renamed members, and some directories.
const MAX_RECORDS: usize = 4_100;

/// Longest path, details, cause, version or id of an upload, in bytes.
const MAX_TEXT_BYTES: usize = 16 << 10;

impl LogOp {
    /// Checks that the operation is well-formed.
    ///
    /// # Errors
    /// A sentence with the rule that it breaks.
    pub fn validate(&self) -> Result<(), String> {
        match self {
            Self::Commit(commit) | Self::Note(commit)
                if commit
                    .records
                    .iter()
                    .any(|it| it.change == Change::SetAttributes) =>
            {
                Err("a change of attributes must be appended".to_owned())
            }
            Self::Note(commit)
                if commit
                    .records
                    .iter()
                    .any(|it| it.replaces == Expected::Earlier) =>
            {
                Err("a note must name the state of the store".to_owned())
            }
            Self::Commit(commit) | Self::Note(commit) => check_commit(commit),
            Self::Append(append) => {
                check_count(append.steps.len(), MAX_RECORDS)?;
                check_commit(&append.commit)
            }
            Self::Amend { details, .. } => check_text("the attributes of a file", details),
            Self::Claim {
                upload: Some(upload),
                ..
            } => check_text("the id of an upload", upload),
            Self::Shipped {
                left: Some(Expected::Earlier),
                ..
            } => Err("a shipped record must name the state of the store".to_owned()),
            Self::Shipped {
                left: Some(left), ..
            } => check_version(left),
            Self::Failed { cause, .. }
            | Self::Refused { cause, .. }
            | Self::GiveUp {
                cause: Some(cause), ..
            } => check_text("the cause of a failure", cause),
            Self::Discard(numbers) => check_count(numbers.len(), 3 * MAX_BACKLOG as usize),
            _ => Ok(()),
        }
    }
}

fn check_commit(commit: &Commit) -> Result<(), String> {
    check_count(commit.records.len(), MAX_RECORDS)?;
    commit.records.iter().try_for_each(check_record)
}

fn check_record(record: &NewRecord) -> Result<(), String> {
    check_path(&record.path)?;
    check_text("the attributes of a file", &record.details)?;
    check_version(&record.replaces)?;
    record.change.content().map_or(Ok(()), check_content)
}

fn check_content(content: &Content) -> Result<(), String> {
    if let Some(source) = &content.source {
        check_path(&source.path)?;
        check_version(&source.version)?;
    }
    let Some(shards) = &content.shards else {
        return Ok(());
    };
    let (layout, count) = (shards.layout, shards.layout.shards());
    if shards.nodes.len() != count || BTreeSet::from_iter(&shards.nodes).len() != count {
        return Err(format!("the layout {layout} needs {count} different nodes"));
    }
    let sum = shards.parts.iter().try_fold(0_u64, |sum, (length, times)| {
        sum.checked_add(length.checked_mul(u64::from(*times))?)
    });
    if sum != Some(content.size) {
        return Err(format!(
            "the parts of a file must add up to its {} bytes",
            content.size
        ));
    }
    Ok(())
}

fn check_path(path: &str) -> Result<(), String> {
    check_text("a path", path)?;
    if path.contains('\0') || path.split('/').any(|name| matches!(name, "" | "." | "..")) {
        return Err(format!(
            "the path {path:?} must be relative, without NUL, empty names, . and .."
        ));
    }
    Ok(())
}

fn check_version(state: &Expected) -> Result<(), String> {
    match state {
        Expected::Version(FileVersion::ETag(tag)) => check_text("an ETag", tag),
        _ => Ok(()),
    }
}

fn check_text(what: &str, text: &str) -> Result<(), String> {
    if text.len() > MAX_TEXT_BYTES {
        return Err(format!("{what} can have at most {MAX_TEXT_BYTES} bytes"));
    }
    Ok(())
}

fn check_count(records: usize, limit: usize) -> Result<(), String> {
    if records > limit {
        return Err(format!("one change can have at most {limit} records"));
    }
    Ok(())
}
