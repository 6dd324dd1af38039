//! Steps that the commands for all kinds of objects share.

use std::collections::BTreeMap;
use std::process::ExitCode;

use skep_client::{Dialect, Filters, Prune, PruneOptions, Removal};

use super::client;
use crate::args::read;
use crate::output;

/// Parses `NAME=VALUE` options into a map; the last value of a name wins.
pub(super) fn labels(texts: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    texts
        .iter()
        .map(|text| read::label(text).map_err(anyhow::Error::msg))
        .collect()
}

/// Parses the `--filter` options of a prune command.
pub(super) fn prune_options(filters: &[String]) -> anyhow::Result<PruneOptions> {
    let mut times = Vec::new();
    let mut labels = BTreeMap::<String, Vec<String>>::new();
    for filter in filters {
        match filter.split_once('=') {
            Some(("until", _)) => times.push(read::until(filter).map_err(anyhow::Error::msg)?),
            Some((key @ ("label" | "label!"), label)) => labels
                .entry(key.to_owned())
                .or_default()
                .push(label.to_owned()),
            _ => anyhow::bail!(
                "--filter {filter}: expected until=WHEN, label=NAME[=VALUE] or label!=NAME[=VALUE]"
            ),
        }
    }

    let mut options = PruneOptions::new(Filters::new(Dialect::Skep, labels));
    options.before_ms = times.into_iter().min();
    Ok(options)
}

/// Runs a prune, prints what becomes of each object, and returns the reclaimed bytes.
pub(super) async fn run_prune(mut prune: Prune) -> anyhow::Result<u64> {
    client::show_warnings(&prune.warnings);

    while let Some(Removal { name, error }) = prune.remove_next().await {
        if let Some(error) = error {
            output::notice(&format!("{name} was not removed: {error}"));
        } else {
            output::line(&name)?;
        }
    }
    Ok(prune.finish()?)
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
            output::error(&error);
            code = client::code_of(&error);
        }
    }
    Ok(code)
}
