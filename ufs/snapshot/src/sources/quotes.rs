//! Finds a quote that was not meant to open a field. The parser of CSV would silently take the next
//! rows for the text of that field.

use std::io::{self, Read};

/// The place of a byte in its field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Start,
    Plain,
    Quoted,
    /// Behind a quote that ends the field, unless another one follows.
    AfterQuote,
}

/// Passes a text on. Fails if a quoted field has no end, or has several lines and goes on behind its end.
pub(super) struct QuoteCheck<R> {
    text: R,
    separator: u8,
    place: Place,
    line: u64,
    /// The line in which the last quoted field has begun.
    opened_in: u64,
    previous: u8,
}

impl<R> QuoteCheck<R> {
    pub(super) const fn new(text: R, separator: u8) -> Self {
        Self {
            text,
            separator,
            place: Place::Start,
            line: 1,
            opened_in: 0,
            previous: 0,
        }
    }

    /// Takes the next `byte`, and returns the one to pass on.
    fn follow(&mut self, byte: u8) -> io::Result<u8> {
        self.place = match (self.place, byte) {
            (Place::Start, b'"') => {
                self.opened_in = self.line;
                Place::Quoted
            }
            (Place::Quoted, b'"') => Place::AfterQuote,
            (Place::Quoted, _) | (Place::AfterQuote, b'"') => Place::Quoted,
            (_, b'\n' | b'\r') => Place::Start,
            _ if byte == self.separator => Place::Start,
            (Place::AfterQuote, _) if self.opened_in < self.line => return Err(self.unclosed()),
            _ => Place::Plain,
        };
        let ends_line = byte == b'\r' || (byte == b'\n' && self.previous != b'\r');
        self.line += u64::from(ends_line);
        self.previous = byte;
        // The parser ends a row at either byte, but counts only line feeds. So these come first.
        Ok(match byte {
            b'\r' | b'\n' if self.place == Place::Start && ends_line => b'\n',
            b'\n' if self.place == Place::Start => b'\r',
            _ => byte,
        })
    }

    fn unclosed(&self) -> io::Error {
        io::Error::other(format!(
            "line {}: a field begins with a quote that is not closed; put the field in quotes, and \
             double those within it",
            self.opened_in
        ))
    }
}

impl<R: Read> Read for QuoteCheck<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.text.read(buffer)?;
        if len == 0 && !buffer.is_empty() && self.place == Place::Quoted {
            return Err(self.unclosed());
        }
        for byte in &mut buffer[..len] {
            *byte = self.follow(*byte)?;
        }
        Ok(len)
    }
}
