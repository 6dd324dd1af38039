//! Applies a change to the settings, certificates or keys of routes. Pure.

use std::sync::Arc;

use crate::state::{ApplyError, Entry, RouteOperation, State};

impl State {
    pub(super) fn apply_route_operation(
        &mut self,
        operation: &RouteOperation,
        entry: &Entry,
    ) -> Result<(), ApplyError> {
        let mut operation = operation.clone();
        let of_host = |host: &str| self.certificate(host).map_or(0, |it| it.version);
        let (object, version, current) = match &mut operation {
            RouteOperation::PutSettings(version, _) => (
                "the route configuration",
                version,
                self.route_settings_version(),
            ),
            RouteOperation::PutCertificate(host, it) => (
                "the certificate",
                &mut Arc::make_mut(it).version,
                of_host(host),
            ),
            RouteOperation::DeleteCertificate(host, version) => {
                ("the certificate", version, of_host(host))
            }
            RouteOperation::PutBindings(id, bindings) => {
                if self.service(*id).is_none_or(|site| site.removed.is_some()) {
                    return Err(ApplyError::Missing {
                        object: format!("service {id}"),
                    });
                }
                (
                    "the bindings",
                    &mut Arc::make_mut(bindings).version,
                    self.bindings(*id).map_or(0, |old| old.version),
                )
            }
            RouteOperation::PutPublished(published) => (
                "the published addresses",
                &mut Arc::make_mut(published).version,
                self.published().version,
            ),
            RouteOperation::PutKey(name, version, _) => (
                "the key",
                version,
                self.route_key(name).map_or(0, |it| it.0),
            ),
        };
        let made_from = std::mem::replace(version, self.meta.index);
        if made_from != current {
            return Err(ApplyError::Stale {
                object: object.to_owned(),
                made_from,
                current,
            });
        }
        self.record_route_event(&operation, entry);
        self.load_route_record(operation);
        Ok(())
    }
}
