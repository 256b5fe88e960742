//! Prepares POST forms for the S3 library, which holds them in memory and does not know the variable `${filename}`.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hyper::Request;
use hyper::header::CONTENT_LENGTH;
use s3s::dto::StreamingBlob;
use s3s::{Body, S3Error, S3ErrorCode, S3Result};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::objects::headers::header_text;

/// Most bytes of all forms that are received at a time.
pub(crate) const FORM_MEMORY: u32 = 256 << 20;

/// Bytes of a form in which its file must begin. S3 allows 20 KB.
const HEAD: usize = 32 << 10;

/// Longest time for these bytes.
const PATIENCE: Duration = Duration::from_secs(60);

/// Expands `${filename}` in the form of `request`, and takes one permit of `memory` for each of its bytes.
///
/// # Errors
/// `RequestTimeout`, `IncompleteBody`; `SlowDown` if other forms have the permits.
pub(crate) async fn prepare<'a>(
    request: &mut Request<Body>,
    memory: &'a Semaphore,
) -> S3Result<SemaphorePermit<'a>> {
    let (mut body, mut head) = (std::mem::take(request.body_mut()).fuse(), Vec::new());
    let read_head = async {
        while head.len() < HEAD
            && let Some(piece) = body.next().await
        {
            head.extend_from_slice(&piece.map_err(|_| S3ErrorCode::IncompleteBody)?);
        }
        S3Result::<()>::Ok(())
    };
    tokio::time::timeout(PATIENCE, read_head)
        .await
        .map_err(|_| S3ErrorCode::RequestTimeout)??;
    let head = Bytes::from(expand_file_name(&head).unwrap_or(head));
    *request.body_mut() =
        StreamingBlob::wrap(stream::iter([Ok(head)]).chain(body.map_err(std::io::Error::other)))
            .into();

    let length = header_text(request.headers(), CONTENT_LENGTH).and_then(|text| text.parse().ok());
    let permits = memory.try_acquire_many(length.unwrap_or(FORM_MEMORY).min(FORM_MEMORY));
    permits.map_err(|_| {
        S3Error::with_message(
            S3ErrorCode::SlowDown,
            "Other forms take all memory for forms.",
        )
    })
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
