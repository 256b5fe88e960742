//! The capacity that a caller asks for.

use tonic::Status;

use crate::pb::CapacityRange;

/// A checked range of capacities in bytes. As in the specification, 0 stands for no bound and for no quota.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WantedCapacity {
    least: u64,
    most: u64,
}

impl WantedCapacity {
    /// Checks `range`. `None` allows any capacity.
    pub(crate) fn new(range: Option<CapacityRange>) -> Result<Self, Status> {
        let range = range.unwrap_or_default();
        let bytes = |bytes: i64| {
            u64::try_from(bytes).map_err(|_| Status::invalid_argument("the capacity is negative"))
        };
        let (least, most) = (bytes(range.required_bytes)?, bytes(range.limit_bytes)?);
        if most != 0 && least > most {
            return Err(Status::out_of_range(format!(
                "required_bytes ({least}) exceeds limit_bytes ({most})"
            )));
        }
        Ok(Self { least, most })
    }

    /// Returns the capacity of a new volume.
    pub(crate) const fn initial(self) -> u64 {
        match self.least {
            0 => self.most,
            least => least,
        }
    }

    /// Reports whether a volume with `capacity` lies in the range.
    pub(crate) const fn contains(self, capacity: u64) -> bool {
        match capacity {
            0 => self.most == 0,
            _ => capacity >= self.least && (self.most == 0 || capacity <= self.most),
        }
    }

    /// Returns the capacity to which a volume of `present` bytes grows.
    ///
    /// # Errors
    /// `OUT_OF_RANGE` if it would have to shrink.
    pub(crate) fn expand(self, present: u64) -> Result<u64, Status> {
        let capacity = match present {
            0 => self.initial(),
            _ => present.max(self.least),
        };
        match self.contains(capacity) {
            true => Ok(capacity),
            false => Err(Status::out_of_range(format!(
                "the volume has {present} bytes, and cannot shrink"
            ))),
        }
    }
}

/// Converts a number of bytes or files for a response.
pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(required_bytes: i64, limit_bytes: i64) -> WantedCapacity {
        let range = CapacityRange {
            required_bytes,
            limit_bytes,
        };
        WantedCapacity::new(Some(range)).unwrap()
    }

    #[test]
    fn a_new_volume_gets_the_least_that_is_asked_for() {
        assert_eq!(wanted(5, 9).initial(), 5);
        assert_eq!(wanted(0, 9).initial(), 9);
        assert_eq!(wanted(0, 0).initial(), 0);
    }

    #[test]
    fn volumes_only_grow() {
        assert_eq!(wanted(8, 0).expand(5).unwrap(), 8);
        assert_eq!(wanted(3, 0).expand(5).unwrap(), 5);
        assert!(wanted(3, 4).expand(5).is_err());
    }
}
