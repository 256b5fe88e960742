//! Sizes in bytes, as people write them.

use std::fmt;
use std::str::FromStr;

use bytesize::{ParseOptions, UnitSystem};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A number of bytes, written as `4MiB`, `20GiB`, `1.5GB` or `65536`.
///
/// - Binary units are `KiB MiB GiB TiB PiB` (or `K M G T P`), decimal ones `kB MB GB TB PB`. Case does not matter, and
///   a space may stand before the unit.
/// - A fraction of a byte is dropped. A size that needs more than 64 bits is refused.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Size(pub u64);

impl Size {
    /// Returns a size of `n` mebibytes.
    pub const fn mib(n: u64) -> Self {
        Self(n << 20)
    }

    /// Returns a size of `n` gibibytes.
    pub const fn gib(n: u64) -> Self {
        Self(n << 30)
    }

    /// Returns the number of bytes.
    pub const fn bytes(self) -> u64 {
        self.0
    }
}

/// The error for a text that is not a size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a size; write a number with a unit, like 64MiB, 1GiB or 500MB")]
pub struct BadSize(String);

impl FromStr for Size {
    type Err = BadSize;

    fn from_str(text: &str) -> Result<Self, BadSize> {
        // Mount tables store sizes with a bare `G`, so that stays binary.
        let sizes = ParseOptions::default().short_units(UnitSystem::Iec);
        let size = sizes
            .parse(text.trim())
            .map_err(|_| BadSize(text.to_owned()))?;
        // The library gives its largest size for any that is larger.
        match size.as_u64() {
            u64::MAX if text.trim().parse() != Ok(u64::MAX) => Err(BadSize(text.to_owned())),
            bytes => Ok(Self(bytes)),
        }
    }
}

/// Prints the shortest text that parses to the same size: a whole number in the largest possible binary unit.
impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(&str, u32); 5] = [
            ("PiB", 50),
            ("TiB", 40),
            ("GiB", 30),
            ("MiB", 20),
            ("KiB", 10),
        ];
        let bytes = self.0;
        let unit = UNITS
            .iter()
            .find(|(_, bits)| bytes != 0 && bytes.trailing_zeros() >= *bits);
        match unit {
            Some((name, bits)) => write!(f, "{}{name}", bytes >> bits),
            None => write!(f, "{bytes}"),
        }
    }
}

impl Serialize for Size {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SizeVisitor)
    }
}

struct SizeVisitor;

impl serde::de::Visitor<'_> for SizeVisitor {
    type Value = Size;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a size like 64MiB or a number of bytes")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Size, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: serde::de::Error>(self, bytes: u64) -> Result<Size, E> {
        Ok(Size(bytes))
    }

    fn visit_i64<E: serde::de::Error>(self, bytes: i64) -> Result<Size, E> {
        bytes.to_string().parse().map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unit_and_fraction_is_parsed_exactly() {
        let cases = [
            ("0", 0),
            ("65536", 65536),
            ("4MiB", 4 << 20),
            ("4 mib", 4 << 20),
            ("4M", 4 << 20),
            ("1.5GiB", 3 << 29),
            ("1.5kB", 1500),
            ("20GB", 20_000_000_000),
            ("9007199254740993", 9_007_199_254_740_993),
            ("18446744073709551615", u64::MAX),
        ];
        for (text, bytes) in cases {
            assert_eq!(text.parse(), Ok(Size(bytes)), "{text}");
        }
    }

    #[test]
    fn the_error_for_an_invalid_size_shows_a_valid_one() {
        for text in [
            "",
            "MiB",
            "-1MiB",
            "4 elephants",
            "1e9",
            "1.2.3",
            "17179869184GiB",
        ] {
            let error = text.parse::<Size>().unwrap_err().to_string();
            assert!(error.contains(text) && error.contains("64MiB"), "{error}");
        }
    }

    #[test]
    fn a_printed_size_parses_to_the_same_size() {
        for bytes in [
            0,
            1,
            1023,
            1024,
            1536,
            4 << 20,
            3 << 29,
            20 << 30,
            u64::MAX,
            1 << 63,
        ] {
            let printed = Size(bytes).to_string();
            assert_eq!(printed.parse(), Ok(Size(bytes)), "{printed}");
        }
        assert_eq!(Size::mib(4).to_string(), "4MiB");
        assert_eq!(Size::gib(20).to_string(), "20GiB");
    }

    #[test]
    fn a_size_in_a_file_is_text_or_a_number() {
        assert_eq!(
            serde_json::from_str::<Size>("\"1GiB\"").unwrap(),
            Size::gib(1)
        );
        assert_eq!(serde_json::from_str::<Size>("12").unwrap(), Size(12));
        assert!(serde_json::from_str::<Size>("-12").is_err());
        assert_eq!(serde_json::to_string(&Size::mib(8)).unwrap(), "\"8MiB\"");
    }
}
