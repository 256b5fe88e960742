//! The methods of the `Monitor` service. Each checks the caller's permission, and is then answered
//! by the leader. Metrics count them as calls for usage and as measurements.

use std::time::{Duration, Instant};

use millpond_proto::browse::{BrowseQuery, MAX_OFFSET};
use millpond_proto::health::StoreHealth;
use millpond_proto::wire::pb::monitor_server::Monitor;
use millpond_proto::wire::pb::{Document, UsageRequest};
use tonic::Request;
use tracing::instrument;

use super::cache_calls::parse;
use super::caller_limits::CallerLimits;
use super::forwarding::leave_to_leader;
use super::rights::{Right, now_ms};
use super::{ControlService, RpcResult};
use crate::failure::Failure;
use crate::metrics::ControlRpc;

/// Longest time for one page of a directory.
const BROWSE_TIMEOUT: Duration = Duration::from_secs(60);

#[tonic::async_trait]
impl Monitor for ControlService {
    /// Returns the state of each store.
    #[instrument(level = "debug", skip_all)]
    async fn stores(&self, request: Request<UsageRequest>) -> RpcResult<Document> {
        let call = async {
            self.authorize(&request, Right::SeeHealth)?;
            // The leader does not see the certificate behind a forwarded call.
            let limits = CallerLimits::for_request(&request);
            let answer = async {
                leave_to_leader!(self, request, monitor_client.stores);
                let view = self.view()?;
                let all = self.context.usage.lock().stores.of(&view.mounts);
                Ok(Document::of(&all))
            };
            let all = answer.await?.parse::<Vec<StoreHealth>>();
            let mut all = all.map_err(|error| Failure::internal(error.to_string()))?;
            all.retain(|store| limits.may_use(&store.mount));
            Ok(Document::of(&all))
        };
        self.answer_call(ControlRpc::Usage, call).await
    }

    /// Returns the usage of the last hour.
    #[instrument(level = "debug", skip_all)]
    async fn history(&self, request: Request<UsageRequest>) -> RpcResult<Document> {
        let call = async {
            self.authorize(&request, Right::Inspect)?;
            leave_to_leader!(self, request, monitor_client.history);
            let history = self.context.usage.lock().history(Instant::now(), now_ms());
            Ok(Document::of(&history))
        };
        self.answer_call(ControlRpc::Usage, call).await
    }

    /// Returns the running clients.
    #[instrument(level = "debug", skip_all)]
    async fn clients(&self, request: Request<UsageRequest>) -> RpcResult<Document> {
        let call = async {
            self.authorize(&request, Right::Inspect)?;
            leave_to_leader!(self, request, monitor_client.clients);
            let clients = self.context.usage.lock().clients(Instant::now());
            Ok(Document::of(&clients))
        };
        self.answer_call(ControlRpc::Usage, call).await
    }

    /// Returns the usage and the savings of a period.
    #[instrument(level = "debug", skip_all)]
    async fn report(&self, request: Request<Document>) -> RpcResult<Document> {
        let call = async {
            let scope = self.authorize_jobs(&request, Right::Inspect)?;
            leave_to_leader!(self, request, monitor_client.report);
            Ok(Document::of(
                &self.make_report(parse(&request)?, scope).await?,
            ))
        };
        self.answer_call(ControlRpc::Usage, call).await
    }

    /// Has a cache node make one page of a directory.
    #[instrument(level = "debug", skip_all)]
    async fn browse(&self, request: Request<Document>) -> RpcResult<Document> {
        let call = async {
            self.authorize(&request, Right::Inspect)?;
            leave_to_leader!(self, request, monitor_client.browse, within 2 * BROWSE_TIMEOUT);
            let query: BrowseQuery = parse(&request)?;
            if query.offset > MAX_OFFSET {
                return Err(Failure::invalid(format!(
                    "offset must be at most {MAX_OFFSET}; `millpond fs ls` lists any number of entries"
                )));
            }
            self.check_measurable(&query.path)?;
            let result = self.context.measurements.pages.request(query);
            let late = "no cache node has listed the directory in time: its store is slow";
            self.await_node(result, BROWSE_TIMEOUT, late).await
        };
        self.answer_call(ControlRpc::MeasureCached, call).await
    }
}
