//! Calls for tokens, keys and certificates.

use futures::future::BoxFuture;
use millpond_proto::NodeId;
use millpond_proto::wire::pb;

use super::ControlClient;
use crate::NetError;
use crate::control::AccessKeyList;
use crate::control::types::{CertifyReply, TokenInfo, TokenRequest};

impl ControlClient {
    /// Requests a client certificate for the key in a certificate request.
    ///
    /// # Errors
    /// `Denied` if the coordinator gives none to this host; `Unavailable` if no coordinator answers.
    pub fn certify<'a>(
        &'a self,
        csr_pem: &'a str,
    ) -> BoxFuture<'a, Result<CertifyReply, NetError>> {
        Box::pin(async move {
            let request = pb::CertifyRequest {
                role: pb::Role::Client.into(),
                csr_pem: csr_pem.to_owned(),
            };
            let response = self
                .call(
                    "get a certificate",
                    request,
                    |mut stub, request| async move { stub.certify(request).await },
                )
                .await?;
            Ok(response.try_into()?)
        })
    }

    /// Creates a join token. Returns its text and its description.
    ///
    /// # Errors
    /// `Invalid` for an unknown role or an invalid lifetime, and for limits on a role other than `client`; `Denied`;
    /// `Unavailable`.
    pub fn create_token(
        &self,
        token: TokenRequest,
    ) -> BoxFuture<'_, Result<(String, TokenInfo), NetError>> {
        Box::pin(async move {
            let request = pb::CreateTokenRequest {
                role: token.role,
                ttl_ms: token.ttl.as_millis() as u64,
                uses: token.uses.unwrap_or(0),
                mounts: token.mounts,
                nodes_only: token.nodes_only,
                read_only: token.read_only,
            };
            let response = self
                .call("create a token", request, |mut stub, request| async move {
                    stub.create_token(request).await
                })
                .await?;
            Ok((response.token, response.info.unwrap_or_default().into()))
        })
    }

    /// Returns the tokens that are still valid.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`.
    pub fn tokens(&self) -> BoxFuture<'_, Result<Vec<TokenInfo>, NetError>> {
        Box::pin(async move {
            let response = self
                .call(
                    "list tokens",
                    pb::ListTokensRequest {},
                    |mut stub, request| async move { stub.list_tokens(request).await },
                )
                .await?;
            Ok(response.tokens.into_iter().map(Into::into).collect())
        })
    }

    /// Returns the access keys that a gateway with this client's certificate accepts.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`; `Unsupported` from a coordinator of an earlier release.
    pub fn access_keys(&self) -> BoxFuture<'_, Result<AccessKeyList, NetError>> {
        Box::pin(async move {
            let response = self
                .call(
                    "list access keys",
                    pb::ListAccessKeysRequest {},
                    |mut stub, request| async move { stub.list_access_keys(request).await },
                )
                .await?;
            Ok(response.into())
        })
    }

    /// Returns the key with which `node`, the caller, encrypts its disks.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`; `Unsupported` if a coordinator runs an earlier release.
    pub fn disk_key(&self, node: NodeId) -> BoxFuture<'_, Result<Vec<u8>, NetError>> {
        Box::pin(async move {
            let request = pb::DiskKeyRequest { node_id: node.0 };
            let response = self
                .call(
                    "get the disk key",
                    request,
                    |mut stub, request| async move { stub.disk_key(request).await },
                )
                .await?;
            Ok(response.key)
        })
    }

    /// Revokes the token `id`. Certificates that it brought stay valid.
    ///
    /// # Errors
    /// `NotFound` if there is no such token; `Denied`; `Unavailable`.
    pub fn revoke_token<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), NetError>> {
        Box::pin(async move {
            let request = pb::RevokeTokenRequest { id: id.to_owned() };
            self.call(
                "revoke the token",
                request,
                |mut stub, request| async move { stub.revoke_token(request).await },
            )
            .await?;
            Ok(())
        })
    }

    /// Revokes all present certificates of `name` (such as `node-7` or `client-1f2e3d4c`). For a client, its token is
    /// revoked too.
    ///
    /// # Errors
    /// `Invalid` for a malformed name; `Denied`; `Unavailable`.
    // The coordinators keep no list of clients. Clients that were let in by the same token have the same name, and are
    // revoked together.
    pub fn revoke_certificates<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), NetError>> {
        Box::pin(async move {
            let name = name.to_owned();
            self.revoke(pb::RevokeCertificatesRequest { name, all: false })
                .await
        })
    }

    /// Replaces the cluster's certificate authority, which revokes all certificates and tokens of the cluster.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`.
    pub fn replace_authority(&self) -> BoxFuture<'_, Result<(), NetError>> {
        Box::pin(async move {
            let name = String::new();
            self.revoke(pb::RevokeCertificatesRequest { name, all: true })
                .await
        })
    }

    /// Sends the call behind [`revoke_certificates`](Self::revoke_certificates) and
    /// [`replace_authority`](Self::replace_authority).
    async fn revoke(&self, request: pb::RevokeCertificatesRequest) -> Result<(), NetError> {
        self.call(
            "revoke certificates",
            request,
            |mut stub, request| async move { stub.revoke_certificates(request).await },
        )
        .await?;
        Ok(())
    }
}
