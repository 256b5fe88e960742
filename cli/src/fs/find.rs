//! The `millpond fs find` command.

use crate::output::printable;
use std::str::FromStr;

use clap::ValueEnum;
use futures::{StreamExt, TryStreamExt, stream};
use millpond_client::{Attr, EntryKind};
use millpond_process::config::BadSize;
use millpond_process::{Size, UsageError};
use millpond_proto::SpecialFile;

use super::entry::FileRow;
use super::glob::{self, FilterPattern};
use crate::connect::{ClusterArgs, StoreUriArgs};
use crate::output::{self, JsonArray, PrintArgs};

/// Find files by name, kind and size
///
/// A file must meet all conditions that are given.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs find /data --name '*.tar' --size +1GiB
  millpond fs find /data --type d
  millpond fs find / --uri s3://bucket --size 0 -o json")]
pub(crate) struct FindArgs {
    /// Directories to search
    #[arg(default_value = "/", value_name = "PATH")]
    paths: Vec<String>,
    /// Pattern for the name: * ? [a-z] [!a-z]
    #[arg(long, value_name = "GLOB")]
    name: Option<String>,
    /// Kind: f file, d directory, l symbolic link, p pipe, s socket
    #[arg(long = "type", value_enum, value_name = "f|d|l|p|s")]
    kind: Option<KindFilter>,
    /// Size: SIZE exactly, +SIZE at least, -SIZE at most
    #[arg(long, value_name = "[+-]SIZE", allow_hyphen_values = true)]
    size: Option<SizeFilter>,
    #[command(flatten)]
    target: StoreUriArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// The file kinds that `--type` accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum KindFilter {
    /// Files
    F,
    /// Directories
    D,
    /// Symbolic links
    L,
    /// Named pipes
    P,
    /// Sockets
    S,
}

/// The condition that `--size` sets, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SizeFilter {
    Exactly(u64),
    AtLeast(u64),
    AtMost(u64),
}

/// Runs `millpond fs find`.
pub(super) async fn run(args: FindArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    if args.name.as_ref().is_some_and(|name| name.contains('/')) {
        let message = "--name must not contain /, because it is compared with names; give the directory as PATH";
        return Err(UsageError::new(message).into());
    }
    let filter = FindFilter {
        name: args.name.as_deref().map(str::parse).transpose()?,
        kind: args.kind,
        size: args.size,
    };
    let mut json = args.output.is_json().then(JsonArray::default);
    glob::with_matches(&args.target, cluster, &args.paths, async |fs, paths| {
        let mut entries = stream::iter(paths).flat_map(|path| fs.walk_in_order(&path));
        while let Some((path, attr)) = entries.try_next().await? {
            match &mut json {
                _ if !filter.accepts(&path, &attr) => {}
                Some(array) => array.push(&FileRow::new(path, &attr))?,
                None => output::line(printable(&path))?,
            }
        }
        Ok(())
    })
    .await?;
    match json {
        Some(array) => Ok(array.finish()?),
        None => Ok(()),
    }
}

/// The conditions of one search.
struct FindFilter {
    name: Option<FilterPattern>,
    kind: Option<KindFilter>,
    size: Option<SizeFilter>,
}

impl FindFilter {
    /// Reports whether a file meets all conditions.
    fn accepts(&self, path: &str, attr: &Attr) -> bool {
        let name = path.rsplit('/').next().unwrap_or(path);
        self.name
            .as_ref()
            .is_none_or(|pattern| pattern.covers(name))
            && self.kind.is_none_or(|kind| kind.accepts(attr.kind))
            && self
                .size
                .is_none_or(|size| attr.is_file() && size.accepts(attr.size))
    }
}

impl KindFilter {
    /// Reports whether `kind` is the wanted kind.
    fn accepts(self, kind: EntryKind) -> bool {
        kind == match self {
            Self::F => EntryKind::File,
            Self::D => EntryKind::Directory,
            Self::L => EntryKind::Symlink,
            Self::P => EntryKind::Special(SpecialFile::Pipe),
            Self::S => EntryKind::Special(SpecialFile::Socket),
        }
    }
}

impl SizeFilter {
    /// Reports whether a file of `size` bytes meets the condition.
    fn accepts(self, size: u64) -> bool {
        match self {
            Self::Exactly(wanted) => size == wanted,
            Self::AtLeast(least) => size >= least,
            Self::AtMost(most) => size <= most,
        }
    }
}

impl FromStr for SizeFilter {
    type Err = BadSize;

    /// Parses `SIZE`, `+SIZE` or `-SIZE`.
    fn from_str(text: &str) -> Result<Self, BadSize> {
        let bytes = |text: &str| text.parse().map(Size::bytes);
        match text.split_at_checked(1) {
            Some(("+", size)) => bytes(size).map(Self::AtLeast),
            Some(("-", size)) => bytes(size).map(Self::AtMost),
            _ => bytes(text).map(Self::Exactly),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_exact_at_least_or_at_most() {
        assert_eq!("4KiB".parse(), Ok(SizeFilter::Exactly(4096)));
        assert_eq!("+1MiB".parse(), Ok(SizeFilter::AtLeast(1 << 20)));
        assert_eq!("-7".parse(), Ok(SizeFilter::AtMost(7)));
        assert!("+".parse::<SizeFilter>().is_err());
        assert!(SizeFilter::AtMost(7).accepts(7) && !SizeFilter::AtMost(7).accepts(8));
        assert!(SizeFilter::AtLeast(7).accepts(7) && !SizeFilter::AtLeast(7).accepts(6));
    }
}
