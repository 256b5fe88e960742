//! The rules for retries of failed requests. The module is pure.

use std::time::{Duration, SystemTime};

use millpond_proto::ErrorKind;
use object_store::client::HttpErrorKind;
use reqwest::header::HeaderMap;

use crate::object::call_log::AttemptEnd;
use crate::object::client::http_date;

/// The chances of another attempt after a failed one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryVerdict {
    /// The same request will fail again.
    Final,
    /// The next attempt may succeed.
    Transient,
    /// The next attempt may succeed; the store asks for fewer requests.
    Throttled,
}

/// The pauses between the attempts of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RetryBackoff {
    /// First pause after a transient error. It doubles with each further attempt.
    transient: Duration,
    /// First pause if the store asks for fewer requests.
    throttled: Duration,
    /// Longest pause.
    longest: Duration,
}

impl RetryBackoff {
    /// Pauses of the AWS SDKs in mode "standard"
    /// (<https://docs.aws.amazon.com/sdkref/latest/guide/feature-retry-behavior.html>).
    pub(crate) const AMAZON: Self = Self {
        transient: Duration::from_millis(100),
        throttled: Duration::from_secs(1),
        longest: Duration::from_secs(20),
    };

    /// Pauses of Google's clients (<https://cloud.google.com/storage/docs/retry-strategy>).
    // An object can be written once a second (https://cloud.google.com/storage/quotas), so a pause
    // must not be shorter.
    pub(crate) const GOOGLE: Self = Self {
        transient: Duration::from_millis(100),
        throttled: Duration::from_millis(1500),
        longest: Duration::from_secs(30),
    };

    /// Pauses of Azure's clients
    /// (<https://learn.microsoft.com/dotnet/api/azure.core.retryoptions>).
    pub(crate) const AZURE: Self = Self {
        transient: Duration::from_millis(100),
        throttled: Duration::from_millis(800),
        longest: Duration::from_secs(20),
    };

    /// Returns the pause after attempt `tries` (from 0). `asked` is the pause that the store wants,
    /// and `chance` (0 to 1) varies the result.
    // Clients that failed together must not return together.
    pub(super) fn pause(
        &self,
        verdict: RetryVerdict,
        tries: usize,
        asked: Option<Duration>,
        chance: f64,
    ) -> Duration {
        let first = match verdict {
            RetryVerdict::Throttled => self.throttled,
            RetryVerdict::Final | RetryVerdict::Transient => self.transient,
        };
        // Without a limit the power would overflow after 31 attempts, and `longest` applies long
        // before.
        let doubled = first * 2_u32.pow(tries.min(10) as u32);
        let jittered = doubled.min(self.longest).mul_f64(1.0 - chance / 3.0);
        jittered.max(asked.unwrap_or_default())
    }
}

/// Returns the chances of another attempt after one with this end.
pub(super) fn retry_verdict(ending: Option<&AttemptEnd>) -> RetryVerdict {
    match ending {
        None | Some(AttemptEnd::Transport(HttpErrorKind::Decode)) => RetryVerdict::Final,
        Some(AttemptEnd::Transport(_)) => RetryVerdict::Transient,
        Some(AttemptEnd::NoKeys(error)) => match error.kind {
            ErrorKind::Unavailable => RetryVerdict::Transient,
            _ => RetryVerdict::Final,
        },
        Some(AttemptEnd::Status(status, code)) => {
            let code = code.as_deref().unwrap_or_default();
            if *status == 429 || THROTTLED.contains(&code) {
                RetryVerdict::Throttled
            } else if TRANSIENT.contains(&code) || matches!(status, 408 | 500 | 502..=504) {
                RetryVerdict::Transient
            } else {
                RetryVerdict::Final
            }
        }
    }
}

/// Returns the time that the store wants clients to wait, if the headers of its response say so.
pub(crate) fn requested_pause(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok();
    let millis = ["x-ms-retry-after-ms", "retry-after-ms", "x-amz-retry-after"];
    if let Some(millis) = millis.iter().find_map(|name| text(*name)?.parse().ok()) {
        return Some(Duration::from_millis(millis));
    }
    let after = text("retry-after")?.trim();
    if let Ok(seconds) = after.parse() {
        return Some(Duration::from_secs(seconds));
    }
    http_date(after)?.duration_since(now).ok()
}

/// Error codes with which stores ask for fewer requests
/// (<https://github.com/boto/botocore/blob/develop/botocore/retries/standard.py>).
const THROTTLED: [&str; 12] = [
    "BandwidthLimitExceeded",
    "LimitExceededException",
    "ReducedRequestRate",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "ServerBusy",
    "SlowDown",
    "SlowDownRead",
    "SlowDownWrite",
    "Throttling",
    "ThrottlingException",
];

/// Error codes of failures that may pass, whatever their status.
// The request was too slow, was damaged on its way, or met another request at the same object.
const TRANSIENT: [&str; 20] = [
    "BadDigest",
    "ClientComputedChecksumMismatch",
    "ConditionalRequestConflict",
    "Crc64Mismatch",
    "IncompleteBody",
    "InternalError",
    "InvalidDigest",
    "InvalidMD5",
    "Md5Mismatch",
    "OperationAborted",
    "OperationTimedOut",
    "PriorRequestNotComplete",
    "RequestTimeout",
    "RequestTimeoutException",
    "ServerTimeout",
    "ServiceUnavailable",
    "XAmzContentChecksumMismatch",
    "XAmzContentSHA256Mismatch",
    "XMinioContentChecksumMismatch",
    "XMinioServerNotInitialized",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn of(status: u16, code: &str) -> RetryVerdict {
        let code = (!code.is_empty()).then(|| code.to_owned());
        retry_verdict(Some(&AttemptEnd::Status(status, code)))
    }

    #[test]
    fn only_temporary_failures_are_retried() {
        for (status, code) in [
            (400, "RequestTimeout"),
            (400, "BadDigest"),
            (400, "InvalidDigest"),
            (400, "XAmzContentSHA256Mismatch"),
            (400, "Md5Mismatch"),
            (409, "OperationAborted"),
            (500, ""),
            (502, ""),
            (503, ""),
            (504, ""),
        ] {
            assert_eq!(of(status, code), RetryVerdict::Transient, "{status} {code}");
        }
        for (status, code) in [(429, ""), (503, "SlowDown"), (503, "ServerBusy")] {
            assert_eq!(of(status, code), RetryVerdict::Throttled, "{status} {code}");
        }
        for (status, code) in [
            (400, "InvalidArgument"),
            (403, "InvalidObjectState"),
            (409, "BlobArchived"),
            (412, ""),
            (501, "NotImplemented"),
        ] {
            assert_eq!(of(status, code), RetryVerdict::Final, "{status} {code}");
        }
        assert_eq!(
            retry_verdict(None),
            RetryVerdict::Final,
            "there are no credentials"
        );
    }

    #[test]
    fn pauses_grow_up_to_a_limit_and_are_no_shorter_than_requested() {
        let pause = |verdict, tries, asked| RetryBackoff::AMAZON.pause(verdict, tries, asked, 0.0);
        assert_eq!(pause(RetryVerdict::Transient, 0, None).as_millis(), 100);
        assert_eq!(pause(RetryVerdict::Throttled, 0, None).as_secs(), 1);
        assert_eq!(pause(RetryVerdict::Throttled, 3, None).as_secs(), 8);
        assert_eq!(pause(RetryVerdict::Throttled, 1000, None).as_secs(), 20);
        let asked = Some(Duration::from_secs(3));
        assert_eq!(pause(RetryVerdict::Transient, 0, asked).as_secs(), 3);
        let shortest = RetryBackoff::GOOGLE.pause(RetryVerdict::Throttled, 0, None, 1.0);
        assert!(shortest >= Duration::from_secs(1), "{shortest:?}");
    }

    #[test]
    fn headers_name_the_pause_that_the_store_requests() {
        let asked = |name: &'static str, value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777);
            requested_pause(&headers, now).map(|pause| pause.as_millis())
        };
        assert_eq!(asked("retry-after", "2"), Some(2000));
        let date = "Sun, 06 Nov 1994 08:49:40 GMT";
        assert_eq!(asked("retry-after", date), Some(3000));
        assert_eq!(asked("x-ms-retry-after-ms", "250"), Some(250));
        assert_eq!(asked("retry-after", "soon"), None);
        assert_eq!(asked("etag", "2"), None);
    }
}
