//! Directory renames that are interrupted at each request, and what the next client makes of them.

use std::path::{Path, PathBuf};
use std::sync::Once;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream;
use millpond_proto::{FileVersion, MountId};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, answer_for_plain_files};
use millpond_ufs::ufs::{ByteStream, EntryStream};
use millpond_ufs::{Abilities, Condition, Metadata, RemoveMode, Ufs, UfsContext, UfsError, UfsOp};

use super::super::node::{client_with, mounts};
use super::*;

/// A UFS that becomes unreachable: `left` counts down with each call, and all calls fail from 1 on. Whether the first
/// failed one takes place is configured.
#[derive(Debug)]
struct Cut {
    inner: Arc<dyn Ufs>,
    left: AtomicU32,
    /// True if the first failed call takes place.
    takes_place: bool,
    /// The directory of the client's notes.
    journal: PathBuf,
    /// The directory that gets the notes as they are at the first failure: those of a client that dies there.
    left_by_death: PathBuf,
    death: Once,
}

impl Cut {
    fn failed(&self) -> UfsError {
        self.death.call_once(|| {
            for note in std::fs::read_dir(&self.journal).unwrap() {
                let note = note.unwrap();
                std::fs::copy(note.path(), self.left_by_death.join(note.file_name())).unwrap();
            }
        });
        UfsError::new(ErrorKind::Unavailable, UfsOp::Stat, "cut:", "cut off")
    }

    /// Makes `call`, or fails.
    async fn pass<T>(
        &self,
        call: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, UfsError> {
        let left = |n: u32| n.checked_sub(1);
        let before = self
            .left
            .try_update(Ordering::SeqCst, Ordering::SeqCst, left);
        match before {
            Ok(1) if self.takes_place => {
                let _ = call.await;
                Err(self.failed())
            }
            Ok(0 | 1) | Err(_) => Err(self.failed()),
            Ok(_) => call.await,
        }
    }
}

#[async_trait]
impl Ufs for Cut {
    fn uri(&self) -> &str {
        self.inner.uri()
    }

    fn object_uri(&self, path: &str) -> String {
        self.inner.object_uri(path)
    }

    fn abilities(&self) -> Abilities {
        self.inner.abilities()
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.pass(self.inner.stat(path)).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        let left = |n: u32| n.checked_sub(1);
        let before = self
            .left
            .try_update(Ordering::SeqCst, Ordering::SeqCst, left);
        match before {
            Ok(0 | 1) | Err(_) => stream::iter([Err(self.failed())]).boxed(),
            Ok(_) => self.inner.list(dir),
        }
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: std::ops::Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        self.pass(self.inner.read(path, version, range)).await
    }

    async fn attributes(&self, path: &str, _: Option<&Metadata>) -> Result<Attributes, UfsError> {
        self.pass(self.inner.attributes(path, None)).await
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.pass(self.inner.read_link(path)).await
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.pass(self.inner.put(path, data, attributes, condition))
            .await
    }

    async fn copy(
        &self,
        from: &str,
        _: Option<&Metadata>,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.pass(self.inner.copy(from, None, to, condition)).await
    }

    async fn set_attributes(
        &self,
        path: &str,
        _: Option<&Metadata>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        self.pass(self.inner.set_attributes(path, None, change))
            .await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        match call {
            ObjectCall::PutMarker(_) | ObjectCall::PutFlag | ObjectCall::RemoveFlag => {
                self.pass(self.inner.object_call(path, call)).await
            }
            _ => answer_for_plain_files(self, path, call).await,
        }
    }

    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        let plain = Box::pin(self.pass(self.inner.remove(path, RemoveMode::Any)));
        millpond_ufs::ufs::remove_if_unchanged(self, path, mode, plain).await
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.pass(self.inner.create_dir(path, attributes)).await
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        self.pass(self.inner.remove_dir(path)).await
    }
}

/// Has a client of `uri` rename `/old` to `/new`. All its requests fail from number `cut` on, and
/// `left_by_death` gets the notes that it has then. Returns whether the call has succeeded, and the
/// notes that it has left.
async fn rename_until(
    (uri, options): (&str, &BTreeMap<String, String>),
    left_by_death: &Path,
    cut: u32,
    takes_place: bool,
) -> (bool, tempfile::TempDir) {
    let journal = tempfile::tempdir().unwrap();
    let inner = millpond_ufs::open(uri, options, UfsContext::detached()).await;
    let ufs: Arc<dyn Ufs> = Arc::new(Cut {
        inner: inner.unwrap(),
        left: AtomicU32::new(cut),
        takes_place,
        journal: journal.path().to_owned(),
        left_by_death: left_by_death.to_owned(),
        death: Once::new(),
    });
    let config = ClientConfig {
        // Failed look-ups are repeated for this time.
        deadline: Duration::from_millis(500),
        rename_journal: Some(journal.path().to_owned()),
        ..small()
    };
    let fs = client_with(mounts(&[("/", uri)]), config).await;
    fs.services
        .cluster
        .snapshot()
        .store(MountId(1))
        .unwrap()
        .preset(ufs);
    let renamed = fs.rename("/old", "/new", RenameMode::Replace).await;
    fs.shutdown().await;
    (renamed.is_ok(), journal)
}

/// Mounts `uri` with the notes in `journal`, which must all go. Returns the number of finished renames.
async fn mount_again(uri: &str, journal: &Path) -> usize {
    let config = ClientConfig {
        rename_journal: Some(journal.to_owned()),
        ..strict()
    };
    let fs = standalone(uri, config).await;
    let finished = fs.changing().finish_renames().await;
    fs.shutdown().await;
    assert_eq!(std::fs::read_dir(journal).unwrap().count(), 0);
    finished
}

/// Returns the objects of `store` without claims.
fn objects(store: &MemoryStore) -> BTreeMap<String, Option<Bytes>> {
    let keys = store.keys().into_iter();
    let keys = keys.filter(|key| !key.starts_with(".millpond-rename-"));
    keys.map(|key| (key.clone(), store.get(&key))).collect()
}

/// Replaces the directory `dir` by one with `files`, each of which has `text`, and a `config`.
fn save_run(store: &MemoryStore, dir: &str, files: &[&str], text: &'static str) {
    for key in store.keys().iter().filter(|key| key.starts_with(dir)) {
        store.delete(key);
    }
    store.put(&format!("{dir}/"), "");
    store.put(&format!("{dir}/config"), "{}");
    for file in files {
        store.put(&format!("{dir}/{file}"), text);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_mount_leaves_both_paths_to_those_who_have_used_them_since() {
    let later_runs: [(&str, &[&str]); 4] = [
        ("old", &["a", "b"]),
        ("old", &["other"]),
        ("old", &[]),
        ("new", &["a", "b"]),
    ];
    let run = async |(dir, files): (&str, &[&str])| {
        for cut in 1.. {
            let (store, uri) = fresh_store();
            save_run(&store, "old", &["a", "b"], "first");
            let notes = tempfile::tempdir().unwrap();
            let place = (&*uri, &BTreeMap::new());
            if rename_until(place, notes.path(), cut, true).await.0 {
                break;
            }
            save_run(&store, dir, files, "later");
            let mut expected = objects(&store);
            mount_again(&uri, notes.path()).await;
            let mut found = objects(&store);
            if dir == "new" {
                // The old directory may go if it was empty.
                expected.remove("old/");
                found.remove("old/");
            }
            assert_eq!(found, expected, "cut at {cut}, then {files:?} in {dir}");
        }
    };
    futures::future::join_all(later_runs.map(run)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rename_that_has_returned_an_error_leaves_nothing_to_finish() {
    for cut in 1.. {
        let (store, uri) = fresh_store();
        save_run(&store, "old", &["a", "b"], "first");
        let unused = tempfile::tempdir().unwrap();
        let place = (&*uri, &BTreeMap::new());
        let (is_renamed, notes) = rename_until(place, unused.path(), cut, true).await;
        let expected = objects(&store);
        assert_eq!(mount_again(&uri, notes.path()).await, 0, "cut at {cut}");
        assert_eq!(objects(&store), expected, "cut at {cut}");
        assert_eq!(store.keys().len(), expected.len(), "a claim is left");
        if is_renamed {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_note_of_an_earlier_release_is_finished_unless_the_old_path_has_newer_files() {
    for has_later_run in [false, true] {
        let mut finished = 0;
        for cut in 1.. {
            let (store, uri) = fresh_store();
            save_run(&store, "old", &["a", "b"], "first");
            let notes = tempfile::tempdir().unwrap();
            let place = (&*uri, &BTreeMap::new());
            if rename_until(place, notes.path(), cut, true).await.0 {
                break;
            }
            // Release 0.7.0 writes only the lines with both paths.
            for note in std::fs::read_dir(notes.path()).unwrap() {
                let path = note.unwrap().path();
                let text = std::fs::read_to_string(&path).unwrap();
                let lines = text.split_inclusive('\n');
                let old: String = lines.filter(|line| line.contains("from_uri")).collect();
                std::fs::write(path, old).unwrap();
            }
            if has_later_run {
                save_run(&store, "old", &["other"], "later");
            }
            let before = objects(&store);
            if mount_again(&uri, notes.path()).await == 0 {
                assert_eq!(objects(&store), before, "cut at {cut}");
            } else {
                assert_eq!(store.keys(), ["new/", "new/a", "new/b", "new/config"]);
                finished += 1;
            }
        }
        assert_eq!(finished > 5, !has_later_run, "{finished}");
    }
}

/// Returns the directory to be renamed, at the path `top`.
fn tree(top: &str) -> Tree {
    let file = |path: &str| {
        let content = Content::File(path.as_bytes().to_vec());
        (format!("{top}/{path}"), Node::from(content))
    };
    let dir = |path: &str| (format!("{top}{path}"), Content::Directory.into());
    BTreeMap::from([
        dir(""),
        dir("/empty"),
        dir("/s"),
        file("a"),
        file("b"),
        file("s/c"),
    ])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_rename_interrupted_at_any_request_is_finished_by_the_next_client() {
    interrupt_rename(BTreeMap::new(), tree("/old"), tree("/new")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_replaces_an_empty_one_keeps_its_own_attributes() {
    let options = [("posix_attributes".to_owned(), "full".to_owned())].into();
    let dir = |path: &str, note| {
        let content = Content::Directory;
        (path.to_owned(), Node { content, note })
    };
    let before = [dir("/old", Some(1)), dir("/new", Some(2))].into();
    interrupt_rename(options, before, [dir("/new", Some(1))].into()).await;
}

/// Interrupts the rename of `/old` to `/new` at each of its requests in turn. Once the next client has done its part, the
/// store must be as `before` or as `after`.
async fn interrupt_rename(options: BTreeMap<String, String>, before: Tree, after: Tree) {
    let mut succeeded = [false, false];
    for takes_place in [false, true] {
        for cut in 1..200 {
            let (_store, uri) = fresh_store();
            let journal = tempfile::tempdir().unwrap();
            let config = ClientConfig {
                rename_journal: Some(journal.path().to_owned()),
                ..strict()
            };
            let fs = standalone_with(&uri, options.clone(), config).await;
            for (path, node) in before.clone() {
                let note = |note| (NOTE.to_owned(), Bytes::from(vec![note]));
                let attributes = Attributes {
                    xattrs: node.note.map(note).into_iter().collect(),
                    ..Attributes::default()
                };
                match node.content {
                    Content::File(content) => write(&fs, &path, &content).await.unwrap(),
                    _ => drop(fs.mkdir(&path, &attributes).await.unwrap()),
                }
            }
            let renaming = rename_until((&uri, &options), journal.path(), cut, takes_place);
            let (is_renamed, _) = renaming.await;
            // The note of a rename that has not begun only has its claim removed.
            let notes = std::fs::read_dir(journal.path()).unwrap();
            let begun = notes
                .map(|note| std::fs::read_to_string(note.unwrap().path()).unwrap())
                .filter(|note| !note.lines().last().unwrap().contains("Unbegun"))
                .count();
            let finished = fs.changing().finish_renames().await;
            assert_eq!(finished, begun, "cut at {cut}");
            assert_eq!(std::fs::read_dir(journal.path()).unwrap().count(), 0);
            let shown = shown(&fs).await.unwrap();
            if is_renamed || finished > 0 {
                assert_eq!(shown, after, "cut at {cut}");
            } else {
                assert_eq!(shown, before, "cut at {cut}");
            }
            fs.shutdown().await;
            if is_renamed {
                succeeded[usize::from(takes_place)] = true;
                break;
            }
        }
    }
    assert_eq!(succeeded, [true, true], "no rename was complete");
}

/// Returns the names in `dir`, or `None` if its rename is refused as unfinished. A missing one has none.
async fn names_unless_unfinished(fs: &FileSystem, dir: &str) -> Option<Vec<String>> {
    match fs.list(dir).try_concat().await {
        Ok(entries) => Some(entries.iter().map(|it| it.name.to_string()).collect()),
        Err(ClientError::NotFound { .. }) => Some(Vec::new()),
        Err(ClientError::UnfinishedRename { .. }) => None,
        Err(error) => panic!("{dir}: {error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_sees_a_part_of_a_directory_whose_rename_has_stopped_at_any_request() {
    const FILES: [&str; 4] = ["a", "b", "s/c", "s/d"];
    let mut refusals = 0;
    for cut in 1.. {
        let (store, uri) = fresh_store();
        for file in FILES {
            store.put(&format!("old/{file}"), "x");
        }
        let notes = tempfile::tempdir().unwrap();
        let (is_renamed, _) = rename_until((&uri, &BTreeMap::new()), notes.path(), cut, true).await;
        let new_reader = || {
            let config = ClientConfig {
                deadline: Duration::from_millis(400),
                ..small()
            };
            standalone(&uri, config)
        };
        let list = async |(dir, all): (&str, &[&str])| {
            let names = names_unless_unfinished(&new_reader().await, dir).await;
            let is_gone = store
                .keys()
                .iter()
                .all(|key| !key.starts_with(&dir[1..]) || key.starts_with("new!"));
            assert!(
                names.as_ref().is_none_or(|it| it == all || is_gone),
                "cut at {cut}: {names:?}"
            );
            names.is_none()
        };
        // The kernel finds the directory before its files: by a look-up, or in a listing.
        let look_up = async |lists_parent: bool| {
            let reader = new_reader().await;
            match lists_parent {
                true => drop(listed_names(&reader, "/").await),
                false => drop(reader.look_up("/new").await.unwrap()),
            }
            let mut found = 0;
            for file in FILES {
                let answer = reader.look_up(&format!("/new/{file}")).await;
                found += usize::from(answer.is_ok_and(|it| it.attr.is_some()));
            }
            assert!([0, FILES.len()].contains(&found), "cut at {cut}: {found}");
        };
        let (is_refused, ..) = tokio::join!(
            list(("/new", &["a", "b", "s"])),
            list(("/new/s", &["c", "d"])),
            look_up(false),
            look_up(true),
        );
        if is_refused {
            refusals += 1;
            assert!(
                FILES
                    .iter()
                    .all(|it| store.get(&format!("old/{it}")).is_some())
            );
        }
        if is_renamed {
            assert!(store.keys().iter().all(|key| !key.contains('!')));
            break;
        }
    }
    assert!(refusals > FILES.len(), "{refusals}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_waits_for_a_rename_that_goes_on() {
    let server = millpond_s3_fixture::S3Fixture::start().await;
    server.create_bucket("bucket");
    let mark = "new/!millpond-unfinished-rename";
    server.put("bucket", mark, "");
    server.put("bucket", "new/a", "x");
    let config = ClientConfig {
        metadata_mode: MetadataMode::Immutable,
        ..small()
    };
    let fs = standalone_with("s3://bucket", server.options(), config).await;
    server.reset_counters();
    let finish = async {
        wait_for("the reader", || server.counters().requests > 2).await;
        server.put("bucket", "new/b", "x");
        server.delete("bucket", mark);
    };
    let (names, ()) = tokio::join!(listed_names(&fs, "/new"), finish);
    assert_eq!(names, ["a", "b"]);
}

#[tokio::test]
async fn the_rename_of_a_directory_with_too_many_members_changes_nothing() {
    let (store, uri) = fresh_store();
    for n in 0..5 {
        store.put(&format!("d/{n}"), "x");
    }
    let config = ClientConfig {
        rename_limit: 4,
        ..small()
    };
    let fs = standalone(&uri, config).await;
    let error = fs
        .rename("/d", "/e", RenameMode::Replace)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("--rename-limit"), "{error}");
    assert_eq!(error.refusal(), Some(Refusal::OtherMount));
    assert_eq!(store.keys().len(), 5);
    fs.unlink("/d/0").await.unwrap();
    fs.rename("/d", "/e", RenameMode::Replace).await.unwrap();
    assert!(store.keys().iter().all(|key| key.starts_with("e/")));
    fs.shutdown().await;
}
