//! The Identity service.

use tonic::{Request, Response, Status};

use crate::pb::identity_server::Identity;
use crate::pb::plugin_capability::{self, Service, VolumeExpansion, service, volume_expansion};
use crate::{DRIVER_NAME, pb};

/// Tells the name and abilities of the driver.
#[derive(Debug)]
pub(crate) struct IdentityService;

#[tonic::async_trait]
impl Identity for IdentityService {
    async fn get_plugin_info(
        &self,
        _: Request<pb::GetPluginInfoRequest>,
    ) -> Result<Response<pb::GetPluginInfoResponse>, Status> {
        Ok(Response::new(pb::GetPluginInfoResponse {
            name: DRIVER_NAME.to_owned(),
            vendor_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<pb::GetPluginCapabilitiesRequest>,
    ) -> Result<Response<pb::GetPluginCapabilitiesResponse>, Status> {
        // The specification wants the same answer from all processes, whichever services each of them offers.
        let kinds = [
            plugin_capability::Type::Service(Service {
                r#type: service::Type::ControllerService.into(),
            }),
            plugin_capability::Type::VolumeExpansion(VolumeExpansion {
                r#type: volume_expansion::Type::Online.into(),
            }),
        ];
        let capabilities = kinds.map(|kind| pb::PluginCapability { r#type: Some(kind) });
        Ok(Response::new(pb::GetPluginCapabilitiesResponse {
            capabilities: capabilities.into(),
        }))
    }

    async fn probe(
        &self,
        _: Request<pb::ProbeRequest>,
    ) -> Result<Response<pb::ProbeResponse>, Status> {
        // A failed probe restarts the driver, which would cure neither a store nor a missing mounter.
        Ok(Response::new(pb::ProbeResponse { ready: Some(true) }))
    }
}
