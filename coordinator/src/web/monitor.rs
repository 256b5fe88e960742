//! The routes about the health of stores, the last hour, clients and browsing.

use axum::http::Uri;
use millpond_proto::browse::BrowseQuery;
use millpond_proto::wire::pb::monitor_server::Monitor as _;
use millpond_proto::wire::pb::{Document, UsageRequest};

use super::caller::WebCaller;
use super::graphs;
use super::reply::{ApiError, ApiResult, json, number_parameter, parse, path_parameter, relay};

/// `GET /stores`: returns the state of each store.
pub(super) async fn stores(caller: WebCaller) -> ApiResult {
    let request = caller.inspect(UsageRequest {})?;
    relay(caller.service.stores(request).await?)
}

/// `GET /history`: returns the usage of the last hour.
pub(super) async fn history(caller: WebCaller) -> ApiResult {
    let request = caller.inspect(UsageRequest {})?;
    relay(caller.service.history(request).await?)
}

/// `GET /graphs`: returns the same as pictures.
pub(super) async fn graphs(caller: WebCaller) -> ApiResult {
    let request = caller.inspect(UsageRequest {})?;
    let history = parse(&caller.service.history(request).await?)?;
    json(&graphs::draw_all(&history).map_err(ApiError::internal)?)
}

/// `GET /clients`: returns the running clients.
pub(super) async fn clients(caller: WebCaller) -> ApiResult {
    let request = caller.inspect(UsageRequest {})?;
    relay(caller.service.clients(request).await?)
}

/// `GET /browse?path=PATH&offset=N`: returns one page of a directory.
pub(super) async fn browse(caller: WebCaller, uri: Uri) -> ApiResult {
    let offset = number_parameter(&uri, "offset")?.unwrap_or(0);
    let query = BrowseQuery {
        path: path_parameter(&uri)?,
        offset,
    };
    let request = caller.inspect(Document::of(&query))?;
    relay(caller.service.browse(request).await?)
}
