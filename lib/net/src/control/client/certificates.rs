//! Calls for tokens, keys and certificates.

use futures::TryFutureExt;
use futures::future::BoxFuture;
use millpond_proto::NodeId;
use millpond_proto::wire::pb;

use super::{ControlClient, Stub};
use crate::NetError;
use crate::control::AccessKeyList;
use crate::control::types::CertifyReply;

impl ControlClient {
    /// Requests a client certificate for the key in a certificate request.
    ///
    /// # Errors
    /// `Denied` if the coordinator gives none to this host; `Unavailable` if no coordinator answers.
    pub fn certify(&self, csr_pem: &str) -> BoxFuture<'_, Result<CertifyReply, NetError>> {
        let request = pb::CertifyRequest {
            role: pb::Role::Client.into(),
            csr_pem: csr_pem.to_owned(),
        };
        let call = self.call("get a certificate", Stub::certify, request);
        Box::pin(async move { Ok(call.await?.try_into()?) })
    }

    /// Creates a join token. Returns its text and its description.
    ///
    /// # Errors
    /// `Invalid` for an unknown role or an invalid lifetime, and for limits on a role other than `client`; `Denied`;
    /// `Unavailable`.
    pub fn create_token(
        &self,
        request: pb::CreateTokenRequest,
    ) -> BoxFuture<'_, Result<(String, pb::Token), NetError>> {
        let call = self.call("create a token", Stub::create_token, request);
        Box::pin(call.map_ok(|response| (response.token, response.info.unwrap_or_default())))
    }

    /// Returns the tokens that are still valid.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`.
    pub fn tokens(&self) -> BoxFuture<'_, Result<Vec<pb::Token>, NetError>> {
        let request = pb::ListTokensRequest {};
        let call = self.call("list tokens", Stub::list_tokens, request);
        Box::pin(call.map_ok(|response| response.tokens))
    }

    /// Returns the access keys that a gateway with this client's certificate accepts.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`.
    pub fn access_keys(&self) -> BoxFuture<'_, Result<AccessKeyList, NetError>> {
        let request = pb::ListAccessKeysRequest {};
        let call = self.call("list access keys", Stub::list_access_keys, request);
        Box::pin(call.map_ok(Into::into))
    }

    /// Returns the key with which `node`, the caller, encrypts its disks.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`.
    pub fn disk_key(&self, node: NodeId) -> BoxFuture<'_, Result<Vec<u8>, NetError>> {
        let request = pb::DiskKeyRequest { node_id: node.0 };
        let call = self.call("get the disk key", Stub::disk_key, request);
        Box::pin(call.map_ok(|response| response.key))
    }

    /// Revokes the token `id`. Certificates that it brought stay valid.
    ///
    /// # Errors
    /// `NotFound` if there is no such token; `Denied`; `Unavailable`.
    pub fn revoke_token(&self, id: &str) -> BoxFuture<'_, Result<(), NetError>> {
        let request = pb::RevokeTokenRequest { id: id.to_owned() };
        let call = self.call("revoke the token", Stub::revoke_token, request);
        Box::pin(call.map_ok(drop))
    }

    /// Revokes all present certificates of `name` (such as `node-7` or `client-1f2e3d4c`). For a client, its token is
    /// revoked too.
    ///
    /// # Errors
    /// `Invalid` for a malformed name; `Denied`; `Unavailable`.
    // The coordinators keep no list of clients. Clients that were let in by the same token have the same name, and are
    // revoked together.
    pub fn revoke_certificates(&self, name: &str) -> BoxFuture<'_, Result<(), NetError>> {
        self.revoke(name.to_owned(), false)
    }

    /// Replaces the cluster's certificate authority, which revokes all certificates and tokens of the cluster.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`.
    pub fn replace_authority(&self) -> BoxFuture<'_, Result<(), NetError>> {
        self.revoke(String::new(), true)
    }

    /// Sends the call behind [`revoke_certificates`](Self::revoke_certificates) and
    /// [`replace_authority`](Self::replace_authority).
    fn revoke(&self, name: String, all: bool) -> BoxFuture<'_, Result<(), NetError>> {
        let request = pb::RevokeCertificatesRequest { name, all };
        let call = self.call("revoke certificates", Stub::revoke_certificates, request);
        Box::pin(call.map_ok(drop))
    }
}
