//! Steps that the commands for all kinds of objects share.

use std::collections::BTreeMap;
use std::process::ExitCode;

use super::client;
use crate::args::read;

/// Parses `NAME=VALUE` options into a map; the last value of a name wins.
pub(super) fn labels(texts: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    texts
        .iter()
        .map(|text| read::label(text).map_err(anyhow::Error::msg))
        .collect()
}

/// The `--filter` options of a prune command.
pub(super) struct PruneFilter<'a> {
    until_ms: u64,
    /// Each with whether an object must have it.
    labels: Vec<(&'a str, bool)>,
}

impl<'a> PruneFilter<'a> {
    pub(super) fn parse(filters: &'a [String]) -> anyhow::Result<Self> {
        let (mut until_ms, mut labels) = (u64::MAX, Vec::new());
        for filter in filters {
            match filter.split_once('=') {
                Some(("until", _)) => {
                    until_ms = until_ms.min(read::until(filter).map_err(anyhow::Error::msg)?)
                }
                Some((key @ ("label" | "label!"), label)) => labels.push((label, key == "label")),
                _ => anyhow::bail!(
                    "--filter {filter}: expected until=WHEN, label=NAME[=VALUE] or label!=NAME[=VALUE]"
                ),
            }
        }
        Ok(Self { until_ms, labels })
    }

    pub(super) fn selects(&self, created_ms: u64, labels: &BTreeMap<String, String>) -> bool {
        let has = |label: &str| match label.split_once('=') {
            Some((name, value)) => labels.get(name).is_some_and(|it| it == value),
            None => labels.contains_key(label),
        };
        created_ms < self.until_ms
            && self
                .labels
                .iter()
                .all(|(label, wanted)| has(label) == *wanted)
    }
}

/// Runs `each` for every object, continuing after errors. Returns a failure code if any failed.
pub(super) async fn for_each<F, Fut>(objects: &[String], mut each: F) -> anyhow::Result<ExitCode>
where
    F: FnMut(String) -> Fut,
    Fut: Future<Output = anyhow::Result<()>>,
{
    let mut code = ExitCode::SUCCESS;
    for object in objects {
        if let Err(error) = each(object.clone()).await {
            crate::output::error(&error);
            code = client::code_of(&error);
        }
    }
    Ok(code)
}
