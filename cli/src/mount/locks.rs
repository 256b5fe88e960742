//! Tells users where the file locks of a mount hold.

use millpond_fuse::control::{Config, ConfigMount};
use millpond_proto::StoreKind;

/// Says where the locks of a mount hold.
pub(crate) fn describe_locks(config: &Config) -> String {
    let is_volume = |it: &ConfigMount| StoreKind::of(&it.ufs) == StoreKind::Volume;
    let text = match config.locks.as_str() {
        "local" => "file locks hold in this mount only",
        "shared-only" => "exclusive file locks are refused, because there is no cluster",
        _ => return "file locks hold between hosts".to_owned(),
    };
    match config.mounts.iter().any(is_volume) {
        true => format!("outside formatted volumes, {text}"),
        false => text.to_owned(),
    }
}
