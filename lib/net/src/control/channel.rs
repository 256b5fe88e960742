//! Connections to coordinators: TLS where either end can prove its identity, plain text on the coordinator's own host.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hyper_util::rt::TokioIo;
use millpond_proto::timeouts::SCALES_TIMEOUTS_HEADER;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Status};

use super::addresses::is_loopback;
use super::client::ControlConfig;
use super::token::JoinToken;
use crate::NetError;
use crate::address::{ServerAddress, connect_as_local};
use crate::tls::{self, PeerRole, TlsIdentity};

/// The credentials that a process shows to coordinators.
///
/// - With a token every connection uses TLS: first with the token, then with the certificate that the token brought.
/// - Without a token, connections to other hosts use TLS once there is a certificate. Connections in plain text are
///   accepted from the coordinator's own user and root, and from others only with `--open-join`.
#[derive(Debug, Clone, Default)]
pub struct ControlAccess {
    /// The join token, if the process has one.
    pub token: Option<JoinToken>,
    /// The certificate, once the process has one.
    pub identity: Option<TlsIdentity>,
    /// True if the process was given a token, which may have been removed since. It then shows its
    /// certificate on the coordinator's own host too, where its user may need one.
    pub was_given_token: bool,
}

impl ControlAccess {
    /// Reads the token in `token_file`, if one is named. Adds `saved`, the certificate of an earlier start, if it has
    /// not expired and comes from the authority that the token names.
    ///
    /// # Errors
    /// The errors of [`JoinToken::read`], unless `saved` is valid: a used token may be removed.
    pub fn from_saved(
        token_file: Option<&Path>,
        saved: Option<TlsIdentity>,
    ) -> Result<Self, NetError> {
        let saved = saved.filter(|it| it.expires_at().is_ok_and(|ends| ends > SystemTime::now()));
        let token = match token_file.map(JoinToken::read).transpose() {
            Err(error) if saved.is_some() => {
                tracing::info!(%error, "using the saved certificate without a token");
                None
            }
            read => read?,
        };
        let named = token.as_ref().map(|token| token.fingerprint);
        let identity =
            saved.filter(|it| named.is_none() || named == tls::fingerprint(&it.ca_pem).ok());
        Ok(Self {
            token,
            identity,
            was_given_token: token_file.is_some(),
        })
    }
}

/// Adds the token, if there is one, to every call.
#[derive(Debug, Clone)]
pub(super) struct TokenInterceptor(Option<MetadataValue<Ascii>>);

impl Interceptor for TokenInterceptor {
    /// Adds the `authorization` header, and the one that admits to patient clusters.
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request
            .metadata_mut()
            .insert(SCALES_TIMEOUTS_HEADER, MetadataValue::from_static("1"));
        if let Some(bearer) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", bearer.clone());
        }
        Ok(request)
    }
}

impl ControlAccess {
    /// Returns a connection to the coordinator at `addr`. It is established at the first call.
    pub(super) fn channel(
        &self,
        addr: &str,
        config: &ControlConfig,
    ) -> Result<(Channel, TokenInterceptor), NetError> {
        let wrong = |why: String| NetError::address(addr, &why);
        let (host, port) = addr
            .rsplit_once(':')
            .ok_or_else(|| wrong("the port is missing".into()))?;
        if host.is_empty() || port.parse::<u16>().is_err() {
            return Err(wrong(
                "the host is empty or the port is not a number".into(),
            ));
        }
        // Always `http`: the connector below adds TLS where it is needed, and tonic would add its own for `https`.
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))
            .map_err(|e| wrong(e.to_string()))?
            .connect_timeout(config.connect_timeout)
            .tcp_nodelay(true)
            // A watch may wait for the next view for hours. Keep-alives detect a dead coordinator meanwhile.
            .http2_keep_alive_interval(Duration::from_secs(3))
            .keep_alive_timeout(Duration::from_secs(3))
            .keep_alive_while_idle(true);
        let (tls, bearer) = match (&self.token, &self.identity) {
            // On the coordinator's own host TLS would protect nothing: those who can read the traffic there can read
            // its files as well.
            (None, _) if is_loopback(host) && !self.was_given_token => {
                return Ok((endpoint.connect_lazy(), TokenInterceptor(None)));
            }
            (None, None) => return Ok((plain_channel(&endpoint, addr), TokenInterceptor(None))),
            (_, Some(identity)) => (
                tls::client_config_for(identity, b"h2")?,
                TokenInterceptor(None),
            ),
            (Some(token), None) => {
                let bearer = token.bearer().parse();
                let bearer = bearer.map_err(|_| wrong("the token is not plain text".into()))?;
                (
                    tls::grpc_pinned_config(token.fingerprint)?,
                    TokenInterceptor(Some(bearer)),
                )
            }
        };
        let limit = config.connect_timeout;
        let connector = TlsConnector::from(Arc::new(tls));
        let address = Arc::new(ServerAddress::new(addr));
        let connect = tower::service_fn(move |_: Uri| {
            let (address, connector) = (Arc::clone(&address), connector.clone());
            async move {
                let dialled = tokio::time::timeout(limit, dial(&address, connector)).await;
                dialled.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
            }
        });
        Ok((endpoint.connect_with_connector_lazy(connect), bearer))
    }
}

/// Returns a connection without TLS, which has the rights of a local caller if `addr` is one of
/// this host's addresses.
fn plain_channel(endpoint: &Endpoint, addr: &str) -> Channel {
    let address = Arc::new(ServerAddress::new(addr));
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
        let address = Arc::clone(&address);
        async move {
            let stream = address.connect(connect_as_local).await?;
            stream.set_nodelay(true).map(|()| TokioIo::new(stream))
        }
    }))
}

/// Connects to a coordinator and completes the TLS handshake.
async fn dial(
    address: &ServerAddress,
    connector: TlsConnector,
) -> std::io::Result<TokioIo<tokio_rustls::client::TlsStream<TcpStream>>> {
    let stream = address.connect_tcp().await?;
    stream.set_nodelay(true)?;
    // The certificates of all coordinators have the same name, whatever their addresses.
    let name = PeerRole::Coordinator.to_string();
    let name = ServerName::try_from(name).map_err(std::io::Error::other)?;
    Ok(TokioIo::new(connector.connect(name, stream).await?))
}
