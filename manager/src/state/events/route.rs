//! Events for certificates and the settings of routes. They are updates of the cluster. Pure.

use skep_proto::event::{Action, EventKind};

use super::{PendingEvent, Recording};
use crate::state::{Entry, Expiry, RouteOperation, State};

impl State {
    /// Call it before the operation takes effect.
    pub(in crate::state) fn record_route_event(
        &mut self,
        operation: &RouteOperation,
        entry: &Entry,
    ) {
        let Some(cluster) = self
            .cluster()
            .filter(|_| self.journal.recording != Recording::Off)
        else {
            return;
        };
        let event = PendingEvent::new(EventKind::Cluster, Action::Update, cluster.id, "default");
        let event = match operation {
            RouteOperation::PutSettings(_, new) if new != self.route_settings() => {
                let old = &self.route_settings().texts;
                let changed = new
                    .texts
                    .iter()
                    .filter(|(name, text)| old.get(*name) != Some(text));
                let removed = old
                    .iter()
                    .filter(|(name, _)| !new.texts.contains_key(*name));
                let names = changed.chain(removed).map(|(name, _)| name.as_str());
                event.attr("route.config", Vec::from_iter(names).join(","))
            }
            RouteOperation::PutCertificate(host, new) => {
                let old = self.certificate(host).cloned().unwrap_or_default();
                let status = match new.expiry {
                    _ if new.issued != old.issued => "issued",
                    Expiry::Expiring if new.expiry != old.expiry => "expiring",
                    Expiry::Expired if new.expiry != old.expiry => "expired",
                    _ if new.error != old.error && !new.error.is_empty() => "failed",
                    _ => return,
                };
                event
                    .attr("certificate", host)
                    .attr("certificate.status", status)
                    .attr("reason", &new.error)
            }
            _ => return,
        };
        self.keep(event, entry);
    }
}
