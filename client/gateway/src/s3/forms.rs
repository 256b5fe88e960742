//! Prepares POST forms for the S3 library. It holds them in memory before it knows their rights, knows `${filename}`
//! only in the key, and does not know the field `tagging`.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hyper::Request;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use mime_guess::Mime;
use s3s::dto::{PostObjectInput, StreamingBlob, Tagging};
use s3s::post_policy::{PostPolicy, PostPolicyCondition};
use s3s::xml::{Deserialize as _, Deserializer};
use s3s::{Body, S3Error, S3ErrorCode, S3Request, S3Result};

use super::form_end::end_after_file;
use crate::access::login::Login;
use crate::access::rights::denied;
use crate::error::invalid;
use crate::objects::headers::header_text;
use crate::served::ServedFiles;
use crate::server::request_body::{RequestProgress, max_held, too_large};

/// Bytes of a form in which its file must begin. S3 allows 20 KB.
const HEAD: usize = 32 << 10;

/// Most bytes of a form that are copied in search of its fields.
pub(super) const MAX_BUFFERED: usize = 256 << 10;

/// The tags of a form as a URL query. They are among the request's extensions.
#[derive(Debug, Clone)]
struct FormTags(String);

/// Reads the fields of the form in `request`, and refuses it before its file if it cannot succeed.
pub(super) async fn prepare(served: &ServedFiles, request: &mut Request<Body>) -> S3Result<()> {
    let memory = &served.memory.bodies;
    if hyper::body::Body::size_hint(request.body()).lower() > max_held(memory) as u64 {
        return Err(too_large(memory));
    }
    // Only the signature of a form may be days old, so the library must take the request for one.
    let kind =
        header_text(request.headers(), CONTENT_TYPE).and_then(|kind| kind.parse::<Mime>().ok());
    let kind = kind
        .filter(|kind| kind.essence_str() == "multipart/form-data")
        .ok_or(S3ErrorCode::MalformedPOSTRequest)?;
    if let Some(progress) = request.extensions().get::<Arc<RequestProgress>>() {
        *progress.form_memory.lock() = Some(Vec::new());
    }
    let (mut body, mut head) = (std::mem::take(request.body_mut()).fuse(), Vec::new());
    while head.len() < HEAD
        && let Some(piece) = body.next().await
    {
        head.extend_from_slice(&piece.map_err(|_| S3ErrorCode::IncompleteBody)?);
    }
    let mut head = expand_file_name(&head).unwrap_or(head);
    let (fields, _) = parse_fields(&head);
    let field = |name: &str| {
        fields
            .iter()
            .find(|field| field.name.eq_ignore_ascii_case(name))
    };
    let signature = field("x-amz-signature")
        .or_else(|| field("signature"))
        .map(|field| field.name_at);
    if let Some(policy) = field("policy") {
        signature.ok_or_else(|| invalid("A form with a policy needs a signature."))?;
        check_policy(policy.value)?;
    }
    if let Some(tagging) = field("tagging") {
        request.extensions_mut().insert(parse_tags(tagging.value)?);
    }
    if signature.is_none() || !served.admission.has_keys() {
        let login = request.extensions().get().map(|Login(id)| &**id);
        served
            .scope_of_key(login, request.extensions())
            .require_key()?;
        // A gateway without keys cannot verify it.
        if let Some(at) = signature {
            head.splice(at..at, *b"x-ignore-");
        }
    }
    let file_at = parse_fields(&head).1;
    let mut head = Bytes::from(head);
    let before_file = file_at
        .zip(kind.get_param("boundary"))
        .map(|(at, boundary)| (head.split_to(at), boundary));
    let rest = stream::iter([Ok(head)]).chain(body.map_err(io::Error::other));
    let whole = match before_file {
        Some((fields, boundary)) => {
            let fields = String::from_utf8_lossy(&fields);
            let (kind, form) = end_after_file(boundary.as_str(), &fields, rest);
            let kind = kind.try_into().map_err(S3Error::internal_error)?;
            request.headers_mut().insert(CONTENT_TYPE, kind);
            StreamingBlob::wrap(form)
        }
        None => StreamingBlob::wrap(rest),
    };
    // The library would calculate the length of the file from it.
    request.headers_mut().remove(CONTENT_LENGTH);
    *request.body_mut() = whole.into();
    Ok(())
}

/// Adds what [`prepare`] has found to the form that the library has parsed.
pub(super) fn complete(request: &mut S3Request<PostObjectInput>) {
    if let Some(FormTags(tags)) = request.extensions.remove() {
        request.input.tagging = Some(tags);
    }
}

/// A field of a form.
struct FormField<'a> {
    name: &'a str,
    /// The offset of the name in the form.
    name_at: usize,
    value: &'a str,
}

/// Returns the fields before the file, from the beginning of a form, and the offset of the file's
/// content if it begins there.
fn parse_fields(head: &[u8]) -> (Vec<FormField<'_>>, Option<usize>) {
    let text = head.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let offset_of = |part: &str| part.as_ptr().addr() - head.as_ptr().addr();
    let boundary = text.trim_start().lines().next().unwrap_or("--");
    let parts = text.split(boundary).skip(1).map_while(|part| {
        let (headers, value) = part.split_once("\r\n\r\n")?;
        let name = headers
            .split_once("name=")?
            .1
            .trim_start_matches('"')
            .split(['"', ';', '\r'])
            .next()?;
        Some((name, value))
    });
    let mut fields = Vec::new();
    for (name, value) in parts {
        if name.eq_ignore_ascii_case("file") {
            return (fields, Some(offset_of(value)));
        }
        fields.push(FormField {
            name,
            name_at: offset_of(name),
            value: value.trim_end(),
        });
    }
    (fields, None)
}

/// Refuses a policy that would let its holder write to every bucket.
fn check_policy(encoded: &str) -> S3Result<()> {
    let policy = PostPolicy::from_base64(encoded)
        .ok()
        .filter(|policy| !policy.conditions.is_empty());
    let message = "A policy is JSON in Base64, with an expiration and conditions.";
    let policy =
        policy.ok_or_else(|| S3Error::with_message(S3ErrorCode::InvalidPolicyDocument, message))?;
    let names_bucket = policy.conditions.iter().any(|condition| match condition {
        PostPolicyCondition::Eq { field, .. } | PostPolicyCondition::StartsWith { field, .. } => {
            field == "bucket"
        }
        PostPolicyCondition::ContentLengthRange { .. } => false,
    });
    names_bucket
        .then_some(())
        .ok_or_else(|| denied("The policy needs a condition on the bucket."))
}

fn parse_tags(xml: &str) -> S3Result<FormTags> {
    let tagging = Tagging::deserialize(&mut Deserializer::new(xml.as_bytes()))
        .map_err(|_| S3ErrorCode::MalformedXML)?;
    let pairs = tagging
        .tag_set
        .into_iter()
        .map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default()));
    Ok(FormTags(
        url::form_urlencoded::Serializer::new(String::new())
            .extend_pairs(pairs)
            .finish(),
    ))
}

/// Returns the beginning of a form with `${filename}` replaced in the fields before the file; `None` if that has no name.
fn expand_file_name(head: &[u8]) -> Option<Vec<u8>> {
    let text = head[..head.len().min(HEAD)].utf8_chunks().next()?.valid();
    let (fields, rest) = text.split_once("; name=\"file\"; filename=\"")?;
    let name = rest.split_once('"')?.0.rsplit(['/', '\\']).next()?;
    // No key has a longer name, so the request fails later. This only bounds the memory until then.
    let name = &name[..name.ceil_char_boundary(256)];
    Some(
        [
            fields.replace("${filename}", name).as_bytes(),
            &head[fields.len()..],
        ]
        .concat(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_file_is_expanded_in_fields_but_not_in_its_content() {
        let file = &b"; name=\"file\"; filename=\"dir/a.txt\"\r\n\r\n${filename}\xff"[..];
        assert_eq!(
            expand_file_name(&[b"up/${filename}", file].concat()),
            Some([b"up/a.txt", file].concat())
        );
    }
}
