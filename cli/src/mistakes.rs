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
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(unexpected))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return error;
    };
    let mut after_mount = words.iter().skip_while(|word| **word != "mount");
    let remedy = after_mount.find_map(|word| meant_mounts(word)).or_else(|| {
        let option = option_for(unexpected).filter(|_| takes_options(&words))?;
        Some(format!(
            "there is no flag {unexpected}: write `--option {option}`"
        ))
    });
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
    if let Some(remedy) = meant_mounts(first) {
        return Err(UsageError(remedy));
    }
    let mistake = match store {
        _ if !dir_is_source || dir.exists() => return Ok(()),
        Some(_) => "the source comes first, and the directory second",
        None => "name a directory after the source",
    };
    Err(UsageError(format!(
        "{mistake}: `millpond mount s3://BUCKET /mnt/data`"
    )))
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

/// Returns the remedy if `word`, an argument of `millpond mount`, is a command of `millpond mounts`.
fn meant_mounts(word: &str) -> Option<String> {
    // Building the command line takes time, so real sources and directories are ruled out first.
    if word.contains('/') || Path::new(word).exists() {
        return None;
    }
    let word = match word {
        "list" => "ls",
        "remove" => "rm",
        word => word,
    };
    let program = crate::command_line();
    program.find_subcommand("mounts")?.find_subcommand(word)?;
    Some(format!(
        "write `millpond mounts {word}`: `mounts` manages the stores of a cluster, and `mount` \
         shows one in a directory of this host"
    ))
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
