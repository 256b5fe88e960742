//! The eviction policies.

use millpond_proto::Profile;

/// Most uses of a block that S3-FIFO counts. A loaded block gets them all, or it would be evicted
/// before those of an earlier dataset.
pub(crate) const MAX_COUNTED_USES: usize = 3;

/// The treatment of a block by a full tier.
#[derive(
    Debug, Default, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize,
)]
pub enum Policy {
    /// S3-FIFO: blocks that are used again stay, blocks that are read once are evicted.
    #[default]
    ScanResistant,
    /// Admit, then hold: the blocks that came first stay for as long as readers return to them. For datasets that are
    /// read again and again and do not fit.
    Hold,
    /// The block stays, whatever other policies bring. If pinned blocks alone exceed the room, the least recently used
    /// are evicted.
    Pin,
}

/// The reason for which a block comes to a tier. It decides which held blocks give way.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// A reader has begun to read it.
    #[default]
    Read,
    /// A reader wants a further piece of it, which is no sign of another epoch.
    Continuation,
    /// A job loads it.
    Load,
}

impl From<Policy> for Profile {
    fn from(policy: Policy) -> Self {
        match policy {
            Policy::ScanResistant => Self::Default,
            Policy::Hold => Self::Dataset,
            Policy::Pin => Self::Pin,
        }
    }
}

impl From<Profile> for Policy {
    fn from(profile: Profile) -> Self {
        match profile {
            Profile::Default => Self::ScanResistant,
            Profile::Dataset => Self::Hold,
            Profile::Pin => Self::Pin,
        }
    }
}
