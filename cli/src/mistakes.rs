//! Remedies for common mistakes on the command line. Each applies only to a line that would fail.

use std::ffi::OsString;
use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use millpond_process::UsageError;
use millpond_ufs::all_options;

/// Flags of other tools, with the option that does the same.
const FOREIGN_FLAGS: [(&str, &str); 3] = [
    ("--endpoint-url", "endpoint=URL"),
    ("--no-sign-request", "credentials=anonymous"),
    ("--sse-kms-key-id", "kms_key_id=KEY"),
];

/// Returns `error` of the parser with a better remedy, if `args` show a known mistake.
pub(crate) fn with_remedy(error: clap::Error, args: &[OsString]) -> clap::Error {
    let words: Vec<_> = args.iter().skip(1).filter_map(|it| it.to_str()).collect();
    let remedy = match (error.kind(), error.get(ContextKind::InvalidArg), &words[..]) {
        (ErrorKind::DisplayHelp | ErrorKind::DisplayVersion, ..) => None,
        (_, _, ["mount", word, ..]) if is_mounts_command(word) => Some(meant_mounts(word)),
        (ErrorKind::UnknownArgument, Some(ContextValue::String(flag)), _) => {
            let option = option_for(flag).filter(|_| takes_options(&words));
            option.map(|it| format!("there is no flag {flag}: write `--option {it}`"))
        }
        _ => None,
    };
    match remedy {
        Some(remedy) => clap::Error::raw(error.kind(), format!("{remedy}\n")),
        None => error,
    }
}

/// Checks the arguments of `millpond mount`. `store` is its SOURCE, if that names no cluster, and
/// `dir_is_source` says that its DIR looks like one.
///
/// # Errors
/// The line is meant for `millpond mounts`, or its arguments are swapped.
pub(crate) fn check_mount(
    store: Option<&str>,
    dir: &Path,
    dir_is_source: bool,
) -> Result<(), UsageError> {
    let first = store.or_else(|| dir.to_str()).unwrap_or_default();
    if is_mounts_command(first) && !Path::new(first).exists() {
        return Err(UsageError(meant_mounts(first)));
    }
    match dir_is_source && !dir.exists() {
        true => Err(UsageError(
            "the source comes first, and the directory second: \
             `millpond mount s3://BUCKET /mnt/data`"
                .to_owned(),
        )),
        false => Ok(()),
    }
}

/// Checks the PATH of `millpond mounts add`.
///
/// # Errors
/// It is a URI.
pub(crate) fn check_added_path(path: &str) -> Result<(), UsageError> {
    match path.contains("://") {
        true => Err(UsageError(
            "the path in the namespace comes first, and the store second: \
             `millpond mounts add /data s3://BUCKET`"
                .to_owned(),
        )),
        false => Ok(()),
    }
}

fn is_mounts_command(word: &str) -> bool {
    // Building the command line takes time, and real sources and directories have a slash.
    !word.contains('/')
        && (crate::command_line().find_subcommand("mounts"))
            .is_some_and(|mounts| mounts.find_subcommand(word).is_some())
}

fn meant_mounts(word: &str) -> String {
    format!(
        "write `millpond mounts {word}`: `mounts` manages the stores of a cluster, and `mount` \
         shows one in a directory of this host"
    )
}

/// Returns the store's option, as KEY=VALUE, that the unknown `flag` probably means.
fn option_for(flag: &str) -> Option<String> {
    if let Some((_, option)) = FOREIGN_FLAGS.iter().find(|(known, _)| *known == flag) {
        return Some((*option).to_owned());
    }
    let key = flag.strip_prefix("--")?.replace('-', "_");
    let is_known = all_options().any(|(_, option)| option.key == key);
    is_known.then(|| format!("{key}=VALUE"))
}

/// Reports whether the command that `words` name has the flag `--option`.
fn takes_options(words: &[&str]) -> bool {
    let mut program = crate::command_line();
    // Passes global flags on to subcommands.
    program.build();
    let command = (words.iter()).fold(&program, |command, word| {
        command.find_subcommand(word).unwrap_or(command)
    });
    (command.get_arguments()).any(|argument| argument.get_long() == Some("option"))
}
