//! The table of tasks, which says why a task is not running yet.

use crate::args::objects::ListArgs;
use crate::commands::rows::{TaskRow, ago, capital};
use crate::output::{self, Column, Format, ListLayout};

/// Beside a table in a pipe, this many notes are printed.
const MAX_NOTES: usize = 10;

/// What the node says of a task that runs, such as that its volume is new.
fn remark(row: &TaskRow) -> &str {
    let runs = row.state == "running" && row.desired == "running";
    if runs { &row.message } else { "" }
}

const ID: Column<TaskRow> = ("ID", |row, width| width.id(&row.id));
const NAME: Column<TaskRow> = ("NAME", |row, _| row.name.clone());
const IMAGE: Column<TaskRow> = ("IMAGE", |row, _| row.image.clone());
const NODE: Column<TaskRow> = ("NODE", |row, _| row.node.clone());
const DESIRED: Column<TaskRow> = ("DESIRED STATE", |row, _| capital(&row.desired));
const CURRENT: Column<TaskRow> = ("CURRENT STATE", |row, _| {
    let canary = if row.canary { " (canary)" } else { "" };
    format!("{} {}{canary}", capital(&row.state), ago(&row.since))
});
const ERROR: Column<TaskRow> = ("ERROR", |row, width| width.reason(&row.error));
const PORTS: Column<TaskRow> = ("PORTS", |row, _| output::ports::joined(&row.ports));

const NOTE: Column<TaskRow> = ("NOTE", |row, width| {
    width.reason(&[row.delay.as_str(), remark(row)].concat())
});
const TERMINAL_COLUMNS: &[Column<TaskRow>] =
    &[ID, NAME, IMAGE, NODE, DESIRED, CURRENT, ERROR, NOTE, PORTS];

/// Scripts count the columns in a pipe, so one column has every reason why a task does not run.
const ERROR_OR_DELAY: Column<TaskRow> = ("ERROR", |row, width| {
    width.reason(&[row.error.as_str(), &row.delay].concat())
});
const PIPE_COLUMNS: &[Column<TaskRow>] = &[
    ID,
    NAME,
    IMAGE,
    NODE,
    DESIRED,
    CURRENT,
    ERROR_OR_DELAY,
    PORTS,
];

/// In templates, the error field holds only the error.
const FIELDS: &[Column<TaskRow>] = &[ERROR];

/// Prints tasks that are sorted by slot, with each slot's newest first.
pub(super) fn print(tasks: Vec<TaskRow>, args: &ListArgs) -> anyhow::Result<()> {
    let rows = with_delays(tasks);
    let is_for_terminal = output::is_terminal_table(args);
    let layout = ListLayout {
        columns: if is_for_terminal {
            TERMINAL_COLUMNS
        } else {
            PIPE_COLUMNS
        },
        fields: FIELDS,
    };
    output::list(&rows, layout, |row| &row.id, args)?;

    // A new and empty volume may mean that data is missing, which must not go unsaid.
    if args.format == Format::Table && !args.quiet && !is_for_terminal {
        let shown = output::filter::pass(&rows, &args.filter)?.into_iter();
        for row in shown.filter(|row| !remark(row).is_empty()).take(MAX_NOTES) {
            let note = format!("Note: {}: {}", row.name, remark(row));
            output::notice(&output::escape::inline(&note));
        }
    }
    Ok(())
}

fn with_delays(mut tasks: Vec<TaskRow>) -> Vec<TaskRow> {
    let mut delays = Vec::new();
    for slot in tasks.chunk_by(|one, other| one.name == other.name) {
        delays.extend(slot.iter().map(|task| delay(task, slot)));
    }
    for (task, delay) in tasks.iter_mut().zip(delays) {
        task.delay = delay;
    }
    tasks
}

fn delay(task: &TaskRow, slot: &[TaskRow]) -> String {
    let before_running = [
        "new",
        "pending",
        "assigned",
        "accepted",
        "preparing",
        "ready",
        "starting",
    ];
    let is_wanted = ["ready", "running"].contains(&task.desired.as_str());
    if !is_wanted || !before_running.contains(&task.state.as_str()) || !task.error.is_empty() {
        return String::new();
    }
    if task.desired == "running" || task.state != "ready" {
        return task.message.clone();
    }

    let mut others = slot.iter().filter(|other| other.id != task.id);
    if others.clone().any(|other| other.state == "running") {
        return "starts when the previous task has stopped".to_owned();
    }
    match others.next() {
        Some(last) if !last.error.is_empty() => {
            format!("restarts after a delay; last attempt: {}", last.error)
        }
        Some(last) if last.state == "complete" => {
            "restarts after a delay; last attempt: exited with code 0".to_owned()
        }
        _ => task.message.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Width, table};

    fn task(id: &str, desired: &str, state: &str, message: &str, error: &str) -> TaskRow {
        TaskRow {
            id: id.to_owned(),
            name: "web.1".to_owned(),
            service: "web".to_owned(),
            slot: "1".to_owned(),
            image: String::new(),
            node: String::new(),
            node_id: String::new(),
            desired: desired.to_owned(),
            state: state.to_owned(),
            since: String::new(),
            message: message.to_owned(),
            error: error.to_owned(),
            exit_code: None,
            pid: None,
            addresses: Vec::new(),
            canary: false,
            ports: Vec::new(),
            delay: String::new(),
        }
    }

    #[test]
    fn a_task_that_does_not_run_yet_says_why() {
        let ready = || task("new", "ready", "ready", "waiting to be started", "");
        for (tasks, expected) in [
            (
                vec![
                    ready(),
                    task("old", "shutdown", "failed", "", "exited with code 3"),
                ],
                "restarts after a delay; last attempt: exited with code 3",
            ),
            (
                vec![ready(), task("old", "shutdown", "running", "stopping", "")],
                "starts when the previous task has stopped",
            ),
            (
                vec![task(
                    "new",
                    "running",
                    "preparing",
                    "fetching the image",
                    "",
                )],
                "fetching the image",
            ),
            (
                vec![task("new", "running", "pending", "pending", "no node")],
                "",
            ),
            (
                vec![task("new", "running", "running", "volume is new", "")],
                "",
            ),
        ] {
            assert_eq!(with_delays(tasks)[0].delay, expected);
        }
    }

    #[test]
    fn a_note_is_no_error() {
        let rows = with_delays(vec![task("a", "running", "running", "volume is new", "")]);
        assert!(!table(&rows, PIPE_COLUMNS, Width::Short).contains("volume is new"));
        assert!(table(&rows, &[NOTE], Width::Short).contains("volume is new"));
    }
}
