//! Mount options that say what the requests and bytes of a store cost.

use std::collections::BTreeMap;

use crate::mount::MountTableError;
use crate::usage::Usage;

/// Mount options: the prices of 1,000 reading, listing and writing requests, and of 10^9 bytes that are read.
pub const PRICE_OPTIONS: [&str; 4] = [
    "price_per_1000_reads",
    "price_per_1000_lists",
    "price_per_1000_writes",
    "price_per_gb",
];

/// The prices of a store, in the order of [`PRICE_OPTIONS`], and in any one currency.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Prices([f64; 4]);

impl Prices {
    /// Reads [`PRICE_OPTIONS`]; `None` if none is set. A missing price is 0.
    ///
    /// # Errors
    /// [`MountTableError::BadOption`] for a value that is no price.
    pub fn from_options(
        options: &BTreeMap<String, String>,
    ) -> Result<Option<Self>, MountTableError> {
        let mut prices = None;
        for (at, option) in PRICE_OPTIONS.into_iter().enumerate() {
            let Some(text) = options.get(option) else {
                continue;
            };
            let price = text
                .parse()
                .ok()
                .filter(|price| (0.0..=1e12).contains(price));
            prices.get_or_insert([0.0; 4])[at] =
                price.ok_or_else(|| MountTableError::BadOption {
                    option,
                    why: format!(
                        "{text:?} is not a price: write a number without a currency, such as 0.0004"
                    ),
                })?;
        }
        Ok(prices.map(Self))
    }

    /// Returns the price of the store's requests and bytes in `usage`.
    pub fn cost(&self, usage: &Usage) -> f64 {
        let [reads, lists, writes, gigabyte] = self.0;
        let requests = reads * usage.store_reads as f64
            + lists * usage.store_lists as f64
            + writes * usage.store_writes as f64;
        requests / 1e3 + gigabyte * usage.store_read_bytes as f64 / 1e9
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prices(option: &str, text: &str) -> Result<Option<Prices>, MountTableError> {
        Prices::from_options(&[(option.to_owned(), text.to_owned())].into())
    }

    #[test]
    fn a_price_applies_to_its_own_counter() {
        let usage = Usage {
            store_reads: 2000,
            store_lists: 500,
            store_read_bytes: 3_000_000_000,
            ..Usage::default()
        };
        let cost = |option| prices(option, "2").unwrap().unwrap().cost(&usage);
        assert_eq!(PRICE_OPTIONS.map(cost), [4.0, 1.0, 0.0, 6.0]);
        assert_eq!(prices("region", "x"), Ok(None));
    }

    #[test]
    fn only_numbers_are_prices() {
        for text in ["$1", "-1", "NaN", "inf", "0,5", ""] {
            assert!(prices("price_per_gb", text).is_err(), "{text}");
        }
    }
}
