//! Converts the keys of `x-skep` that are stored as labels. Pure.

use std::collections::BTreeMap;

use skep_proto::file::FileKind;
use skep_proto::option::{self, AFFINITY, AffinityRule, SEPARATOR, ServiceOption};
use skep_proto::route::Route;
use skep_proto::secret_env;
use skep_proto::spec::ServiceSpec;

use super::fields::Fields;
use crate::stack::compose::route_text;
use crate::stack::compose::tree::Node;
use crate::stack::desired::DesiredService;
use crate::stack::location::ComposeError;

/// Sets the labels. `full_name` gives the name in the cluster of a service that an affinity rule or a route names.
/// `secrets` has the names in the cluster of the stack's secrets.
pub(super) fn apply(
    fields: &Fields<'_>,
    spec: &mut ServiceSpec,
    secrets: &BTreeMap<String, String>,
    full_name: impl Fn(&str) -> Result<String, String>,
) -> Result<(), ComposeError> {
    let rules = |text: &str| {
        let mut texts = Vec::new();
        for mut rule in AffinityRule::list(text)? {
            rule.service = full_name(&rule.service)?;
            texts.push(rule.to_string());
        }
        Ok(texts.join(SEPARATOR))
    };
    let mut given = Vec::new();
    for option in option::ALL {
        let items = items(fields, option, |text| match text {
            _ if text.eq_ignore_ascii_case(option::AUTO) => Ok(auto(option)),
            _ if option.label == AFFINITY.label => rules(text).map(Some),
            _ if option.label == option::ROUTE.label => routes(text, secrets, &full_name).map(Some),
            _ if option.values.is_empty() => Ok(Some(text.trim().to_owned())),
            _ => Ok(Some(text.to_lowercase())),
        })?;
        if !items.is_empty() {
            spec.labels
                .insert(option.label.to_owned(), items.join(SEPARATOR));
            given.push(option);
        }
    }

    // One option may need another that comes later.
    for option in given {
        option
            .check_in(spec)
            .map_err(|reason| fields.wrong_at(option.key, reason))?;
    }
    Ok(())
}

/// Returns the label for the value `auto`. That of the backup schedule is a request to end it, unlike a missing key.
fn auto(option: &ServiceOption) -> Option<String> {
    (option.label == option::BACKUP.label).then(|| option::AUTO.to_owned())
}

/// Gives a service that may have data those backup options of the stack that its `own` keys and its labels do not set.
pub(super) fn inherit(
    stack: &Fields<'_>,
    own: Option<&Node>,
    spec: &mut ServiceSpec,
) -> Result<(), ComposeError> {
    // The image may declare a volume, which only a job does not keep.
    let may_have_data = spec.backed_up_mounts().next().is_some() || !spec.mode.is_job();
    for option in &option::STACK_OPTIONS {
        let value = stack.read(option.key, |text| match text.trim() {
            text if text.eq_ignore_ascii_case(option::AUTO) => Ok(auto(option)),
            text => option.check(text).map(|()| Some(text.to_owned())),
        })?;
        let is_set = own.is_some_and(|own| own.get(option.key).is_some())
            || spec.labels.contains_key(option.label);
        let Some(value) = value.flatten().filter(|_| !is_set) else {
            continue;
        };

        if may_have_data {
            spec.labels.insert(option.label.to_owned(), value);
        }
    }
    Ok(())
}

fn routes(
    text: &str,
    secrets: &BTreeMap<String, String>,
    full_name: &dyn Fn(&str) -> Result<String, String>,
) -> Result<String, String> {
    let mut routes = Route::list(text)?;
    for name in routes.iter_mut().flat_map(Route::secrets_mut) {
        let full = secrets
            .get(name)
            .ok_or_else(|| format!("the secret {name:?} is not among the top-level secrets"))?;
        name.clone_from(full);
    }
    for auth in routes
        .iter_mut()
        .filter_map(|route| route.options.forward_auth.as_mut())
    {
        auth.service = full_name(&auth.service)?;
    }
    Ok(Vec::from_iter(routes.iter().map(Route::to_string)).join(SEPARATOR))
}

/// Sets the container labels for `secret_env`.
pub(super) fn secret_variables(
    extension: &Fields<'_>,
    service: &mut DesiredService,
) -> Result<(), ComposeError> {
    let Some(fields) = extension.below("secret_env")? else {
        return Ok(());
    };
    for (name, target) in extension.table("secret_env")? {
        secret_env::check_name(&name).map_err(|reason| fields.wrong_at(&name, reason))?;
        let paths = [&target, &FileKind::Secret.target(&target)];
        if !service
            .secrets
            .iter()
            .any(|secret| paths.contains(&&secret.target))
        {
            let reason = format!(
                "the service has no secret with the target {target:?}; add it under its secrets"
            );
            return Err(fields.wrong_at(&name, reason));
        }
        let labels = &mut service.spec.task.container.labels;
        labels.insert(format!("{}{name}", secret_env::LABEL), target);
    }
    Ok(())
}

fn items(
    fields: &Fields<'_>,
    option: &ServiceOption,
    read: impl Fn(&str) -> Result<Option<String>, String>,
) -> Result<Vec<String>, ComposeError> {
    if let Some(list) = fields.get(option.key).and_then(Node::as_list)
        && option.label == option::ROUTE.label
        && list.iter().any(|item| item.as_map().is_some())
    {
        let mut items = Vec::new();
        for node in list {
            let item = route_text(node).and_then(|text| read(&text));
            items.extend(item.map_err(|why| fields.wrong_item(option.key, node, why))?);
        }
        return Ok(items);
    }
    if option.is_list
        && fields
            .get(option.key)
            .is_some_and(|node| node.as_list().is_some())
    {
        return Ok(fields
            .each(option.key, read)?
            .into_iter()
            .flatten()
            .collect());
    }
    Ok(Vec::from_iter(fields.read(option.key, read)?.flatten()))
}
