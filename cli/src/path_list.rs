//! Reads a whole list of paths into memory, within limits.

use std::io::{BufReader, Cursor, Read, Write as _};
use std::path::Path;

use anyhow::{Context as _, ensure};
use millpond_list::{ListError, ListReader, ListRow, unpack};
use millpond_proto::job::MAX_LIST_BYTES;

/// Most bytes of a list before compression.
const MAX_TEXT_BYTES: u64 = 8 << 30;

/// Bytes that are read at a time. No list has so many without the end of a path, or without a path.
const CHUNK_BYTES: u64 = 1 << 20;

/// Returns the paths of the list in `file`, or of standard input for `-`, each with its line.
pub(crate) fn read_list(file: &Path) -> anyhow::Result<Vec<(u64, String)>> {
    let read = || {
        let text = match file == Path::new("-") {
            true => unpack(BufReader::new(std::io::stdin()))?,
            false => unpack(BufReader::new(std::fs::File::open(file)?))?,
        };
        anyhow::Ok(split_list(read_within_limits(text, MAX_LIST_BYTES)?)?)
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

/// Returns the paths in the `text` of a list, each with its line.
pub(crate) fn split_list(text: Vec<u8>) -> Result<Vec<(u64, String)>, ListError> {
    let mut list = ListReader::new(Box::new(Cursor::new(text)))?;
    let rows = std::iter::from_fn(|| list.next_row().transpose());
    rows.map(|row| row.map(|ListRow { line, path, .. }| (line, path)))
        .collect()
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
