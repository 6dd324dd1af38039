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
