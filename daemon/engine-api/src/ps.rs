//! Lists a container's processes with options of the node's `ps`, as Docker does.

use std::collections::BTreeSet;
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;

use crate::error::{Error, Result};
use crate::models::Top;

/// `ps` waits for a process that is stuck in the kernel with its memory locked.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `ps` with a user's options, and keeps the lines of these processes.
pub async fn top(options: &str, pids: &BTreeSet<i32>) -> Result<Top> {
    let options = Vec::from_iter(options.split_ascii_whitespace());
    let list = Vec::from_iter(pids.iter().map(i32::to_string)).join(",");
    let selection = format!("-q{list}");

    // Selecting the processes is faster, but some options, such as `f`, do not allow it.
    let mut output = run(&[&options[..], &[selection.as_str()]].concat()).await?;
    if !output.status.success() {
        output = run(&options).await?;
    }
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let reason = errors.lines().next().unwrap_or("no process matches");
        return Err(Error::invalid(format!("ps: {reason}")));
    }
    parse(&String::from_utf8_lossy(&output.stdout), pids)
}

async fn run(options: &[&str]) -> Result<Output> {
    let mut command = Command::new("ps");
    command.args(options).env_remove("COLUMNS");
    command.stdin(Stdio::null()).kill_on_drop(true);

    let output = tokio::time::timeout(TIMEOUT, command.output()).await;
    let output =
        output.map_err(|_| Error::internal(format!("ps: no result within {TIMEOUT:?}")))?;
    output.map_err(|error| {
        Error::internal(format!(
            "ps: {error}; install procps on the node, or use no options"
        ))
    })
}

/// Splits the lines into columns. The last column takes the rest of its line.
fn parse(text: &str, pids: &BTreeSet<i32>) -> Result<Top> {
    let mut lines = text.lines().map(str::split_ascii_whitespace);
    let titles = Vec::from_iter(lines.next().into_iter().flatten().map(str::to_owned));
    let Some(column) = titles.iter().position(|title| title == "PID") else {
        return Err(Error::invalid(
            "Couldn't find PID field in ps output; add the column, as in: -o pid,args",
        ));
    };

    let (mut processes, mut is_own) = (Vec::new(), false);
    for mut words in lines {
        let mut row = Vec::from_iter(words.by_ref().take(titles.len() - 1).map(str::to_owned));
        row.push(Vec::from_iter(words).join(" "));
        row.resize(titles.len(), String::new());

        // The line of a thread has a dash, and follows that of its process.
        if let Some(pid) = row.get(column).filter(|pid| *pid != "-") {
            is_own = pid.parse::<i32>().is_ok_and(|pid| pids.contains(&pid));
        }
        if is_own {
            processes.push(row);
        }
    }
    Ok(Top { titles, processes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_the_container_stay() {
        let text = "USER PID COMMAND\nroot 1 init\nroot - -\nwww  7 sleep  9\nwww - -\n\nwww 8\n";
        let pids = BTreeSet::from([7, 8]);
        let top = parse(text, &pids).unwrap();
        assert_eq!(top.titles, ["USER", "PID", "COMMAND"]);
        assert_eq!(
            top.processes,
            [["www", "7", "sleep 9"], ["www", "-", "-"], ["www", "8", ""]]
        );
        assert!(parse("COMMAND\ninit\n", &pids).is_err());
    }
}
