//! The mount options that every file system has, listed in mount(8) as "FILESYSTEM-INDEPENDENT MOUNT OPTIONS".

use std::ffi::OsString;

use clap::ValueEnum as _;

use millpond_fuse::MountFlag;

/// Options that need nothing from this program.
// They are for mount(8), systemd and the boot, or ask for what every Millpond mount does anyway. Access times are never
// recorded, so options about them have no effect.
const WITHOUT_EFFECT: &[&str] = &[
    "_netdev",
    "atime",
    "auto",
    "default_permissions",
    "defaults",
    "dev",
    "diratime",
    "group",
    "iversion",
    "lazytime",
    "loud",
    "mand",
    "noatime",
    "noauto",
    "nodev",
    "nodiratime",
    "nofail",
    "nogroup",
    "noiversion",
    "nolazytime",
    "nomand",
    "noowner",
    "norelatime",
    "nostrictatime",
    "nosuid",
    "nouser",
    "nousers",
    "owner",
    "private",
    "relatime",
    "rprivate",
    "rshared",
    "rslave",
    "runbindable",
    "shared",
    "silent",
    "slave",
    "strictatime",
    "suid",
    "unbindable",
    "users",
];

/// Prefixes of further options that need nothing from this program.
const PREFIXES_WITHOUT_EFFECT: &[&str] = &[
    "x-", "X-", "comment=", "helper=", "uhelper=", "user=", "verity.",
];

/// The effect of the options that every file system has. Of options that exclude each other, the last one counts.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct GenericOptions {
    pub(super) read_only: bool,
    pub(super) flags: Vec<MountFlag>,
    /// True to change the flags of an existing mount instead of mounting.
    pub(super) is_remount: bool,
}

impl GenericOptions {
    /// Applies `option`. Returns `false` if it is not an option that every file system has.
    pub(super) fn apply(&mut self, option: &str) -> bool {
        match option {
            "ro" | "read_only" => self.read_only = true,
            "rw" => self.read_only = false,
            "remount" => self.is_remount = true,
            // mount(8) lets `user` and `users` imply noexec, but passes the words on. The helper must repeat that.
            "user" | "users" => self.set(MountFlag::NoExec, true),
            "exec" => self.set(MountFlag::NoExec, false),
            "async" => self.set(MountFlag::Sync, false),
            "symfollow" => self.set(MountFlag::NoSymFollow, false),
            _ => match MountFlag::from_str(option, false) {
                Ok(flag) => self.set(flag, true),
                Err(_) => return has_no_effect(option),
            },
        }
        true
    }

    /// Sets or clears `flag`.
    fn set(&mut self, flag: MountFlag, is_set: bool) {
        self.flags.retain(|other| *other != flag);
        if is_set {
            self.flags.push(flag);
        }
    }

    /// Returns the flags of `millpond mount` that have the same effect.
    pub(super) fn arguments(&self) -> Vec<OsString> {
        let read_only = self.read_only.then(|| "--read-only".into());
        let flags = self.flags.iter().filter_map(|flag| {
            let value = flag.to_possible_value()?;
            Some(format!("--mount-flags={}", value.get_name()).into())
        });
        read_only.into_iter().chain(flags).collect()
    }
}

/// Reports whether `option` needs nothing from this program.
fn has_no_effect(option: &str) -> bool {
    WITHOUT_EFFECT.contains(&option)
        || PREFIXES_WITHOUT_EFFECT
            .iter()
            .any(|prefix| option.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(options: &str) -> Vec<String> {
        let mut generic = GenericOptions::default();
        for option in options.split(',') {
            assert!(generic.apply(option), "{option}");
        }
        let arguments = generic.arguments().into_iter();
        arguments.map(|it| it.into_string().unwrap()).collect()
    }

    #[test]
    fn options_of_mount_8_become_flags_or_have_no_effect() {
        for (options, arguments) in [
            ("rw,noexec,nosuid,nodev,user", &["--mount-flags=noexec"][..]),
            ("rw,noexec,nosuid,nodev,users", &["--mount-flags=noexec"]),
            ("rw,nosuid,nodev,user,exec", &[]),
            ("rw,nosuid,nodev,user=anna", &[]),
            ("ro,ro", &["--read-only"]),
            ("ro,rw", &[]),
            (
                "rw,sync,dirsync,nosymfollow",
                &[
                    "--mount-flags=sync",
                    "--mount-flags=dirsync",
                    "--mount-flags=nosymfollow",
                ],
            ),
            ("sync,async,nosymfollow,symfollow", &[]),
            (
                "rw,relatime,noatime,strictatime,lazytime,nodiratime,mand,iversion,silent",
                &[],
            ),
            (
                "_netdev,nofail,noauto,x-systemd.automount,X-mount.mkdir",
                &[],
            ),
            ("comment=x,helper=x,uhelper=x,defaults,suid,dev", &[]),
        ] {
            assert_eq!(taken(options), arguments, "{options}");
        }
    }

    #[test]
    fn other_options_are_not_taken() {
        for option in ["allow_other", "uid=5", "noexecs", "usera", "xattr"] {
            assert!(!GenericOptions::default().apply(option), "{option}");
        }
    }
}
