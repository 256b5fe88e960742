//! The JSON documents of the `Cache` service.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::pb;

impl pb::Document {
    /// Returns the document for `value`, which must be one of the types that the service names.
    pub fn of(value: &impl Serialize) -> Self {
        let json =
            serde_json::to_vec(value).expect("these types have no maps, whose keys could fail");
        Self { json }
    }

    /// Returns the value in the document.
    ///
    /// # Errors
    /// The document is not a `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(&self.json)
    }
}
