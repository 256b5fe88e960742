//! The tables of flags in `docs/reference/settings.md` are written from the programs' help.

use std::path::Path;

use clap::{Arg, Args as _, Command};
use millpond_cache_node::NodeArgs;
use millpond_coordinator::CoordinatorArgs;

/// Most commands that a row names. A flag of more commands is listed as one of "many".
const MAX_NAMED_COMMANDS: usize = 8;

/// The part of a flag's help that its row shows.
#[derive(Clone, Copy, PartialEq)]
enum Help {
    Summary,
    Whole,
}

/// Returns the cells of a flag's row: its name, its default, and its help.
fn cells(flag: &Arg, wanted: Help) -> Option<String> {
    let help = flag
        .get_long_help()
        .or_else(|| flag.get_help())?
        .to_string();
    let (summary, more) = help.split_once("\n\n").unwrap_or((&help, ""));
    let mut name = format!("--{}", flag.get_long()?);
    if let Some(short) = flag.get_short() {
        name = format!("-{short}, {name}");
    }
    let mut default = "off";
    // A switch that overrides a file may be written `--switch=false`.
    if flag.get_action().takes_values() && !flag.is_require_equals_set() {
        name = format!("{name} {}", flag.get_value_names()?[0]);
        let declared = flag.get_default_values().first();
        default = declared.and_then(|it| it.to_str()).unwrap_or("none");
    }
    let named = summary
        .strip_suffix(']')
        .and_then(|it| it.split_once(" [default: "));
    let (summary, default) = named.unwrap_or((summary, default));
    let more = if wanted == Help::Whole { more } else { "" };
    let effect = format!("{}. {more}", summary.trim_end_matches('.'));
    // Markdown would take the stars of a pattern for emphasis.
    let default = with_code(default).replace('*', "\\*");
    let cells = [format!("`{name}`"), default, with_code(&effect)];
    Some(cells.map(|it| it.replace('|', "\\|")).join(" | "))
}

/// Returns `text` on one line, with flags and paths marked as code.
fn with_code(text: &str) -> String {
    let mut is_quoted = false;
    let as_code = |word: &str| {
        is_quoted ^= word.matches('`').count() % 2 == 1;
        let (bare, end) = word.split_at(word.trim_end_matches(['.', ',', ';', ':', ')']).len());
        let is_code = bare.starts_with(['-', '/', '~']) && !bare.contains('`') && !is_quoted;
        if is_code {
            format!("`{bare}`{end}")
        } else {
            word.to_owned()
        }
    };
    let words: Vec<_> = text.split_whitespace().map(as_code).collect();
    words.join(" ")
}

/// Returns the cells of each visible flag of `command`.
fn rows(command: &Command, wanted: Help) -> impl Iterator<Item = String> {
    let flags = command.get_arguments().filter(|flag| !flag.is_hide_set());
    // All programs have these two, so the page describes them once.
    let flags = flags.filter(|flag| !matches!(flag.get_id().as_str(), "log_level" | "log_format"));
    flags.filter_map(move |flag| cells(flag, wanted))
}

/// Returns the table of a program that keeps running.
fn program_table(program: &Command) -> String {
    let mut table = String::from("| flag | default | effect |\n|---|---|---|\n");
    table.extend(rows(program, Help::Whole).map(|cells| format!("| {cells} |\n")));
    table
}

/// Adds the rows of the commands below `parent` to `found`, each with the commands that have it.
fn collect_rows(parent: &Command, prefix: &str, found: &mut Vec<(String, Vec<String>)>) {
    for command in parent.get_subcommands().filter(|it| !it.is_hide_set()) {
        let name = format!("{prefix}{}", command.get_name());
        // `run` has the flags of `mount`.
        if name == "mount" || name == "run" {
            continue;
        }
        for cells in rows(command, Help::Summary) {
            let name = format!("`{name}`");
            match found.iter_mut().find(|(known, _)| *known == cells) {
                Some((_, commands)) => commands.push(name),
                None => found.push((cells, vec![name])),
            }
        }
        collect_rows(command, &format!("{name} "), found);
    }
}

/// Returns the table of all commands but `mount`. Commands with the same flag share its row.
fn commands_table(program: &Command) -> String {
    let mut found = Vec::new();
    collect_rows(program, "", &mut found);
    found.sort_by_key(|(_, commands)| commands.len() <= MAX_NAMED_COMMANDS);
    let mut table = String::from("| command | flag | default | effect |\n|---|---|---|---|\n");
    table.extend(found.iter().map(|(cells, commands)| {
        if commands.len() > MAX_NAMED_COMMANDS {
            format!("| many | {cells} |\n")
        } else {
            format!("| {} | {cells} |\n", commands.join(", "))
        }
    }));
    table
}

#[test]
fn the_page_about_configuration_lists_every_flag() {
    let millpond = millpond::command_line();
    let coordinator = CoordinatorArgs::augment_args(Command::new("coordinator"));
    let node = NodeArgs::augment_args(Command::new("cache-node"));
    let mount = millpond.find_subcommand("mount").unwrap();
    let tables = [
        ("coordinator", program_table(&coordinator)),
        ("cache-node", program_table(&node)),
        ("mount", program_table(mount)),
        ("command", commands_table(&millpond)),
    ];

    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/settings.md");
    let actual = std::fs::read_to_string(&page).unwrap();
    let mut expected = actual.clone();
    for (name, table) in tables {
        let begin = format!("<!-- {name} flags: begin -->\n");
        let start = expected.find(&begin).unwrap() + begin.len();
        let end = expected.find(&format!("<!-- {name} flags: end -->"));
        expected.replace_range(start..end.unwrap(), &table);
    }
    if std::env::var_os("MILLPOND_TEST_WRITE").is_some() {
        return std::fs::write(&page, expected).unwrap();
    }
    assert!(
        actual == expected,
        "run MILLPOND_TEST_WRITE=1 .ci/try cli documented_flags"
    );
}
