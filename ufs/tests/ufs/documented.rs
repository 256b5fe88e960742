//! The page about configuration lists the options that there are.

use std::path::Path;

use millpond_ufs::{OptionSpec, Scheme, all_options};

const BEGIN: &str = "<!-- store options: begin -->\n";
const END: &str = "<!-- store options: end -->";

/// Returns the table of all options: one row for each, with the schemes that accept it.
fn table() -> String {
    let mut rows: Vec<(&OptionSpec, Vec<&str>)> = Vec::new();
    for (scheme, option) in all_options() {
        let same = |(row, _): &&mut (&OptionSpec, _)| {
            (row.key, row.help, row.default) == (option.key, option.help, option.default)
        };
        match rows.iter_mut().find(same) {
            Some((_, schemes)) => schemes.push(scheme.name()),
            None => rows.push((option, vec![scheme.name()])),
        }
    }
    let mut table = String::from("| option | stores | default | meaning |\n|---|---|---|---|\n");
    for (option, schemes) in rows {
        let stores = match schemes.len() == Scheme::ALL.len() {
            true => "all".to_owned(),
            false => schemes.join(", "),
        };
        let cells = [
            &format!("`{}`", option.key),
            &stores,
            option.default,
            option.help,
        ];
        let cells = cells.map(|cell: &str| cell.replace('|', "\\|"));
        table += &format!("| {} |\n", cells.join(" | "));
    }
    table
}

#[test]
fn the_page_about_configuration_lists_every_option() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/settings.md");
    let text = std::fs::read_to_string(&page).unwrap();
    let (before, rest) = text.split_once(BEGIN).unwrap();
    let (actual, after) = rest.split_once(END).unwrap();
    let expected = table();
    if std::env::var_os("MILLPOND_TEST_WRITE").is_some() {
        std::fs::write(&page, format!("{before}{BEGIN}{expected}{END}{after}")).unwrap();
        return;
    }
    assert!(
        actual == expected,
        "run MILLPOND_TEST_WRITE=1 .ci/try ufs documented"
    );
}
