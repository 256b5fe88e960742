//! Follows a store that wants its requests signed for another region, or the bucket in the host
//! name. One refusal teaches that, and all later requests of the mount go there at once.

use std::sync::Arc;

use async_trait::async_trait;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use parking_lot::RwLock;

use super::address::BucketUrls;
use super::signer::AwsSigner;
use crate::object::call_log::CallLog;
use crate::object::client::Signer as _;
use crate::object::permanent_refusal::WANTS_BUCKET_IN_HOST;
use crate::object::refusal_text::RefusalText;

/// The region for which requests are signed, and the form of their URLs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BucketAddress {
    pub(super) region: String,
    pub(super) is_in_host: bool,
}

/// The address of one mount's bucket, as far as the store has corrected it.
#[derive(Debug)]
pub(super) struct Redirects {
    pub(super) urls: BucketUrls,
    /// The address with which the clients make their requests.
    pub(super) configured: BucketAddress,
    /// False if the option `region` names it. Traffic between regions costs money.
    pub(super) may_change_region: bool,
    /// False if the option `path_style` decides that.
    pub(super) may_move_to_host: bool,
    pub(super) signer: AwsSigner,
    pub(super) learned: RwLock<Option<BucketAddress>>,
}

impl Redirects {
    /// Returns `client` with the redirects.
    pub(super) fn wrap(self: &Arc<Self>, client: HttpClient) -> HttpClient {
        HttpClient::new(RedirectedClient(client, Arc::clone(self)))
    }

    /// Returns the address that a refusal with `status` and `text` asks for in place of `tried`.
    fn wanted(
        &self,
        tried: &BucketAddress,
        status: u16,
        text: &RefusalText,
    ) -> Option<BucketAddress> {
        let mut wanted = tried.clone();
        let code = text.code.as_deref().unwrap_or_default();
        wanted.is_in_host |= self.may_move_to_host && WANTS_BUCKET_IN_HOST.contains(&code);
        if self.may_change_region
            && matches!(status, 301 | 307 | 400)
            && let Some(region) = &text.region
        {
            region.clone_into(&mut wanted.region);
        }
        Some(wanted).filter(|wanted| wanted != tried)
    }

    /// Returns `request` for `address`, signed anew; `None` if there is no such URL, or no keys.
    async fn readdress(
        &self,
        request: &HttpRequest,
        address: &BucketAddress,
    ) -> Option<HttpRequest> {
        let old = request.uri().to_string();
        let rest = old.strip_prefix(&self.urls.of(&self.configured)?)?;
        let mut request = request.clone();
        *request.uri_mut() = format!("{}{rest}", self.urls.of(address)?).parse().ok()?;
        for name in ["host", "authorization", "x-amz-security-token"] {
            request.headers_mut().remove(name);
        }
        let signer = AwsSigner {
            region: address.region.clone(),
            ..self.signer.clone()
        };
        signer.sign(&mut request).await.ok()?;
        Some(request)
    }

    fn learn(&self, address: BucketAddress) {
        if self.learned.write().replace(address.clone()).as_ref() != Some(&address) {
            tracing::info!(
                url = self.urls.of(&address),
                region = address.region,
                "the store has named another address for the bucket; using it"
            );
        }
    }
}

#[derive(Debug)]
struct RedirectedClient(HttpClient, Arc<Redirects>);

#[async_trait]
impl HttpService for RedirectedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Self(inner, redirects) = self;
        let Some(log) = request.extensions().get::<Arc<CallLog>>().cloned() else {
            return inner.execute(request).await;
        };
        let learned = redirects.learned.read().clone();
        let moved = match &learned {
            Some(address) => redirects.readdress(&request, address).await,
            None => None,
        };
        // The clone shares the body.
        let first = inner
            .execute(moved.unwrap_or_else(|| request.clone()))
            .await?;
        if first.status().is_success() {
            return Ok(first);
        }
        let status = first.status().as_u16();
        let refusal = log.state().text;
        let tried = learned.as_ref().unwrap_or(&redirects.configured);
        if let Some(wanted) = redirects.wanted(tried, status, &refusal)
            && let Some(request) = redirects.readdress(&request, &wanted).await
        {
            match inner.execute(request).await {
                Ok(second) if second.status() != status || log.state().text != refusal => {
                    redirects.learn(wanted);
                    return Ok(second);
                }
                // The first refusal names the option to set.
                Ok(_) | Err(_) => log.set_refused(status, refusal),
            }
        }
        Ok(first)
    }
}
