//! The description of the REST API in OpenAPI 3.1. Its schemas are derived from the types that the routes send.

use millpond_proto::browse::{BrowsedPage, MAX_OFFSET};
use millpond_proto::cached::CachedReport;
use millpond_proto::health::StoreHealth;
use millpond_proto::history::History;
use millpond_proto::job::Job;
use millpond_proto::process::ClientGroup;
use millpond_proto::usage::UsageTables;
use millpond_write_log::LogStatus;
use serde_json::{Value, json};
use utoipa::OpenApi;

use super::cache::ShownLoad;
use super::caller::Session;
use super::cluster::{Cluster, Mount, Node, RingOwners};
use super::graphs::Graph;
use super::reply::ApiError;

#[derive(OpenApi)]
#[openapi(components(schemas(
    ApiError, Session, Cluster, Node, Mount<'_>, RingOwners, Job, CachedReport, UsageTables, LogStatus,
    StoreHealth, History, Graph, ClientGroup, BrowsedPage, ShownLoad,
)))]
struct Schemas;

/// The rights that an operation needs.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Rights {
    Nobody,
    Viewer,
    Operator,
}

/// Method and path, id, tag, rights, the schema of the answer (a list with `[]`), a summary, and further sentences.
type Operation = (
    &'static str,
    &'static str,
    &'static str,
    Rights,
    &'static str,
    &'static str,
    &'static str,
);

#[rustfmt::skip]
const OPERATIONS: [Operation; 24] = [
    ("get /session", "getSession", "cluster", Rights::Nobody, "Session", "Get the rights of the caller", ""),
    ("get /cluster", "getCluster", "cluster", Rights::Nobody, "Cluster", "Get the health and capacity of the cluster",
        "Problems name pinned paths only to viewers and operators."),
    ("get /mounts", "listMounts", "cluster", Rights::Nobody, "[]Mount", "List the mounts", "Credentials are hidden."),
    ("get /openapi.json", "getOpenApi", "cluster", Rights::Nobody, "", "Get this document", ""),
    ("get /nodes", "listNodes", "nodes", Rights::Nobody, "[]Node", "List the cache nodes",
        "Includes dead ones and those that have left."),
    ("get /ring", "getRing", "nodes", Rights::Nobody, "Ring", "Get each node's share of the blocks", ""),
    ("post /nodes/{id}/cordon", "cordonNode", "nodes", Rights::Operator, "Node", "Take a node's share of the ring away",
        "The node keeps running, and serves the blocks that it has cached."),
    ("post /nodes/{id}/uncordon", "uncordonNode", "nodes", Rights::Operator, "Node",
        "Let a cordoned or drained node own blocks again", ""),
    ("post /nodes/{id}/drain", "drainNode", "nodes", Rights::Operator, "Node",
        "Move a node's blocks to the other nodes, then stop it",
        "Answers at once. The drain is over when the node's state is `left`."),
    ("get /jobs", "listJobs", "jobs", Rights::Viewer, "[]Job", "List the jobs",
        "Returns the active jobs and the last 200 that ended, oldest first."),
    ("post /jobs", "submitJob", "jobs", Rights::Operator, "Job", "Start a job", "Each request makes a new job."),
    ("get /jobs/{id}", "getJob", "jobs", Rights::Viewer, "Job", "Get a job", ""),
    ("post /jobs/{id}/cancel", "cancelJob", "jobs", Rights::Operator, "Job", "Cancel a queued or running job",
        "Finished work is not undone."),
    ("post /jobs/{id}/retry", "retryJob", "jobs", Rights::Operator, "Job", "Queue a failed or cancelled job again",
        "A failed job repeats only the paths that failed."),
    ("get /pins", "listPins", "jobs", Rights::Viewer, "[]Path", "List the pinned paths", "They are sorted."),
    ("get /pinned-loads", "listPinnedLoads", "jobs", Rights::Viewer, "[]PinnedLoad", "List the pinned loads with their states",
        "They are sorted by their paths."),
    ("get /cached", "measureCached", "usage", Rights::Viewer, "CachedReport", "Measure how much of a path is cached",
        "A cache node lists the path, which may send requests to the store and take up to ten minutes. Do not poll this."),
    ("get /usage", "getUsage", "usage", Rights::Viewer, "UsageTables", "Get the usage by mount, client, node and prefix",
        "The row `(other)` collects everything beyond 1,000 rows."),
    ("get /browse", "browseDirectory", "usage", Rights::Viewer, "BrowsedPage", "List a directory with the cached part of each entry",
        "A cache node lists it, and at most about 500 pages of listings below it. Do not poll this."),
    ("get /history", "getHistory", "usage", Rights::Viewer, "History", "Get the usage of the last hour",
        "It begins anew when another coordinator takes the lead."),
    ("get /graphs", "getGraphs", "usage", Rights::Viewer, "[]Graph", "Get the last hour as pictures", ""),
    ("get /clients", "listClients", "usage", Rights::Viewer, "[]ClientGroup", "List the running clients with their releases",
        "An idle client appears within ten seconds of its start."),
    ("get /stores", "listStores", "cluster", Rights::Viewer, "[]StoreHealth", "Get the health of the store of each mount",
        "It comes from requests that nodes and clients make anyway."),
    ("get /write-back", "listBacklogs", "cluster", Rights::Viewer, "[]LogStatus", "List the backlogs of the write-back mounts", ""),
];

/// Status, name and cause of each error.
#[rustfmt::skip]
const ERRORS: [(&str, &str, &str); 10] = [
    ("400", "Invalid", "A parameter or the body is not valid, or the job or node is in a state that does not allow this."),
    ("401", "Unauthorized", "The token is missing or malformed. `/session` also answers this to a token that gives no rights."),
    ("403", "Forbidden", "The token is unknown, has expired, was revoked, or has another role."),
    ("404", "NotFound", "There is no such job, node, mount or path."),
    ("409", "Conflict", "The request conflicts with a pin or the state of a node, or 500 jobs are active."),
    ("413", "TooLarge", "The body is larger than 256 KiB."),
    ("429", "Busy", "Too many measurements are running. Try again."),
    ("503", "Unavailable", "The coordinator is starting, no coordinator leads, or no cache node is in service. Try again."),
    ("504", "Timeout", "The leader or a cache node did not answer in time. A change may still have been made."),
    ("default", "Failed", "Another error, such as 405 for a wrong method or 500 for a fault of the coordinator."),
];

/// Returns the document that `GET /openapi.json` sends.
pub(super) fn document() -> Value {
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Millpond REST API",
            "version": "1",
            "description": "Every coordinator serves this API at its `--admin` address, and forwards requests to the \
                leader. Tokens give the same rights as on the command line. Later releases may add fields to answers.",
        },
        "servers": [{"url": "/api/v1"}],
        "components": {
            "schemas": schemas(),
            "securitySchemes": {"token": {
                "type": "http",
                "scheme": "bearer",
                "description": "The output of `millpond token create --role operator` or `--role viewer`.",
            }},
        },
    });
    for (_, name, cause) in ERRORS {
        document["components"]["responses"][name] =
            json!({"description": cause, "content": content("Error")});
    }
    document["components"]["responses"]["Unauthorized"]["headers"]["WWW-Authenticate"]["schema"]
        ["const"] = "Bearer".into();
    for operation in OPERATIONS {
        let (method, path) = operation.0.split_once(' ').unwrap_or_default();
        document["paths"][path][method] = describe(operation);
    }
    document
}

/// Returns the schemas by their names.
fn schemas() -> Value {
    let text = json!(Schemas::openapi().components.map(|all| all.schemas)).to_string();
    let mut schemas: Value =
        serde_json::from_str(&text.replace("`None`", "null")).unwrap_or_default();
    for (name, schema) in schemas.as_object_mut().into_iter().flatten() {
        // Answers have every field, also those that have a default when they are read.
        if let Some(fields) = schema
            .get("properties")
            .and_then(Value::as_object)
            .filter(|_| name != "JobSpec")
        {
            schema["required"] = fields.keys().cloned().collect();
        }
        // The released document names null first.
        let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
        for field in fields.into_iter().flat_map(|fields| fields.values_mut()) {
            if let Some(Value::Array(choices)) = field.get_mut("oneOf") {
                choices.sort_by_key(|choice| choice["type"] != "null");
            }
        }
    }
    schemas
}

fn describe((route, id, tag, rights, answer, summary, more): Operation) -> Value {
    let (needs, security) = match rights {
        Rights::Nobody => ("no token", json!([{}, {"token": []}])),
        Rights::Viewer => (
            "a viewer or operator token, except on the coordinator's own host",
            json!([{"token": []}, {}]),
        ),
        Rights::Operator => ("an operator token", json!([{"token": []}])),
    };
    let mut operation = json!({
        "operationId": id,
        "tags": [tag],
        "summary": summary,
        "description": format!("{more} Needs {needs}.").trim_start(),
        "security": security,
        "parameters": parameters(route),
    });
    let mut success = json!({"description": "Success. After a change, this is the new state.", "content": content(answer)});
    let is_submit = route == "post /jobs";
    if is_submit {
        operation["requestBody"] = json!({"required": true, "content": content("JobSpec")});
        success["headers"]["Location"] =
            json!({"description": "The path of the job.", "schema": {"type": "string"}});
    }
    let has_input = is_submit || !parameters(route).is_empty();
    for (status, name, _) in ERRORS {
        let is_possible = match status {
            "400" | "404" => has_input,
            "403" | "504" => rights >= Rights::Viewer,
            "409" => rights == Rights::Operator,
            "413" => is_submit,
            "429" => matches!(route, "get /cached" | "get /browse"),
            _ => true,
        };
        if is_possible {
            operation["responses"][status]["$ref"] =
                format!("#/components/responses/{name}").into();
        }
    }
    operation["responses"][if is_submit { "201" } else { "200" }] = success;
    operation
}

fn parameters(route: &str) -> Vec<Value> {
    let parameter = |name, place, is_required, description, schema| json!({"name": name, "in": place, "required": is_required, "description": description, "schema": schema});
    let number = |least| json!({"type": "integer", "minimum": least});
    if route.contains("/nodes/{id}") {
        let node = json!({"type": "string", "pattern": "^(node-)?[0-9]+$"});
        vec![parameter(
            "id",
            "path",
            true,
            "The node, as `7` or `node-7`.",
            node,
        )]
    } else if route.contains("/jobs/{id}") {
        vec![parameter(
            "id",
            "path",
            true,
            "The number of the job.",
            number(1),
        )]
    } else if route == "get /cached" {
        let limit = "Number of files after which the measurement stops. The default is no limit.";
        vec![
            parameter(
                "path",
                "query",
                true,
                "A file or directory.",
                schema("Path"),
            ),
            parameter("max_files", "query", false, limit, number(0)),
        ]
    } else if route == "get /browse" {
        let mut offset = number(0);
        offset["maximum"] = MAX_OFFSET.into();
        vec![
            parameter("path", "query", true, "A directory.", schema("Path")),
            parameter(
                "offset",
                "query",
                false,
                "Number of entries to skip.",
                offset,
            ),
        ]
    } else {
        Vec::new()
    }
}

/// Describes a body with the schema `name`.
fn content(name: &str) -> Value {
    json!({"application/json": {"schema": schema(name)}})
}

/// Refers to the schema `name`: to a list of it after `[]`, and to any object without a name.
fn schema(name: &str) -> Value {
    match name.strip_prefix("[]") {
        Some(item) => json!({"type": "array", "items": schema(item)}),
        None if name.is_empty() => json!({"type": "object"}),
        None => json!({"$ref": format!("#/components/schemas/{name}")}),
    }
}
