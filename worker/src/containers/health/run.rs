//! One health check: its exec process, and what its result means.

use std::time::Duration;

use skep_proto::time::WallTime;
use skep_runtime::runtime::{ExecPlan, Privileges, RunOutcome, Streams};

use crate::containers::ExecError;
use crate::containers::health::log::CheckRun;
use crate::containers::health::{Check, Outcome};

/// Bytes of a check's output that are kept and shown with the container.
pub(crate) const MAX_OUTPUT: usize = 1024;

pub(crate) fn test(began: WallTime, ran: &Result<RunOutcome, ExecError>) -> CheckRun {
    let (code, output) = match ran {
        Ok(end) => (end.code, String::from_utf8_lossy(&end.output).into_owned()),
        Err(error) => (None, error.to_string()),
    };
    CheckRun {
        began,
        ended: WallTime::now(),
        code,
        output,
    }
}

pub(crate) fn plan(check: &Check) -> ExecPlan {
    ExecPlan {
        args: check.command.clone(),
        env: Vec::new(),
        cwd: None,
        user: None,
        privileges: Privileges::Container,
        streams: Streams::Output,
    }
}

pub(crate) fn outcome(ran: Result<RunOutcome, ExecError>, timeout: Duration) -> Outcome {
    let (what, output) = match ran {
        Ok(RunOutcome { code: Some(0), .. }) => return Outcome::Well,
        Ok(RunOutcome {
            code: Some(code),
            output,
        }) => (format!("exit code {code}"), output),
        Ok(RunOutcome { code: None, output }) => (
            format!("it took longer than {} ms", timeout.as_millis()),
            output,
        ),
        Err(error) => (format!("it cannot be run: {error}"), Vec::new()),
    };
    let text = String::from_utf8_lossy(&output);
    let mut text = text.trim();
    // Tables and progress show the first line, which is arbitrary once the start is cut off. A traceback ends with its cause.
    if output.len() >= MAX_OUTPUT {
        text = text.lines().next_back().unwrap_or_default().trim_start();
    }
    Outcome::Failed(match text {
        "" => what,
        output => format!("{what}: {output}"),
    })
}
