//! Refusals that neither a retry nor other credentials can change, with the remedy. The module is
//! pure.

use millpond_proto::{ErrorKind, Refusal};

use crate::error::{UfsError, UfsOp};
use crate::object::refusal_text::RefusalText;

/// The codes by which CoreWeave, Alibaba OSS and Tencent COS refuse a bucket in the path of a URL.
pub(super) const WANTS_BUCKET_IN_HOST: [&str; 3] = [
    "PathStyleRequestNotAllowed",
    "SecondLevelDomainForbidden",
    "PathStyleDomainForbidden",
];

/// The meaning of a permanent refusal.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PermanentRefusal {
    kind: ErrorKind,
    /// Reason of a refused change, if programs react to it.
    refusal: Option<Refusal>,
    cause: &'static str,
    remedy: String,
}

impl PermanentRefusal {
    pub(super) fn failed(kind: ErrorKind, cause: &'static str, remedy: &str) -> Self {
        Self {
            kind,
            refusal: None,
            cause,
            remedy: remedy.to_owned(),
        }
    }

    pub(super) fn refused(refusal: Refusal, cause: &'static str, remedy: &str) -> Self {
        let mut refused = Self::failed(refusal.kind(), cause, remedy);
        refused.refusal = Some(refusal);
        refused
    }

    /// Creates the error of `op` on `uri`. `answer` describes the store's response.
    pub(super) fn error(self, op: UfsOp, uri: String, answer: &str) -> UfsError {
        let cause = format!("{}: {answer}", self.cause);
        let error = UfsError::new(self.kind, op, uri, cause);
        error.with_refusal(self.refusal).with_hint(self.remedy)
    }
}

/// Returns the meaning of the response to `op` with `status` and `text`, or `None` if the refusal
/// may be temporary.
pub(super) fn find_permanent(
    op: UfsOp,
    status: u16,
    text: &RefusalText,
) -> Option<PermanentRefusal> {
    let code = text.code.as_deref().unwrap_or_default();
    let message = text.message.as_deref().unwrap_or_default().to_lowercase();
    // For some causes S3 has no code. They are only in the message of an AccessDenied or
    // InvalidRequest.
    let says = |words: &[&str]| words.iter().any(|word| message.contains(word));
    let refused = PermanentRefusal::refused;
    let denied = |cause, remedy| PermanentRefusal::failed(ErrorKind::Denied, cause, remedy);
    let locked = |cause, remedy| refused(Refusal::NotPermitted, cause, remedy);
    Some(match code {
        "InvalidObjectState" | "BlobArchived" => {
            let remedy = "restore it first (in Azure: give it the access tier Hot or Cool)";
            refused(Refusal::Archived, "the object is archived", remedy)
        }
        "BlobBeingRehydrated" | "RestoreAlreadyInProgress" => {
            let cause = "the object is archived and being restored";
            refused(Refusal::Archived, cause, "wait for that to end")
        }
        "AuthorizationHeaderMalformed"
        | "IllegalLocationConstraintException"
        | "IncorrectEndpoint"
        | "PermanentRedirect"
        | "TemporaryRedirect"
            if let Some(region) = &text.region =>
        {
            elsewhere(region)
        }
        _ if let (301 | 307 | 308, Some(region)) = (status, &text.region) => elsewhere(region),
        _ if WANTS_BUCKET_IN_HOST.contains(&code) => PermanentRefusal::failed(
            ErrorKind::Invalid,
            "the store wants the bucket in the host name",
            "set the option path_style=false, with an endpoint that has a host name",
        ),
        "UserProjectMissing" => denied(
            "the requester pays for this bucket",
            "set the option user_project to the project that pays",
        ),
        "BlobImmutableDueToLegalHold" | "ContainerHasLegalHold" | "ObjectUnderActiveHold" => {
            locked("the object has a legal hold", "remove the hold first")
        }
        "BlobImmutableDueToPolicy"
        | "ContainerImmutabilityPolicyLocked"
        | "ObjectLocked"
        | "RetentionPolicyNotMet" => locked(
            "a retention policy protects the object",
            "wait until it ends",
        ),
        _ if code.starts_with("KMS.") || says(&["kms:", "kms key"]) => denied(
            "the KMS key cannot be used",
            "enable the key, and allow these credentials kms:GenerateDataKey and kms:Decrypt",
        ),
        _ if op.changes() && says(&["legal hold", "-based hold"]) => {
            locked("the object has a legal hold", "remove the hold first")
        }
        _ if op.changes() && says(&["object lock", "worm protected", "retention"]) => {
            locked("an object lock protects the object", "wait until it ends")
        }
        _ if op.changes() && says(&["cap exceeded", "quota exceeded"]) => {
            let remedy = "remove something, or raise the quota at the store";
            refused(Refusal::Quota, "a quota is used up", remedy)
        }
        "AccountProblem" | "AllAccessDisabled" | "AccountIsDisabled" => {
            denied("the account is disabled", "ask the provider of the store")
        }
        _ => return None,
    })
}

/// Returns the refusal of a bucket in another region.
fn elsewhere(region: &str) -> PermanentRefusal {
    let cause = "the bucket is in another region";
    let remedy = format!("set the option region={region}");
    PermanentRefusal::failed(ErrorKind::Invalid, cause, &remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(op: UfsOp, status: u16, code: &str, message: &str) -> Option<PermanentRefusal> {
        let text = RefusalText {
            code: (!code.is_empty()).then(|| code.to_owned()),
            message: (!message.is_empty()).then(|| message.to_owned()),
            region: (status == 301).then(|| "eu-west-1".to_owned()),
            ..RefusalText::default()
        };
        find_permanent(op, status, &text)
    }

    #[test]
    fn permanent_refusals_have_their_cause_and_remedy() {
        for (op, status, code, message, refusal, cause) in [
            (
                UfsOp::Read,
                403,
                "InvalidObjectState",
                "",
                Some(Refusal::Archived),
                "archived",
            ),
            (
                UfsOp::Read,
                301,
                "PermanentRedirect",
                "",
                None,
                "another region",
            ),
            (UfsOp::Stat, 301, "", "", None, "another region"),
            (
                UfsOp::Read,
                409,
                "BlobArchived",
                "",
                Some(Refusal::Archived),
                "archived",
            ),
            (
                UfsOp::Remove,
                409,
                "BlobImmutableDueToPolicy",
                "",
                Some(Refusal::NotPermitted),
                "retention",
            ),
            (
                UfsOp::Read,
                400,
                "UserProjectMissing",
                "",
                None,
                "requester pays",
            ),
            (
                UfsOp::Put,
                400,
                "KMS.DisabledException",
                "",
                None,
                "KMS key",
            ),
            (
                UfsOp::Put,
                403,
                "AccessDenied",
                "User: x is not authorized to perform: kms:GenerateDataKey on resource y",
                None,
                "KMS key",
            ),
            (
                UfsOp::Remove,
                403,
                "AccessDenied",
                "Access Denied because object protected by object lock.",
                Some(Refusal::NotPermitted),
                "object lock",
            ),
            (
                UfsOp::Put,
                400,
                "InvalidRequest",
                "Object is WORM protected and cannot be overwritten",
                Some(Refusal::NotPermitted),
                "object lock",
            ),
            (
                UfsOp::Put,
                403,
                "AccessDenied",
                "Storage cap exceeded.",
                Some(Refusal::Quota),
                "quota",
            ),
        ] {
            let found = of(op, status, code, message).expect(code);
            assert_eq!(found.refusal, refusal, "{code}");
            assert!(found.cause.contains(cause), "{found:?}");
        }
        assert_eq!(of(UfsOp::Put, 403, "AccessDenied", "Access Denied"), None);
        assert_eq!(of(UfsOp::Put, 503, "SlowDown", ""), None);
        let region = of(UfsOp::Read, 301, "", "").unwrap().remedy;
        assert!(region.contains("region=eu-west-1"), "{region}");
    }
}
