//! Tells users whose mounts ask their stores for most names, with the price and the option that helps.

use std::time::Duration;

use millpond_client::ClientConfig;
use millpond_proto::price::{Cloud, Prices};
use millpond_proto::usage::{OTHER, Usage, UsageTables};
use millpond_proto::{MetadataMode, MetadataOptions, MetadataTrust, Mount, MountTable};
use millpond_ufs::{Scheme, UfsUri};

/// Number of lookups from which on they are worth a word.
pub(crate) const MANY_LOOK_UPS: u64 = 1000;

/// Lifetime of attributes from which on one listing serves many opens.
const LONG_TTL: Duration = Duration::from_secs(60);

/// The lookups of a mount whose attributes expire soon.
#[derive(Debug)]
pub(crate) struct LookUpCost<'a> {
    mount: &'a Mount,
    options: MetadataOptions,
}

impl<'a> LookUpCost<'a> {
    /// Returns `None` if the options of `mount` make its attributes last.
    pub(crate) fn of(mount: &'a Mount) -> Option<Self> {
        let options = MetadataOptions::from_options(&mount.options).ok()?;
        let client = ClientConfig::default();
        let trust = options.or_default(MetadataTrust {
            mode: client.metadata_mode,
            ttl: client.metadata_ttl,
        });
        (trust.presence() < LONG_TTL).then_some(Self { mount, options })
    }

    /// Says what opens of many files will cost; `None` if the store's requests have no price.
    pub(crate) fn forecast(&self) -> Option<String> {
        let price = self.price(&Usage {
            store_reads: 1_000_000,
            ..Usage::default()
        })?;
        Some(format!(
            "{} keeps attributes only briefly, so most opens in a large dataset ask its store, and a \
             million of these requests cost at least {price}",
            self.mount.path
        ))
    }

    /// Says what the lookups in `usage` have cost; `None` unless they are many, have a price, and
    /// are two thirds of the requests that the mount's users have caused.
    // A file that is read for the first time takes one lookup and one read, which is no fault.
    pub(crate) fn measured(&self, usage: &UsageTables, mounts: &MountTable) -> Option<String> {
        let path = self.mount.path.as_str();
        let all = usage.mounts.iter().find(|row| row.name == path)?.total;
        let may_be_here = |dir: &str| {
            dir == OTHER || (mounts.resolve(dir)).is_some_and(|(of, _)| of.id == self.mount.id)
        };
        let dirs = usage.prefixes.iter().filter(|row| may_be_here(&row.name));
        let data_reads = |it: &Usage| it.store_reads.saturating_sub(it.store_heads);
        let for_readers: u64 = dirs.map(|row| data_reads(&row.total)).sum();
        let look_ups = Usage {
            store_reads: all.store_heads,
            store_lists: all.store_lists,
            ..Usage::default()
        };
        let (count, others) = (
            look_ups.store_requests(),
            for_readers + all.store_writes + all.store_deletes,
        );
        if count < MANY_LOOK_UPS.max(2 * others) {
            return None;
        }
        Some(format!(
            "{path} has sent its store {count} lookups and listings, which are {} % of its requests \
             apart from loads, and cost {}",
            100 * count / (count + others),
            self.price(&look_ups)?
        ))
    }

    /// Returns the change of the mount that saves lookups.
    pub(crate) fn remedy(&self) -> String {
        let also = match self.options.mode {
            Some(MetadataMode::Strict) => " --unset metadata`",
            // The profile would not override a mode or a lifetime.
            Some(_) => "`",
            None => "`, or set cache_profile=dataset if its files do not change",
        };
        let path = &self.mount.path;
        format!("run `millpond mounts update {path} --option metadata_ttl=1h{also}")
    }

    /// Returns the price of `usage` in words: by the mount's prices, or for a cloud by those of S3.
    fn price(&self, usage: &Usage) -> Option<String> {
        if let Some(prices) = Prices::from_options(&self.mount.options).ok()? {
            return Some(format!("{:.4} at the mount's prices", prices.cost(usage)));
        }
        let scheme = UfsUri::parse(&self.mount.ufs).ok()?.scheme();
        let cost = Cloud::Aws.prices().cost(usage);
        matches!(scheme, Scheme::S3 | Scheme::Gcs | Scheme::Azure)
            .then(|| format!("${cost:.4} at the prices of S3"))
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::usage::{JOBS, UsageRow};
    use millpond_proto::{MountId, MountPath};

    use super::*;

    fn mount(ufs: &str, options: &[(&str, &str)]) -> Mount {
        let options = options.iter().map(|&(key, text)| (key.into(), text.into()));
        Mount {
            id: MountId(1),
            path: MountPath::parse("/data").unwrap(),
            ufs: ufs.to_owned(),
            options: options.collect(),
        }
    }

    /// Returns the message for a mount with so many requests of each kind.
    fn measured(mount: &Mount, [lists, heads, read, loaded]: [u64; 4]) -> Option<String> {
        let row = |name: &str, data_reads: u64, store_heads: u64, store_lists| UsageRow {
            name: name.to_owned(),
            total: Usage {
                store_reads: data_reads + store_heads,
                store_heads,
                store_lists,
                ..Usage::default()
            },
            ..UsageRow::default()
        };
        let usage = UsageTables {
            mounts: vec![row("/data", read + loaded, heads, lists)],
            prefixes: vec![
                row("/data/train", read, heads, lists),
                row("/other", 1 << 30, 0, 0),
                row(JOBS, loaded, 0, 0),
            ],
            ..UsageTables::default()
        };
        let mut mounts = MountTable::default();
        mounts.add(mount.clone()).unwrap();
        LookUpCost::of(mount)?.measured(&usage, &mounts)
    }

    #[test]
    fn look_ups_are_named_if_they_are_many_and_most_of_the_requests() {
        let plain = mount("s3://bucket", &[]);
        let told = measured(&plain, [1000, 8000, 1000, 50_000]).unwrap();
        for part in ["9000 lookups", "90 %", "$0.0082"] {
            assert!(told.contains(part), "{told}");
        }
        for quiet in [[500, 400, 0, 0], [10, 9000, 9000, 0], [50, 0, 0, 50_000]] {
            assert_eq!(measured(&plain, quiet), None, "{quiet:?}");
        }
    }

    #[test]
    fn only_mounts_with_short_lifetimes_and_with_prices_are_named() {
        let told = |ufs, option| measured(&mount(ufs, &[option]), [5000, 0, 0, 0]);
        assert_eq!(told("s3://bucket", ("cache_profile", "dataset")), None);
        assert_eq!(told("s3://bucket", ("metadata_ttl", "1h")), None);
        assert_eq!(told("file:///dir", ("metadata_ttl", "2s")), None);
        assert!(told("s3://bucket", ("metadata_ttl", "2s")).is_some());
        let own = told("file:///dir", ("price_per_1000_lists", "2")).unwrap();
        assert!(own.contains("10.0000 at the mount's prices"), "{own}");
    }

    #[test]
    fn the_remedy_works_with_the_options_that_are_set() {
        let remedy = |options| LookUpCost::of(&mount("s3://b", options)).unwrap().remedy();
        assert!(remedy(&[]).contains("cache_profile=dataset"));
        assert!(remedy(&[("metadata_ttl", "2s")]).ends_with("metadata_ttl=1h`"));
        assert!(remedy(&[("metadata", "strict")]).ends_with("--unset metadata`"));
    }
}
