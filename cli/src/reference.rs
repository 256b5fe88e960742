//! The `millpond completion` and `millpond man` commands.
//!
//! Both generate their output from the definition of the command line, so that it is never out of date.

use std::fs;
use std::path::PathBuf;

use anyhow::Context as _;
use clap::{Command, ValueEnum};
use clap_complete::Shell;

use crate::output;

/// Print a completion script for a shell
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond completion bash >/usr/share/bash-completion/completions/millpond
  millpond completion zsh >/usr/local/share/zsh/site-functions/_millpond
  millpond completion fish >~/.config/fish/completions/millpond.fish")]
pub(crate) struct CompletionArgs {
    /// Shell that reads the script
    shell: CompletionShell,
}

/// A shell for which there is a completion script.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum CompletionShell {
    Bash,
    Zsh,
    Fish,
}

/// Write a man page for each command
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  millpond man --out /usr/local/share/man/man1")]
pub(crate) struct ManArgs {
    /// Directory for the pages, created if it does not exist
    #[arg(long, value_name = "DIR", default_value = "man")]
    out: PathBuf,
}

/// Prints the completion script for `program`, the definition of the command line.
pub(crate) fn print_completion(args: &CompletionArgs, program: &Command) -> anyhow::Result<()> {
    output::bytes(&completion_script(args.shell, program))?;
    Ok(output::flush()?)
}

/// Writes the man pages of `program`, the definition of the command line, and of all its visible commands.
pub(crate) fn write_man_pages(args: &ManArgs, program: Command) -> anyhow::Result<()> {
    let dir = args.out.display();
    let written =
        fs::create_dir_all(&args.out).and_then(|()| clap_mangen::generate_to(program, &args.out));
    written.with_context(|| format!("cannot write man pages to {dir}"))?;
    Ok(output::line(format!("wrote the man pages to {dir}"))?)
}

/// Returns the completion script of `program` for `shell`.
fn completion_script(shell: CompletionShell, program: &Command) -> Vec<u8> {
    let shell = match shell {
        CompletionShell::Bash => Shell::Bash,
        CompletionShell::Zsh => Shell::Zsh,
        CompletionShell::Fish => Shell::Fish,
    };
    let mut visible = without_hidden(program).version(env!("CARGO_PKG_VERSION"));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut visible, program.get_name(), &mut script);
    script
}

/// Returns `command` without its hidden flags and subcommands.
fn without_hidden(command: &Command) -> Command {
    // clap_complete offers hidden ones, too, and clap cannot remove anything from a command. So this makes new
    // commands, whose names must be static. The leak is harmless: the process ends when it has printed the script.
    let name: &'static str = command.get_name().to_owned().leak();
    let args = command.get_arguments().filter(|arg| !arg.is_hide_set());
    let subcommands = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    Command::new(name)
        .about(command.get_about().cloned().unwrap_or_default())
        .allow_missing_positional(command.is_allow_missing_positional_set())
        .args(args.cloned())
        .subcommands(subcommands.map(without_hidden))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::Write as _;
    use std::process::{Command as Process, Stdio};

    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::MillpondCli;

    /// Macros that man(7) defines, and requests that every roff program knows.
    const MACROS: [&str; 13] = [
        "TH", "SH", "SS", "PP", "TP", "IP", "RS", "RE", "br", "ie", "el", "nf", "fi",
    ];

    /// Returns the names of all visible commands below `command`, such as `millpond-fs-cp`, and of itself.
    fn visible_commands(command: &Command, name: &str) -> BTreeSet<String> {
        let subcommands = command.get_subcommands().filter(|sub| !sub.is_hide_set());
        let below = subcommands.flat_map(|sub| {
            let name = format!("{name}-{}", sub.get_name());
            visible_commands(sub, &name)
        });
        below.chain([name.to_owned()]).collect()
    }

    #[test]
    fn each_completion_script_names_all_visible_commands() {
        let program = MillpondCli::command();
        for shell in CompletionShell::value_variants() {
            let script = String::from_utf8(completion_script(*shell, &program)).unwrap();
            let words: BTreeSet<&str> = script
                .split(|c: char| !c.is_alphanumeric() && c != '-')
                .collect();
            for command in visible_commands(&program, "millpond") {
                // A command's own name may have hyphens too.
                let mut tails = command.match_indices('-').map(|(at, _)| &command[at + 1..]);
                let is_named = command == "millpond" || tails.any(|name| words.contains(name));
                assert!(is_named, "{shell:?} lacks {command}");
            }
            for hidden in ["dev-node", "supervised-again"] {
                assert!(!script.contains(hidden), "{shell:?} shows {hidden}");
            }
        }
    }

    #[test]
    fn bash_accepts_its_completion_script() {
        let script = completion_script(CompletionShell::Bash, &MillpondCli::command());
        let mut bash = Process::new("bash")
            .arg("-n")
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        bash.stdin.take().unwrap().write_all(&script).unwrap();
        let output = bash.wait_with_output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && stderr.is_empty(), "{stderr}");
    }

    #[test]
    fn each_visible_command_has_a_man_page_without_errors() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("new/man1");
        let program = MillpondCli::command();
        let commands = visible_commands(&program, "millpond");
        write_man_pages(&ManArgs { out: out.clone() }, program).unwrap();
        let pages = fs::read_dir(&out).unwrap().map(|page| page.unwrap().path());
        let pages: BTreeSet<PathBuf> = pages.collect();
        let expected = commands.iter().map(|name| out.join(format!("{name}.1")));
        assert_eq!(pages, expected.collect());

        for page in &pages {
            let text = fs::read_to_string(page).unwrap();
            for line in text.lines().filter(|line| line.starts_with(['.', '\''])) {
                let name = line[1..].split(' ').next().unwrap();
                assert!(MACROS.contains(&name), "{}: {line}", page.display());
            }
        }
        let groff = Process::new("groff")
            .args(["-man", "-Kutf8", "-Tutf8", "-z", "-ww"])
            .args(&pages)
            .output();
        match groff {
            Ok(output) => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                assert!(output.status.success() && stderr.is_empty(), "{stderr}");
            }
            Err(error) => {
                millpond_s3_fixture::skip(format!("groff cannot check the pages: {error}"))
            }
        }
    }
}
