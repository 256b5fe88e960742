//! Exposes the gateway's check of signatures to the target `signature` in `fuzz/`.

use hyper::Request;

use crate::access::signature;

/// Returns the access key that has signed `request`, at a gateway that knows only `id`.
pub fn verified_key<'a, B>(request: &'a Request<B>, id: &str, secret: &str) -> Option<&'a str> {
    signature::verified_key(request, |asked| (asked == id).then(|| secret.into()))
}
