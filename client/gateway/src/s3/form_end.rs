//! Ends a POST form after its file.
//!
//! S3 ignores what follows the file, such as the field of a submit button. The S3 library refuses
//! that, and also a last line without a line break, and boundaries like `*****`.

use std::io;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _, stream};
use tokio_util::codec::{Decoder, FramedRead};
use tokio_util::io::StreamReader;

/// Returns the content type and the body of a form that ends after its file, and has a new boundary.
/// `fields` is the text before the content of the file, and `rest` is all that follows it.
pub(super) fn end_after_file<S: Stream<Item = io::Result<Bytes>>>(
    boundary: &str,
    fields: &str,
    rest: S,
) -> (String, impl Stream<Item = io::Result<Bytes>> + use<S>) {
    let own_boundary = format!("{:032x}", rand::random::<u128>());
    let delimiter = format!("\r\n--{boundary}");
    let own_delimiter = format!("\r\n--{own_boundary}");
    // The first delimiter needs no line break before it.
    let fields = format!("\r\n{fields}").replace(&delimiter, &own_delimiter);
    let decoder = FileDecoder {
        delimiter,
        last_line: Some(format!("{own_delimiter}--\r\n")),
    };
    let file = FramedRead::new(StreamReader::new(rest), decoder);
    (
        format!("multipart/form-data; boundary={own_boundary}"),
        stream::iter([Ok(Bytes::from(fields).slice(2..))]).chain(file),
    )
}

/// Passes on the bytes before `delimiter`, and then `last_line`.
struct FileDecoder {
    delimiter: String,
    /// `None` once it is passed on.
    last_line: Option<String>,
}

impl Decoder for FileDecoder {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<Bytes>> {
        if self.last_line.is_none() {
            input.clear();
            return Ok(None);
        }
        let delimiter = self.delimiter.as_bytes();
        let found = input
            .windows(delimiter.len())
            .position(|bytes| bytes[0] == b'\r' && bytes == delimiter);
        if found == Some(0) {
            return Ok(self.last_line.take().map(Bytes::from));
        }
        // The last bytes may be the beginning of a delimiter.
        let len = found.unwrap_or_else(|| input.len().saturating_sub(delimiter.len()));
        Ok((len > 0).then(|| input.split_to(len).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt as _;

    use super::*;

    #[tokio::test]
    async fn a_form_ends_after_its_file_wherever_the_body_is_cut() {
        for content in ["", "a\r\n--*\r\n"] {
            for end in ["--\r\n", "--", "--\r\nepilogue", "\r\nfield\r\n--**--\r\n"] {
                let rest = format!("{content}\r\n--**{end}");
                for len in 1..=rest.len() {
                    let pieces = rest.as_bytes().chunks(len).map(Bytes::copy_from_slice);
                    let fields = "--**\r\nkey--**\r\n--**\r\nfile\r\n\r\n";
                    let (kind, form) = end_after_file("**", fields, stream::iter(pieces).map(Ok));
                    let form = form.try_collect::<BytesMut>().await.unwrap();
                    let own = kind.split_once('=').unwrap().1;
                    assert_eq!(
                        str::from_utf8(&form).unwrap().replace(own, "B"),
                        format!("--B\r\nkey--**\r\n--B\r\nfile\r\n\r\n{content}\r\n--B--\r\n")
                    );
                }
            }
        }
    }

    #[tokio::test]
    async fn a_file_without_an_end_is_an_error() {
        let rest = stream::iter([Ok(Bytes::from_static(b"content\r\n--*"))]);
        let (_, form) = end_after_file("**", "", rest);
        form.try_collect::<BytesMut>().await.unwrap_err();
    }
}
