//! The gateway's own check of signatures: after any edits of a signed read, the S3 library accepts
//! whatever that check accepts, and the request still names the same object.
#![no_main]

use http::Request;
use millpond_s3_fixture::S3Client;

const HOST: &str = "127.0.0.1:80";
const PATH: &str = "/lake/a%20b";

/// Implements no operation, so it answers 501 to each request that the S3 library lets through.
struct NoOperations;

impl s3s::S3 for NoOperations {}

/// The number of a part of the request, a position in it, the bytes to remove, and those to insert.
type Edit<'a> = (u8, u8, u8, &'a [u8]);

libfuzzer_sys::fuzz_target!(|edits: Vec<Edit<'_>>| {
    let Some(request) = edited_request(&edits) else {
        return;
    };
    let key = millpond_gateway::fuzzing::verified_key(&request, "ID", "secret");
    assert!(key.is_some() || !edits.is_empty());
    if key.is_none() {
        return;
    }
    assert_eq!(request.method(), "GET");
    assert_eq!(request.uri().path(), PATH);
    assert_eq!(request.uri().query().unwrap_or_default(), "");
    assert_eq!(request.headers()["host"], HOST);

    let shown = format!("{:?} {:?}", request.uri(), request.headers());
    let mut library = s3s::service::S3ServiceBuilder::new(NoOperations);
    library.set_auth(s3s::auth::SimpleAuth::from_single("ID", "secret"));
    let answer = futures::executor::block_on(library.build().call(request)).unwrap();
    assert!(answer.status() == 501, "{shown}: {answer:?}");
});

/// Returns a signed read after `edits`; `None` if that is no HTTP request.
fn edited_request(edits: &[Edit<'_>]) -> Option<Request<s3s::Body>> {
    let client = S3Client::new(HOST.parse().unwrap(), "ID", "secret");
    let signed = client.sign("GET", PATH, "");
    let headers = signed.iter().flat_map(|(name, value)| [*name, value]);
    let parts = ["GET", PATH, "host", HOST].into_iter().chain(headers);
    let mut parts: Vec<Vec<u8>> = parts.map(Vec::from).collect();
    for (number, at, removed, inserted) in edits {
        let count = parts.len();
        let part = &mut parts[usize::from(*number) % count];
        let start = usize::from(*at).min(part.len());
        let end = (start + usize::from(*removed)).min(part.len());
        part.splice(start..end, inserted.iter().copied());
    }
    let mut request = Request::builder().method(&*parts[0]).uri(&*parts[1]);
    for [name, value] in parts[2..].as_chunks().0 {
        request = request.header(&**name, &**value);
    }
    request.body(s3s::Body::empty()).ok()
}
