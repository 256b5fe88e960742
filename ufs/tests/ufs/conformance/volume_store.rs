//! A formatted volume, for the same rules as all other stores.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use millpond_s3_fixture::{DATABASE_PASSWORD, PostgresFixture};
use millpond_ufs::{Attributes, Condition, Ufs, UfsContext};
use millpond_volume::FormatOptions;
use tokio::runtime::Handle;

use super::stores::Store;

pub(crate) async fn volume(rule: &str) -> Box<dyn Store> {
    format(&format!("volume+memory:///volume_{rule}"), None).await
}

pub(crate) async fn postgres_volume(rule: &str) -> Option<Box<dyn Store>> {
    let url = PostgresFixture::shared()?.new_database().unwrap();
    Some(format(&format!("volume+memory:///postgres_{rule}"), Some(url)).await)
}

fn options() -> BTreeMap<String, String> {
    [("database_password".into(), DATABASE_PASSWORD.into())].into()
}

async fn format(uri: &str, url: Option<String>) -> Box<dyn Store> {
    let dir = tempfile::tempdir().unwrap();
    let settings = FormatOptions {
        database: Some(
            url.map_or_else(|| dir.path().join("db").into(), |url| url.parse().unwrap()),
        ),
        ..FormatOptions::default()
    };
    millpond_volume::format(uri, &options(), settings, UfsContext::detached())
        .await
        .unwrap();
    let writer = millpond_volume::open(uri, &options(), UfsContext::detached())
        .await
        .unwrap();
    Box::new(VolumeStore { writer, _dir: dir })
}

/// A volume that tests fill through a session of their own.
struct VolumeStore {
    writer: Arc<dyn Ufs>,
    _dir: tempfile::TempDir,
}

impl Store for VolumeStore {
    fn put(&self, key: &str, data: &[u8]) {
        let (data, none) = (Bytes::copy_from_slice(data), Attributes::default());
        for (end, _) in key.match_indices('/') {
            // It may exist.
            let _ = wait(self.writer.create_dir(&key[..end], &none));
        }
        wait(self.writer.put(key, data, &none, &Condition::Any)).unwrap();
    }

    fn delete(&self, key: &str) {
        wait(self.writer.remove(key, millpond_ufs::RemoveMode::Any)).unwrap();
    }

    fn uri(&self) -> String {
        self.writer.uri().to_owned()
    }

    fn options(&self) -> BTreeMap<String, String> {
        options()
    }

    fn finds_uploads(&self) -> bool {
        false
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "the rules fill a store without awaiting"
)]
fn wait<T>(call: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| Handle::current().block_on(call))
}
