//! The abilities that depend on the release of Linux. `docs/start/install.md` has the same table.

/// The major and minor number of a release.
pub type KernelVersion = (u32, u32);

/// The first release that can look a name up again without unmounting what is on it.
pub(crate) const EXPIRES_NAMES: KernelVersion = (6, 2);

/// Each ability with the first release that has it, oldest first.
pub const ABILITIES: [(KernelVersion, &str); 8] = [
    ((5, 6), "confined links in file:// stores"),
    ((5, 9), "the pipes in .millpond"),
    ((5, 10), "the mount flag nosymfollow"),
    (
        EXPIRES_NAMES,
        "inner mounts that outlast a change of their file",
    ),
    ((6, 6), "streams that bypass the page cache"),
    ((6, 9), "passthrough of cached files"),
    ((6, 9), "calls that outlast a crash of the mount"),
    ((6, 12), "volumes in pods with user namespaces"),
];

/// Returns the numbers of a release such as `5.15.0-91-generic`.
pub fn parse_release(release: &str) -> Option<KernelVersion> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Reports whether the running kernel is `version` or later.
pub(crate) fn is_at_least(version: KernelVersion) -> bool {
    parse_release(&rustix::system::uname().release().to_string_lossy()) >= Some(version)
}
