//! Saves unshipped files to a local directory, with the names and bytes that the store would get.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::TryStreamExt as _;
use millpond_proto::{ErrorKind, MountId};
use millpond_ufs::EntryKind;
use millpond_ufs::name::is_well_formed;
use tokio::fs;
use tokio::io::AsyncWriteExt as _;

use crate::Cluster;
use crate::details::Details;
use crate::failure::{Failure, Result};
use crate::shards::file::{ShardFile, parse_name};
use crate::shards::reader::{Holders, ShardReader};

/// A file that the store may not have.
#[derive(Debug)]
pub struct Unshipped {
    /// Path below the mount.
    pub path: String,
    /// `None` for an empty file.
    reader: Result<Option<Arc<ShardReader>>>,
}

/// Returns the files that only the nodes have, by the log of `mount`.
///
/// # Errors
/// No coordinator leads.
pub async fn from_log(cluster: &Arc<Cluster>, mount: MountId) -> Result<Vec<Unshipped>> {
    let log = cluster.log(mount);
    log.refresh().await?;
    log.read(|log| {
        let mut files = Vec::new();
        for record in log
            .pending()
            .filter(|it| !it.is_upload_part() && log.latest(&it.path) == Some(it))
        {
            let has_bytes = record
                .content()
                .is_some_and(|content| content.shards.is_some() || content.size == 0);
            if has_bytes && Details::of(record)?.metadata.kind == EntryKind::File {
                files.push(Unshipped {
                    path: record.path.clone(),
                    reader: Ok(ShardReader::of(cluster, mount, record)),
                });
            }
        }
        Ok(files)
    })
}

/// Returns the files that have shards in `dirs`, under the paths at which they were written. All
/// but the latest file of a path get their write id as a suffix. Blocks.
///
/// # Errors
/// A directory cannot be read.
pub fn from_shards(dirs: &[PathBuf]) -> Result<Vec<Unshipped>> {
    let (mut contents, mut unreadable) = (BTreeMap::new(), BTreeMap::new());
    for dir in dirs {
        let entries = std::fs::read_dir(dir);
        for entry in entries.map_err(|error| {
            Failure::new(
                ErrorKind::Invalid,
                format!("cannot read {}: {error}", dir.display()),
            )
        })? {
            let path = entry?.path();
            let Some((_, id)) = path.file_name().and_then(|name| parse_name(name.to_str()?)) else {
                continue;
            };
            match ShardFile::open(&path, id)?.label() {
                Ok(label) => {
                    _ = contents
                        .entry(id.content)
                        .or_insert_with(|| (label, BTreeMap::new()))
                        .1
                        .insert(id.place, path)
                }
                Err(error) => {
                    _ = unreadable.insert(
                        id.content,
                        Unshipped {
                            path: id.content.to_string(),
                            reader: Err(error),
                        },
                    )
                }
            }
        }
    }
    unreadable.retain(|content, _| !contents.contains_key(content));
    let mut contents: Vec<_> = contents.into_iter().collect();
    contents.sort_by_key(|(_, (label, _))| Reverse(label.written_ms));
    let mut taken = HashSet::new();
    let files = contents.into_iter().map(|(content, (label, mut paths))| {
        let path = if taken.insert(label.path.clone()) {
            label.path
        } else {
            format!("{}.{content}", label.path)
        };
        let holders = Holders::Files(
            (0..label.layout.shards())
                .map(|place| paths.remove(&place))
                .collect(),
        );
        Unshipped {
            path,
            reader: Ok(Some(Arc::new(ShardReader {
                content,
                layout: label.layout,
                parts: label.parts,
                holders,
            }))),
        }
    });
    Ok(files.chain(unreadable.into_values()).collect())
}

impl Unshipped {
    /// Writes the file below `dir`, and returns its length. It gets its name only when it is whole.
    ///
    /// # Errors
    /// Too many shards are lost, the file exists, or the directory cannot take it.
    pub async fn save(&self, dir: &Path) -> Result<u64> {
        let (reader, path) = (self.reader.clone()?, dir.join(&self.path));
        if !is_well_formed(&self.path) || fs::try_exists(&path).await? {
            return Err(Failure::new(
                ErrorKind::Invalid,
                "the name is taken or unusable: export to an empty directory",
            ));
        }
        let parent = path.parent().unwrap_or(dir);
        fs::create_dir_all(parent).await?;
        let aside = parent.join(format!(".millpond-export-{:016x}", rand::random::<u64>()));
        let write = async {
            let mut file = fs::File::create_new(&aside).await?;
            if let Some(mut pieces) = reader.map(|reader| reader.stream(0..u64::MAX)) {
                while let Some(piece) = pieces.try_next().await? {
                    file.write_all(&piece).await?;
                }
            }
            file.flush().await?;
            file.sync_all().await?;
            fs::rename(&aside, &path).await?;
            Ok(file.metadata().await?.len())
        };
        let written = write.await;
        if written.is_err() {
            let _ = fs::remove_file(&aside).await;
        }
        written
    }
}
