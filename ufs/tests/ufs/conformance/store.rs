//! A store under test. With `suite.rs` and `writes.rs`, this file is also a part of the tests of
//! write-back, which need a cluster (`cli/tests/cli/write_back/conformance.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use millpond_ufs::{Ufs, UfsContext, open};

/// Prefix of the keys that the mounts of the suite show.
pub(crate) const ROOT: &str = "root of it";

/// A store under test. Keys are relative to the root that [`Store::ufs`] shows.
#[async_trait]
pub(crate) trait Store: Send + Sync {
    fn put(&self, key: &str, data: &[u8]);
    fn delete(&self, key: &str);
    fn uri(&self) -> String;
    fn options(&self) -> BTreeMap<String, String>;

    /// Reports whether directories can be listed.
    fn lists(&self) -> bool {
        true
    }

    /// Waits until listings show the version of the last change too.
    async fn settle(&self) {}

    /// Reports whether a name can have a backslash.
    fn keeps_backslashes(&self) -> bool {
        true
    }

    /// Reports whether names are encrypted. They are shorter then, and errors name the stored object.
    fn encrypts_names(&self) -> bool {
        self.options().contains_key("encrypt_names")
    }

    /// Reports whether unfinished uploads are listed. In other stores they disappear by themselves.
    fn finds_uploads(&self) -> bool {
        true
    }

    /// Reports whether a replaced version stays readable for a while, as in a volume.
    fn keeps_replaced(&self) -> bool {
        false
    }

    async fn ufs(&self) -> Arc<dyn Ufs> {
        self.ufs_with(&[]).await
    }

    async fn ufs_with(&self, extra: &[(&str, &str)]) -> Arc<dyn Ufs> {
        let mut options = self.options();
        options.extend(
            extra
                .iter()
                .map(|&(name, value)| (name.into(), value.into())),
        );
        millpond_volume::open(&self.uri(), &options, UfsContext::detached())
            .await
            .unwrap()
    }

    async fn ufs_below(&self, path: &str) -> Arc<dyn Ufs> {
        let uri = format!("{}/{path}", self.uri());
        open(&uri, &self.options(), UfsContext::detached())
            .await
            .unwrap()
    }
}
