//! The daemon's side: the lines for the standby process.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use tokio::sync::watch;

use super::learning::Tunnels;
use super::{Contact, Message};
use crate::current_view::CurrentView;
use crate::dns::Directory;
use crate::kernel::Kernel;
use crate::peers::beacon::{Beacons, live_on};
use crate::reconcile::Netd;

/// Follows what a standby process has to know. It does not keep its [`Netd`] open.
pub struct Feed {
    directory: watch::Receiver<Arc<Directory>>,
    view: watch::Receiver<Option<CurrentView>>,
    contact: Contact,
    /// What the process was last told.
    is_cut_off: bool,
    nodes: BTreeSet<NodeId>,
    networks: BTreeSet<NetworkId>,
    backends: BTreeSet<TaskId>,
}

impl<K: Kernel> Netd<K> {
    /// Waits until this daemon has served a task, and returns the input for a new standby process. Returns `None` if netd
    /// is closed before that; the future does not keep it open.
    pub fn standby_feed(&self) -> BoxFuture<'static, Option<Feed>> {
        let (feed, mut has_served_task) = (self.new_feed(), self.has_served_task.subscribe());
        Box::pin(async move {
            has_served_task.wait_for(|has| *has).await.ok()?;
            // A restarted daemon serves its tasks before it publishes a view. Until then the previous process knows more.
            feed.view.clone().wait_for(Option::is_some).await.ok()?;
            Some(feed)
        })
    }

    fn new_feed(&self) -> Feed {
        let mut feed = Feed {
            directory: self.directory.subscribe(),
            view: self.view.subscribe(),
            contact: self.contact.clone(),
            is_cut_off: false,
            nodes: BTreeSet::new(),
            networks: BTreeSet::new(),
            backends: BTreeSet::new(),
        };
        feed.directory.mark_changed();
        feed.view.mark_changed();
        feed
    }
}

impl Feed {
    /// Waits until the view has a node, a network or a local backend that the process does not know, or netd is closed. That
    /// cannot wait for the next heartbeat: the managers already count on the process to learn the addresses there, and to
    /// report the exit of the backend.
    pub async fn until_outdated(&self) {
        let has_news = |current: &Option<CurrentView>| {
            current.as_ref().is_some_and(|current| {
                let mut nodes = current.assigned.nodes.iter();
                let mut networks = current.assigned.networks.iter();
                let mut backends = live_on(&current.assigned, current.me);
                nodes.any(|node| !self.nodes.contains(&node.id))
                    || networks.any(|network| !self.networks.contains(&network.id))
                    || backends.any(|(_, backend)| !self.backends.contains(&backend.task))
            })
        };
        drop(self.view.clone().wait_for(has_news).await);
    }

    /// Returns a heartbeat, after whatever has changed since the last call. Returns `None` once netd is closed.
    pub fn next_lines(&mut self) -> Option<Vec<u8>> {
        self.lines(true)
    }

    /// Like [`Self::next_lines`], after [`Self::until_outdated`]. The DNS records of known networks wait for the next
    /// heartbeat, as those of other nodes do: they are sent whole, and a scale-up has many new backends.
    pub fn urgent_lines(&mut self) -> Option<Vec<u8>> {
        let has_new_network = self.view.borrow().as_ref().is_some_and(|current| {
            let mut networks = current.assigned.networks.iter();
            networks.any(|network| !self.networks.contains(&network.id))
        });
        self.lines(has_new_network)
    }

    fn lines(&mut self, with_names: bool) -> Option<Vec<u8>> {
        let mut messages = Vec::new();
        if self.directory.has_changed().ok()? && with_names {
            let directory = Arc::clone(&self.directory.borrow_and_update());
            messages.push(Message::Names(directory.to_stored()));
        }
        if self.view.has_changed().ok()? {
            let current = self.view.borrow_and_update().clone().unwrap_or_default();
            messages.push(Message::Beacons(Beacons::of(
                &current.assigned,
                &current.view,
                current.me,
            )));
            messages.push(Message::Tunnels(Tunnels::of(&current.assigned, current.me)));

            let view = &current.assigned;
            self.nodes = view.nodes.iter().map(|node| node.id).collect();
            self.networks = view.networks.iter().map(|network| network.id).collect();
            self.backends = live_on(view, current.me)
                .map(|(_, backend)| backend.task)
                .collect();
        }
        if self.is_cut_off != self.contact.is_lost() {
            self.is_cut_off = !self.is_cut_off;
            messages.push(Message::CutOff(self.is_cut_off));
        }

        let mut lines = Vec::new();
        for message in messages {
            serde_json::to_writer(&mut lines, &message).ok()?;
            lines.push(b'\n');
        }
        lines.push(b'\n');
        Some(lines)
    }
}
