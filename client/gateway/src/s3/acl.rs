//! Owners and access control lists. Everything has one owner, and only access keys give rights.
//! So the private list can be read and set, and no other.

use s3s::dto::{AccessControlPolicy, Grant, Grantee, Initiator, Owner, Permission, Type};
use s3s::{S3ErrorCode, S3Result};

use crate::error::{invalid, not_implemented};

/// The id and the name of the owner.
const OWNER: &str = "millpond";

/// Refuses the canned list and the grants in the input of a request, unless they are private.
macro_rules! check_acl {
    ($input:expr $(, $more:ident)?) => {
        $crate::s3::acl::check(
            $input.acl.as_ref().map(|acl| acl.as_str()),
            &[
                &$input.grant_full_control,
                &$input.grant_read,
                &$input.grant_read_acp,
                &$input.grant_write_acp,
                $(&$input.$more)?
            ],
        )
    };
}

pub(super) use check_acl;

/// Returns the owner of all buckets and objects.
pub(super) fn owner() -> Owner {
    Owner {
        id: Some(OWNER.to_owned()),
        display_name: Some(OWNER.to_owned()),
    }
}

/// Returns the owner as the one who began an upload.
pub(super) fn initiator() -> Initiator {
    let Owner { id, display_name } = owner();
    Initiator { id, display_name }
}

/// Returns the grants of the private list.
pub(super) fn grants() -> Vec<Grant> {
    let Owner { id, display_name } = owner();
    let type_ = Type::from_static(Type::CANONICAL_USER);
    vec![Grant {
        grantee: Some(Grantee {
            id,
            display_name,
            type_,
            email_address: None,
            uri: None,
        }),
        permission: Some(Permission::from_static(Permission::FULL_CONTROL)),
    }]
}

/// Refuses a `canned` list, and headers with `grants`, that name anybody but the owner.
pub(super) fn check(canned: Option<&str>, grants: &[&Option<String>]) -> S3Result<()> {
    let is_private = match canned.unwrap_or("private") {
        "private" | "bucket-owner-read" | "bucket-owner-full-control" => true,
        "public-read" | "public-read-write" | "authenticated-read" | "aws-exec-read"
        | "log-delivery-write" => false,
        _ => return Err(invalid("S3 has no such canned ACL.")),
    };
    let is_owner = |grant: &String| {
        grant
            .strip_prefix("id=")
            .is_some_and(|id| id.trim_matches('"') == OWNER)
    };
    require(is_private && grants.iter().copied().flatten().all(is_owner))
}

/// Refuses a list in the body of a request, unless it is the private one.
pub(super) fn check_policy(policy: Option<AccessControlPolicy>) -> S3Result<()> {
    let Some(policy) = policy else {
        return Ok(());
    };
    let grants = policy.grants.unwrap_or_default();
    let no_such_user = || invalid("The only user id is millpond.");
    if policy
        .owner
        .and_then(|owner| owner.id)
        .is_some_and(|id| id != OWNER)
    {
        return Err(no_such_user());
    }
    for grant in &grants {
        match grant
            .grantee
            .as_ref()
            .ok_or(S3ErrorCode::MalformedACLError)?
        {
            Grantee {
                email_address: Some(_),
                ..
            } => return Err(S3ErrorCode::UnresolvableGrantByEmailAddress.into()),
            Grantee { uri: Some(_), .. } => return require(false),
            Grantee { id: Some(id), .. } if id == OWNER => {}
            _ => return Err(no_such_user()),
        }
    }
    let mut permissions = grants.iter().filter_map(|grant| grant.permission.as_ref());
    require(permissions.any(|permission| permission.as_str() == Permission::FULL_CONTROL))
}

fn require(is_private: bool) -> S3Result<()> {
    let refusal = || {
        not_implemented(
            "other access control lists than private; access keys and the option anonymous_read give rights",
        )
    };
    is_private.then_some(()).ok_or_else(refusal)
}
