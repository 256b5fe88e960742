//! Changes of names and attributes: random ones by two clients against a model, refused ones, and interrupted renames
//! of directories.

mod cut;
mod raced;

use bytes::Bytes;
use futures::TryStreamExt as _;
use millpond_proto::{ErrorKind, MetadataMode, Refusal};
use proptest::prelude::*;
use proptest::test_runner::TestCaseError;

use super::*;
use crate::{AttributeChange, Attributes, ClientError, EntryKind, RenameMode};

const PATHS: [&str; 9] = [
    "/a", "/b", "/d", "/d/a", "/d/b", "/d/e", "/d/e/a", "/g", "/g/d",
];

/// Targets of links: a path that may exist, one that does not, and one outside the mount.
const TARGETS: [&str; 3] = ["a", "../d/none", "/outside"];

const NOTE: &str = "user.note";

/// A change of the namespace. Paths and targets are indexes.
#[derive(Debug, Clone)]
enum Step {
    Write(usize, Vec<u8>),
    Truncate(usize, u16),
    Mkdir(usize),
    Rmdir(usize),
    Unlink(usize),
    Rename(usize, usize, bool),
    Chmod(usize),
    Symlink(usize, usize),
    /// Sets the extended attribute [`NOTE`], or removes it.
    Annotate(usize, Option<u8>),
    /// Another program writes a file directly to the store.
    Put(usize, Vec<u8>),
}

fn step() -> impl Strategy<Value = Step> {
    let path = 0..PATHS.len();
    let data = || proptest::collection::vec(any::<u8>(), 0..40);
    prop_oneof![
        4 => (path.clone(), data()).prop_map(|(path, data)| Step::Write(path, data)),
        1 => (path.clone(), 0..60_u16).prop_map(|(path, size)| Step::Truncate(path, size)),
        4 => path.clone().prop_map(Step::Mkdir),
        2 => path.clone().prop_map(Step::Rmdir),
        2 => path.clone().prop_map(Step::Unlink),
        5 => (path.clone(), path.clone(), any::<bool>())
            .prop_map(|(from, to, keep)| Step::Rename(from, to, keep)),
        1 => path.clone().prop_map(Step::Chmod),
        2 => (path.clone(), 0..TARGETS.len()).prop_map(|(path, to)| Step::Symlink(path, to)),
        3 => (path.clone(), any::<Option<u8>>())
            .prop_map(|(path, note)| Step::Annotate(path, note)),
        1 => (path, data()).prop_map(|(path, data)| Step::Put(path, data)),
    ]
}

/// The expected namespace.
type Tree = BTreeMap<String, Node>;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Node {
    content: Content,
    /// The value of [`NOTE`].
    note: Option<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Content {
    Directory,
    File(Vec<u8>),
    Link(String),
}

impl From<Content> for Node {
    fn from(content: Content) -> Self {
        Self {
            content,
            note: None,
        }
    }
}

fn parent(path: &str) -> &str {
    millpond_proto::change::parent(path).unwrap()
}

fn is_dir(tree: &Tree, path: &str) -> bool {
    path == "/"
        || tree
            .get(path)
            .is_some_and(|node| node.content == Content::Directory)
}

fn is_link(tree: &Tree, path: &str) -> bool {
    matches!(tree.get(path), Some(node) if matches!(node.content, Content::Link(_)))
}

fn is_empty(tree: &Tree, dir: &str) -> bool {
    !tree
        .keys()
        .any(|path| millpond_proto::change::is_below(path, dir))
}

/// Applies `step` to the model. Returns whether a client has to succeed with it.
fn apply(tree: &mut Tree, step: &Step) -> bool {
    match step {
        Step::Write(path, data) | Step::Put(path, data) => {
            let path = PATHS[*path];
            let fits = is_dir(tree, parent(path)) && !is_dir(tree, path) && !is_link(tree, path);
            if fits {
                let content = Content::File(data.clone());
                let note = tree.get(path).and_then(|node| node.note);
                tree.insert(path.to_owned(), Node { content, note });
            }
            fits
        }
        Step::Truncate(path, size) => match tree.get_mut(PATHS[*path]) {
            Some(Node {
                content: Content::File(data),
                ..
            }) => {
                data.resize(usize::from(*size), 0);
                true
            }
            _ => false,
        },
        Step::Mkdir(path) => {
            let path = PATHS[*path];
            let fits = is_dir(tree, parent(path)) && !tree.contains_key(path);
            if fits {
                tree.insert(path.to_owned(), Content::Directory.into());
            }
            fits
        }
        Step::Symlink(path, target) => {
            let path = PATHS[*path];
            let fits = is_dir(tree, parent(path)) && !tree.contains_key(path);
            if fits {
                let link = Content::Link(TARGETS[*target].to_owned());
                tree.insert(path.to_owned(), link.into());
            }
            fits
        }
        Step::Annotate(path, note) => match tree.get_mut(PATHS[*path]) {
            Some(node) => {
                node.note = *note;
                true
            }
            None => false,
        },
        Step::Rmdir(path) => {
            let path = PATHS[*path];
            let fits = is_dir(tree, path) && is_empty(tree, path);
            if fits {
                tree.remove(path);
            }
            fits
        }
        Step::Unlink(path) => {
            let path = PATHS[*path];
            let fits = tree.contains_key(path) && !is_dir(tree, path);
            if fits {
                tree.remove(path);
            }
            fits
        }
        Step::Rename(from, to, keep) => rename(tree, PATHS[*from], PATHS[*to], *keep),
        Step::Chmod(path) => tree.contains_key(PATHS[*path]),
    }
}

fn rename(tree: &mut Tree, from: &str, to: &str, keep: bool) -> bool {
    if !tree.contains_key(from)
        || !is_dir(tree, parent(to))
        || millpond_proto::change::is_below(to, from)
        || (keep && tree.contains_key(to))
    {
        return false;
    }
    if from == to {
        return true;
    }
    let fits = match tree.get(to) {
        None => true,
        Some(_) if is_dir(tree, to) => is_dir(tree, from) && is_empty(tree, to),
        Some(_) => !is_dir(tree, from),
    };
    if fits {
        tree.remove(to);
        let moved: Vec<String> = tree
            .keys()
            .filter(|path| *path == from || millpond_proto::change::is_below(path, from))
            .cloned()
            .collect();
        for path in moved {
            let content = tree.remove(&path).unwrap();
            tree.insert(format!("{to}{}", &path[from.len()..]), content);
        }
    }
    fits
}

async fn write(fs: &FileSystem, path: &str, data: &[u8]) -> Result<(), ClientError> {
    let writer = fs.create(path, Attributes::default(), false).await?;
    writer.truncate(0).await?;
    writer.write(0, Bytes::copy_from_slice(data)).await?;
    writer.close().await
}

/// Applies `step` through a client, or through `put` for another program.
async fn make(fs: &FileSystem, put: &dyn Fn(&str, &[u8]), step: &Step) -> Result<(), ClientError> {
    match step {
        Step::Write(path, data) => write(fs, PATHS[*path], data).await,
        Step::Truncate(path, size) => {
            let writer = fs.open_for_writing(PATHS[*path], false).await?;
            writer.truncate(u64::from(*size)).await?;
            writer.close().await
        }
        Step::Mkdir(path) => {
            let made = fs.mkdir(PATHS[*path], &Attributes::default()).await;
            made.map(drop)
        }
        Step::Rmdir(path) => fs.rmdir(PATHS[*path]).await,
        Step::Unlink(path) => fs.unlink(PATHS[*path]).await,
        Step::Rename(from, to, keep) => {
            let mode = match keep {
                true => RenameMode::NoReplace,
                false => RenameMode::Replace,
            };
            fs.rename(PATHS[*from], PATHS[*to], mode).await
        }
        Step::Chmod(path) => {
            let change = AttributeChange {
                mode: Some(0o750),
                ..AttributeChange::default()
            };
            fs.set_attributes(PATHS[*path], &change).await.map(drop)
        }
        Step::Symlink(path, target) => {
            let none = Attributes::default();
            let made = fs.symlink(PATHS[*path], TARGETS[*target], &none).await;
            made.map(drop)
        }
        Step::Annotate(path, note) => {
            let value = note.map(|note| Bytes::copy_from_slice(&[note]));
            let change = AttributeChange {
                xattrs: [(NOTE.to_owned(), value)].into(),
                ..AttributeChange::default()
            };
            fs.set_attributes(PATHS[*path], &change).await.map(drop)
        }
        Step::Put(path, data) => {
            put(PATHS[*path], data);
            Ok(())
        }
    }
}

/// Returns the whole namespace as a client shows it.
async fn shown(fs: &FileSystem) -> Result<Tree, ClientError> {
    let mut tree = Tree::new();
    let mut dirs = vec!["/".to_owned()];
    while let Some(dir) = dirs.pop() {
        let pages: Vec<_> = fs.list(&dir).try_collect().await?;
        for entry in pages.into_iter().flatten() {
            let path = millpond_proto::path::join(&dir, &entry.name);
            let content = match entry.attr.kind {
                EntryKind::Directory => {
                    dirs.push(path.clone());
                    Content::Directory
                }
                EntryKind::Symlink => Content::Link(fs.read_link(&path).await?),
                _ => {
                    let file = fs.open(&path).await?;
                    Content::File(file.read(0, 1000).await?.to_vec())
                }
            };
            let attributes = fs.attributes(&path).await?;
            let note = attributes.xattrs.get(NOTE).map(|note| note[0]);
            tree.insert(path, Node { content, note });
        }
    }
    Ok(tree)
}

fn strict() -> ClientConfig {
    ClientConfig {
        metadata_mode: MetadataMode::Strict,
        ..small()
    }
}

type Put = Box<dyn Fn(&str, &[u8])>;

/// An empty store for one test case.
struct TestStore {
    uri: String,
    options: BTreeMap<String, String>,
    /// Writes a file as another program does.
    put: Put,
    /// True if `put` replaces a file without keeping its attributes.
    is_replaced: bool,
}

/// Reports whether no program can cause `step` through a mount. The kernel follows links, which have neither modes nor
/// extended attributes of their own, and a mount does not remove an attribute that does not exist.
fn is_never_asked(tree: &Tree, step: &Step) -> bool {
    match step {
        Step::Annotate(path, None) if tree.get(PATHS[*path]).is_some_and(|n| n.note.is_none()) => {
            true
        }
        Step::Write(path, _)
        | Step::Truncate(path, _)
        | Step::Chmod(path)
        | Step::Annotate(path, _)
        | Step::Put(path, _) => is_link(tree, PATHS[*path]),
        _ => false,
    }
}

/// Makes random changes through two clients of one store, and compares what both show with the model.
fn compare_with_model(cases: u32, store: impl Fn() -> TestStore) {
    let steps = proptest::collection::vec((any::<bool>(), step()), 1..40);
    test_random_inputs(cases, &steps, |runtime, steps| {
        let store = store();
        runtime.block_on(async {
            let client = || standalone_with(&store.uri, store.options.clone(), strict());
            let clients = [client().await, client().await];
            let mut tree = Tree::new();
            for (number, (second, step)) in steps.iter().enumerate() {
                let at = || format!("step {number}, {step:?}");
                let before = tree.clone();
                if is_never_asked(&tree, step) {
                    continue;
                }
                let fits = apply(&mut tree, step);
                if let Step::Put(path, _) = step {
                    match tree.get_mut(PATHS[*path]).filter(|_| fits) {
                        None => continue,
                        Some(node) if store.is_replaced => node.note = None,
                        Some(_) => {}
                    }
                }
                let made = make(&clients[usize::from(*second)], &*store.put, step).await;
                prop_assert_eq!(made.is_ok(), fits, "{}: {:?}, {:?}", at(), made, before);
                for client in &clients {
                    let shown = shown(client).await;
                    let shown =
                        shown.map_err(|error| TestCaseError::fail(format!("{}: {error}", at())))?;
                    prop_assert_eq!(&shown, &tree, "{}, of {:?}", at(), before);
                }
            }
            for client in clients {
                client.shutdown().await;
            }
            Ok(())
        })
    });
}

#[test]
fn changes_in_an_object_store_follow_the_model() {
    compare_with_model(48, || {
        let (store, uri) = fresh_store();
        let put = move |path: &str, data: &[u8]| {
            store.put(&path[1..], data.to_vec());
        };
        TestStore {
            uri,
            options: [("posix_attributes".to_owned(), "full".to_owned())].into(),
            put: Box::new(put),
            is_replaced: true,
        }
    });
}

#[test]
fn changes_in_a_local_directory_follow_the_model() {
    let top = tempfile::tempdir().unwrap();
    let number = AtomicU32::new(0);
    compare_with_model(16, || {
        let number = number.fetch_add(1, Ordering::Relaxed);
        let dir = top.path().join(number.to_string());
        std::fs::create_dir(&dir).unwrap();
        let uri = format!("file://{}", dir.display());
        let put = move |path: &str, data: &[u8]| {
            std::fs::write(dir.join(&path[1..]), data).unwrap();
        };
        TestStore {
            uri,
            options: BTreeMap::new(),
            put: Box::new(put),
            is_replaced: false,
        }
    });
}

/// Checks the reasons of refused changes in the store `uri`.
async fn check_refusals(uri: &str) {
    let fs = standalone(uri, small()).await;
    let none = Attributes::default();
    fs.mkdir("/d", &none).await.unwrap();
    fs.mkdir("/d/e", &none).await.unwrap();
    write(&fs, "/f", b"x").await.unwrap();
    let refusal = |result: Result<(), ClientError>| result.unwrap_err().refusal();
    let kind = |result: Result<(), ClientError>| result.unwrap_err().kind();
    let mkdir = async |path: &str| fs.mkdir(path, &none).await.map(drop);
    let replace = async |from: &str, to: &str| fs.rename(from, to, RenameMode::Replace).await;
    let long = format!("/{}", "x".repeat(256));

    assert_eq!(refusal(mkdir("/d").await), Some(Refusal::Exists));
    assert_eq!(refusal(mkdir("/f").await), Some(Refusal::Exists));
    assert_eq!(refusal(mkdir("/").await), Some(Refusal::Exists));
    assert_eq!(refusal(mkdir("/f/x").await), Some(Refusal::NotADirectory));
    assert_eq!(refusal(mkdir(&long).await), Some(Refusal::NameTooLong));
    assert_eq!(kind(mkdir("/none/x").await), ErrorKind::NotFound);
    assert_eq!(refusal(fs.rmdir("/d").await), Some(Refusal::NotEmpty));
    assert_eq!(refusal(fs.rmdir("/f").await), Some(Refusal::NotADirectory));
    assert_eq!(refusal(fs.rmdir("/").await), Some(Refusal::InUse));
    assert_eq!(kind(fs.rmdir("/none").await), ErrorKind::NotFound);
    assert_eq!(refusal(fs.unlink("/d").await), Some(Refusal::IsADirectory));
    assert_eq!(kind(fs.unlink("/none").await), ErrorKind::NotFound);
    assert_eq!(kind(replace("/none", "/x").await), ErrorKind::NotFound);
    assert_eq!(kind(replace("/f", "/none/x").await), ErrorKind::NotFound);
    assert_eq!(kind(replace("/d", "/d/e/x").await), ErrorKind::Invalid);
    assert_eq!(refusal(replace("/f", "/f/x").await), None);
    assert_eq!(
        refusal(replace("/f", "/d").await),
        Some(Refusal::IsADirectory)
    );
    assert_eq!(
        refusal(replace("/d", "/f").await),
        Some(Refusal::NotADirectory)
    );
    assert_eq!(refusal(replace("/", "/x").await), Some(Refusal::InUse));
    let kept = fs.rename("/f", "/d", RenameMode::NoReplace).await;
    assert_eq!(refusal(kept), Some(Refusal::Exists));
    assert_eq!(fs.open("/f").await.unwrap().read(0, 9).await.unwrap(), "x");
    fs.shutdown().await;

    let config = ClientConfig {
        read_only: true,
        ..small()
    };
    let fs = standalone(uri, config).await;
    for refused in [
        fs.mkdir("/n", &none).await.map(drop),
        fs.rmdir("/d").await,
        fs.unlink("/f").await,
        fs.rename("/f", "/n", RenameMode::Replace).await,
        fs.symlink("/n", "f", &none).await.map(drop),
        fs.hard_link("/f", "/n").await.map(drop),
        fs.set_attributes("/f", &AttributeChange::default())
            .await
            .map(drop),
        fs.create("/n", none.clone(), false).await.map(drop),
        fs.open_for_writing("/f", true).await.map(drop),
    ] {
        assert_eq!(refused.unwrap_err().refusal(), Some(Refusal::ReadOnly));
    }
    fs.shutdown().await;
}

#[tokio::test]
async fn each_refused_change_has_its_own_reason_in_every_store() {
    let (_store, uri) = fresh_store();
    check_refusals(&uri).await;
    let dir = tempfile::tempdir().unwrap();
    check_refusals(&format!("file://{}", dir.path().display())).await;
}

#[tokio::test]
async fn linking_again_gives_both_names_the_new_content() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("f"), "old").unwrap();
    let fs = standalone(&format!("file://{}", dir.path().display()), small()).await;
    fs.hard_link("/f", "/g").await.unwrap();
    let replaced = [fs.changing().local_inode("/g").await.unwrap().unwrap()];
    let writer = fs.open_for_writing("/f", true).await.unwrap();
    writer.write(0, "new".into()).await.unwrap();
    writer.close().await.unwrap();
    // Two handles that are closed at the same time both make this call.
    for _ in 0..2 {
        let linking = fs.services.changing.link_over("/f", "/g", &replaced);
        assert!(linking.await.unwrap());
        assert_eq!(std::fs::read(dir.path().join("g")).unwrap(), b"new");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }
    fs.shutdown().await;
}

#[tokio::test]
async fn an_emptied_directory_of_an_object_store_remains() {
    let (store, uri) = fresh_store();
    store.put("d/a", "1");
    store.put("e/b", "2");
    let fs = standalone(&uri, small()).await;
    fs.unlink("/d/a").await.unwrap();
    assert!(fs.stat("/d").await.unwrap().is_dir());
    fs.rename("/e/b", "/d/b", RenameMode::Replace)
        .await
        .unwrap();
    assert!(fs.stat("/e").await.unwrap().is_dir());
    fs.rmdir("/e").await.unwrap();
    let gone = fs.stat("/e").await.unwrap_err();
    assert_eq!(gone.kind(), ErrorKind::NotFound);
    let control = fs.mkdir("/a\nb", &Attributes::default()).await;
    assert_eq!(control.unwrap_err().kind(), ErrorKind::Invalid);
    fs.shutdown().await;
}

#[tokio::test]
async fn a_file_can_be_renamed_and_removed_while_it_is_written() {
    let (store, uri) = fresh_store();
    let fs = standalone(&uri, small()).await;
    let none = Attributes::default();
    let writer = fs.create("/new", none.clone(), true).await.unwrap();
    writer.write(0, Bytes::from_static(b"one")).await.unwrap();
    assert!(fs.mkdir("/new", &none).await.is_err());
    fs.rename("/new", "/final", RenameMode::Replace)
        .await
        .unwrap();
    writer.write(3, Bytes::from_static(b" two")).await.unwrap();
    writer.close().await.unwrap();
    assert_eq!(store.get("final").unwrap(), "one two");
    assert_eq!(store.get("new"), None);

    let writer = fs.create("/gone", none, true).await.unwrap();
    writer.write(0, Bytes::from_static(b"x")).await.unwrap();
    fs.unlink("/gone").await.unwrap();
    writer.write(1, Bytes::from_static(b"y")).await.unwrap();
    assert_eq!(writer.read(0, 9).await.unwrap(), "xy");
    writer.close().await.unwrap();
    assert_eq!(store.get("gone"), None);
    fs.shutdown().await;
}

#[tokio::test]
async fn a_file_that_appears_while_its_directory_is_made_is_not_hidden() {
    let (store, uri) = fresh_store();
    let fs = standalone(&uri, small()).await;
    let (cluster, metadata) = (&fs.services.cluster, &fs.services.metadata);
    let (started, seq) = (std::time::Instant::now(), metadata.coherence.seq());
    store.put("d/a", "copied meanwhile");
    fs.refresh("/d/a", false).await.unwrap();
    // The last step of `mkdir`.
    let target = cluster.find_target("/d").await.unwrap().unwrap();
    metadata.cache_empty_directory(&target, started, seq);
    assert_eq!(listed_names(&fs, "/d").await, ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rename_within_a_directory_takes_two_lists_and_one_out_of_it_keeps_it() {
    let s3 = millpond_s3_fixture::S3Fixture::start().await;
    s3.create_bucket("lake");
    s3.put("lake", "dir/a", "text");
    let mut options = s3.options();
    options.insert("metadata".to_owned(), "immutable".to_owned());
    let fs = standalone_with("s3://lake", options, small()).await;
    fs.stat("/dir").await.unwrap();
    s3.reset_counters();
    fs.rename("/dir/a", "/dir/b", RenameMode::Replace)
        .await
        .unwrap();
    // A LIST for each name. A HEAD for the headers, and one before the DELETE, whose condition a
    // store may ignore.
    assert_eq!((s3.counters().lists, s3.counters().heads), (2, 2));
    fs.rename("/dir/b", "/c", RenameMode::Replace)
        .await
        .unwrap();
    assert!(s3.object("lake", "dir/").is_some());
}
