//! The changes for a state that comes back from a backup, while its original may still be at work. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::backups::{Edit, Settings};
use super::webhooks::Webhook;
use super::{Change, State, WebhookChange, routes};

impl State {
    /// Returns the changes after which each webhook is told of the present problems again. A recovered state does not
    /// know what the receivers have heard since.
    pub(crate) fn forget_announcements(&self) -> impl Iterator<Item = Change> {
        self.webhooks.iter().map(|(name, old)| {
            let webhook = Webhook {
                announced: BTreeMap::new(),
                queue: Vec::new(),
                ..Webhook::clone(old)
            };
            WebhookChange::change(name, Some(webhook))
        })
    }

    /// Returns the change that keeps a state from a backup from changing its repository. It may be a rehearsal.
    pub(crate) fn stop_backups(&self) -> Option<Change> {
        let settings = Settings {
            is_read_only: true,
            ..self.backup_settings()?.clone()
        };
        Some(Edit::Settings(Some(Arc::new(settings))).into())
    }

    /// Returns the changes that end the restores which a recovered state would repeat, long after a user asked for them.
    pub(crate) fn cancel_restores(&self) -> impl Iterator<Item = Change> {
        let restores = self.backups.restores.iter();
        let restores = restores.filter(|(_, restore)| restore.can_be_cancelled());
        restores.map(|(id, restore)| {
            let failed = restore.failed("the managers were recovered meanwhile".to_owned());
            Edit::Restore(*id, Some(Arc::new(failed))).into()
        })
    }

    /// The operation for a restored state, whose original may still serve the same names.
    pub(crate) fn pause_dns(&self) -> Option<Change> {
        let settings = self.route_settings();
        if settings.dns.provider.is_none() && settings.dns.floating.is_empty() {
            return None;
        }
        let change = [("dns-paused".to_owned(), "on".to_owned())].into();
        let paused = routes::Settings::clone(settings).with(&change).ok()?;
        Some(self.put_route_settings(paused))
    }
}
