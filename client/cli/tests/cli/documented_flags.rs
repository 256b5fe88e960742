//! The table of the flags of `millpond mount` in `docs/CONFIGURATION.md` is written from their help.

use std::path::Path;

const BEGIN: &str = "<!-- mount flags: begin -->\n";
const END: &str = "<!-- mount flags: end -->";

/// Returns the row of a flag: its name, its default, and the rest of its help.
fn row(flag: &clap::Arg) -> Option<String> {
    let help = flag
        .get_long_help()
        .or_else(|| flag.get_help())?
        .to_string();
    let (summary, more) = help.split_once("\n\n").unwrap_or((&help, ""));
    let mut name = format!("--{}", flag.get_long()?);
    let mut default = "off";
    if flag.get_action().takes_values() {
        name = format!("{name} {}", flag.get_value_names()?[0]);
        default = "none";
    }
    let named = summary
        .strip_suffix(']')
        .and_then(|it| it.split_once(" [default: "));
    let (summary, default) = named.unwrap_or((summary, default));
    let mut is_quoted = false;
    let as_code = |word: &str| {
        is_quoted ^= word.matches('`').count() % 2 == 1;
        let (bare, end) = word.split_at(word.trim_end_matches(['.', ',', ';', ':']).len());
        let is_code = bare.starts_with(['-', '/', '~']) && !bare.contains('`') && !is_quoted;
        if is_code {
            format!("`{bare}`{end}")
        } else {
            word.to_owned()
        }
    };
    let effect = format!("{summary}. {more}");
    let effect: Vec<_> = effect.split_whitespace().map(as_code).collect();
    // Markdown would take the stars of a pattern for emphasis.
    let default = default.replace('*', "\\*");
    let cells = [&format!("`{name}`"), &default, &effect.join(" ")];
    Some(format!(
        "| {} |\n",
        cells.map(|it| it.replace('|', "\\|")).join(" | ")
    ))
}

#[test]
fn the_page_about_configuration_lists_every_flag_of_a_mount() {
    let program = millpond::command_line();
    let flags = program.find_subcommand("mount").unwrap().get_arguments();
    let flags = flags.filter(|flag| !flag.is_hide_set());
    // All commands have these two, so the page describes them in another section.
    let flags = flags.filter(|flag| !matches!(flag.get_id().as_str(), "log_level" | "log_format"));
    let mut table = String::from("| flag | default | effect |\n|---|---|---|\n");
    table.extend(flags.filter_map(row));

    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/CONFIGURATION.md");
    let text = std::fs::read_to_string(&page).unwrap();
    let (before, rest) = text.split_once(BEGIN).unwrap();
    let (actual, after) = rest.split_once(END).unwrap();
    if std::env::var_os("MILLPOND_TEST_WRITE").is_some() {
        return std::fs::write(&page, format!("{before}{BEGIN}{table}{END}{after}")).unwrap();
    }
    assert!(
        actual == table,
        "run MILLPOND_TEST_WRITE=1 .ci/try cli documented_flags"
    );
}
