//! Directory renames that are interrupted at each request, and finished by the next client.

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream;
use millpond_proto::{FileVersion, MountId};
use millpond_ufs::ufs::{ByteStream, EntryStream};
use millpond_ufs::{Abilities, Condition, Metadata, Ufs, UfsContext, UfsError, UfsOp};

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
}

impl Cut {
    fn failed() -> UfsError {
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
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, left);
        match before {
            Ok(1) if self.takes_place => {
                let _ = call.await;
                Err(Self::failed())
            }
            Ok(0 | 1) | Err(_) => Err(Self::failed()),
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
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, left);
        match before {
            Ok(0 | 1) | Err(_) => stream::iter([Err(Self::failed())]).boxed(),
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

    async fn attributes(&self, path: &str) -> Result<Attributes, UfsError> {
        self.pass(self.inner.attributes(path)).await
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
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.pass(self.inner.copy(from, to, condition)).await
    }

    async fn remove(&self, path: &str) -> Result<(), UfsError> {
        self.pass(self.inner.remove(path)).await
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.pass(self.inner.create_dir(path, attributes)).await
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        self.pass(self.inner.remove_dir(path)).await
    }
}

/// Starts a client of `uri`. All its requests fail from number `cut` on.
async fn cut_off(
    (uri, options): (&str, &BTreeMap<String, String>),
    journal: &std::path::Path,
    cut: u32,
    takes_place: bool,
) -> FileSystem {
    let inner = millpond_ufs::open(uri, options, UfsContext::detached()).await;
    let ufs: Arc<dyn Ufs> = Arc::new(Cut {
        inner: inner.unwrap(),
        left: AtomicU32::new(cut),
        takes_place,
    });
    let config = ClientConfig {
        // Failed look-ups are repeated for this time.
        deadline: Duration::from_millis(500),
        rename_journal: Some(journal.to_owned()),
        ..small()
    };
    let fs = client_with(mounts(&[("/", uri)]), config).await;
    fs.services
        .cluster
        .snapshot()
        .store(MountId(1))
        .unwrap()
        .preset(ufs);
    fs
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
            let broken = cut_off((&uri, &options), journal.path(), cut, takes_place).await;
            let renamed = broken.rename("/old", "/new", RenameMode::Replace).await;
            broken.shutdown().await;
            // The note of a rename that has not begun only has its claim removed.
            let notes = std::fs::read_dir(journal.path()).unwrap();
            let begun = notes
                .map(|note| std::fs::read_to_string(note.unwrap().path()).unwrap())
                .filter(|note| !note.lines().last().unwrap().contains("Unbegun"))
                .count();
            let finished = fs.finish_renames().await;
            assert_eq!(finished, begun, "cut at {cut}");
            assert_eq!(std::fs::read_dir(journal.path()).unwrap().count(), 0);
            let shown = shown(&fs).await.unwrap();
            if renamed.is_ok() || finished > 0 {
                assert_eq!(shown, after, "cut at {cut}");
            } else {
                assert_eq!(shown, before, "cut at {cut}: {renamed:?}");
            }
            fs.shutdown().await;
            if renamed.is_ok() {
                succeeded[usize::from(takes_place)] = true;
                break;
            }
        }
    }
    assert_eq!(succeeded, [true, true], "no rename was complete");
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
