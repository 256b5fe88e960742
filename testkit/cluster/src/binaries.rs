//! The programs that a cluster consists of: this same executable, or those that were built for a test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};

use crate::environment;

/// First argument of `millpond-bench` that turns it into the `millpond` program.
pub const AS_MILLPOND: &str = "as-millpond";

/// The programs `coordinator`, `cache-node` and `millpond`.
#[derive(Debug, Clone)]
pub struct Binaries {
    source: ProgramSource,
}

/// The files that contain the programs.
#[derive(Debug, Clone)]
enum ProgramSource {
    /// A directory with one executable for each program.
    Dir(PathBuf),
    /// This executable, which runs as each of the programs when its first argument is [`AS_MILLPOND`].
    This(PathBuf),
    /// The program `millpond`, which contains both servers.
    Millpond(PathBuf),
}

/// `true` if this executable understands [`AS_MILLPOND`].
// Declared by `main`, because the name of the file proves nothing: users rename it.
static HAS_MILLPOND_MODE: AtomicBool = AtomicBool::new(false);

/// Declares that this executable understands [`AS_MILLPOND`]. Clusters then consist of processes of this executable.
/// Its `main` calls this.
pub fn declare_millpond_mode() {
    HAS_MILLPOND_MODE.store(true, Ordering::Relaxed);
}

/// Programs that a directory must contain.
const PROGRAMS: [&str; 3] = ["coordinator", "cache-node", "millpond"];

/// Returns the path of this executable if it [understands `AS_MILLPOND`](declare_millpond_mode), otherwise `None`.
///
/// # Errors
/// If the system cannot tell the path.
pub fn own_program() -> Result<Option<PathBuf>> {
    if !HAS_MILLPOND_MODE.load(Ordering::Relaxed) {
        return Ok(None);
    }
    std::env::current_exe()
        .map(Some)
        .context("cannot find this program")
}

impl Binaries {
    /// Returns the programs that lie beside `program`, a path from `CARGO_BIN_EXE_*`. Cargo builds
    /// only those of the test's own package.
    pub fn beside(program: &str) -> Self {
        let source = ProgramSource::Dir(Path::new(program).with_file_name(""));
        Self { source }
    }

    /// Returns the program `millpond` at `path` in the role of all programs.
    pub fn of_millpond(path: &str) -> Self {
        let source = ProgramSource::Millpond(path.into());
        Self { source }
    }

    /// Builds the programs that clusters need, with the target directory and profile of the running test. With
    /// `MILLPOND_BIN_DIR` set, uses the programs there and builds nothing.
    ///
    /// # Errors
    /// If the build fails.
    pub fn build() -> Result<Self> {
        static BUILT: OnceLock<Result<Binaries, String>> = OnceLock::new();
        BUILT
            // The error is stored as text, because `anyhow::Error` cannot be cloned.
            .get_or_init(|| build_programs().map_err(|error| format!("{error:#}")))
            .clone()
            .map_err(anyhow::Error::msg)
    }

    /// Returns this executable in the role of all programs if it [understands `AS_MILLPOND`](declare_millpond_mode).
    /// Otherwise, as in a test, [builds](Self::build) the programs.
    ///
    /// # Errors
    /// If the build fails.
    pub fn here() -> Result<Self> {
        match own_program()? {
            Some(exe) => Ok(Self {
                source: ProgramSource::This(exe),
            }),
            None => Self::build(),
        }
    }

    /// Returns a command that runs `program`, which is `coordinator`, `cache-node` or `millpond`. The caller adds the
    /// arguments.
    pub fn command(&self, program: &str) -> Command {
        let (exe, mode) = match &self.source {
            ProgramSource::Dir(dir) => return Command::new(dir.join(program)),
            ProgramSource::This(exe) => (exe, Some(AS_MILLPOND)),
            ProgramSource::Millpond(exe) => (exe, None),
        };
        let mut command = Command::new(exe);
        command.args(mode);
        match program {
            "coordinator" => command.arg("dev-coordinator"),
            "cache-node" => command.arg("dev-node"),
            _ => &mut command,
        };
        command
    }
}

/// Does the work of [`Binaries::build`], each time it is called.
fn build_programs() -> Result<Binaries> {
    if let Some(dir) = environment::test_variable("MILLPOND_BIN_DIR") {
        return programs_in(dir.into());
    }
    let exe = std::env::current_exe()?;
    let (target, profile_dir) =
        target_layout(&exe).context("the test is not in a target directory")?;
    let profile: &[&str] = match profile_dir.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => &[],
        Some(name) => &["--profile", name],
    };
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .context("no workspace")?;
    // A part of `cargo test --workspace`, so that its artifacts are up to date. `cargo build` would
    // select other features of the dependencies and compile them again. Each test program brings the
    // programs of its package, and `http` the S3 fixture.
    let mut cargo = Command::new(env!("CARGO"));
    for name in environment::cargo_variables() {
        cargo.env_remove(name);
    }
    let output = cargo
        .args(["test", "--workspace", "--no-run"])
        .args([
            "--test=cli",
            "--test=node",
            "--test=coordinator",
            "--test=http",
        ])
        .args(profile)
        .current_dir(workspace)
        .env("CARGO_TARGET_DIR", target)
        .output()
        .context("cannot run cargo to build the programs")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "the programs cannot be built:\n{stderr}"
    );
    programs_in(profile_dir.to_owned())
}

/// Returns the programs in `dir`. Fails if one of them does not exist.
fn programs_in(dir: PathBuf) -> Result<Binaries> {
    for program in PROGRAMS {
        let path = dir.join(program);
        ensure!(path.is_file(), "there is no program {}", path.display());
    }
    let source = ProgramSource::Dir(dir);
    Ok(Binaries { source })
}

/// Returns the target directory and the profile's directory for the path of an executable like
/// `target/debug/build/package/0123/out/test-0123` or `target/debug/program`.
fn target_layout(exe: &Path) -> Option<(&Path, &Path)> {
    let dir = exe.parent()?;
    let profile = if dir.ends_with("out") {
        dir.ancestors().nth(4)?
    } else {
        dir
    };
    Some((profile.parent()?, profile))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_lie_in_the_directory_of_the_profile() {
        let test = std::env::current_exe().unwrap();
        let (_, profile) = target_layout(&test).unwrap();
        assert!(profile.join("build").is_dir(), "{}", profile.display());
        let program = target_layout(Path::new("/t/release/millpond-bench")).unwrap();
        assert_eq!(program, (Path::new("/t"), Path::new("/t/release")));
    }
}
