//! The meaning of failed calls to object stores, with the remedy.

use millpond_proto::{ErrorKind, Refusal};
use object_store::client::HttpErrorKind;

use crate::error::{NO_CREDENTIALS, UfsError, UfsOp, chain};
use crate::object::azure;
use crate::object::call_log::{AttemptEnd, CallLog, CallState, is_throttling_code};
use crate::object::credentials::{CREDENTIAL_CODES, CredentialError};
use crate::object::notices::Notices;
use crate::object::permanent_refusal::find_permanent;
use crate::redact::Redactor;

/// The names that error messages of one store use.
#[derive(Debug)]
pub(crate) struct Failures {
    /// Address of the store.
    pub(crate) endpoint: String,
    /// The bucket or container.
    pub(crate) bucket: String,
    /// Source of the credentials, such as "the options".
    pub(crate) credentials: String,
    /// Options in which the keys of this scheme are given.
    pub(crate) key_options: &'static str,
    pub(crate) redactor: Redactor,
    /// Refusals that were logged.
    pub(crate) notices: Notices,
}

impl Failures {
    /// Returns the error of a call with the course `log` that ended in `error`.
    pub(crate) fn explain(
        &self,
        op: UfsOp,
        uri: String,
        log: &CallLog,
        error: &object_store::Error,
    ) -> UfsError {
        if let Some(cause) = CredentialError::find_in(error) {
            log.set_end(AttemptEnd::NoKeys(cause.clone()));
        }
        let texts = chain(error, |text| self.redactor.scrub(text));
        self.explain_answer(op, uri, log, texts)
    }

    /// Returns the error of a call with the course `log`. `texts` are the underlying errors,
    /// outermost first and free of secrets.
    pub(crate) fn explain_answer(
        &self,
        op: UfsOp,
        uri: String,
        log: &CallLog,
        texts: Vec<String>,
    ) -> UfsError {
        let state = log.state();
        if let Some(AttemptEnd::Status(_, Some(code))) = &state.last
            && let Some(code) = azure::find_code(code)
        {
            let answer = self.describe_answer(&state);
            let failure = code.error(op, uri, &answer).with_source(texts);
            if azure::is_noteworthy(&failure) {
                self.notices.warn(&failure.to_string());
            }
            return failure;
        }
        if let Some(AttemptEnd::Status(status, _)) = &state.last
            && let Some(found) = find_permanent(op, *status, &state.text)
        {
            let answer = self.describe_answer(&state);
            let failure = found.error(op, uri, &answer).with_source(texts);
            self.notices.warn(&failure.to_string());
            return failure;
        }
        if let Some(refusal) = refusal(op, &state) {
            let cause = self.describe_answer(&state);
            return UfsError::refused(refusal, op, uri, cause).with_source(texts);
        }
        let innermost = texts.last().map_or("", String::as_str);
        let failure = match (self.meaning(op, &uri, &state, innermost), &state.last) {
            // The library only repeats the reason.
            (failure, Some(AttemptEnd::NoKeys(_))) => failure,
            (failure, _) => failure.with_source(texts),
        };
        match failure.kind().try_next_source() {
            true => failure.with_tried(log.elapsed()),
            false => failure,
        }
    }

    /// Returns the error, with its remedy, for the end of a call.
    fn meaning(&self, op: UfsOp, uri: &str, state: &CallState, innermost: &str) -> UfsError {
        use ErrorKind::{
            Busy, Denied, Invalid, NotFound, Stale, Timeout, Unavailable, Unsupported,
        };
        let (endpoint, bucket) = (&self.endpoint, &self.bucket);
        let error = |kind, cause: &str| UfsError::new(kind, op, uri, cause);
        let give_keys = |error: UfsError| {
            let (keys, tried) = (self.key_options, &self.credentials);
            let mut hint = format!("give {keys}, or set the option credentials");
            if !error.cause().contains(tried.as_str()) {
                hint = format!("{hint} (tried {tried})");
            }
            error.with_hint(hint)
        };
        let (status, code) = match &state.last {
            Some(AttemptEnd::Status(status, code)) => {
                (*status, code.as_deref().unwrap_or_default())
            }
            None => return give_keys(error(Denied, NO_CREDENTIALS)),
            Some(AttemptEnd::NoKeys(why)) => {
                let error = error(why.kind, &format!("{NO_CREDENTIALS}: {why}"));
                return match why.kind {
                    Denied => give_keys(error),
                    _ => error,
                };
            }
            Some(AttemptEnd::Transport(_)) if innermost.contains("peer certificate") => {
                let cause = format!("the certificate of {endpoint} is refused ({innermost})");
                return error(Unavailable, &cause).with_hint(
                    "name a file with the store's certificate, or that of its authority, in \
                     SSL_CERT_FILE or for S3 in AWS_CA_BUNDLE; it must be valid now and for this host",
                );
            }
            Some(AttemptEnd::Transport(HttpErrorKind::Connect)) => {
                return error(Unavailable, &format!("cannot connect to {endpoint}"))
                    .with_hint("check the option endpoint and that the store is up");
            }
            Some(AttemptEnd::Transport(HttpErrorKind::Timeout)) => {
                return error(Timeout, &format!("{endpoint} did not answer in time"))
                    .with_hint("check that the store is up, or raise the option timeout");
            }
            Some(AttemptEnd::Transport(_)) => {
                return error(Unavailable, &format!("the connection to {endpoint} broke"));
            }
        };
        let answer = self.describe_answer(state);
        let explained = |kind, meaning: &str| error(kind, &format!("{answer}: {meaning}"));
        let no_bucket = matches!(code, "NoSuchBucket" | "ContainerNotFound");
        match (status, code) {
            // A listing without results is no 404, so one with that status lacks the bucket.
            (404, _) if no_bucket || op == UfsOp::List => {
                let cause = format!("there is no bucket {bucket} at {endpoint}");
                let missing = error(NotFound, &cause).of_whole_store();
                missing.with_hint("check the bucket's name and the options endpoint and region")
            }
            (404 | 410, _) => error(NotFound, "there is no such object"),
            (412, _) => error(Stale, "the object was replaced"),
            (416, _) => error(Invalid, "the bytes asked for are beyond the object's end"),
            (401 | 403, _) | (400, "ExpiredToken" | "InvalidToken") => {
                let denied = error(Denied, &answer).with_hint(self.denied_hint(code));
                match status == 401 || CREDENTIAL_CODES.contains(&code) {
                    true => denied.of_whole_store(),
                    false => denied,
                }
            }
            (301 | 302 | 307 | 308, _) => {
                let meaning = "the bucket is at another endpoint or in another region";
                let misplaced = explained(Invalid, meaning).of_whole_store();
                misplaced.with_hint("check the options region and endpoint")
            }
            (400, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
                let misplaced = error(Invalid, &answer).of_whole_store();
                misplaced.with_hint("check the option region")
            }
            _ if status == 429 || status == 503 && is_throttling_code(code) => {
                explained(Busy, "it asks for fewer requests")
                    .with_hint("lower the option concurrency")
            }
            (409, _) => explained(Busy, "another request changes it at the same moment"),
            (501, _) if op.changes() => error(Unsupported, &answer),
            (408 | 504, _) => error(Timeout, &answer),
            (500.., _) => error(Unavailable, &answer),
            (400..500, _) => error(Invalid, &answer),
            _ => {
                let cause = format!("the answer of {endpoint} is broken: {innermost}");
                error(Unavailable, &cause)
            }
        }
    }

    /// Returns the remedy for credentials that the store does not accept.
    fn denied_hint(&self, code: &str) -> String {
        let Self {
            key_options,
            credentials,
            bucket,
            ..
        } = self;
        match code {
            "InvalidAccessKeyId" => {
                format!("check access_key_id, the store does not know it (from {credentials})")
            }
            "SignatureDoesNotMatch" => format!(
                "check secret_access_key, it does not belong to access_key_id (from {credentials})"
            ),
            "ExpiredToken" | "InvalidToken" => {
                format!("the session token has expired; get new keys (from {credentials})")
            }
            "RequestTimeTooSkewed" => "set the clock of this machine".into(),
            _ => {
                let payer = match *key_options == S3_KEYS {
                    true => {
                        "; if the requester pays for the bucket, set request_payer=true; if its \
                         policy demands a key for writes, set kms_key_id"
                    }
                    false => "",
                };
                format!(
                    "check {key_options} (from {credentials}), and that they may read, list and, \
                     where the mount is written to, write {bucket}{payer}"
                )
            }
        }
    }

    /// Describes the last response for messages, with its status and error document.
    fn describe_answer(&self, state: &CallState) -> String {
        let endpoint = &self.endpoint;
        let message = state.text.message.as_deref();
        match &state.last {
            Some(AttemptEnd::Status(status, Some(code))) if !code.is_empty() => match message {
                Some(message) => {
                    let message = self.redactor.scrub(message);
                    format!("{endpoint} answered with status {status} ({code}: {message})")
                }
                None => format!("{endpoint} answered with status {status} ({code})"),
            },
            Some(AttemptEnd::Status(status, _)) => {
                format!("{endpoint} answered with status {status}")
            }
            _ => format!("{endpoint} did not answer"),
        }
    }
}

/// Options in which the keys of S3 are given.
pub(crate) const S3_KEYS: &str = "access_key_id and secret_access_key";

/// Returns the reason for which a change was refused, if the response is specific.
fn refusal(op: UfsOp, state: &CallState) -> Option<Refusal> {
    let Some(AttemptEnd::Status(status, code)) = &state.last else {
        return None;
    };
    if !op.changes() {
        return None;
    }
    match (status, code.as_deref().unwrap_or_default()) {
        (_, "EntityTooLarge" | "MetadataTooLarge" | "RequestBodyTooLarge") | (413, _) => {
            Some(Refusal::TooLarge)
        }
        (_, "KeyTooLongError" | "InvalidUri") | (414, _) => Some(Refusal::NameTooLong),
        (
            _,
            "QuotaExceeded"
            | "QuotaExceededException"
            | "BucketQuotaExceeded"
            | "XMinioAdminBucketQuotaExceeded",
        ) => Some(Refusal::Quota),
        (_, "XMinioStorageFull" | "InsufficientCapacity") | (507, _) => Some(Refusal::NoSpace),
        (405, _) => Some(Refusal::ReadOnly),
        _ => None,
    }
}

/// Reports whether the object is missing, and not its bucket.
pub(crate) fn is_missing_object(state: &CallState) -> bool {
    match &state.last {
        Some(AttemptEnd::Status(404, code)) => {
            !matches!(code.as_deref(), Some("NoSuchBucket" | "ContainerNotFound"))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explain(op: UfsOp, last: Option<AttemptEnd>) -> (ErrorKind, String) {
        let failures = Failures {
            endpoint: "http://h:9000".into(),
            bucket: "b".into(),
            credentials: "the options".into(),
            key_options: "access_key_id and secret_access_key",
            redactor: Redactor::new(["hunter2".into()]),
            notices: Notices::default(),
        };
        let state = CallState {
            last,
            ..CallState::default()
        };
        let innermost = failures.redactor.scrub("password hunter2 in here");
        let error = failures.meaning(op, "u", &state, &innermost);
        let hint = error.hint().unwrap_or_default();
        (error.kind(), format!("{}; {hint}", error.cause()))
    }

    fn status(op: UfsOp, status: u16, code: &str) -> (ErrorKind, String) {
        let code = (!code.is_empty()).then(|| code.to_owned());
        explain(op, Some(AttemptEnd::Status(status, code)))
    }

    #[test]
    fn every_response_has_its_error_kind() {
        for (op, code, text, kind) in [
            (UfsOp::Read, 404, "", ErrorKind::NotFound),
            (UfsOp::Read, 404, "NoSuchKey", ErrorKind::NotFound),
            (UfsOp::List, 404, "NoSuchBucket", ErrorKind::NotFound),
            (UfsOp::Read, 412, "PreconditionFailed", ErrorKind::Stale),
            (UfsOp::Read, 416, "InvalidRange", ErrorKind::Invalid),
            (UfsOp::Stat, 403, "", ErrorKind::Denied),
            (UfsOp::Stat, 401, "", ErrorKind::Denied),
            (UfsOp::Stat, 400, "ExpiredToken", ErrorKind::Denied),
            (UfsOp::Stat, 400, "", ErrorKind::Invalid),
            (UfsOp::Stat, 301, "", ErrorKind::Invalid),
            (UfsOp::Stat, 429, "", ErrorKind::Busy),
            (UfsOp::Stat, 503, "SlowDown", ErrorKind::Busy),
            (UfsOp::Stat, 503, "", ErrorKind::Unavailable),
            (UfsOp::Stat, 500, "", ErrorKind::Unavailable),
            (UfsOp::Stat, 504, "", ErrorKind::Timeout),
            (UfsOp::Stat, 200, "", ErrorKind::Unavailable),
        ] {
            assert_eq!(status(op, code, text).0, kind, "{code} {text}");
        }
    }

    #[test]
    fn refused_changes_have_their_reason() {
        for (status, code, expected) in [
            (400, "EntityTooLarge", Some(Refusal::TooLarge)),
            (400, "MetadataTooLarge", Some(Refusal::TooLarge)),
            (413, "", Some(Refusal::TooLarge)),
            (400, "KeyTooLongError", Some(Refusal::NameTooLong)),
            (403, "QuotaExceeded", Some(Refusal::Quota)),
            (507, "", Some(Refusal::NoSpace)),
            (405, "MethodNotAllowed", Some(Refusal::ReadOnly)),
            (403, "AccessDenied", None),
            (409, "OperationAborted", None),
        ] {
            let state = CallState {
                last: Some(AttemptEnd::Status(status, Some(code.to_owned()))),
                ..CallState::default()
            };
            assert_eq!(refusal(UfsOp::Put, &state), expected, "{status} {code}");
            assert_eq!(refusal(UfsOp::Read, &state), None);
        }
        assert_eq!(
            status(UfsOp::Put, 409, "OperationAborted").0,
            ErrorKind::Busy
        );
        assert_eq!(status(UfsOp::Put, 403, "AccessDenied").0, ErrorKind::Denied);
        assert_eq!(
            status(UfsOp::Put, 501, "NotImplemented").0,
            ErrorKind::Unsupported
        );
    }

    #[test]
    fn hints_name_the_option_to_look_at() {
        assert!(
            status(UfsOp::List, 403, "SignatureDoesNotMatch")
                .1
                .contains("secret_access_key")
        );
        assert!(
            status(UfsOp::List, 403, "InvalidAccessKeyId")
                .1
                .contains("check access_key_id")
        );
        assert!(
            status(UfsOp::List, 404, "")
                .1
                .contains("there is no bucket b at http://h:9000")
        );
        let connect = explain(
            UfsOp::Stat,
            Some(AttemptEnd::Transport(HttpErrorKind::Connect)),
        );
        assert_eq!(connect.0, ErrorKind::Unavailable);
        assert!(connect.1.contains("cannot connect to http://h:9000"));
        assert_eq!(explain(UfsOp::Stat, None).0, ErrorKind::Denied);
    }

    #[test]
    fn causes_are_scrubbed() {
        assert!(!status(UfsOp::Stat, 200, "").1.contains("hunter2"));
    }
}
