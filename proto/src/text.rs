//! Decodes text files that people write: settings, credentials, tokens, certificates, lists.
//!
//! Editors and shells save them as UTF-8 with or without a byte order mark, or as UTF-16 with one, and end lines with
//! LF or CRLF. All of these decode to the same text.

use std::borrow::Cow;
use std::io;
use std::path::Path;

use encoding_rs::UTF_8;

/// Reads the text file at `path`. The result has no byte order mark, and its lines end with LF.
///
/// # Errors
/// Errors of the file system; `InvalidData` with a [`TextError`] that says how to save the file.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?).map_err(io::Error::from)
}

/// Decodes the bytes of a text file, as [`read`] does.
///
/// # Errors
/// [`TextError`] for an unsupported or damaged encoding.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (text, _, is_damaged) = UTF_8.decode(bytes);
    // UTF-32, and UTF-16 without a byte order mark, decode with a NUL beside each ASCII character.
    let is_wrong = |c| c == '\0' || (is_damaged && c == char::REPLACEMENT_CHARACTER);
    if let Some(line) = text.lines().position(|line| line.contains(is_wrong)) {
        return Err(TextError { line: line + 1 });
    }
    // A file that was joined from several, such as a certificate chain, has a mark in front of each part.
    Ok(text.replace("\r\n", "\n").replace("\n\u{feff}", "\n"))
}

/// Decodes a list of names. Bytes that cannot be decoded become U+FFFD, so that one damaged name does not make the
/// others unusable.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// The error for a file that is neither UTF-8, nor UTF-16 with a byte order mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8; save the file as UTF-8")]
pub struct TextError {
    /// Number of the first line that is no text, from 1.
    pub line: usize,
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_supported_encoding_decodes_to_the_same_text() {
        let text = "a = \"é𝄞\"\nb\n";
        let with_mark = format!("\u{feff}{text}");
        let crlf = with_mark.replace('\n', "\r\n");
        for bytes in [
            text.as_bytes().to_vec(),
            with_mark.clone().into_bytes(),
            crlf.clone().into_bytes(),
            utf16(&with_mark, u16::to_le_bytes),
            utf16(&crlf, u16::to_be_bytes),
        ] {
            assert_eq!(decode_lossy(&bytes).replace('\r', ""), text);
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
        }
        let joined = "\u{feff}one\r\n\u{feff}two\n".as_bytes().to_vec();
        assert_eq!(decode(&joined).as_deref(), Ok("one\ntwo\n"));
    }

    #[test]
    fn the_error_names_the_first_line_in_another_encoding() {
        let cases: [(&[u8], _); 4] = [
            (b"a\nb\xe9\n", 2),
            (b"\xff\xfea", 1),
            (b"\xff\xfe\0\0a\0\0\0", 1),
            (b"a\0b\0", 1),
        ];
        for (bytes, line) in cases {
            assert_eq!(decode(bytes), Err(TextError { line }));
        }
        assert_eq!(decode_lossy(b"a\nb\xe9\n"), "a\nb\u{fffd}\n");
    }
}
