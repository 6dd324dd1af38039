//! Prints drill plans and past drills.

use std::process::ExitCode;

use anyhow::Context;
use serde::Serialize;
use serde_json::Value;
use skep_client::rpc;
use skep_deploy::drill::{PastDrill, Report, Trend, text, trends};
use skep_proto::drill::Drill;
use skep_proto::wire;

use super::args::ReportArgs;
use super::report_file::{writable, write_report};
use crate::args::objects::ListArgs;
use crate::commands::client::Client;
use crate::commands::rows::{ago, time};
use crate::output::{self, Column, Format};

/// A plan as JSON output.
#[derive(Serialize)]
pub(crate) struct PlanOutput<'a> {
    node: &'a str,
    target: &'a str,
    tasks: &'a [String],
    services: Vec<PlannedService<'a>>,
    asked: Vec<String>,
    steps: &'a [String],
    refusals: &'a [String],
    warnings: &'a [String],
}

#[derive(Serialize)]
struct PlannedService<'a> {
    name: &'a str,
    desired: u32,
    running: u32,
    touched: u32,
}

/// Returns the addresses at which a plan's services can be probed.
fn probe_targets(plan: &wire::DrillPlan) -> Vec<String> {
    let targets = plan.doors.iter().filter_map(|target| {
        let address = std::net::SocketAddr::try_from(target.address.clone()?).ok()?;
        let port = address.port();
        Some(format!("{} on {}:{port}", target.service, target.node_name))
    });
    targets.collect()
}

/// Returns a plan for JSON output.
pub(crate) fn planned<'a>(plan: &'a wire::DrillPlan, warnings: &'a [String]) -> PlanOutput<'a> {
    let services = plan.services.iter().map(|it| PlannedService {
        name: &it.name,
        desired: it.desired,
        running: it.running,
        touched: it.touched,
    });
    PlanOutput {
        node: &plan.node_name,
        target: &plan.target,
        tasks: &plan.tasks,
        services: services.collect(),
        asked: probe_targets(plan),
        steps: &plan.steps,
        refusals: &plan.refusals,
        warnings,
    }
}

/// Formats a plan as text.
pub(crate) fn plan_text(kind: &str, plan: &wire::DrillPlan, warnings: &[String]) -> String {
    let mut lines = vec![format!("Drill {kind} of {}", plan.target)];
    let mut part = |title: &str, all: &[String]| {
        if !all.is_empty() {
            lines.push(String::new());
            lines.push(title.to_owned());
            lines.extend(all.iter().map(|one| format!("  - {one}")));
        }
    };
    part("What happens:", &plan.steps);
    let services = plan.services.iter().map(|it| {
        let (name, running, desired) = (&it.name, it.running, it.desired);
        format!(
            "{name}: {} of its {running} tasks ({desired} desired)",
            it.touched
        )
    });
    let services: Vec<String> = services.collect();
    part("Affected services:", &services);
    part("Tasks:", &plan.tasks);
    part("Probed during the drill:", &probe_targets(plan));
    part("Warnings:", warnings);
    part("It would be refused:", &plan.refusals);
    if plan.refusals.is_empty() {
        lines.push(String::new());
        lines.push("The drill is allowed; nothing was changed.".to_owned());
    }
    lines.join("\n")
}

/// A past drill in a list.
#[derive(Serialize)]
struct Row {
    id: String,
    kind: String,
    target: String,
    by: String,
    begun: String,
    state: String,
    verdict: String,
    recovered_ms: Option<u64>,
    /// The comparison with earlier drills of its kind.
    #[serde(flatten)]
    trend: Trend,
    lost: Option<u64>,
    sent: Option<u64>,
}

/// A past drill with its report.
#[derive(Serialize)]
struct DrillDetails {
    #[serde(flatten)]
    row: Row,
    report: Option<Report>,
    /// What a restore drill or a capacity drill has found.
    #[serde(skip_serializing_if = "Option::is_none")]
    summary: Option<String>,
}

fn details(entry: wire::DrillEntry) -> anyhow::Result<DrillDetails> {
    let drill = Drill::try_from(entry.drill.context("the response has no drill")?)?;
    let end = drill.end.as_ref();
    // A report from another release may not parse; the drill is then shown without it.
    let report: Option<Report> = end.and_then(|end| serde_json::from_str(&end.report).ok());
    let requests = report.as_ref().map(|report| &report.requests);
    Ok(DrillDetails {
        row: Row {
            id: drill.id.to_string(),
            kind: drill.kind.name(drill.lasts),
            target: drill.target.clone(),
            by: drill.by.clone(),
            begun: time(drill.begun),
            state: entry.state,
            verdict: end.map_or_else(String::new, |end| end.verdict.clone()),
            recovered_ms: report.as_ref().and_then(|it| it.measured.recovered_ms),
            trend: Trend::default(),
            lost: requests.map(|requests| requests.lost),
            sent: requests.map(|requests| requests.sent),
        },
        report,
        summary: None,
    })
}

fn check_details(check: wire::DrillCheck) -> DrillDetails {
    let row = Row {
        id: check.id,
        kind: check.kind,
        target: check.target,
        by: check.by,
        begun: time(skep_proto::time::WallTime::from_unix_millis(check.ended_ms)),
        state: "ended".to_owned(),
        verdict: check.verdict,
        recovered_ms: None,
        trend: Trend::default(),
        lost: None,
        sent: None,
    };
    DrillDetails {
        row,
        report: None,
        summary: Some(check.summary),
    }
}

async fn fetch_drills(
    client: &Client,
    reference: Option<&str>,
) -> anyhow::Result<Vec<DrillDetails>> {
    let request = wire::ListDrillsRequest {
        reference: reference.map(str::to_owned),
    };
    let response = client.call(rpc::LIST_DRILLS, &request).await?;
    let mut all: Vec<_> = response
        .drills
        .into_iter()
        .map(details)
        .collect::<Result<_, _>>()?;
    for check in response.checks.into_iter().map(check_details) {
        let position = all.partition_point(|drill| drill.row.begun > check.row.begun);
        all.insert(position, check);
    }
    Ok(all)
}

const COLUMNS: &[Column<Row>] = &[
    ("ID", |row, width| width.id(&row.id)),
    ("KIND", |row, _| row.kind.clone()),
    ("TARGET", |row, _| row.target.clone()),
    ("BY", |row, _| row.by.clone()),
    ("BEGUN", |row, _| ago(&row.begun)),
    ("STATE", |row, _| row.state.clone()),
    ("VERDICT", |row, _| row.verdict.clone()),
    ("RECOVERED", |row, _| {
        let took = row.recovered_ms;
        took.map_or_else(String::new, |took| format!("{took} ms"))
    }),
    ("USUALLY", |row, _| {
        let median = row.trend.median_ms;
        let median = median.map_or_else(String::new, |median| format!("{median} ms"));
        match row.trend.pace {
            Some(pace) => format!("{median} ({})", pace.word()),
            None => median,
        }
    }),
    ("LOST", |row, _| match (row.lost, row.sent) {
        (Some(lost), Some(sent)) if sent > 0 => format!("{lost}/{sent}"),
        _ => String::new(),
    }),
];

/// Compares each drill with the earlier ones of its kind. `rows` are newest first.
fn compare(rows: &mut [Row]) {
    let past = rows.iter().map(|row| PastDrill {
        kind: row.kind.clone(),
        recovered_ms: row.recovered_ms,
    });
    let past: Vec<PastDrill> = past.collect();
    for (row, trend) in rows.iter_mut().zip(trends(&past)) {
        row.trend = trend;
    }
}

/// Runs `skep drill ls`.
///
/// # Errors
/// Fails if the cluster cannot be queried.
pub(crate) async fn ls(client: &Client, args: ListArgs) -> anyhow::Result<ExitCode> {
    let details = fetch_drills(client, None).await?;
    let mut rows: Vec<Row> = details.into_iter().map(|detail| detail.row).collect();
    compare(&mut rows);
    output::list(&rows, COLUMNS, |row| &row.id, &args)?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `skep drill inspect`.
///
/// # Errors
/// Fails if the cluster cannot be queried or a drill does not exist.
pub(crate) async fn inspect(client: &Client, args: ReportArgs) -> anyhow::Result<ExitCode> {
    if let Some(file) = &args.report {
        writable(file)?;
    }
    let mut details = Vec::new();
    for reference in &args.inspect.objects {
        details.extend(fetch_drills(client, Some(reference)).await?);
    }
    if let Some(file) = &args.report {
        let first = details.first().context("the response has no drill")?;
        let report = first.report.as_ref().with_context(|| {
            format!(
                "drill {} has no report: it was not watched to its end",
                first.row.id
            )
        })?;
        write_report(file, report)?;
    }
    match args.inspect.form() {
        Format::Table => {
            for detail in &details {
                match &detail.report {
                    Some(report) => output::line(&text(report))?,
                    None => output::objects(std::slice::from_ref(&detail.row), Format::Table)?,
                }
            }
        }
        form => {
            let none = vec![Value::Null; details.len()];
            output::inspected(&details, &none, form)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
