//! The kinds of requests to stores, as their bills tell them apart.

use http::Method;

use super::StoreUsage;
use crate::error::UfsOp;

/// A kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Read,
    /// A read of attributes.
    Head,
    List,
    Write,
    Delete,
}

/// A request on its way. It counts when it is dropped, also if its caller has given up.
#[derive(Debug)]
pub(crate) struct SentRequest<'a> {
    store: &'a StoreUsage,
    kind: Option<RequestKind>,
}

impl RequestKind {
    /// Returns the kind of a request to an object store, whose URL has `query`.
    pub(crate) fn of_object_store(method: &Method, query: &str) -> Self {
        let has = |key| query.split('&').any(|it| it.split('=').next() == Some(key));
        let lists = || {
            ["list-type", "prefix", "versions", "uploads", "uploadId"]
                .into_iter()
                .any(has)
                || query.split('&').any(|it| it == "comp=list")
        };
        match *method {
            Method::HEAD => Self::Head,
            Method::GET if lists() => Self::List,
            Method::GET => Self::Read,
            Method::DELETE => Self::Delete,
            Method::POST if has("delete") => Self::Delete,
            _ => Self::Write,
        }
    }

    /// Returns the kind for which a call counts at a store without requests, such as a directory.
    pub(crate) fn of_call(op: UfsOp) -> Option<Self> {
        match op {
            _ if op.changes() => Some(Self::Write),
            UfsOp::Read | UfsOp::ReadLink => Some(Self::Read),
            UfsOp::GetAttributes => Some(Self::Head),
            UfsOp::Stat | UfsOp::List => Some(Self::List),
            // Opening and flushing are not counted.
            _ => None,
        }
    }
}

impl StoreUsage {
    /// Returns the record of a request that is about to be sent.
    pub(crate) const fn begin_request(&self, kind: RequestKind) -> SentRequest<'_> {
        SentRequest {
            store: self,
            kind: Some(kind),
        }
    }

    pub(crate) fn count_request(&self, kind: RequestKind) {
        let usage = &mut self.0.lock().usage;
        usage.store_heads += u64::from(kind == RequestKind::Head);
        match kind {
            RequestKind::Read | RequestKind::Head => usage.store_reads += 1,
            RequestKind::List => usage.store_lists += 1,
            RequestKind::Write => usage.store_writes += 1,
            RequestKind::Delete => usage.store_deletes += 1,
        }
    }
}

impl SentRequest<'_> {
    /// Counts the request if it `was_sent`. Without a connection, the store has not seen it.
    pub(crate) fn end(mut self, was_sent: bool) {
        self.kind = self.kind.filter(|_| was_sent);
    }
}

impl Drop for SentRequest<'_> {
    fn drop(&mut self) {
        if let Some(kind) = self.kind {
            self.store.count_request(kind);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_kind_by_which_it_is_billed() {
        for (method, query, kind) in [
            (Method::GET, "versionId=prefix", RequestKind::Read),
            (Method::HEAD, "", RequestKind::Head),
            (Method::GET, "delimiter=%2F&list-type=2", RequestKind::List),
            (
                Method::GET,
                "restype=container&comp=list",
                RequestKind::List,
            ),
            (Method::GET, "uploadId=7", RequestKind::List),
            (Method::PUT, "partNumber=1&uploadId=7", RequestKind::Write),
            (Method::POST, "uploads", RequestKind::Write),
            (Method::POST, "delete", RequestKind::Delete),
            (Method::DELETE, "uploadId=7", RequestKind::Delete),
        ] {
            let found = RequestKind::of_object_store(&method, query);
            assert_eq!(found, kind, "{method} {query}");
        }
    }
}
