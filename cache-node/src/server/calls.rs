//! Turns what a request carries into a typed call, if its sender may make that.

use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_proto::wire::call::{ReceivedCall, Senders};
use millpond_proto::{ErrorKind, MountId};

use super::RequestRefusal;

/// Returns the call that `wire` stands for in a request that names `mount`. `None` stands for bytes
/// that this release cannot decode.
pub(super) fn admit<R: ReceivedCall>(
    caller: &PeerIdentity,
    wire: Option<R::Wire>,
    mount: MountId,
) -> Result<R, RequestRefusal> {
    let Some((call, senders)) = wire.and_then(|wire| R::from_wire(wire, mount)) else {
        let message = "the call is unknown, or does not match its operation";
        return Err(RequestRefusal::new(ErrorKind::Invalid, message));
    };
    if senders == Senders::Nodes && !matches!(caller.role, PeerRole::Node(_)) {
        let message =
            format!("{caller} may not change the cache: that takes a job, such as `millpond free`");
        return Err(RequestRefusal::new(ErrorKind::Denied, message));
    }
    Ok(call)
}
