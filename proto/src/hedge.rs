//! The mount option that limits requests to a store for bytes that a slow cache node is going to deliver.

use std::collections::BTreeMap;

use crate::mount::MountTableError;

/// Mount option that sets the [`HedgeLimit`].
pub const HEDGE_BUDGET_OPTION: &str = "hedge_budget";

/// The most that a client reads from a store in place of, or beside, nodes that are slow but make progress.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum HedgeLimit {
    /// This share of the bytes that nodes deliver to it, where 1 is as many.
    Share(f64),
    /// No limit.
    Unlimited,
}

impl Default for HedgeLimit {
    fn default() -> Self {
        Self::Share(0.005)
    }
}

impl HedgeLimit {
    /// Reads [`HEDGE_BUDGET_OPTION`].
    ///
    /// # Errors
    /// [`MountTableError::BadOption`] for an invalid value.
    pub fn from_options(options: &BTreeMap<String, String>) -> Result<Self, MountTableError> {
        let text = match options.get(HEDGE_BUDGET_OPTION).map(|text| text.trim()) {
            None => return Ok(Self::default()),
            Some("none" | "0") => return Ok(Self::Share(0.0)),
            Some("unlimited") => return Ok(Self::Unlimited),
            Some(text) => text,
        };
        let percent = (text.strip_suffix('%')).and_then(|number| number.trim().parse::<f64>().ok());
        match percent {
            Some(percent @ 0.0..=100.0) => Ok(Self::Share(percent / 100.0)),
            _ => Err(MountTableError::BadOption {
                option: HEDGE_BUDGET_OPTION,
                why: format!("{text:?} is not a share from 0% to 100%, none or unlimited"),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HedgeLimit::{Share, Unlimited};
    use super::*;

    #[test]
    fn a_limit_is_a_percentage_or_a_word() {
        let read = |value: &str| {
            HedgeLimit::from_options(&[(HEDGE_BUDGET_OPTION.to_owned(), value.to_owned())].into())
                .ok()
        };
        assert_eq!(read("2.5%"), Some(Share(0.025)));
        assert_eq!(read("100 %"), Some(Share(1.0)));
        assert_eq!(read("none"), Some(Share(0.0)));
        assert_eq!(read("unlimited"), Some(Unlimited));
        for wrong in ["", "5", "-1%", "101%", "NaN%", "inf%"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }
}
