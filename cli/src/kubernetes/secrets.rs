//! Kubernetes Secrets with one value. Of several processes that write one at the same time, one wins.

use anyhow::Context as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::api::ApiClient;

/// One key of one Secret.
#[derive(Debug)]
pub(super) struct SecretKey<'a> {
    /// The client that reads and writes it.
    pub(super) api: &'a ApiClient,
    /// Namespace of the Secret.
    pub(super) namespace: &'a str,
    /// Name of the Secret.
    pub(super) name: String,
    /// The key in its data, which is also the file's name in a volume.
    pub(super) key: &'static str,
}

/// A Secret as it was read.
pub(super) struct StoredSecret {
    version: String,
    /// The key's value. `None` if the Secret lacks the key.
    pub(super) value: Option<String>,
}

impl SecretKey<'_> {
    /// Reads the Secret. Returns `None` if it does not exist.
    pub(super) async fn read(&self) -> anyhow::Result<Option<StoredSecret>> {
        let failed = || format!("cannot read the Secret {}", self.name);
        let Some(object) = self.api.get(&self.path()).await.with_context(failed)? else {
            return Ok(None);
        };
        let version = object["metadata"]["resourceVersion"].as_str();
        let version = version.with_context(failed)?.to_owned();
        let encoded = object["data"][self.key].as_str();
        let value = encoded.map(decode).transpose().with_context(failed)?;
        Ok(Some(StoredSecret { version, value }))
    }

    /// Stores `value`, unless another process has written the Secret since it was read as `before`. Returns the value
    /// that the Secret has afterwards.
    pub(super) async fn write(
        &self,
        before: Option<&StoredSecret>,
        value: &str,
    ) -> anyhow::Result<String> {
        let data = json!({ self.key: BASE64_STANDARD.encode(value) });
        let (path, media_type, patch) = match before {
            Some(before) => (
                self.path(),
                "application/merge-patch+json",
                json!({ "metadata": { "resourceVersion": before.version }, "data": data }),
            ),
            // Server-side apply instead of POST: its URL names the Secret, so a role can limit `create` to that name.
            // Each writer is another field manager, so a second value is a conflict and does not replace the first.
            None => (
                format!(
                    "{}?fieldManager=millpond-{:016x}",
                    self.path(),
                    rand::random::<u64>()
                ),
                "application/apply-patch+yaml",
                json!({
                    "apiVersion": "v1",
                    "kind": "Secret",
                    "metadata": { "name": self.name, "labels": { "app.kubernetes.io/name": "millpond" } },
                    "data": data,
                }),
            ),
        };
        let written = self.api.patch_unless_conflict(&path, media_type, &patch);
        let failed = || format!("cannot write the Secret {}", self.name);
        written.await.with_context(failed)?;
        // The status does not tell who won: a request that is repeated after a lost answer conflicts with itself.
        let stored = self.read().await?.and_then(|stored| stored.value);
        stored.with_context(|| {
            let name = &self.name;
            format!("another process changed the Secret {name} meanwhile: run the command again")
        })
    }

    /// Returns the Secret's path in the API.
    fn path(&self) -> String {
        format!("api/v1/namespaces/{}/secrets/{}", self.namespace, self.name)
    }
}

/// Decodes a value of a Secret, as the programs decode the file that has it.
fn decode(encoded: &str) -> anyhow::Result<String> {
    let bytes = BASE64_STANDARD.decode(encoded)?;
    let text = millpond_proto::text::decode(&bytes).map_err(std::io::Error::from)?;
    Ok(text.trim().to_owned())
}
