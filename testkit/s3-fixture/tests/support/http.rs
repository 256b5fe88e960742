//! Requests to the fixture.

use millpond_s3_fixture::{HttpReply, S3Client, S3Fixture};

/// Sends a request that is signed with the keys of the fixture.
pub(crate) async fn request(
    s3: &S3Fixture,
    method: &str,
    path: &str,
    query: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> HttpReply {
    let client = s3.client();
    client.request(method, path, query, headers, body).await
}

/// Sends a request without a signature.
pub(crate) async fn send(s3: &S3Fixture, method: &str, path: &str) -> HttpReply {
    s3.client().send(method, path, "", &[], b"").await
}

/// Sends a GET that is signed with another secret.
pub(crate) async fn get_with_wrong_secret(s3: &S3Fixture, path: &str) -> HttpReply {
    let client = S3Client::new(s3.addr(), s3.access_key(), "another secret");
    client.request("GET", path, "", &[], b"").await
}
