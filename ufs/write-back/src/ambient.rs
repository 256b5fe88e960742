//! Chance and the time of day. In a simulation, its seed and its clock decide them.

use std::time::SystemTime;

use rand::distr::{Distribution, StandardUniform};
use rand::{Rng, RngExt as _};

/// Returns a random value.
pub(crate) fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    with_rng(|rng| rng.random())
}

/// Calls `choose` with the source of chance.
pub(crate) fn with_rng<T>(choose: impl FnOnce(&mut dyn Rng) -> T) -> T {
    #[cfg(test)]
    if let Some(mut rng) = crate::simulation::next_rng() {
        return choose(&mut rng);
    }
    choose(&mut rand::rng())
}

/// Returns the time of day.
pub(crate) fn now() -> SystemTime {
    #[cfg(test)]
    if let Some(now) = crate::simulation::now() {
        return now;
    }
    SystemTime::now()
}
