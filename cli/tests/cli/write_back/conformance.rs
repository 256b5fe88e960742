//! The conformance suite of `ufs` over write-back: while nothing can be shipped, and with
//! everything shipped before each call.

#[path = "../../../../ufs/tests/ufs/conformance/store.rs"]
mod store;
#[path = "../../../../ufs/tests/ufs/conformance/suite.rs"]
mod suite;
#[path = "../../../../ufs/tests/ufs/conformance/writes.rs"]
mod writes;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use millpond_client::{ClientConfig, FileSystem};
use millpond_net::control::ControlClient;
use millpond_process::shared_registry;
use millpond_proto::{FileVersion, Mount, MountPath, SpecialFile};
use millpond_s3_fixture::S3Op;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};
use millpond_ufs::ufs::{ByteStream, EntryStream};
use millpond_ufs::write::UnfinishedStream;
use millpond_ufs::{
    Abilities, AttributeChange, Attributes, Condition, Metadata, NamePage, RemoveMode, RenameMode,
    Ufs, UfsContext, UfsError, Upload,
};
use millpond_write_back::LogCopy;
use tokio::runtime::{Handle, Runtime};

use self::store::{ROOT, Store};
use super::fixture::Fixture;
use crate::cli::support::mount_fixture::wait_for;

/// The way in which a rule's files get into its store.
#[derive(Clone, Copy, PartialEq)]
enum Fill {
    ThroughMount,
    /// For keys that no mount writes, and for the changes of other programs.
    Directly,
}

/// A write-back mount for one rule.
struct Mounted<'a> {
    pond: &'a Fixture,
    fs: &'a FileSystem,
    mount: Mount,
    fill: Fill,
    /// The log, if it is flushed before each call.
    flushed: Option<Arc<LogCopy>>,
}

impl<'a> Mounted<'a> {
    fn add(pond: &'a Fixture, fs: &'a FileSystem, rule: &str, fill: Fill, ships: bool) -> Self {
        let (path, uri) = (format!("/{rule}"), format!("s3://lake/{rule}/{ROOT}"));
        let mut options = pond.store.options();
        options.insert("write_back".into(), "2+1".into());
        if rule.starts_with("attributes") {
            options.insert("posix_attributes".into(), "full".into());
        }
        let flags = options
            .iter()
            .map(|(name, value)| format!("--option={name}={value}"));
        let flags: Vec<_> = flags.collect();
        let command = ["mounts", "add", &path, &uri, "--no-check"].into_iter();
        pond.run(&Vec::from_iter(
            command.chain(flags.iter().map(String::as_str)),
        ));
        let find = || {
            fs.view()
                .mounts
                .at(&MountPath::parse(&path).unwrap())
                .cloned()
        };
        wait_for("the mount", || find().is_some());
        let mount = Mount {
            options,
            ..find().unwrap()
        };
        let control = ControlClient::new(pond.addrs.clone()).unwrap();
        Self {
            flushed: ships.then(|| Arc::new(LogCopy::new(control, mount.id))),
            pond,
            fs,
            mount,
            fill,
        }
    }

    fn key(&self, key: &str) -> String {
        format!("{}/{ROOT}/{key}", &self.mount.path.as_str()[1..])
    }

    async fn open(&self, uri: &str, options: &BTreeMap<String, String>) -> Arc<dyn Ufs> {
        let cluster = self.fs.write_back().unwrap();
        let role = millpond_stack::Role::Serve {
            mount: Some((&self.mount, cluster)),
            is_read_only: false,
        };
        let opened = millpond_stack::open(uri, options, UfsContext::detached(), role, None);
        let ufs = opened.await.unwrap();
        match self.flushed.clone() {
            Some(log) => Arc::new(Flushing { ufs, log }),
            None => ufs,
        }
    }
}

#[async_trait]
impl Store for Mounted<'_> {
    #[allow(
        clippy::disallowed_methods,
        reason = "the rules fill a store without awaiting"
    )]
    fn put(&self, key: &str, data: &[u8]) {
        let data = Bytes::copy_from_slice(data);
        if self.fill == Fill::Directly || key.ends_with('/') {
            self.pond.store.put("lake", &self.key(key), data);
            return;
        }
        let put = async {
            let (ufs, none) = (self.ufs().await, Attributes::default());
            ufs.put(key, data, &none, &Condition::Any).await.unwrap();
        };
        tokio::task::block_in_place(|| Handle::current().block_on(put));
    }

    fn delete(&self, key: &str) {
        assert!(self.pond.store.delete("lake", &self.key(key)));
    }

    fn uri(&self) -> String {
        self.mount.ufs.clone()
    }

    fn options(&self) -> BTreeMap<String, String> {
        self.mount.options.clone()
    }

    fn finds_uploads(&self) -> bool {
        false
    }

    fn keeps_replaced(&self) -> bool {
        true
    }

    async fn ufs_with(&self, extra: &[(&str, &str)]) -> Arc<dyn Ufs> {
        let mut options = self.options();
        options.extend(
            extra
                .iter()
                .map(|&(name, value)| (name.into(), value.into())),
        );
        self.open(&self.uri(), &options).await
    }

    async fn ufs_below(&self, path: &str) -> Arc<dyn Ufs> {
        self.open(&format!("{}/{path}", self.uri()), &self.options())
            .await
    }
}

/// A mount that has everything shipped before each call.
#[derive(Debug, Clone)]
struct Flushing {
    ufs: Arc<dyn Ufs>,
    log: Arc<LogCopy>,
}

macro_rules! flush_before {
    ($($call:ident($($name:ident: $type:ty),*) -> $answer:ty;)*) => {
        #[async_trait]
        impl Ufs for Flushing {
            fn uri(&self) -> &str {
                self.ufs.uri()
            }

            fn object_uri(&self, path: &str) -> String {
                self.ufs.object_uri(path)
            }

            fn abilities(&self) -> Abilities {
                self.ufs.abilities()
            }

            fn list(&self, dir: &str) -> EntryStream {
                let (Self { ufs, log }, dir) = (self.clone(), dir.to_owned());
                let flushed = stream::once(async move { log.flush().await.unwrap() });
                flushed.flat_map(move |()| ufs.list(&dir)).boxed()
            }

            fn unfinished_uploads(&self, dir: &str) -> UnfinishedStream {
                let (Self { ufs, log }, dir) = (self.clone(), dir.to_owned());
                let flushed = stream::once(async move { log.flush().await.unwrap() });
                flushed.flat_map(move |()| ufs.unfinished_uploads(&dir)).boxed()
            }

            $(async fn $call(&self, $($name: $type),*) -> Result<$answer, UfsError> {
                self.log.flush().await.unwrap();
                self.ufs.$call($($name),*).await
            })*
        }
    };
}

flush_before! {
    stat(path: &str) -> Metadata;
    names(dir: &str, start: &str, most: usize) -> NamePage;
    read(path: &str, version: &FileVersion, range: Range<u64>) -> ByteStream;
    read_link(path: &str) -> String;
    put(path: &str, data: Bytes, with: &Attributes, condition: &Condition) -> Metadata;
    upload(path: &str, with: &Attributes, is_conditional: bool) -> Box<dyn Upload>;
    copy(from: &str, seen: Option<&Metadata>, to: &str, condition: &Condition) -> Metadata;
    rename(from: &str, to: &str, mode: RenameMode) -> ();
    remove(path: &str, mode: RemoveMode<'_>) -> ();
    create_dir(path: &str, with: &Attributes) -> ();
    remove_dir(path: &str) -> ();
    symlink(path: &str, target: &str, with: &Attributes) -> ();
    hard_link(from: &str, to: &str) -> ();
    make_special(path: &str, special: SpecialFile, with: &Attributes) -> ();
    attributes(path: &str, seen: Option<&Metadata>) -> Attributes;
    set_attributes(path: &str, seen: Option<&Metadata>, change: &AttributeChange) -> Metadata;
    object_call(path: &str, call: &ObjectCall) -> ObjectAnswer;
}

/// Runs each rule on a mount of its own. Unless the store `ships`, it takes nothing until the end.
fn run_suite(ships: bool) {
    let Some(pond) = Fixture::without_write_back(1, 3, &[]) else {
        return;
    };
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    millpond_process::init_crypto();
    let config = ClientConfig {
        coordinators: pond.addrs.clone(),
        state_dir: pond.path("client"),
        ..ClientConfig::default()
    };
    let fs = runtime
        .block_on(FileSystem::connect(config, &shared_registry()))
        .unwrap();
    wait_for("the nodes", || fs.view().serving().count() == 3);
    let held = (!ships).then(|| pond.store.faults().hold(Some(S3Op::Write)));
    macro_rules! run {
        ($fill:ident, $rules:ident: $($rule:ident),* $(,)?) => {$(
            eprintln!("{}", stringify!($rule));
            let store = Mounted::add(&pond, &fs, stringify!($rule), Fill::$fill, ships);
            runtime.block_on(Box::pin($rules::$rule(&store)));
        )*};
    }
    run!(ThroughMount, suite:
        whole_files_and_ranges_read_exactly,
        ranges_beyond_the_end_are_invalid,
        missing_paths_are_not_found,
        malformed_paths_are_invalid,
        there_are_no_links,
        directories_need_no_object,
        listings_agree_with_stat,
        names_that_begin_alike_are_found_together,
        markers_make_directories,
    );
    run!(ThroughMount, writes:
        a_written_file_is_read_back_and_replaces_the_old_one,
        conditions_hold,
        uploads_become_visible_when_they_are_complete,
        unfinished_uploads_are_found_and_removed,
        directories_are_created_and_stay_until_removed,
        files_are_renamed,
        files_are_copied,
        unreadable_names_are_refused,
        a_read_only_mount_refuses_every_change,
        attributes_and_links_are_kept,
        headers_are_kept_by_puts_uploads_and_copies,
    );
    // The other rules are about what the store has, or need it to test a name.
    if ships {
        run!(ThroughMount, suite: odd_names_are_kept_byte_for_byte);
        run!(Directly, suite:
            a_replaced_version_is_stale_and_the_new_one_is_readable,
            a_deleted_file_is_not_found,
            long_listings_have_pages_with_each_name_once,
            sorted_keys_agree_with_listings,
            a_directory_hides_the_object_of_its_name,
            unreachable_keys_are_hidden,
            keys_outside_the_prefix_are_hidden,
            object_uris_are_the_same_through_two_mounts,
        );
        run!(Directly, writes: only_empty_objects_go_with_their_directory);
    }
    drop(held);
    let logs = || {
        pond.json(&["write-back", "status"])
            .as_array()
            .unwrap()
            .clone()
    };
    wait_for("shipping", || logs().iter().all(|log| log["records"] == 0));
    assert_eq!(logs().iter().find(|log| log["conflicts"] != 0), None);
    runtime.block_on(fs.shutdown());
}

#[test]
#[ignore = "long"]
fn all_rules_hold_before_shipping() {
    run_suite(false);
}

#[test]
#[ignore = "long"]
fn all_rules_hold_after_shipping() {
    run_suite(true);
}
