//! Parses `/proc/self/mountinfo`, the kernel's list of mounts (proc(5)).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

/// A line of the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountLine {
    /// The number of the mount, which a later one may get again.
    pub id: u64,
    /// The number of the mount that this one is mounted on.
    pub parent: u64,
    /// Major and minor device number of the file system.
    pub device: (u32, u32),
    /// The directory of the file system that appears at the mount point.
    pub root: PathBuf,
    /// The directory at which it is mounted.
    pub mount_point: PathBuf,
    /// File system type, such as `ext4` or `fuse.millpond`.
    pub fs_type: String,
    /// The mounted device, or a name that the file system chose.
    pub source: String,
    /// The options of the file system.
    pub options: Vec<String>,
}

/// Returns the mounts in `text`, and skips malformed lines.
pub fn parse(text: &[u8]) -> impl Iterator<Item = MountLine> {
    text.split(|byte| *byte == b'\n').filter_map(parse_line)
}

/// Parses a line such as `36 35 98:0 /root /mount/point rw shared:1 - fuse.millpond source rw`.
fn parse_line(line: &[u8]) -> Option<MountLine> {
    let mut fields = line.split(|byte| *byte == b' ');
    let text = |field| String::from_utf8_lossy(&unescape(field)).into_owned();
    let path = |field| PathBuf::from(OsString::from_vec(unescape(field)));
    let (id, parent) = (text(fields.next()?), text(fields.next()?));
    let (major, minor) = str::from_utf8(fields.next()?).ok()?.split_once(':')?;
    let (root, mount_point) = (path(fields.next()?), path(fields.next()?));
    // A varying number of optional fields comes before the separator.
    let mut rest = fields.skip_while(|field| *field != b"-").skip(1).map(text);
    Some(MountLine {
        id: id.parse().ok()?,
        parent: parent.parse().ok()?,
        device: (major.parse().ok()?, minor.parse().ok()?),
        root,
        mount_point,
        fs_type: rest.next()?,
        source: rest.next()?,
        options: rest.next()?.split(',').map(str::to_owned).collect(),
    })
}

/// Decodes a field, in which spaces, tabs, newlines and backslashes are written as `\` and three
/// octal digits.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    loop {
        let (byte, rest) = match field {
            [
                b'\\',
                a @ b'0'..=b'3',
                b @ b'0'..=b'7',
                c @ b'0'..=b'7',
                rest @ ..,
            ] => ((a - b'0') * 64 + (b - b'0') * 8 + (c - b'0'), rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return out,
        };
        out.push(byte);
        field = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_parsed_with_their_escapes_and_optional_fields() {
        let text = b"36 35 0:41 /r\\040 /a\\134\\9\xff rw shared:1 master:2 - fuse  rw,x=1\nbad\n";
        let expected = MountLine {
            id: 36,
            parent: 35,
            device: (0, 41),
            root: "/r ".into(),
            mount_point: OsString::from_vec(b"/a\\\\9\xff".to_vec()).into(),
            fs_type: "fuse".into(),
            source: String::new(),
            options: vec!["rw".into(), "x=1".into()],
        };
        assert_eq!(Vec::from_iter(parse(text)), [expected]);
    }
}
