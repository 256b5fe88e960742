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

    fn follow(&mut self, byte: u8) -> io::Result<()> {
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
        self.line += u64::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
        self.previous = byte;
        Ok(())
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
        buffer[..len].iter().try_for_each(|it| self.follow(*it))?;
        Ok(len)
    }
}
