//! The mount(8) helper `mount.fuse.millpond`, used by `mount -t fuse.millpond SOURCE DIR`, fstab and systemd.
//!
//! The helper is a link to the `millpond` program. It translates its arguments into `millpond mount --background` and
//! executes that. The module `generic_options` handles the options that every file system has. Each other option must
//! be a flag of `millpond mount`.

mod generic_options;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::Args as _;
use millpond_fuse::{dead, mountinfo, remount};
use millpond_process::UsageError;

use super::MountArgs;
use crate::local_mount::millpond_source;
use generic_options::GenericOptions;

/// Program names that start the helper.
// For a file system of type TYPE, mount(8) runs the program `mount.TYPE`.
const NAMES: [&str; 2] = ["mount.fuse.millpond", "mount.millpond"];

/// Visible flags of `millpond mount` that are refused as mount options: they make no sense in fstab.
const NOT_OPTIONS: [&str; 5] = [
    "background",
    "supervise",
    "print-config",
    "coordinator",
    "option",
];

/// Reports whether the program was started under a name of the helper.
pub(crate) fn is_helper(program: Option<&OsString>) -> bool {
    let name = program.and_then(|program| Path::new(program).file_name());
    name.is_some_and(|name| NAMES.iter().any(|known| name == *known))
}

/// Mounts as the mount(8) arguments `args` say. `args` does not include the program's name.
pub(crate) fn run(args: impl Iterator<Item = OsString>) -> ExitCode {
    match parse_arguments(args).and_then(execute) {
        Ok(code) => code,
        Err(error) => {
            crate::output::notice(format!("mount.fuse.millpond: {error}"));
            // mount(8) defines exit code 1 as "incorrect invocation or permissions".
            ExitCode::from(1)
        }
    }
}

/// The parsed command line of the helper.
#[derive(Debug, PartialEq, Eq)]
struct HelperCall {
    source: OsString,
    dir: OsString,
    flags: Vec<OsString>,
    /// Options that every file system has.
    generic: GenericOptions,
    /// `-f`: only check the arguments.
    is_fake: bool,
}

/// Replaces this process by `millpond mount --background`. Only returns if there is nothing to mount, or on failure.
fn execute(call: HelperCall) -> Result<ExitCode, UsageError> {
    if call.is_fake {
        return Ok(ExitCode::SUCCESS);
    }
    if call.generic.is_remount {
        let (read_only, flags) = (call.generic.read_only, &call.generic.flags);
        return match remount(Path::new(&call.dir), read_only, flags) {
            Ok(()) => Ok(ExitCode::SUCCESS),
            Err(error) => Err(UsageError(millpond_process::run::chain(&error.into()))),
        };
    }
    // `mount -a` may run at any time, and must leave what is mounted alone.
    if is_mounted_already(&call) {
        return Ok(ExitCode::SUCCESS);
    }
    // `exec` replaces this process, so mount(8) receives the exit code of `millpond mount`.
    let program = std::env::current_exe()
        .map_err(|error| UsageError(format!("cannot find the millpond program: {error}")))?;
    let error = Command::new(program)
        .arg("mount")
        .args([call.source, call.dir])
        .args(call.flags)
        .args(call.generic.arguments())
        .arg("--background")
        .exec();
    Err(UsageError(format!("cannot start millpond: {error}")))
}

/// Reports whether the same source is mounted at the directory already, by a process that is alive.
fn is_mounted_already(call: &HelperCall) -> bool {
    let dir = mountinfo::locate(Path::new(&call.dir)).ok();
    // A directory that cannot be found is reported by the mount itself.
    let entry = dir.and_then(|dir| mountinfo::mount_at(&dir).ok().flatten());
    let source = call.source.to_string_lossy();
    let is_root = |name: &str| name == source || name.trim_end_matches('/') == source;
    let is_mounted = entry.is_some_and(|entry| millpond_source(&entry).is_some_and(is_root));
    is_mounted && matches!(dead::dead_mount(Path::new(&call.dir)), Ok(None))
}

/// Parses the command line that mount(8) calls the helper with.
fn parse_arguments(args: impl Iterator<Item = OsString>) -> Result<HelperCall, UsageError> {
    let (mut places, mut options) = (Vec::new(), String::new());
    let (mut is_fake, mut is_sloppy) = (false, false);
    let mut args = args;
    while let Some(arg) = args.next() {
        let text = arg.to_string_lossy().into_owned();
        let Some(letters) = text.strip_prefix('-').filter(|letters| !letters.is_empty()) else {
            places.push(arg);
            continue;
        };
        let mut letters = letters.chars();
        while let Some(letter) = letters.next() {
            match letter {
                // -n, -v and -w concern /etc/mtab, output and the default access mode: nothing to do for them.
                'n' | 'v' | 'w' => {}
                'r' => options.push_str("ro,"),
                'f' => is_fake = true,
                's' => is_sloppy = true,
                // The value of -t is the type. It is ignored, because the program's name tells it.
                'o' | 't' => {
                    let attached: String = letters.by_ref().collect();
                    let value = if attached.is_empty() {
                        args.next().and_then(|value| value.into_string().ok())
                    } else {
                        Some(attached)
                    };
                    let value =
                        value.ok_or_else(|| UsageError(format!("-{letter} needs a value")))?;
                    if letter == 'o' {
                        options.push_str(&value);
                        options.push(',');
                    }
                }
                other => return Err(UsageError(format!("-{other} is not supported"))),
            }
        }
    }
    let [source, dir] = <[OsString; 2]>::try_from(places)
        .map_err(|_| UsageError("usage: mount.fuse.millpond SOURCE DIR [-o OPTIONS]".to_owned()))?;
    let known = KnownFlags::of_mount_command();
    let (mut flags, mut generic) = (Vec::new(), GenericOptions::default());
    for option in split_options(&options) {
        if generic.apply(option) {
            continue;
        }
        match known.flag(option) {
            // An option may be given twice, but `millpond mount` accepts most flags only once.
            Ok(flag) if flags.contains(&flag) => {}
            Ok(flag) => flags.push(flag),
            Err(_) if is_sloppy => {}
            Err(error) => return Err(error),
        }
    }
    // `millpond mount` would read such a SOURCE as a flag. mount(8) makes sure that DIR does not look like one.
    if source.as_encoded_bytes().starts_with(b"-") {
        return Err(UsageError("SOURCE must not begin with -".to_owned()));
    }
    Ok(HelperCall {
        source,
        dir,
        flags,
        generic,
        is_fake,
    })
}

/// Splits mount options at commas, except within double quotes.
fn split_options(options: &str) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    let parts = options.split(move |c| {
        quoted ^= c == '"';
        c == ',' && !quoted
    });
    parts
        .map(|part| part.trim_matches('"'))
        .filter(|part| !part.is_empty())
}

/// The flags of `millpond mount`, by which mount options are checked.
struct KnownFlags(clap::Command);

impl KnownFlags {
    /// Returns the flags, as the arguments of `millpond mount` define them.
    fn of_mount_command() -> Self {
        Self(MountArgs::augment_args(clap::Command::new("mount")))
    }

    /// Returns the command-line flag for the mount option `option`.
    ///
    /// # Errors
    /// [`UsageError`] for an unknown option, and for a missing or unexpected value.
    fn flag(&self, option: &str) -> Result<OsString, UsageError> {
        let (key, value) = match option.split_once('=') {
            Some((key, value)) => (key, Some(value.trim_matches('"'))),
            None => (option, None),
        };
        if let (Some(name), Some(value)) = (key.strip_prefix("option."), value) {
            return Ok(format!("--option={name}={value}").into());
        }
        // mount options are written with underscores, command-line flags with hyphens.
        let flag = key.replace('_', "-");
        let mut options = self
            .0
            .get_arguments()
            .filter(|arg| !arg.is_hide_set() && !NOT_OPTIONS.contains(&flag.as_str()));
        let long = options.find(|arg| arg.get_long() == Some(&flag));
        match (long.map(|arg| arg.get_action().takes_values()), value) {
            (Some(true), Some(value)) => Ok(format!("--{flag}={value}").into()),
            (Some(false), None) => Ok(format!("--{flag}").into()),
            (Some(true), None) => Err(UsageError(format!("option {key} needs a value: {key}=…"))),
            (Some(false), Some(_)) => Err(UsageError(format!("option {key} takes no value"))),
            (None, _) => Err(UsageError(format!(
                "unknown option {key}: it is neither one that all mounts have nor a flag of \
                 `millpond mount` (with _ for -); options of a store are written option.KEY=VALUE"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;

    fn call(line: &[&str]) -> Result<HelperCall, UsageError> {
        parse_arguments(line.iter().map(OsString::from))
    }

    fn flags(options: &str) -> Vec<String> {
        let call = call(&["coord:7000/data", "/mnt", "-o", options]).unwrap();
        let generic = call.generic.arguments();
        (call.flags.into_iter().chain(generic))
            .map(|flag| flag.into_string().unwrap())
            .collect()
    }

    #[test]
    fn the_program_name_starts_the_helper() {
        let is = |name: &str| is_helper(Some(&OsString::from(name)));
        assert!(is("/sbin/mount.fuse.millpond") && is("mount.millpond"));
        assert!(!is("/usr/bin/millpond") && !is_helper(None));
    }

    #[test]
    fn options_become_flags() {
        let options = "rw,noauto,_netdev,x-systemd.automount,allow_other,metadata_ttl=5s,\
                       cache_dir=/c,option.region=eu-1,option.sas=a=b";
        let expected = [
            "--allow-other",
            "--metadata-ttl=5s",
            "--cache-dir=/c",
            "--option=region=eu-1",
            "--option=sas=a=b",
        ];
        assert_eq!(flags(options), expected);
        assert_eq!(
            flags("state_dir=\"/a,b\",ro,ro"),
            ["--state-dir=/a,b", "--read-only"]
        );
    }

    #[test]
    fn unknown_options_are_refused_unless_mount_is_sloppy() {
        for (options, word) in [
            ("metadata_tll=1s", "metadata_tll"),
            ("allow_other=1", "no value"),
            ("cache_dir", "needs a value"),
            ("background", "background"),
            ("supervised", "supervised"),
            ("option=a", "option"),
        ] {
            let error = call(&["s3://b", "/mnt", "-o", options]).unwrap_err();
            assert!(error.to_string().contains(word), "{error}");
        }
        assert!(call(&["s3://b"]).is_err() && call(&["s3://b", "/m", "-Z"]).is_err());
        assert!(call(&["-s", "s3://b", "/m", "-o", "unheard_of"]).is_ok());
    }

    #[test]
    fn short_flags_can_be_combined() {
        let call = call(&[
            "s3://b/p",
            "/mnt",
            "-nfvo",
            "umask=022",
            "-t",
            "fuse.millpond",
        ])
        .unwrap();
        assert_eq!(
            (call.source.as_os_str(), call.dir.as_os_str()),
            (OsStr::new("s3://b/p"), OsStr::new("/mnt"))
        );
        assert!(call.is_fake);
        assert_eq!(call.flags, ["--umask=022"]);
    }
}
