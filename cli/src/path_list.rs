//! Reads lists of paths as editors, spreadsheets and `find` save them.

use std::io::{Read, Write as _};
use std::path::Path;

use anyhow::{Context as _, ensure};
use millpond_proto::job::MAX_LIST_BYTES;
use millpond_proto::text::{self, TextError};

/// Most bytes of a list before compression.
const MAX_TEXT_BYTES: u64 = 8 << 30;

/// Bytes that are read at a time. No list has so many without the end of a path, or without a path.
const CHUNK_BYTES: u64 = 1 << 20;

/// Returns the lines of the list in `file`, or of standard input for `-`. Comments and lines without
/// a path become empty, so that the others keep their numbers.
pub(crate) fn read_list(file: &Path) -> anyhow::Result<Vec<String>> {
    let read = || {
        let bytes = match file == Path::new("-") {
            true => read_within_limits(std::io::stdin().lock(), MAX_LIST_BYTES)?,
            false => read_within_limits(std::fs::File::open(file)?, MAX_LIST_BYTES)?,
        };
        anyhow::Ok(split_list(&bytes)?)
    };
    read().with_context(|| format!("cannot read the list {}", file.display()))
}

/// Returns all of `input`. It is kept compressed until its end, so that a file that is too long, or
/// no list at all, is refused before it has taken more than `max_compressed` bytes of memory.
fn read_within_limits(mut input: impl Read, max_compressed: usize) -> anyhow::Result<Vec<u8>> {
    let mut compressed = zstd::Encoder::new(Vec::new(), 0)?;
    let mut chunk = Vec::new();
    let mut len = 0;
    while (&mut input).take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
        let has_end = chunk.iter().any(|byte| matches!(byte, b'\n' | b'\r' | 0));
        ensure!(
            chunk.len() < CHUNK_BYTES as usize || (has_end && chunk.iter().any(|byte| *byte != 0)),
            "it is no list of paths: give a text file with one path on each line"
        );
        compressed.write_all(&chunk)?;
        len += chunk.len() as u64;
        ensure!(
            len <= MAX_TEXT_BYTES && compressed.get_ref().len() <= max_compressed,
            "a list may have {} GiB, and {} MiB after compression: split it, or name directories",
            MAX_TEXT_BYTES >> 30,
            max_compressed >> 20
        );
        chunk.clear();
    }
    Ok(zstd::bulk::decompress(&compressed.finish()?, len as usize)?)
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
        _ => Err(TextError { line: 1 }),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_input_is_refused_and_a_long_list_is_not() {
        for byte in [0, b'x'] {
            let error = read_within_limits(std::io::repeat(byte), 1 << 20).unwrap_err();
            assert!(error.to_string().contains("no list of paths"), "{error}");
        }
        let noise = std::fs::File::open("/dev/urandom").unwrap();
        let error = read_within_limits(noise, 1 << 20).unwrap_err();
        assert!(error.to_string().contains("after compression"), "{error}");
        for list in [String::new(), "/data/a\n".repeat(1 << 20)] {
            assert!(read_within_limits(list.as_bytes(), 1 << 20).unwrap() == list.as_bytes());
        }
    }
}
