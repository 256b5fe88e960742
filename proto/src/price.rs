//! The prices of a store's requests and bytes: those of a mount's options, or else of its cloud.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::mount::{Mount, MountTableError};
use crate::usage::Usage;

/// Mount options: the prices of 1,000 reading, listing and writing requests, and of 10^9 bytes that are read.
pub const PRICE_OPTIONS: [&str; 4] = [
    "price_per_1000_reads",
    "price_per_1000_lists",
    "price_per_1000_writes",
    "price_per_gb",
];

/// The prices of a store, in any one currency. The history stores them.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Prices {
    /// In the order of [`PRICE_OPTIONS`].
    amounts: [f64; 4],
    /// The cloud whose list prices these are; `None` for those of a mount's options.
    cloud: Option<Cloud>,
}

/// A cloud whose list prices are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cloud {
    /// Amazon S3.
    Aws,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

impl Cloud {
    /// Returns the cloud that has the store of `mount`. Servers that only speak its protocol are none.
    fn of(mount: &Mount) -> Option<Self> {
        let (schemes, _) = mount.ufs.split_once("://")?;
        let (cloud, domain) = match schemes.rsplit('+').next()? {
            "s3" | "s3a" => (Self::Aws, ".amazonaws.com"),
            "gs" | "gcs" => (Self::Google, ".googleapis.com"),
            "az" | "azure" | "abfs" | "abfss" => (Self::Azure, ".core.windows.net"),
            _ => return None,
        };
        let is_in_cloud = |url: &String| url.split(['/', ':']).any(|it| it.ends_with(domain));
        (mount.options.get("endpoint").is_none_or(is_in_cloud)).then_some(cloud)
    }

    /// Returns its list prices in dollars, for readers in the region of the bucket.
    pub const fn prices(self) -> Prices {
        let amounts = match self {
            Self::Aws | Self::Google => [0.0004, 0.005, 0.005, 0.0],
            Self::Azure => [0.00044, 0.0055, 0.0055, 0.0],
        };
        Prices {
            amounts,
            cloud: Some(self),
        }
    }
}

impl Prices {
    /// Returns the prices of the options of `mount`, or else the list prices of its cloud.
    pub fn of(mount: &Mount) -> Option<Self> {
        let own = Self::from_options(&mount.options).unwrap_or_default();
        own.or_else(|| Cloud::of(mount).map(Cloud::prices))
    }

    /// Says where the prices come from.
    pub const fn source(&self) -> &'static str {
        match self.cloud {
            None => "the cluster mount's own prices",
            Some(Cloud::Aws) => "the list prices of 2026 for S3 Standard in us-east-1, in dollars",
            Some(Cloud::Google) => {
                "the list prices of 2026 for Google's Standard storage in one region, in dollars"
            }
            Some(Cloud::Azure) => {
                "the list prices of 2026 for Azure's hot tier with LRS in East US, in dollars"
            }
        }
    }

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
        Ok(prices.map(|amounts| Self {
            amounts,
            cloud: None,
        }))
    }

    /// Returns the price of the store's requests and bytes in `usage`.
    pub fn cost(&self, usage: &Usage) -> f64 {
        let [reads, lists, writes, gigabyte] = self.amounts;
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
    fn list_prices_apply_only_to_the_clouds_themselves_and_give_way_to_options() {
        let aws = Some(Some(Cloud::Aws));
        for (ufs, option, expected) in [
            ("s3://b", ("region", "x"), aws),
            ("snapshot+s3://b@v1.0", ("region", "x"), aws),
            ("s3://b", ("endpoint", "https://s3.amazonaws.com/"), aws),
            ("s3://b", ("endpoint", "http://minio:9000"), None),
            ("s3://b", ("price_per_gb", "1"), Some(None)),
            ("gs://b", ("region", "x"), Some(Some(Cloud::Google))),
            ("az://b", ("account", "x"), Some(Some(Cloud::Azure))),
            ("file:///b", ("region", "x"), None),
        ] {
            let mount = Mount {
                id: crate::MountId(1),
                path: crate::MountPath::parse("/m").unwrap(),
                ufs: ufs.to_owned(),
                options: [(option.0.to_owned(), option.1.to_owned())].into(),
            };
            let cloud = Prices::of(&mount).map(|it| it.cloud);
            assert_eq!(cloud, expected, "{ufs} {option:?}");
        }
    }

    #[test]
    fn only_numbers_are_prices() {
        for text in ["$1", "-1", "NaN", "inf", "0,5", ""] {
            assert!(prices("price_per_gb", text).is_err(), "{text}");
        }
    }
}
