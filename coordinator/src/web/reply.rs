//! Answers and errors of the REST API, as JSON.

use std::str::FromStr;

use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use millpond_proto::MountPath;
use millpond_proto::wire::pb::Document;
use millpond_proto::wire::status::{from_grpc, to_http};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The result of a route.
pub(super) type ApiResult = Result<Response, ApiError>;

/// The parameters in the path of a route. With a bare [`Path`], axum would report an invalid one as plain text.
pub(super) type PathParts<T> = Result<Path<T>, PathRejection>;

/// A refused or failed request.
#[derive(Debug, Serialize, utoipa::ToSchema)]
#[schema(as = Error)]
pub(super) struct ApiError {
    #[serde(skip)]
    status: StatusCode,
    /// The cause, and the remedy where one is known.
    #[serde(rename = "error")]
    message: String,
}

/// Returns the answer with `value`.
pub(super) fn json(value: &impl Serialize) -> ApiResult {
    Ok(json_bytes(
        serde_json::to_vec(value).map_err(ApiError::internal)?,
    ))
}

/// Returns the answer with a JSON text.
fn json_bytes(json: Vec<u8>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "application/json"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, json).into_response()
}

/// Passes on the JSON with which the `Cache` service has answered.
pub(super) fn relay(answer: tonic::Response<Document>) -> ApiResult {
    Ok(json_bytes(answer.into_inner().json))
}

/// Returns the value in the answer of a gRPC call.
pub(super) fn parse<T: DeserializeOwned>(
    answer: &tonic::Response<Document>,
) -> Result<T, ApiError> {
    answer.get_ref().parse().map_err(ApiError::internal)
}

impl ApiError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
        }
    }

    /// Returns the error for wrong input.
    pub(super) fn invalid(why: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why.to_string())
    }

    /// Returns the error for a fault of this coordinator.
    pub(super) fn internal(why: impl ToString) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, why.to_string())
    }

    /// Returns the error for a path that the API does not have.
    pub(super) fn no_route() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "the API has no such path; /api/v1/openapi.json describes it",
        )
    }
}

impl From<tonic::Status> for ApiError {
    fn from(status: tonic::Status) -> Self {
        let code = StatusCode::from_u16(to_http(from_grpc(status.code())));
        Self::new(
            code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            status.message(),
        )
    }
}

impl From<PathRejection> for ApiError {
    fn from(refused: PathRejection) -> Self {
        Self::new(refused.status(), refused.body_text())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = json_bytes(serde_json::to_vec(&self).unwrap_or_default());
        *response.status_mut() = self.status;
        if self.status == StatusCode::UNAUTHORIZED {
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// Returns the parameter `path` of a request, which must have it.
pub(super) fn path_parameter(uri: &Uri) -> Result<MountPath, ApiError> {
    let missing = || format!("name a path, as in /api/v1{}?path=/data", uri.path());
    let path = parameter(uri, "path").ok_or_else(|| ApiError::invalid(missing()))?;
    MountPath::parse(&path).map_err(ApiError::invalid)
}

/// Returns the parameter `name` of a request; `None` if it has none.
pub(super) fn number_parameter<T: FromStr>(uri: &Uri, name: &str) -> Result<Option<T>, ApiError> {
    let number = parameter(uri, name).map(|text| text.parse()).transpose();
    number.map_err(|_| ApiError::invalid(format!("{name} must be a whole number")))
}

fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let mut all = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let (_, value) = all.find(|(key, _)| key == name)?;
    Some(value.into_owned())
}
