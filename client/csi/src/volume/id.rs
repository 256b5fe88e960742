//! The ids and directory names of dynamic volumes.

use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::{TextMap, VolumeSource};

/// The id of a dynamic volume: `mp1#DIRECTORY#SOURCE[#KEY=VALUE…]`.
///
/// It holds everything that is needed to find the volume, because `DeleteVolume` gets no attributes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DynamicVolumeId {
    /// Name of the volume's directory in the source.
    pub(crate) directory: String,
    /// Source of the storage class.
    pub(crate) source: VolumeSource,
    /// Options of the store, without credentials.
    pub(crate) store_options: TextMap,
}

impl DynamicVolumeId {
    /// Parses `id`. Returns `None` if the driver cannot have made it.
    pub(crate) fn parse(id: &str) -> Option<Self> {
        let decode = |text| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        let mut fields = id.strip_prefix(PREFIX)?.split('#');
        let directory = fields.next().filter(|name| is_plain(name))?.to_owned();
        let source = VolumeSource::parse(&decode(fields.next()?)?).ok()?;
        let options = fields.map(|field| {
            let (key, value) = field.split_once('=')?;
            Some((key.to_owned(), decode(value)?))
        });
        Some(Self {
            directory,
            source,
            store_options: options.collect::<Option<_>>()?,
        })
    }
}

impl fmt::Display for DynamicVolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = self.source.to_string();
        let source = utf8_percent_encode(&source, ESCAPED);
        write!(f, "{PREFIX}{}#{source}", self.directory)?;
        for (key, value) in &self.store_options {
            write!(f, "#{key}={}", utf8_percent_encode(value, ESCAPED))?;
        }
        Ok(())
    }
}

/// Returns the directory of the volume `name`: the name itself if that is safe in every store, else a hash of it.
pub(crate) fn directory_name(name: &str) -> String {
    match is_plain(name) {
        true => name.to_owned(),
        false => format!("volume-{}", &blake3::hash(name.as_bytes()).to_hex()[..32]),
    }
}

/// Reports whether `name` is short, and neither hidden nor a path.
fn is_plain(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && (name.chars()).all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// Marks an id as that of a dynamic volume, in the first version of the format.
const PREFIX: &str = "mp1#";

/// Characters that are percent-encoded in a field.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'#').add(b'%').add(b' ');

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::text_map;

    #[test]
    fn an_id_keeps_source_and_options() {
        let id = DynamicVolumeId {
            directory: "pvc-1".to_owned(),
            source: VolumeSource::parse("s3://b/a#b%20 ä").unwrap(),
            store_options: text_map(&[("endpoint", "http://h:1/#x=y"), ("region", "")]),
        };
        assert_eq!(DynamicVolumeId::parse(&id.to_string()), Some(id));
    }

    #[test]
    fn no_id_names_anything_but_a_child_of_its_source() {
        for directory in ["", ".", "..", "a/b", ".volumes", "%2e%2e"] {
            let id = format!("mp1#{directory}#s3://b");
            assert_eq!(DynamicVolumeId::parse(&id), None, "{id}");
            assert!(is_plain(&directory_name(directory)));
        }
        assert_ne!(directory_name("a/b"), directory_name("a b"));
    }
}
