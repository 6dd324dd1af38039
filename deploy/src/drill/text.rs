//! Renders a report as text for a terminal. Pure.

use std::fmt::Write;

use super::report::{Report, seconds};

/// Maximum number of timeline events shown; the HTML report has all of them.
const MAX_EVENTS: usize = 30;

/// Renders the report as text.
pub fn text(report: &Report) -> String {
    let mut out = String::new();
    // Writing to a string cannot fail.
    let _ = write(&mut out, report);
    out.trim_end().to_owned()
}

fn write(out: &mut String, report: &Report) -> std::fmt::Result {
    let drill = &report.drill;
    writeln!(
        out,
        "Drill {} of {}: {}",
        drill.kind,
        drill.target,
        report.verdict.word()
    )?;
    for reason in &report.reasons {
        writeln!(out, "  - {reason}")?;
    }
    writeln!(out)?;
    let targets = report.requests.endpoints.iter();
    let width = targets.map(|target| target.name.len()).fold(28, usize::max);
    for (name, value) in rows(report) {
        writeln!(out, "  {name:<width$} {value}")?;
    }
    for service in &report.services {
        writeln!(
            out,
            "  {:<width$} at least {} of {} tasks running",
            format!("service {}", service.name),
            service.lowest,
            service.desired
        )?;
    }
    for target in &report.requests.endpoints {
        write!(
            out,
            "  {:<width$} {} of {} requests lost, longest gap {}, slowest {}",
            target.name,
            target.lost,
            target.sent,
            seconds(target.longest_gap_ms),
            seconds(target.slowest_ms)
        )?;
        match &target.first_error {
            Some(error) => writeln!(
                out,
                "; affected for {} ({error})",
                seconds(target.affected_ms)
            )?,
            None => writeln!(out)?,
        }
    }
    writeln!(out)?;
    for moment in report.moments.iter().take(MAX_EVENTS) {
        writeln!(out, "  {:>10}  {}", signed(moment.at_ms), moment.what)?;
    }
    Ok(())
}

/// Returns the label and formatted value of each measurement.
pub(super) fn rows(report: &Report) -> Vec<(&'static str, String)> {
    let duration = |value: Option<u64>| value.map_or_else(|| "not observed".to_owned(), seconds);
    let measured = &report.measured;
    let mut rows = vec![("detected by a manager", duration(measured.detected_ms))];
    if measured.leader_ms.is_some() || report.drill.kind == "leader" {
        rows.push(("another manager elected", duration(measured.leader_ms)));
    }
    rows.push(("all tasks running again", duration(measured.replaced_ms)));
    rows.push(("DNS updated on all nodes", duration(measured.names_ms)));
    rows.push((
        "recovered",
        format!(
            "{} (allowed {})",
            duration(measured.recovered_ms),
            seconds(report.budget.max_recovery_ms)
        ),
    ));
    if measured.lasted_ms.is_some_and(|elapsed| elapsed > 0) {
        rows.push(("the failure lasted", duration(measured.lasted_ms)));
    }
    rows.push(("cluster fully restored", duration(measured.returned_ms)));
    let requests = &report.requests;
    rows.push((
        "requests lost",
        match (requests.sent, report.budget.max_lost) {
            (0, _) => "none were sent".to_owned(),
            (sent, Some(max)) => format!("{} of {sent} (allowed {max})", requests.lost),
            (sent, None) => format!("{} of {sent}", requests.lost),
        },
    ));
    rows
}

/// Formats a time relative to the failure.
pub(super) fn signed(millis: i64) -> String {
    let sign = if millis < 0 { '-' } else { '+' };
    let millis = millis.unsigned_abs();
    format!("{sign}{}.{:03} s", millis / 1000, millis % 1000)
}
