//! The dashboard and the REST API, which a coordinator serves at its admin endpoint.
//!
//! Each route makes the gRPC call that the command line makes, so rights, checks and the audit are the same.
//!
//! | module | holds |
//! |---|---|
//! | `caller` | the token and the address of a request |
//! | `reply` | answers and errors as JSON |
//! | `cluster` | routes about the cluster, its nodes, mounts and ring |
//! | `cache` | routes about jobs, pins, cached shares, usage and write-back |
//! | `monitor` | routes about the health of stores, history, clients and browsing |
//! | `graphs` | draws the history |
//! | `assets` | the files of the dashboard |
//! | `openapi` | the description of the API |

mod assets;
mod cache;
mod caller;
mod cluster;
mod graphs;
mod monitor;
mod openapi;
mod reply;

use std::sync::{Arc, OnceLock, Weak};

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::routing::{get, post};

use self::cluster::RingShares;
use self::reply::ApiError;
use crate::service::CoordinatorContext;

/// Largest body of a request, in bytes.
const MAX_BODY: usize = 256 << 10;

/// The state of all routes. Clones share it.
#[derive(Debug, Default, Clone)]
pub(crate) struct Website {
    /// Set when the coordinator is in its group. The admin endpoint starts earlier, and ends later.
    opened: Arc<OnceLock<Weak<CoordinatorContext>>>,
    ring: Arc<RingShares>,
}

impl Website {
    /// Lets the routes use the coordinator from now on.
    pub(crate) fn open(&self, context: &Arc<CoordinatorContext>) {
        self.opened.get_or_init(|| Arc::downgrade(context));
    }

    /// Returns all routes. The module `openapi` describes them.
    pub(crate) fn routes(&self) -> Router {
        let api = Router::new()
            .route("/session", get(caller::session))
            .route("/cluster", get(cluster::overview))
            .route("/nodes", get(cluster::nodes))
            .route("/nodes/{id}/{action}", post(cluster::change_node))
            .route("/mounts", get(cluster::mounts))
            .route("/ring", get(cluster::ring))
            .route("/jobs", get(cache::jobs).post(cache::submit_job))
            .route("/jobs/{id}", get(cache::job))
            .route("/jobs/{id}/{action}", post(cache::change_job))
            .route("/pins", get(cache::pins))
            .route("/pinned-loads", get(cache::pinned_loads))
            .route("/cached", get(cache::cached))
            .route("/usage", get(cache::usage))
            .route("/stores", get(monitor::stores))
            .route("/history", get(monitor::history))
            .route("/graphs", get(monitor::graphs))
            .route("/clients", get(monitor::clients))
            .route("/browse", get(monitor::browse))
            .route("/write-back", get(cache::write_back))
            .route(
                "/openapi.json",
                get(async || reply::json(&openapi::document())),
            )
            .fallback(async || ApiError::no_route())
            .method_not_allowed_fallback(async || {
                ApiError::new(
                    StatusCode::METHOD_NOT_ALLOWED,
                    "this path takes another method; /api/v1/openapi.json describes the API",
                )
            })
            .layer(DefaultBodyLimit::max(MAX_BODY));
        Router::new()
            .nest("/api/v1", api)
            .fallback(assets::file)
            .with_state(self.clone())
    }
}
