//! The overview of `millpond --help`: the commands in groups, by task.

use std::fmt::Write as _;

use clap::Command;

/// The commands of each task, as in `docs/use/files.md`.
const GROUPS: [(&str, &str); 10] = [
    ("Start", "dev mount umount run upgrade gateway"),
    ("Work with files", "fs du snapshot gc"),
    ("Make and check storage", "format fsck volume write-back"),
    ("Choose what is cached", "load pin unpin free job"),
    (
        "See what happens",
        "status stats top report info ring locks",
    ),
    ("Find a fault", "doctor explain access-log debug"),
    (
        "Administer the cluster",
        "mounts node coordinators backup restore",
    ),
    ("Control access", "token cert audit keys"),
    ("Run in Kubernetes", "csi kubernetes"),
    ("Get help", "completion man help"),
];

/// Returns `program` with a help that lists its commands under [`GROUPS`]. Clap can only list them in one block.
pub(crate) fn with_groups(program: Command) -> Command {
    let styles = program.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (task, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{task}:{header:#}");
        for name in names.split(' ') {
            // Clap adds the command `help` later.
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or_else(
                || "Print the help of a command".to_owned(),
                ToString::to_string,
            );
            let _ = writeln!(template, "  {literal}{name:<12}{literal:#}  {about}");
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_visible_command_is_in_one_group() {
        let mut program = crate::command_line();
        program.build();
        let visible = program.get_subcommands().filter(|it| !it.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.split(' '))
            .collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);

        let help = program.render_help().to_string();
        assert!(
            help.contains("Start:\n  dev  ") && help.contains("--log-level"),
            "{help}"
        );
    }
}
