//! Fields of `/proc/PID/status` (proc(5)).

/// Returns the value of the field `name`, which ends with a colon, in the text `status`.
pub(crate) fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    let value = status.lines().find_map(|line| line.strip_prefix(name));
    value.map(str::trim)
}

/// Returns a field that is a set of bits, such as signals or capabilities.
pub(crate) fn bits(status: &str, name: &str) -> Option<u64> {
    u64::from_str_radix(field(status, name)?, 16).ok()
}

/// Reports whether this process has CAP_SYS_ADMIN. `None` if that cannot be read.
pub(crate) fn has_sys_admin() -> Option<bool> {
    // capabilities(7)
    const SYS_ADMIN: u64 = 1 << 21;
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    Some(bits(&status, "CapEff:")? & SYS_ADMIN != 0)
}
