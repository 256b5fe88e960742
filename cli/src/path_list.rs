//! Reads lists of paths as editors, spreadsheets and `find` save them.

use std::io::Read as _;
use std::path::Path;

use anyhow::Context as _;
use millpond_proto::text::{self, TextError};

/// Returns the lines of the list in `file`, or of standard input for `-`. Comments and lines without
/// a path become empty, so that the others keep their numbers.
pub(crate) fn read_list(file: &Path) -> anyhow::Result<Vec<String>> {
    let read = || {
        let mut bytes = Vec::new();
        match file == Path::new("-") {
            true => std::io::stdin().lock().read_to_end(&mut bytes)?,
            false => std::fs::File::open(file)?.read_to_end(&mut bytes)?,
        };
        anyhow::Ok(split_list(&bytes)?)
    };
    read().with_context(|| format!("cannot read the list {}", file.display()))
}

/// Splits the content of a list into its lines.
pub(crate) fn split_list(bytes: &[u8]) -> Result<Vec<String>, TextError> {
    let mut text = text::decode_lossy(bytes);
    // Paths are UTF-8, so other bytes can only come from an editor that saves Latin-1.
    if text.contains('\u{fffd}') && !bytes.contains(&0) {
        let chars = bytes.utf8_chunks().flat_map(|chunk| {
            chunk
                .valid()
                .chars()
                .chain(chunk.invalid().iter().copied().map(char::from))
        });
        text = chars.collect();
    }
    // Names from `find -print0` are exact. In UTF-16 without a byte order mark, half the bytes are NUL.
    match text.matches('\0').count() {
        0 => Ok(text
            .lines()
            .flat_map(|line| line.split('\r'))
            .map(path_in)
            .collect()),
        count if count * 5 < bytes.len() * 2 => Ok(text.split('\0').map(str::to_owned).collect()),
        _ => Err(TextError::Nul),
    }
}

/// Returns `line` without quotes and invisible marks. Blanks stay where they may be part of a name.
fn path_in(line: &str) -> String {
    let line = line.trim_matches(['\u{feff}', '\u{200b}', '\u{1a}']);
    let cell = line.trim_matches(|c: char| c.is_whitespace() || c == ',' || c == ';');
    let between = |quote: char| cell.strip_prefix(quote)?.strip_suffix(quote);
    if cell.is_empty() || cell.starts_with('#') {
        String::new()
    } else if let Some(quoted) = between('"').or_else(|| between('\'')) {
        quoted.replace("\"\"", "\"")
    } else if cell.starts_with('/') || cell.starts_with("./") {
        line.trim_start().to_owned()
    } else {
        line.to_owned()
    }
}
