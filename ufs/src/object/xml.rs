//! Single elements of the XML documents that stores send.

use std::ops::Range;

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;

/// An element of a document.
#[derive(Debug)]
pub(crate) struct Element<'a> {
    /// The name, without a namespace.
    pub(crate) tag: &'static str,
    /// The place in the document, with both tags.
    pub(crate) span: Range<usize>,
    /// The document between the tags.
    pub(crate) content: &'a str,
}

/// Returns the elements with one of `tags`, at any depth and in the order of the document. They end where it is malformed.
pub(crate) fn elements<'a>(
    document: &'a str,
    tags: &[&'static str],
) -> impl Iterator<Item = Element<'a>> {
    // The reader would skip a byte order mark without counting it.
    let skipped = document.len() - document.trim_start_matches('\u{feff}').len();
    let mut reader = Reader::from_str(&document[skipped..]);
    reader.config_mut().expand_empty_elements = true;
    let at = move |position: u64| skipped + position as usize;
    std::iter::from_fn(move || {
        loop {
            let start = at(reader.buffer_position());
            match reader.read_event().ok()? {
                Event::Start(open) => {
                    let name = open.local_name();
                    if let Some(tag) = tags.iter().find(|tag| **tag == name.as_ref()) {
                        let inner = reader.read_to_end(open.name()).ok()?;
                        let content = document.get(at(inner.start)..at(inner.end))?;
                        let span = start..at(reader.buffer_position());
                        return Some(Element { tag, span, content });
                    }
                }
                Event::Eof => return None,
                _ => {}
            }
        }
    })
}

/// Returns the text of the first element `tag`, with its white space. Returns `None` if there is none, or it has an
/// escape that XML does not have.
pub(crate) fn text(document: &str, tag: &'static str) -> Option<String> {
    let content = elements(document, &[tag]).next()?.content;
    let verbatim = content.strip_prefix("<![CDATA[");
    match verbatim.and_then(|rest| rest.strip_suffix("]]>")) {
        Some(verbatim) => Some(verbatim.to_owned()),
        None => Some(unescape(content).ok()?.into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_found_in_any_usual_form() {
        for (document, found) in [
            (
                "\u{feff}<?xml version=\"1.0\"?><a><Key> x&amp;&#x20;é </Key></a>",
                Some(" x& é "),
            ),
            ("<s3:Key xmlns:s3=\"urn:s3\">x</s3:Key>", Some("x")),
            (
                "<!-- <Key>no</Key> --><Key><![CDATA[<&>]]></Key>",
                Some("<&>"),
            ),
            ("<Keys>no</Keys><Key/>", Some("")),
            ("<Key>&unknown;</Key>", None),
            ("<Key>cut off", None),
        ] {
            assert_eq!(text(document, "Key").as_deref(), found, "{document}");
        }
    }
}
