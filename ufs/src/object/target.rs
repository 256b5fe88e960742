//! The bucket of a mount, from which the client for changes gets its names and constants.

use std::sync::Arc;

use object_store::client::HttpClient;

use crate::object::client::{SignedClient, Signer};
use crate::object::failure::Failures;
use crate::object::network::Endpoint;
use crate::object::notices::Notices;
use crate::object::store::StoreService;
use crate::options::RetryPolicy;
use crate::redact::Redactor;
use crate::uri::UfsUri;

/// A bucket or container, as the options of a mount describe it.
pub(super) struct BucketTarget<'a> {
    pub(super) uri: &'a UfsUri,
    pub(super) service: StoreService,
    /// `None` for the provider's own address.
    pub(super) endpoint: Option<Endpoint>,
    /// The bucket's canonical URI at the provider's own address.
    pub(super) default_uri: String,
    /// The provider's own address in messages, such as "AWS S3 in eu-west-1".
    pub(super) default_place: String,
    /// The source of the credentials in messages, such as "the options".
    pub(super) credentials: String,
    pub(super) redactor: Redactor,
}

impl BucketTarget<'_> {
    /// Returns the client for changes of the bucket's objects. Their keys follow `url`.
    pub(super) fn client(
        self,
        http: HttpClient,
        url: String,
        signer: impl Signer,
        policy: RetryPolicy,
    ) -> SignedClient {
        let bucket = self.uri.authority();
        let (identity, endpoint) = match &self.endpoint {
            Some(endpoint) => {
                let (scheme, endpoint) = (self.uri.scheme().name(), endpoint.text());
                // Errors name the host that is asked, which may begin with the bucket.
                let asked = if url.starts_with(endpoint) {
                    endpoint
                } else {
                    &url
                };
                (format!("{scheme}+{endpoint}/{bucket}"), asked.to_owned())
            }
            None => (self.default_uri, self.default_place),
        };
        let failures = Failures {
            endpoint,
            bucket: bucket.to_owned(),
            credentials: self.credentials,
            key_options: self.service.key_options(),
            redactor: self.redactor,
            notices: Notices::default(),
        };
        SignedClient {
            http,
            url,
            signer: Box::new(signer),
            policy,
            backoff: self.service.backoff(),
            failures: Arc::new(failures),
            identity,
        }
    }
}
