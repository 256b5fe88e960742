//! The option `write_back`: the number of shards of a file, and how many may be lost.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Name of the mount option.
pub const WRITE_BACK_OPTION: &str = "write_back";

/// Most shards of a file.
const MAX_SHARDS: usize = 32;

/// The numbers of data and parity shards. With one data shard, all shards are copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Layout {
    data: usize,
    parity: usize,
}

impl Layout {
    /// Returns the layout that a mount's `options` ask for; `None` without write-back.
    ///
    /// # Errors
    /// A sentence with the accepted values.
    pub fn from_options(options: &BTreeMap<String, String>) -> Result<Option<Self>, String> {
        let value = options
            .get(WRITE_BACK_OPTION)
            .filter(|value| *value != "off");
        value.map(|value| value.parse()).transpose()
    }

    /// Returns the number of shards from which a file can be read.
    pub const fn data(self) -> usize {
        self.data
    }

    /// Returns the number of shards that may be lost.
    pub const fn parity(self) -> usize {
        self.parity
    }

    /// Returns the number of all shards, each of which needs a node.
    pub const fn shards(self) -> usize {
        self.data + self.parity
    }

    /// Returns the layout of copies that survives as many losses.
    #[must_use]
    pub const fn as_copies(self) -> Self {
        Self { data: 1, ..self }
    }
}

impl FromStr for Layout {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.trim().parse::<u8>().map_or(0, usize::from);
        let (data, parity) = match text.split_once('+') {
            Some((data, parity)) => (number(data), number(parity)),
            None => (1, number(text).saturating_sub(1)),
        };
        if data == 0 || parity == 0 || data + parity > MAX_SHARDS {
            return Err(format!(
                "{WRITE_BACK_OPTION} cannot be {text:?}: give a number of copies such as 3, data \
                 and parity shards such as 4+2, or off; a file is kept on 2 to {MAX_SHARDS} nodes"
            ));
        }
        Ok(Self { data, parity })
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.data {
            1 => write!(f, "{}", self.shards()),
            data => write!(f, "{data}+{}", self.parity),
        }
    }
}

impl TryFrom<String> for Layout {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Layout> for String {
    fn from(layout: Layout) -> Self {
        layout.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_and_shards_are_accepted_if_they_survive_a_loss() {
        for (text, data, parity) in [("3", 1, 2), ("4+2", 4, 2), (" 2 + 1", 2, 1)] {
            assert_eq!(text.parse(), Ok(Layout { data, parity }));
        }
        for text in [
            "", "0", "1", "true", "4+0", "+2", "4+2+1", "30+3", "-3", "999",
        ] {
            assert!(
                text.parse::<Layout>().unwrap_err().contains("4+2"),
                "{text}"
            );
        }
    }
}
