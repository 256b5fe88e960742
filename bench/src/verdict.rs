//! Exit code 3: the measurement worked, but its result is not what was demanded.

use std::process::ExitCode;

use millpond_process::run;
use thiserror::Error;

/// Exit code for a missed goal or a regression.
pub const MISSED: u8 = 3;

/// The error of a missed goal or a regression. It has an exit code of its own, because it is neither a usage error (2)
/// nor a failure (1).
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Missed(String);

impl Missed {
    /// Creates the error. `message` names what was missed.
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

/// The main function of `millpond-bench`: runs `future` and reports its error like [`run::main`]. The exit code is
/// [`MISSED`] if the error is a [`Missed`] or caused by one.
pub fn main(future: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    let mut missed = false;
    let code = run::main(None, None, async {
        match future.await {
            Err(error) if is_missed(&error) => {
                missed = true;
                // `run::main` would return exit code 1 for the error, so it is reported here and
                // then dropped.
                run::report(&error);
                Ok(())
            }
            result => result,
        }
    });
    if missed { ExitCode::from(MISSED) } else { code }
}

fn is_missed(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| cause.is::<Missed>())
}

#[cfg(test)]
mod tests {
    use anyhow::{Context as _, anyhow};
    use millpond_process::UsageError;

    use super::*;

    #[test]
    fn a_missed_goal_has_an_exit_code_of_its_own() {
        let missed = || anyhow::Error::new(Missed::new("expected by this test"));
        for (result, code) in [
            (Ok(()), 0),
            (Err(missed()), 3),
            (Err(missed()).context("checking"), 3),
            (Err(anyhow!("expected by this test")), 1),
            (Err(UsageError::new("expected by this test").into()), 2),
        ] {
            assert_eq!(main(async { result }), ExitCode::from(code), "{code}");
        }
    }
}
