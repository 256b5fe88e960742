//! Refuses copies and moves whose destinations overlap their sources, or each other.

use std::collections::{HashMap, HashSet};

use anyhow::bail;
use millpond_process::UsageError;

use super::transfer::TransferPair;
use super::tree_path::FileTree;

/// The files that a command removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removes {
    Nothing,
    Sources,
    /// The files of the destination that the source does not have.
    OtherFiles,
}

/// A pair, with paths or URIs by which its ends can be compared. An end without one overlaps nothing.
struct NamedPair<'a> {
    pair: &'a TransferPair,
    from: Option<String>,
    to: Option<String>,
}

/// Fails if the transfer of `pairs` could destroy one of its sources, or one of its own results.
pub(super) async fn check_overlap(pairs: &[TransferPair], removes: Removes) -> anyhow::Result<()> {
    // Paths tell that one mount lies within another, and URIs that two mounts have the same files.
    let mut by_path = Vec::new();
    let mut by_uri = Vec::new();
    for pair in pairs {
        let source = &pair.from.place;
        if let (FileTree::Remote(a), FileTree::Remote(b)) = (&source.tree, &pair.to.tree)
            && a.is_same(b)
        {
            let from = Some(source.path.clone());
            let to = Some(pair.to.path.clone());
            by_path.push(NamedPair { pair, from, to });
        }
        let from = source.writable_uri().await?;
        let to = pair.to.writable_uri().await?;
        by_uri.push(NamedPair { pair, from, to });
    }
    check_names(&by_path, removes).await?;
    check_names(&by_uri, removes).await
}

async fn check_names(pairs: &[NamedPair<'_>], removes: Removes) -> anyhow::Result<()> {
    let mut by_destination: HashMap<&str, &NamedPair<'_>> = HashMap::new();
    for named in pairs {
        let Some(to) = &named.to else { continue };
        let Some(first) = by_destination.insert(to.trim_end_matches('/'), named) else {
            continue;
        };
        let (a, b) = (&first.pair.from, &named.pair.from);
        let merges = a.attr.is_dir() && b.attr.is_dir() && removes == Removes::Nothing;
        if !merges && a.place.to_string() != b.place.to_string() {
            let (a, b, to) = (&a.place, &b.place, &named.pair.to);
            bail!(UsageError(format!(
                "{b} would replace another source, {a}, at {to}"
            )));
        }
    }
    let sources = pairs.iter().filter_map(|named| named.from.as_deref());
    let sources: HashSet<&str> = sources.map(|from| from.trim_end_matches('/')).collect();
    for named in pairs {
        let Some(from) = &named.from else { continue };
        let from = from.trim_end_matches('/');
        let (source, to) = (&named.pair.from.place, &named.pair.to);
        let rest = named.to.as_ref().and_then(|to| to.strip_prefix(from));
        match rest {
            Some("" | "/") => bail!(UsageError(format!("{source} would replace itself"))),
            Some(rest) if rest.starts_with('/') => bail!(UsageError(format!(
                "{source} cannot be copied into itself, to {to}"
            ))),
            _ => {}
        }
        for end in from
            .match_indices('/')
            .map(|(at, _)| at)
            .chain([from.len()])
        {
            if removes == Removes::Sources && end < from.len() && sources.contains(&from[..end]) {
                bail!(UsageError(format!("{source} lies in another source")));
            }
            let Some(writer) = by_destination.get(&from[..end]) else {
                continue;
            };
            // The source lies in a destination. It is written only if that gets a file of the same path.
            let other = &writer.pair.from.place;
            let namesake = other.at(format!("{}{}", other.path, &from[end..]));
            if removes == Removes::OtherFiles || namesake.find_attr().await?.is_some() {
                bail!(UsageError(format!(
                    "{source} would itself be replaced or removed, by the copy of {other} to {}",
                    writer.pair.to
                )));
            }
        }
    }
    Ok(())
}
