//! Lists services, in pages.

use std::sync::Arc;

use prost::Message;
use skep_proto::ids::ServiceId;
use skep_proto::limits::{FILTERS, SERVICE_PAGE};
use skep_proto::service::Service;
use skep_proto::wire::{self, WireId};
use tonic::Status;

use super::show;
use super::tasks::PAGE_BYTES;
use crate::access::Access;
use crate::rpc::{errors, limits};
use crate::state::State;

/// The services that `request` selects, ascending by ID: one page, or all of them for a client that asks for no pages.
pub(super) fn list(
    state: &State,
    request: &wire::ListServicesRequest,
    with_previous: bool,
) -> Result<wire::ListServicesAnswer, Status> {
    limits::check(FILTERS, "labels", request.labels.len())?;
    limits::filters("references", &request.references)?;
    let token = Some(&request.page_token).filter(|it| !it.is_empty());
    let after = token.map(|it| wire::id::<ServiceId>(it, "page_token"));
    let mut last = after.transpose().map_err(|it| errors::malformed(&it))?;
    let size = usize::try_from(request.page_size).unwrap_or(usize::MAX);
    let (mut page, mut bytes) = (wire::ListServicesAnswer::default(), 0);
    let access = Access::current(state)?;
    for service in state.services().filter(|service| access.sees(service)) {
        if Some(service.id) <= last || !matches(request, service) {
            continue;
        }
        if size > 0 && (page.services.len() >= size.min(SERVICE_PAGE.max) || bytes >= PAGE_BYTES) {
            page.next_page_token = last.map(ServiceId::to_bytes).unwrap_or_default();
            break;
        }
        let entry = entry(state, service, request, with_previous);
        bytes += entry.encoded_len();
        page.services.push(entry);
        last = Some(service.id);
    }
    Ok(page)
}

/// Lists omit the history, except for what Docker's `PreviousSpec` and `UpdateStatus` need.
fn entry(
    state: &State,
    service: &Service,
    request: &wire::ListServicesRequest,
    with_previous: bool,
) -> wire::ServiceEntry {
    let mut listed = service.clone();
    let previous = service.before_last_request().map(|it| it.number);
    listed.history.retain(|it| {
        with_previous
            && (Some(it.number) == previous
                || (it.number == service.revision && !it.why.is_empty()))
    });
    if request.without_templates {
        listed.templates.clear();
    }
    let counted = (!request.without_counts).then_some(service);
    show::service_entry(state, &listed, counted)
}

fn matches(request: &wire::ListServicesRequest, service: &Arc<Service>) -> bool {
    let spec = &service.spec;
    let named =
        |text: &String| spec.name.starts_with(text) || service.id.to_string().starts_with(text);
    let labelled = |(name, value): (&String, &String)| {
        let found = spec.labels.get(name);
        found.is_some_and(|it| value.is_empty() || it == value)
    };
    service.removed.is_none()
        && (request.references.is_empty() || request.references.iter().any(named))
        && request.labels.iter().all(labelled)
}
