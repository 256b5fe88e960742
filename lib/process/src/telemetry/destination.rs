//! Decides where traces and metrics go, and by which protocol.

use axum::http::Uri;

use crate::error::UsageError;

/// The endpoint that stands for the URLs in `OTEL_EXPORTER_OTLP_*ENDPOINT`.
const FROM_ENVIRONMENT: &str = "env";

/// The registered port of OTLP over gRPC.
const GRPC_PORT: u16 = 4317;

/// A kind of telemetry.
#[derive(Debug, Clone, Copy)]
pub(super) enum Signal {
    Traces,
    Metrics,
}

/// The receiver of one signal.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Destination {
    /// The complete URL, for HTTP with the signal's path.
    pub(super) url: String,
    /// True for gRPC, false for protobuf over HTTP.
    pub(super) is_grpc: bool,
}

impl Destination {
    /// Returns the receiver of `signal` at `endpoint`; `None` if the signal is switched off. `variable` reads the
    /// environment.
    pub(super) fn resolve(
        endpoint: &str,
        signal: Signal,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, UsageError> {
        let (name, path) = match signal {
            Signal::Traces => ("TRACES", "/v1/traces"),
            Signal::Metrics => ("METRICS", "/v1/metrics"),
        };
        if variable(&format!("OTEL_{name}_EXPORTER")).as_deref() == Some("none") {
            return Ok(None);
        }
        let own = |setting: &str| variable(&format!("OTEL_EXPORTER_OTLP_{name}_{setting}"));
        let common = |setting: &str| variable(&format!("OTEL_EXPORTER_OTLP_{setting}"));
        // The URL of a single signal is used as it is.
        let (url, is_complete) = match (endpoint, own("ENDPOINT"), common("ENDPOINT")) {
            (FROM_ENVIRONMENT, Some(url), _) => (url, true),
            (FROM_ENVIRONMENT, None, Some(url)) => (url, false),
            (FROM_ENVIRONMENT, None, None) => {
                return Err(UsageError(format!(
                    "--otlp-endpoint env needs OTEL_EXPORTER_OTLP_ENDPOINT or OTEL_EXPORTER_OTLP_{name}_ENDPOINT"
                )));
            }
            _ => (endpoint.to_owned(), false),
        };
        let port = parse_url(&url)?.port_u16();
        let is_grpc = match own("PROTOCOL").or_else(|| common("PROTOCOL")).as_deref() {
            None => port == Some(GRPC_PORT),
            Some("grpc") => true,
            Some("http/protobuf") => false,
            Some(other) => {
                return Err(UsageError(format!(
                    "OTEL_EXPORTER_OTLP_PROTOCOL {other:?} is not supported: use grpc or http/protobuf"
                )));
            }
        };
        let url = match is_grpc || is_complete {
            true => url,
            false => format!("{}{path}", url.trim_end_matches('/')),
        };
        Ok(Some(Self { url, is_grpc }))
    }
}

/// Checks that `text` is the URL of a collector.
fn parse_url(text: &str) -> Result<Uri, UsageError> {
    if text.contains(['@', '?']) {
        // The message does not repeat the text, which may contain a secret.
        return Err(UsageError::new(
            "--otlp-endpoint must have no user, password or query: put credentials into OTEL_EXPORTER_OTLP_HEADERS",
        ));
    }
    let is_usable = |uri: &Uri| {
        let host = uri.host().unwrap_or_default();
        let has_port = uri.authority().is_some_and(|all| all.as_str() != host);
        matches!(uri.scheme_str(), Some("http" | "https"))
            && !host.is_empty()
            && has_port == uri.port_u16().is_some()
    };
    text.parse().ok().filter(is_usable).ok_or_else(|| {
        UsageError(format!(
            "--otlp-endpoint {text:?} is not a URL: write http://HOST:4317 for gRPC, or http://HOST:4318 for HTTP"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traces(endpoint: &str, set: &[(&str, &str)]) -> Result<Option<(String, bool)>, UsageError> {
        let variable = |name: &str| {
            let found = set
                .iter()
                .find(|(key, _)| name.strip_prefix("OTEL_") == Some(*key));
            found.map(|(_, value)| (*value).to_owned())
        };
        let found = Destination::resolve(endpoint, Signal::Traces, &variable)?;
        Ok(found.map(|destination| (destination.url, destination.is_grpc)))
    }

    #[test]
    fn the_variables_or_else_the_port_choose_the_protocol() {
        let protocol = "EXPORTER_OTLP_PROTOCOL";
        let own = ("EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf");
        for (endpoint, set, url, is_grpc) in [
            ("http://c:4317", &[][..], "http://c:4317", true),
            ("http://c:4318/", &[], "http://c:4318/v1/traces", false),
            (
                "https://[::1]/otlp",
                &[],
                "https://[::1]/otlp/v1/traces",
                false,
            ),
            ("http://c:1", &[(protocol, "grpc")], "http://c:1", true),
            (
                "http://c:1",
                &[(protocol, "grpc"), own],
                "http://c:1/v1/traces",
                false,
            ),
            (
                "env",
                &[("EXPORTER_OTLP_ENDPOINT", "http://e")],
                "http://e/v1/traces",
                false,
            ),
            (
                "env",
                &[("EXPORTER_OTLP_TRACES_ENDPOINT", "http://e/t")],
                "http://e/t",
                false,
            ),
        ] {
            assert_eq!(traces(endpoint, set), Ok(Some((url.to_owned(), is_grpc))));
        }
        assert_eq!(traces("http://c", &[("TRACES_EXPORTER", "none")]), Ok(None));
        assert!(traces("http://c", &[(protocol, "http/json")]).is_err());
    }

    #[test]
    fn a_wrong_url_is_refused_without_showing_its_password() {
        for wrong in [
            "c:4317",
            "ftp://c",
            "http://",
            "http://c:99999",
            "a b",
            "env",
            "http://u:hush@c",
        ] {
            let error = traces(wrong, &[]).unwrap_err().to_string();
            assert!(
                error.contains("--otlp-endpoint") && !error.contains("hush"),
                "{error}"
            );
        }
    }
}
