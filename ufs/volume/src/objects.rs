//! Files as objects, for gateways: their headers and tags, markers, and listings of keys.

use millpond_proto::Refusal;
use millpond_ufs::EntryKind;
use millpond_ufs::object_call::{
    KeyBatch, KeyQuery, KeyState, ObjectAnswer, ObjectCall, ObjectHeaders, ObjectInfo, TAG_COUNT,
};

use crate::database::Transaction;
use crate::failure::{Failure, Result};
use crate::inodes::Inode;
use crate::lookup::{self, Listed, PAGE_LEN};

/// Returns `None` for calls that need old versions or hidden keys.
pub(crate) fn answer(
    tx: &Transaction<'_>,
    path: &str,
    call: &ObjectCall,
) -> Result<Option<ObjectAnswer>> {
    let find = || {
        let inode = lookup::resolve(tx, path)?;
        inode.headers(tx).map(|headers| (inode, headers))
    };
    let set = |inode: Inode, headers: Option<&ObjectHeaders>| {
        inode.set_headers(tx, headers)?;
        inode.save(tx).map(|()| ObjectAnswer::Done)
    };
    Ok(Some(match call {
        ObjectCall::ListKeys(query) => ObjectAnswer::Keys(list_keys(tx, path, query)?),
        ObjectCall::Describe(None) => ObjectAnswer::Info(describe(find()?)),
        ObjectCall::DescribeMarker => match find()? {
            (dir, marker @ Some(_)) if dir.is_dir() => ObjectAnswer::Info(describe((dir, marker))),
            _ => return Err(Failure::not_found()),
        },
        ObjectCall::Tags(None) => ObjectAnswer::Tags(find()?.1.unwrap_or_default().tags),
        ObjectCall::SetTags(None, tags) => {
            let (inode, headers) = find()?;
            set(
                inode,
                Some(&ObjectHeaders {
                    tags: tags.clone(),
                    ..headers.unwrap_or_default()
                }),
            )?
        }
        ObjectCall::PutMarker(headers) => match lookup::resolve(tx, path)? {
            dir if dir.is_dir() => set(dir, Some(headers))?,
            _ => return Err(Refusal::NotADirectory.into()),
        },
        ObjectCall::RemoveMarker => set(lookup::directory(tx, path)?, None)?,
        _ => return Ok(None),
    }))
}

fn describe((inode, headers): (Inode, Option<ObjectHeaders>)) -> Box<ObjectInfo> {
    let mut headers = headers.unwrap_or_default();
    if let tags @ 1.. = std::mem::take(&mut headers.tags).len() {
        headers
            .standard
            .insert(TAG_COUNT.to_owned(), tags.to_string());
    }
    Box::new(ObjectInfo {
        headers,
        ..ObjectInfo::plain(inode.metadata())
    })
}

/// Returns the next keys of one directory.
///
/// The directory `a` comes before the file `a.txt` among names, and after it among keys. So a page
/// leaves out the keys beyond its last name, and the next one looks up the beginnings of that name.
fn list_keys(tx: &Transaction<'_>, path: &str, query: &KeyQuery) -> Result<KeyBatch> {
    let (dir, len) = (
        lookup::directory(tx, path)?,
        (query.limit as usize + 1).min(PAGE_LEN),
    );
    let after = query.token.as_ref().unwrap_or(&query.after);
    let from = after
        .max(&query.prefix)
        .split('\0')
        .next()
        .unwrap_or_default();
    let beginnings = from
        .match_indices(|c| c <= '/')
        .map(|(end, _)| &from[..end]);
    let earlier = lookup::entries(tx, dir.number, beginnings.chain([from]))?;
    let page = lookup::page(tx, dir.number, from, len)?;
    let next = page
        .get(len - 1)
        .map(|last| last.name.clone())
        .filter(|name| name.starts_with(&query.prefix));
    let mut keys = Vec::new();
    if from.is_empty() && (page.is_empty() || dir.headers(tx)?.is_some()) {
        keys.push((String::new(), KeyState::Undescribed));
    }
    for Listed {
        name,
        inode,
        headers,
    } in earlier.into_iter().chain(page)
    {
        let (key, state) = match inode.kind {
            EntryKind::Directory => (name + "/", KeyState::Directory),
            EntryKind::File => (name, KeyState::Described(describe((inode, headers)))),
            EntryKind::Symlink | EntryKind::Special(_) => continue,
        };
        let is_next = key > *after || (key.ends_with('/') && after.starts_with(&key));
        if is_next
            && key.starts_with(&query.prefix)
            && next.as_ref().is_none_or(|last| key <= *last)
        {
            keys.push((key, state));
        }
    }
    Ok(KeyBatch {
        keys,
        next,
        is_unordered: false,
    })
}
