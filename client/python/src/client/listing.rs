//! Lists directories and trees, and looks up many files at a time.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{Attr, DirEntry, EntryKind, WalkStep};
use millpond_proto::ErrorKind;

use crate::error::{AtUrl as _, Failure};
use crate::file_list::FileList;
use crate::location::Location;
use crate::process::Process;
use crate::reader;
use crate::settings::Settings;
use crate::url;

/// Paths that are looked up at a time.
const PARALLEL_LOOKUPS: usize = 64;

/// Calls `found` with the relative name and the attributes of each entry of a directory, or with `recursive` of its tree.
/// Its third argument is the entry's real path, if symbolic links lead to it. For anything but a directory, calls `found`
/// once with an empty name.
///
/// A symbolic link has the attributes of its target. Links to directories are not entered, and broken ones are left out.
pub(super) async fn visit(
    mut root: Location,
    recursive: bool,
    mut found: impl FnMut(String, &Attr, Option<&str>) + Send,
) -> Result<(), Failure> {
    let attr = root.follow().await?;
    if !attr.is_dir() {
        found(String::new(), &attr, root.link_target());
        return Ok(());
    }
    let mut unclear = Vec::new();
    let mut note = |name: String, entry: &DirEntry| {
        // The listings of some stores do not tell the versions of files.
        let lacks_version = entry.attr.is_file() && entry.attr.version.is_none();
        match lacks_version || entry.attr.kind == EntryKind::Symlink {
            true => unclear.push(name),
            false => {
                let target = root.link_target().map(|dir| url::join(dir, &name));
                found(name, &entry.attr, target.as_deref());
            }
        }
    };
    if recursive {
        let prefix = root.path.trim_end_matches('/').len() + 1;
        let mut steps = root
            .client
            .walk(Box::new(std::iter::once(root.path.clone())));
        while let Some(step) = steps.next().await {
            match step {
                WalkStep::Files(files) => files.entries().iter().for_each(|entry| {
                    note(files.path_of(entry).split_off(prefix), entry);
                }),
                // The directory was removed after its parent was listed.
                WalkStep::Failed(_, error) if error.kind() == ErrorKind::NotFound => {}
                WalkStep::Failed(_, error) => return Err(error).at(&root.url),
            }
        }
    } else {
        let mut pages = root.client.pages(&root.path);
        while let Some(page) = pages.try_next().await.at(&root.url)? {
            page.entries()
                .iter()
                .for_each(|entry| note(entry.name.to_string(), entry));
        }
    }
    let root = &root;
    let look_up = |name: String| async move {
        let mut at = root.child(&name);
        (at.follow().await, name, at)
    };
    let mut looked_up = stream::iter(unclear)
        .map(look_up)
        .buffer_unordered(PARALLEL_LOOKUPS);
    while let Some((attr, name, at)) = looked_up.next().await {
        match attr {
            Ok(attr) => found(name, &attr, at.link_target()),
            Err(failure) if matches!(failure.errno, libc::ENOENT | libc::ELOOP) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

/// Returns the present versions of the files `urls`, in this order.
pub(super) async fn look_up_files(
    process: &'static Process,
    settings: Arc<Settings>,
    urls: Vec<String>,
) -> Result<FileList, Failure> {
    let mut files = FileList::empty(Arc::clone(&settings), String::new());
    let settings = &settings;
    let look_up = |url| async move {
        let mut at = Location::of(process, settings, url).await?;
        let attr = reader::file_attributes(&mut at).await?;
        Ok::<_, Failure>((at, attr))
    };
    let mut looked_up = stream::iter(urls).map(look_up).buffered(PARALLEL_LOOKUPS);
    while let Some((at, attr)) = looked_up.try_next().await? {
        files.push(&at.url, &attr, at.link_target());
    }
    Ok(files)
}
