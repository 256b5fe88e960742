//! Converts the id, attributes, mount options and secrets of a request into the settings of a mount.

mod attributes;
mod id;
mod inline;
mod key_file;
mod mount_options;
mod secrets;
mod source;

use std::collections::BTreeMap;
use std::path::PathBuf;

use millpond_process::UsageError;
use tonic::Status;

pub(crate) use attributes::VolumeAttributes;
pub(crate) use id::{DynamicVolumeId, directory_name};
use inline::InlinePolicy;
pub(crate) use key_file::env_line;
pub(crate) use mount_options::MountOptions;
pub(crate) use secrets::Secrets;
pub(crate) use source::VolumeSource;

use crate::config::DriverConfig;
use crate::pod_identity::{self, PodIdentity, no_pod_identity};

/// Text by name, as requests have it.
pub(crate) type TextMap = BTreeMap<String, String>;

/// The driver's defaults for volumes, and its limits on inline ones.
#[derive(Debug)]
pub(crate) struct VolumeRules {
    coordinators: Vec<String>,
    token_file: Option<PathBuf>,
    defaults: MountOptions,
    inline: InlinePolicy,
}

/// A source with everything that is needed to open it.
#[derive(Clone)]
pub(crate) struct SourceAccess {
    /// The source. A cluster has its coordinators.
    pub(crate) source: VolumeSource,
    /// Options of the store, with its credentials.
    pub(crate) store_options: TextMap,
    /// Token for the cluster.
    pub(crate) token: Option<String>,
}

/// The settings of a volume's mount.
#[derive(Debug, Clone)]
pub(crate) struct VolumeMount {
    pub(crate) id: String,
    pub(crate) access: SourceAccess,
    pub(crate) options: MountOptions,
    /// Quota in bytes; 0 for none.
    pub(crate) capacity: u64,
    /// True if the mount serves one pod, and must not use the credentials of the host.
    pub(crate) is_inline: bool,
    /// The pod's cloud identity, if the volume uses that.
    pub(crate) identity: Option<PodIdentity>,
    /// Hash of the request without its secrets. Unlike the settings, it does not change with the driver's flags.
    pub(crate) fingerprint: String,
}

impl VolumeRules {
    /// Takes the rules from `config`.
    pub(crate) fn new(config: &DriverConfig) -> Result<Self, UsageError> {
        let wrong =
            |flag| move |status: Status| UsageError(format!("{flag}: {}", status.message()));
        source::check_coordinators(&config.coordinator).map_err(wrong("--coordinator"))?;
        let mut defaults =
            MountOptions::parse(&config.mount_options).map_err(wrong("--mount-option"))?;
        // The program of a mounter may be too old to know the setting.
        if config.upgrade_mounts || config.mounter.is_none() {
            defaults.set_default_reserve();
        }
        Ok(Self {
            coordinators: config.coordinator.clone(),
            token_file: config.token_file.clone(),
            defaults,
            inline: InlinePolicy::new(&config.inline_endpoints)
                .map_err(wrong("--inline-endpoint"))?,
        })
    }

    /// Returns the mount of a static or dynamic volume. The capacity of a dynamic one is in its record, and not set.
    pub(crate) fn persistent(
        &self,
        id: &str,
        context: &TextMap,
        options: &MountOptions,
        secrets: &Secrets,
    ) -> Result<VolumeMount, Status> {
        let mut attributes = VolumeAttributes::parse(context)?;
        let mut name = id.to_owned();
        if let Some(dynamic) = DynamicVolumeId::parse(id) {
            if attributes.has_pod_identity {
                return Err(no_pod_identity());
            }
            attributes.source = Some(dynamic.source.child(&dynamic.directory)?);
            attributes.store_options.extend(dynamic.store_options);
            name = dynamic.directory;
        }
        let access = self.access(attributes.source()?, &attributes.store_options, secrets)?;
        pod_identity::check(&attributes, &access)?;
        Ok(self.mount(id, &name, access, &attributes, options))
    }

    /// Returns the mount of an inline volume.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if it asks for something that only administrators may have.
    pub(crate) fn inline(
        &self,
        id: &str,
        context: &TextMap,
        options: &MountOptions,
        secrets: &Secrets,
    ) -> Result<VolumeMount, Status> {
        let attributes = VolumeAttributes::parse(context)?;
        attributes.options.with(options).check_inline()?;
        let mut access = secrets.apply(attributes.source()?, &attributes.store_options)?;
        pod_identity::check(&attributes, &access)?;
        self.inline.restrict(&mut access)?;
        self.fill_coordinators(&mut access.source)?;
        let name = context.get(POD_NAME).map_or(id, String::as_str);
        let mut mount = self.mount(id, name, access, &attributes, options);
        mount.is_inline = true;
        if matches!(mount.access.source, VolumeSource::Cluster { .. }) {
            // Otherwise the mount would open the stores of the mount table with the files and identity of this host.
            mount.options.set_nodes_only();
        }
        Ok(mount)
    }

    /// Returns the access to a source that an administrator has named, with the driver's token if it needs that.
    pub(crate) fn access(
        &self,
        source: &VolumeSource,
        store_options: &TextMap,
        secrets: &Secrets,
    ) -> Result<SourceAccess, Status> {
        let mut access = secrets.apply(source, store_options)?;
        let is_own_cluster = self.fill_coordinators(&mut access.source)?;
        if let Some(path) = &self.token_file
            && is_own_cluster
            && access.token.is_none()
        {
            // Read for each call, because Kubernetes replaces the file when its secret changes.
            let token = std::fs::read_to_string(path).map_err(|error| {
                let path = path.display();
                Status::failed_precondition(format!("cannot read --token-file {path}: {error}"))
            })?;
            access.token = Some(token);
        }
        Ok(access)
    }

    /// Gives a cluster without coordinators those of the driver. Reports whether `source` is in the driver's cluster.
    fn fill_coordinators(&self, source: &mut VolumeSource) -> Result<bool, Status> {
        let VolumeSource::Cluster { coordinators, path } = source else {
            return Ok(false);
        };
        if coordinators.is_empty() {
            coordinators.clone_from(&self.coordinators);
        }
        if coordinators.is_empty() {
            return Err(Status::invalid_argument(format!(
                "the source {path} is a path in a cluster, but the driver has no --coordinator; write \
                 HOST:PORT{path}, or file://{path} for a directory of the host"
            )));
        }
        Ok(coordinators.iter().all(|it| self.coordinators.contains(it)))
    }

    /// Combines the driver's defaults, the `attributes` and the `options` of the request, of which the last win.
    fn mount(
        &self,
        id: &str,
        name: &str,
        access: SourceAccess,
        attributes: &VolumeAttributes,
        options: &MountOptions,
    ) -> VolumeMount {
        let mut combined = self.options(attributes, options);
        combined.set_default_label(name);
        VolumeMount {
            id: id.to_owned(),
            access,
            options: combined,
            capacity: attributes.capacity.unwrap_or(0),
            is_inline: false,
            identity: None,
            fingerprint: attributes.fingerprint(options),
        }
    }

    /// Returns the mount options in effect for a volume with `attributes` and the mount options `options`.
    pub(crate) fn options(
        &self,
        attributes: &VolumeAttributes,
        options: &MountOptions,
    ) -> MountOptions {
        self.defaults.with(&attributes.options).with(options)
    }
}

millpond_proto::debug_fields!(SourceAccess { source });

/// The attribute in which the kubelet names the pod.
const POD_NAME: &str = "csi.storage.k8s.io/pod.name";

/// Returns `pairs` as a map.
#[cfg(test)]
fn text_map(pairs: &[(&str, &str)]) -> TextMap {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}
