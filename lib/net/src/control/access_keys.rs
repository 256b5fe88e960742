//! The access keys of a cluster, with which programs sign their requests to gateways.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

use millpond_proto::MountPath;
use millpond_proto::clock::from_unix_ms;
use millpond_proto::wire::pb;
use serde::{Deserialize, Serialize};

use crate::{NetError, file};

/// The access keys that one gateway accepts.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKeyList {
    /// The keys by their access key id.
    pub keys: BTreeMap<String, ClusterAccessKey>,
    /// True if the cluster has ever had a key. No gateway serves everybody then.
    // Otherwise the expiry of the last key would open all gateways.
    pub is_required: bool,
}

/// The secret and the limits of an access key. Its `Debug` output does not show the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAccessKey {
    /// The secret key.
    pub secret: String,
    /// End of the key's lifetime.
    pub expires: SystemTime,
    /// The paths that the key may use, with everything below them. Empty for all.
    pub paths: Vec<MountPath>,
    /// True if the key cannot change anything.
    pub read_only: bool,
}

impl AccessKeyList {
    /// Reads the keys that were saved at `path`. Without a file there are none. Blocks.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn load(path: &Path) -> Result<Self, NetError> {
        // A damaged file must not open the gateway. A coordinator soon replaces it.
        let locked = |_| Self {
            keys: BTreeMap::new(),
            is_required: true,
        };
        let parse = |text: String| serde_json::from_str(&text).unwrap_or_else(locked);
        Ok(file::read(path)?.map(parse).unwrap_or_default())
    }

    /// Saves the keys at `path`, where only this user can read them. Blocks.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, path: &Path) -> Result<(), NetError> {
        file::write(
            path,
            &serde_json::to_vec(self).expect("no key expires before 1970"),
        )
    }
}

impl From<pb::ListAccessKeysResponse> for AccessKeyList {
    /// Leaves out keys whose limits cannot be read.
    fn from(response: pb::ListAccessKeysResponse) -> Self {
        let convert = |pb::AccessKey { token, secret }| {
            let token: pb::Token = token?;
            let paths = token.mounts.iter().map(|path| MountPath::parse(path).ok());
            let key = ClusterAccessKey {
                secret,
                expires: from_unix_ms(token.expires_ms),
                paths: paths.collect::<Option<_>>()?,
                read_only: token.read_only,
            };
            Some((token.id, key))
        };
        Self {
            keys: response.keys.into_iter().filter_map(convert).collect(),
            is_required: response.required,
        }
    }
}

millpond_proto::debug_fields!(ClusterAccessKey { paths, read_only });
