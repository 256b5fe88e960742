//! Random calls by two clients that have the same files open, while another program changes the store and clients die.
//! Everything that they read, and the store itself, is compared with a model of close-to-open consistency.

use std::path::PathBuf;

use bytes::Bytes;
use millpond_proto::{ErrorKind, MetadataMode};
use proptest::prelude::*;

use super::*;
use crate::changing::write::tests::killed::{die, is_on_disk};
use crate::{AttributeChange, Attributes, ClientError, FileHandle, RenameMode, Writer};

const PATHS: [&str; 4] = ["/a", "/b", "/d/a", "/d/b"];

/// Files that a client has open at a time.
const SLOTS: usize = 3;

/// A call of one client. Paths and slots are indexes.
#[derive(Debug, Clone)]
enum Step {
    Open(usize, usize, bool),
    Create(usize, usize),
    Write(usize, u32, u32),
    WriteAtEnd(usize, u32),
    Truncate(usize, u32),
    Punch(usize, u32, u32),
    Read(usize),
    Sync(usize),
    Close(usize),
    /// Opens the version that the store has, to be read later.
    Hold(usize),
    ReadHeld,
    Rename(usize, usize),
    Unlink(usize),
    Chmod(usize),
    /// Another program writes a file directly to the store.
    Put(usize, u32),
    Delete(usize),
    Die,
}

fn step() -> impl Strategy<Value = Step> {
    let (path, slot) = (|| 0..PATHS.len(), || 0..SLOTS);
    // Most are short; some are long enough to be staged on disk.
    let len = || (0..21_u32, 0..2_000_000_u32).prop_map(|(shift, len)| len >> shift);
    prop_oneof![
        8 => (slot(), path(), any::<bool>()).prop_map(|(s, p, cut)| Step::Open(s, p, cut)),
        6 => (slot(), path()).prop_map(|(s, p)| Step::Create(s, p)),
        10 => (slot(), len(), len()).prop_map(|(s, at, len)| Step::Write(s, at, len)),
        4 => (slot(), len()).prop_map(|(s, len)| Step::WriteAtEnd(s, len)),
        3 => (slot(), len()).prop_map(|(s, size)| Step::Truncate(s, size)),
        3 => (slot(), len(), len()).prop_map(|(s, at, len)| Step::Punch(s, at, len)),
        6 => slot().prop_map(Step::Read),
        4 => slot().prop_map(Step::Sync),
        6 => slot().prop_map(Step::Close),
        2 => path().prop_map(Step::Hold),
        3 => Just(Step::ReadHeld),
        4 => (path(), path()).prop_map(|(from, to)| Step::Rename(from, to)),
        3 => path().prop_map(Step::Unlink),
        1 => path().prop_map(Step::Chmod),
        3 => (path(), len()).prop_map(|(p, len)| Step::Put(p, len)),
        1 => path().prop_map(Step::Delete),
        1 => Just(Step::Die),
    ]
}

type Get = Box<dyn Fn(&str) -> Option<Vec<u8>>>;
type Put = Box<dyn Fn(&str, &[u8])>;

/// Direct access to the store, as other programs have it.
struct Store {
    uri: String,
    get: Get,
    put: Put,
    delete: Box<dyn Fn(&str)>,
}

/// The expected state of a file that is open in a client.
#[derive(Debug, Clone)]
struct Draft {
    path: Option<&'static str>,
    /// True if the path leads to this draft. Only the newest draft of a path is found by it.
    is_listed: bool,
    bytes: Vec<u8>,
    is_changed: bool,
    /// The version that it has seen in the store.
    base: Option<Version>,
    /// True if it was emptied since then, so that it replaces any version.
    is_emptied: bool,
    /// True if a change has failed, after which its programs give up.
    has_failed: bool,
}

/// A stored file, with a number that changes whenever its version may have.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Version {
    number: u64,
    bytes: Vec<u8>,
}

/// A client, and the expected state of its open files.
struct Client {
    fs: FileSystem,
    staging: PathBuf,
    /// Open handles, with the indexes of their drafts.
    slots: [Option<(Writer, usize)>; SLOTS],
    drafts: Vec<Draft>,
    /// A handle for reading, with the bytes that it has to return.
    held: Option<(Arc<FileHandle>, Vec<u8>)>,
}

impl Client {
    async fn new(uri: &str, staging: PathBuf) -> Self {
        let config = ClientConfig {
            metadata_mode: MetadataMode::Strict,
            staging_dir: Some(staging.clone()),
            ..small()
        };
        let fs = standalone(uri, config).await;
        fs.changing().finish_writes(Duration::from_secs(20)).await;
        Self {
            fs,
            staging,
            slots: std::array::from_fn(|_| None),
            drafts: Vec::new(),
            held: None,
        }
    }

    /// Returns the expected state of the draft at `path`.
    fn listed(&mut self, path: &str) -> Option<&mut Draft> {
        let is_open = |number: usize| self.slots.iter().flatten().any(|(_, of)| *of == number);
        let number = (0..self.drafts.len()).find(|number| {
            let draft = &self.drafts[*number];
            draft.is_listed && draft.path == Some(path) && is_open(*number)
        })?;
        Some(&mut self.drafts[number])
    }

    /// Returns the expected states of all open drafts at `path`, the oldest first.
    fn all_at(&mut self, path: &str) -> impl Iterator<Item = &mut Draft> {
        let is_open = |number: usize| self.slots.iter().flatten().any(|(_, of)| *of == number);
        let drafts = self.drafts.iter_mut().enumerate();
        drafts
            .filter(move |(number, draft)| draft.path == Some(path) && is_open(*number))
            .map(|(_, draft)| draft)
    }

    /// Puts the handle `writer` on `path` into a slot. If its draft is new to the model, its state is `new`.
    fn add_handle(&mut self, slot: usize, path: &'static str, writer: Writer, new: Draft) {
        let handles = self.slots.iter().flatten();
        let mut same = handles.filter(|(other, _)| Arc::ptr_eq(other.draft(), writer.draft()));
        let number = match same.next() {
            Some((_, number)) => *number,
            None => {
                let before = self.listed(path);
                assert!(before.as_ref().is_none_or(|draft| !draft.is_changed));
                if let Some(before) = before {
                    before.is_listed = false;
                }
                self.drafts.push(new);
                self.drafts.len() - 1
            }
        };
        self.slots[slot] = Some((writer, number));
    }
}

/// The store, and the files that it has to have.
struct Model {
    store: Store,
    files: BTreeMap<&'static str, Vec<u8>>,
    /// The [`Version::number`] of each of them.
    numbers: BTreeMap<&'static str, u64>,
    seed: u64,
}

/// Reports whether the error means that the store has lost the version.
fn is_gone(error: &ClientError) -> bool {
    matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound)
}

async fn read_all(writer: &Writer) -> Result<Vec<u8>, ClientError> {
    let mut whole = Vec::new();
    while (whole.len() as u64) < writer.size() {
        whole.extend_from_slice(&writer.read(whole.len() as u64, 1 << 20).await?);
    }
    Ok(whole)
}

impl Model {
    fn data(&mut self, len: u32) -> Vec<u8> {
        self.seed += 1;
        pattern(self.seed, u64::from(len))
    }

    fn version(&self, path: &str) -> Option<Version> {
        Some(Version {
            bytes: self.files.get(path)?.clone(),
            number: self.numbers[path],
        })
    }

    fn renew_version(&mut self, path: &'static str) {
        self.seed += 1;
        self.numbers.insert(path, self.seed);
    }

    fn put(&mut self, path: &'static str, bytes: Vec<u8>) {
        self.files.insert(path, bytes);
        self.renew_version(path);
    }

    /// Reports whether the upload of `draft` may meet a version that it must not replace.
    fn may_conflict(&self, draft: &Draft) -> bool {
        !draft.is_emptied && draft.path.is_some_and(|it| self.version(it) != draft.base)
    }

    /// Records that the draft was closed or synced, so that the store has it.
    fn mark_sent(&mut self, draft: &mut Draft) {
        if let Some(path) = draft.path.filter(|_| draft.is_changed) {
            let has_seen = self.files.get(path) == draft.base.as_ref().map(|it| &it.bytes);
            assert!(draft.is_emptied || has_seen, "unseen bytes were replaced");
            self.put(path, draft.bytes.clone());
            (draft.base, draft.is_changed, draft.is_emptied) = (self.version(path), false, false);
        }
    }

    /// Syncs the file in `slot`. After a conflict, its programs give it up.
    async fn sync(&mut self, client: &mut Client, slot: usize) {
        let Some((writer, number)) = &client.slots[slot] else {
            return;
        };
        let draft = &mut client.drafts[*number];
        // A write of equal bytes is a change too.
        draft.is_changed |= writer.is_changed() && writer.version().is_none();
        match writer.flush().await {
            Ok(()) => self.mark_sent(draft),
            Err(error) => {
                assert!(is_gone(&error) && self.may_conflict(draft), "{error}");
                writer.draft().discard();
                (draft.path, draft.has_failed) = (None, true);
            }
        }
    }

    /// Applies `step` to a client and to the model.
    async fn apply(&mut self, client: &mut Client, step: &Step) {
        match *step {
            Step::Open(slot, path, cut) => self.open(client, slot, PATHS[path], cut).await,
            Step::Create(slot, path) => {
                let path = PATHS[path];
                self.close(client, slot).await;
                let writer = client.fs.create(path, Attributes::default(), false).await;
                let there = self.files.get(path);
                let draft = Draft {
                    path: Some(path),
                    is_listed: true,
                    bytes: there.cloned().unwrap_or_default(),
                    is_changed: there.is_none(),
                    base: self.version(path),
                    is_emptied: false,
                    has_failed: false,
                };
                client.add_handle(slot, path, writer.unwrap(), draft);
                let (writer, number) = client.slots[slot].as_ref().unwrap();
                // A new file is made as with `O_TRUNC`.
                if writer.size() == 0 && writer.below().is_none() {
                    writer.truncate(0).await.unwrap();
                    client.drafts[*number].is_emptied = true;
                }
            }
            Step::Write(slot, at, len) => {
                let data = self.data(len);
                let Some((writer, number)) = &client.slots[slot] else {
                    return;
                };
                let written = writer.write(u64::from(at), Bytes::from(data.clone())).await;
                let end = at as usize + data.len();
                change(&mut client.drafts[*number], written, |bytes| {
                    if !data.is_empty() {
                        bytes.resize(bytes.len().max(end), 0);
                        bytes[at as usize..end].copy_from_slice(&data);
                    }
                });
            }
            Step::WriteAtEnd(slot, len) => {
                let data = self.data(len);
                let Some((writer, number)) = &client.slots[slot] else {
                    return;
                };
                let written = writer.write(writer.size(), Bytes::from(data.clone())).await;
                change(&mut client.drafts[*number], written, |bytes| {
                    bytes.extend_from_slice(&data);
                });
            }
            Step::Truncate(slot, size) => {
                let Some((writer, number)) = &client.slots[slot] else {
                    return;
                };
                let cut = writer.truncate(u64::from(size)).await;
                client.drafts[*number].is_emptied |= size == 0;
                change(&mut client.drafts[*number], cut, |bytes| {
                    bytes.resize(size as usize, 0);
                });
            }
            Step::Punch(slot, at, len) => {
                let Some((writer, number)) = &client.slots[slot] else {
                    return;
                };
                let punched = writer
                    .punch(u64::from(at)..u64::from(at) + u64::from(len))
                    .await;
                change(&mut client.drafts[*number], punched, |bytes| {
                    let end = (at as usize + len as usize).min(bytes.len());
                    bytes[(at as usize).min(end)..end].fill(0);
                });
                // Zeros over zeros count as a change.
                client.drafts[*number].is_changed = writer.is_changed();
            }
            Step::Read(slot) => {
                let Some((writer, number)) = &client.slots[slot] else {
                    return;
                };
                let draft = &client.drafts[*number];
                // A removed file takes writes without its old bytes, which only a mount retains.
                let may_fail = !draft.is_changed || draft.path.is_none();
                match read_all(writer).await {
                    Ok(bytes) => assert!(bytes == draft.bytes, "wrong bytes"),
                    Err(error) => assert!(may_fail && is_gone(&error), "{error}"),
                }
            }
            Step::Sync(slot) => self.sync(client, slot).await,
            Step::Close(slot) => self.close(client, slot).await,
            Step::Hold(path) => match client.fs.open(PATHS[path]).await {
                Ok(file) => client.held = Some((file, self.files[PATHS[path]].clone())),
                Err(_) => assert!(!self.files.contains_key(PATHS[path])),
            },
            Step::ReadHeld => {
                let Some((file, bytes)) = &client.held else {
                    return;
                };
                match file.read(0, bytes.len() as u32).await {
                    Ok(read) => assert!(read == bytes, "another version"),
                    Err(error) => assert!(is_gone(&error), "{error}"),
                }
            }
            Step::Rename(from, to) => self.rename(client, PATHS[from], PATHS[to]).await,
            Step::Unlink(path) => {
                let path = PATHS[path];
                let removed = client.fs.unlink(path).await;
                let mut was_there = self.files.remove(path).is_some();
                was_there |= client.listed(path).is_some_and(|draft| draft.is_changed);
                // Also if another has removed the file first.
                client.all_at(path).for_each(|draft| draft.path = None);
                assert_eq!(removed.is_ok(), was_there, "{removed:?}");
            }
            Step::Chmod(path) => {
                let change = AttributeChange {
                    mode: Some(0o600),
                    ..AttributeChange::default()
                };
                let path = PATHS[path];
                let made = client.fs.set_attributes(path, &change).await;
                let is_drafted = client.listed(path).is_some_and(|draft| draft.is_changed);
                assert_eq!(made.is_ok(), is_drafted || self.files.contains_key(path));
                self.renew_version(path);
            }
            Step::Put(path, len) => {
                let data = self.data(len);
                (self.store.put)(PATHS[path], &data);
                self.put(PATHS[path], data);
            }
            Step::Delete(path) => {
                if self.files.remove(PATHS[path]).is_some() {
                    (self.store.delete)(PATHS[path]);
                }
            }
            Step::Die => self.die(client).await,
        }
        for slot in &mut client.slots {
            slot.take_if(|(_, number)| client.drafts[*number].has_failed);
        }
    }

    async fn close(&mut self, client: &mut Client, slot: usize) {
        self.sync(client, slot).await;
        if let Some((writer, _)) = client.slots[slot].take() {
            writer.close().await.unwrap();
        }
    }

    async fn open(&mut self, client: &mut Client, slot: usize, path: &'static str, cut: bool) {
        self.close(client, slot).await;
        let is_drafted = client.listed(path).is_some_and(|draft| draft.is_changed);
        let there = self.files.get(path);
        let writer = match client.fs.open_for_writing(path, cut).await {
            Ok(writer) => writer,
            Err(error) => {
                assert!(there.is_none() && !is_drafted, "{error}");
                return;
            }
        };
        let draft = Draft {
            path: Some(path),
            is_listed: true,
            bytes: there.cloned().unwrap_or_default(),
            is_changed: false,
            base: self.version(path),
            is_emptied: false,
            has_failed: false,
        };
        client.add_handle(slot, path, writer, draft);
        let number = client.slots[slot].as_ref().unwrap().1;
        let draft = &mut client.drafts[number];
        draft.is_emptied |= cut;
        if cut && !draft.bytes.is_empty() {
            draft.bytes.clear();
            draft.is_changed = true;
        }
    }

    async fn rename(&mut self, client: &mut Client, from: &'static str, to: &'static str) {
        // A conflict would fail the rename. One upload can cause that of the next.
        let has_several = client.all_at(from).count() > 1;
        for slot in 0..SLOTS {
            let draft = client.slots[slot]
                .as_ref()
                .map(|(_, it)| &client.drafts[*it]);
            let is_at_risk = |it: &Draft| self.may_conflict(it) || (has_several && !it.is_emptied);
            if draft.is_some_and(|it| it.path == Some(from) && is_at_risk(it)) {
                self.sync(client, slot).await;
            }
        }
        let renamed = client.fs.rename(from, to, RenameMode::Replace).await;
        if from != to {
            client.all_at(from).for_each(|draft| self.mark_sent(draft));
        }
        let is_there = self.files.contains_key(from);
        if from == to {
            return assert_eq!(renamed.is_ok(), is_there, "{renamed:?}");
        }
        assert_eq!(renamed.is_ok(), is_there, "{renamed:?}");
        let before = self.version(from);
        if let Some(bytes) = self.files.remove(from) {
            self.put(to, bytes);
            client.all_at(to).for_each(|replaced| replaced.path = None);
            for moved in client.all_at(from) {
                moved.path = Some(to);
                if moved.base == before {
                    moved.base = self.version(to);
                }
            }
        }
    }

    /// Kills the client, and checks that the next one finds exactly the files that were staged on disk and not closed.
    async fn die(&self, client: &mut Client) {
        let mut kept: Vec<(String, Vec<u8>)> = Vec::new();
        let mut seen = Vec::new();
        for (writer, number) in client.slots.iter().flatten() {
            let draft = &client.drafts[*number];
            let on_disk = is_on_disk(writer) && draft.is_changed;
            if let Some(path) = draft.path.filter(|_| on_disk && !seen.contains(number)) {
                seen.push(*number);
                kept.push((path.to_owned(), draft.bytes.clone()));
            }
        }
        let slots = std::mem::replace(&mut client.slots, std::array::from_fn(|_| None));
        client.held = None;
        let writers = slots.into_iter().flatten().map(|(writer, _)| writer);
        die(client.fs.clone(), writers).await;
        *client = Client::new(&self.store.uri, client.staging.clone()).await;
        let unsent = client.fs.changing().unsent().into_iter();
        let mut found: Vec<_> = unsent
            .map(|unsent| {
                let bytes = std::fs::read(&unsent.kept).unwrap();
                std::fs::remove_file(&unsent.kept).unwrap();
                (unsent.path, bytes)
            })
            .collect();
        // A file that was changed back to the stored content need not be kept.
        let is_new = |(path, bytes): &(String, Vec<u8>)| self.files.get(&**path) != Some(bytes);
        found.retain(is_new);
        kept.retain(is_new);
        found.sort_unstable();
        kept.sort_unstable();
        assert!(found == kept, "what was kept is not what was written");
    }

    /// Compares the store, and the sizes that both clients show, with the model.
    async fn check(&self, clients: &mut [Client; 2]) {
        for path in PATHS {
            let there = self.files.get(path);
            assert!(
                (self.store.get)(path).as_ref() == there,
                "the store has {path}"
            );
            for client in &mut *clients {
                let drafted = client.listed(path).filter(|draft| draft.is_changed);
                let size = drafted.map(|draft| draft.bytes.len());
                let size = size.or_else(|| there.map(Vec::len)).map(|size| size as u64);
                let seen = client.fs.stat(path).await.ok().map(|attr| attr.size);
                assert_eq!(seen, size, "{path}");
            }
        }
    }
}

/// Applies `change` to the model if the client has `made` it. It may only fail for a version that the store has lost.
fn change(draft: &mut Draft, made: Result<(), ClientError>, change: impl FnOnce(&mut Vec<u8>)) {
    match made {
        Ok(()) => {
            let before = draft.bytes.clone();
            change(&mut draft.bytes);
            draft.is_changed |= draft.bytes != before;
        }
        Err(error) => {
            assert!(!draft.is_changed && is_gone(&error), "{error}");
            draft.has_failed = true;
        }
    }
}

/// A call on a file that is only created and appended to, or a change by another program.
#[derive(Debug, Clone)]
enum LogStep {
    Append(u32),
    Sync,
    Close,
    Put(u32),
    Delete,
}

/// An open log and its expected state.
struct OpenLog {
    writer: Writer,
    /// The bytes that its next upload adds; `None` if none is due.
    unsent: Option<Vec<u8>>,
    /// The stored bytes that it has shown.
    shown: Vec<u8>,
}

impl OpenLog {
    async fn open(fs: &FileSystem, stored: Option<&Vec<u8>>) -> Self {
        let writer = fs.create("/a", Attributes::default(), false).await.unwrap();
        writer.note_readers();
        Self {
            writer,
            unsent: stored.is_none().then(Vec::new),
            shown: stored.cloned().unwrap_or_default(),
        }
    }

    /// Checks that the bytes that were shown stay, and that the unsent ones come last.
    async fn check(&mut self) {
        let unsent = self.unsent.as_deref().unwrap_or_default();
        match self.writer.read(0, u32::MAX).await {
            Ok(read) => {
                assert!(read.starts_with(&self.shown) && read.ends_with(unsent));
                self.shown = read[..read.len() - unsent.len()].to_vec();
            }
            Err(error) => assert!(is_gone(&error), "{error}"),
        }
    }
}

/// Lets two clients create and append at random. Each upload adds to what the store has then.
fn compare_appends_with_model(cases: u32, store: impl Fn() -> Store) {
    let len = || (0..21_u32, 0..1_500_000_u32).prop_map(|(shift, len)| 1 + (len >> shift));
    let step = prop_oneof![
        6 => len().prop_map(LogStep::Append),
        4 => Just(LogStep::Sync),
        2 => Just(LogStep::Close),
        1 => len().prop_map(LogStep::Put),
        1 => Just(LogStep::Delete),
    ];
    let steps = proptest::collection::vec((0..2_usize, step), 1..30);
    test_random_inputs(cases, &steps, |runtime, steps| {
        let dir = tempfile::tempdir().unwrap();
        let store = store();
        runtime.block_on(async {
            let client = async |name| Client::new(&store.uri, dir.path().join(name)).await.fs;
            let clients = [client("0").await, client("1").await];
            let mut logs = [None, None];
            let mut stored: Option<Vec<u8>> = None;
            for (seed, (by, step)) in (1..).zip(&steps) {
                let mut log = match logs[*by].take() {
                    Some(log) => log,
                    None => OpenLog::open(&clients[*by], stored.as_ref()).await,
                };
                match *step {
                    LogStep::Append(len) => {
                        let data = pattern(seed, len.into());
                        log.unsent.get_or_insert_default().extend_from_slice(&data);
                        log.writer.append(data.into()).await.unwrap();
                    }
                    LogStep::Sync | LogStep::Close => {
                        log.writer.flush().await.unwrap();
                        if let Some(unsent) = log.unsent.take() {
                            stored.get_or_insert_default().extend_from_slice(&unsent);
                        }
                    }
                    LogStep::Put(len) => {
                        (store.put)("/a", stored.insert(pattern(seed, len.into())).as_slice())
                    }
                    LogStep::Delete => {
                        if stored.take().is_some() {
                            (store.delete)("/a");
                        }
                    }
                }
                assert!((store.get)("/a") == stored, "the store has other bytes");
                log.check().await;
                logs[*by] = (!matches!(step, LogStep::Close)).then_some(log);
            }
            for fs in clients {
                fs.shutdown().await;
            }
        });
        Ok(())
    });
}

/// Makes random calls through two clients of one store, and compares them with the model.
fn compare_with_model(cases: u32, store: impl Fn() -> Store) {
    compare_appends_with_model(cases / 2, &store);
    let steps = proptest::collection::vec((0..2_usize, step()), 1..60);
    compare_steps_with_model(cases, &steps, store);
}

/// Makes the calls of `steps`, each through the client with its index, and compares them with the model.
fn compare_steps_with_model(
    cases: u32,
    steps: &impl Strategy<Value = Vec<(usize, Step)>>,
    store: impl Fn() -> Store,
) {
    test_random_inputs(cases, steps, |runtime, steps| {
        let dir = tempfile::tempdir().unwrap();
        let mut model = Model {
            store: store(),
            files: BTreeMap::new(),
            numbers: BTreeMap::new(),
            seed: 0,
        };
        (model.store.put)("/d/keep", b"a directory stays");
        runtime.block_on(async {
            let uri = model.store.uri.clone();
            let client = async |name| Client::new(&uri, dir.path().join(name)).await;
            let mut clients = [client("0").await, client("1").await];
            for (by, step) in &steps {
                model.apply(&mut clients[*by], step).await;
                model.check(&mut clients).await;
            }
            for client in clients {
                client.fs.shutdown().await;
            }
        });
        Ok(())
    });
}

fn object_store() -> Store {
    let (store, uri) = fresh_store();
    let (of_get, of_delete) = (Arc::clone(&store), Arc::clone(&store));
    Store {
        uri,
        get: Box::new(move |path| of_get.get(&path[1..]).map(|bytes| bytes.to_vec())),
        put: Box::new(move |path, data| drop(store.put(&path[1..], data.to_vec()))),
        delete: Box::new(move |path| assert!(of_delete.delete(&path[1..]))),
    }
}

#[test]
fn two_writers_of_an_object_store_follow_the_model() {
    compare_with_model(64, object_store);
}

/// Random steps seldom leave one client with two drafts of a path, so these begin with that.
#[test]
fn two_drafts_of_one_path_follow_the_model() {
    let start = [
        Step::Create(0, 0),
        Step::Sync(0),
        Step::Delete(0),
        Step::Create(1, 0),
        Step::WriteAtEnd(0, 1),
    ];
    let (path, slot) = (|| 0..2_usize, || 0..SLOTS);
    let step = prop_oneof![
        4 => (slot(), 1..100_u32).prop_map(|(s, len)| Step::WriteAtEnd(s, len)),
        2 => (path(), path()).prop_map(|(from, to)| Step::Rename(from, to)),
        1 => (slot(), path()).prop_map(|(s, p)| Step::Create(s, p)),
        1 => (slot(), path(), any::<bool>()).prop_map(|(s, p, cut)| Step::Open(s, p, cut)),
        1 => slot().prop_map(Step::Sync),
        1 => slot().prop_map(Step::Close),
        1 => path().prop_map(Step::Unlink),
        1 => path().prop_map(Step::Chmod),
        1 => path().prop_map(Step::Delete),
    ];
    let steps = proptest::collection::vec(step, 1..10).prop_map(|steps| {
        let all = start.iter().cloned().chain(steps);
        all.map(|step| (0, step)).collect()
    });
    compare_steps_with_model(128, &steps, object_store);
}

#[test]
fn two_writers_of_a_local_directory_follow_the_model() {
    let top = tempfile::tempdir().unwrap();
    let number = AtomicU32::new(0);
    compare_with_model(24, || {
        let number = number.fetch_add(1, Ordering::Relaxed);
        let dir = top.path().join(number.to_string());
        std::fs::create_dir_all(dir.join("d")).unwrap();
        let uri = format!("file://{}", dir.display());
        let at = move |path: &str| dir.join(&path[1..]);
        let (of_get, of_put) = (at.clone(), at.clone());
        Store {
            uri,
            get: Box::new(move |path| std::fs::read(of_get(path)).ok()),
            put: Box::new(move |path, data| std::fs::write(of_put(path), data).unwrap()),
            delete: Box::new(move |path| std::fs::remove_file(at(path)).unwrap()),
        }
    });
}
