//! Checks the way in which a caller wants to use a volume.

use tonic::Status;

use crate::error::missing;
use crate::pb::VolumeCapability;
use crate::pb::volume_capability::AccessType;
use crate::pb::volume_capability::access_mode::Mode;
use crate::volume::MountOptions;

/// Returns the mount options that `capability` asks for. They include `ro` if its access mode is only for readers.
///
/// # Errors
/// `INVALID_ARGUMENT` for a block volume, an unknown access mode or a wrong option.
pub(crate) fn mount_options(capability: Option<&VolumeCapability>) -> Result<MountOptions, Status> {
    let capability = capability.ok_or_else(|| missing("volume_capability"))?;
    // `fs_type` is ignored: provisioners fill in `ext4` for classes that name none.
    let mut options = match &capability.access_type {
        Some(AccessType::Mount(mount)) => MountOptions::parse(&mount.mount_flags)?,
        Some(AccessType::Block(_)) => {
            return Err(Status::invalid_argument(
                "Millpond has no block volumes; use volumeMode: Filesystem",
            ));
        }
        None => return Err(missing("access_type")),
    };
    let mode = capability.access_mode.unwrap_or_default().mode;
    match Mode::try_from(mode) {
        Ok(Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly) => options.set_read_only(),
        Ok(Mode::SingleNodeWriter | Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter) => {}
        Ok(Mode::Unknown) => return Err(missing("access_mode")),
        Err(_) if LATER_WRITER_MODES.contains(&mode) => {}
        Err(_) => {
            let message = format!("the access mode {mode} is unknown");
            return Err(Status::invalid_argument(message));
        }
    }
    Ok(options)
}

/// `SINGLE_NODE_SINGLE_WRITER` and `SINGLE_NODE_MULTI_WRITER`, into which CSI 1.5 split `SINGLE_NODE_WRITER`.
const LATER_WRITER_MODES: [i32; 2] = [6, 7];
