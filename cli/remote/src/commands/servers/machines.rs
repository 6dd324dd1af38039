//! Finds the SSH destinations of nodes, and keeps the context current when nodes come and go.

use std::collections::BTreeMap;

use skep_proto::ids::NodeId;
use skep_proto::node::Node;

use crate::commands::client::{Client, ssh};
use crate::endpoint::failover::destination_of;
use crate::endpoint::ssh::{Destination, SCHEME};
use crate::endpoint::{DEFAULT, Store, TargetOptions};
use crate::output;

/// What the selected context knows of the cluster's machines.
pub(super) struct Machines {
    context: Option<String>,
    recorded: BTreeMap<String, String>,
    /// The host of the context, if that is reached over SSH.
    host: Option<Destination>,
}

impl Machines {
    pub(super) fn of(options: &TargetOptions) -> anyhow::Result<Self> {
        let context = options.context()?.filter(|name| name != DEFAULT);
        let recorded = match &context {
            Some(name) => Store::open()?.describe(name)?.machines,
            None => BTreeMap::new(),
        };
        Ok(Self {
            context,
            recorded,
            host: options.ssh()?,
        })
    }

    pub(super) fn destination(&self, node: &Node) -> anyhow::Result<Destination> {
        // Without a user and a port, those of the user's SSH configuration apply.
        let plain = node.address.to_string().parse()?;
        destination_of(node, &self.recorded, self.host.as_ref().unwrap_or(&plain))
    }

    pub(super) fn record(&self, node: NodeId, destination: &Destination) -> anyhow::Result<()> {
        let Some(name) = &self.context else {
            return Ok(());
        };
        Store::open()?.record_machine(name, node.to_string(), destination.to_string())
    }

    pub(super) fn forget(&self, node: NodeId) -> anyhow::Result<()> {
        let Some(name) = &self.context else {
            return Ok(());
        };
        let store = Store::open()?;
        let mut file = store.describe(name)?;
        file.machines.remove(&node.to_string());
        store.save(name, &file)
    }

    /// Lets an SSH context point to the machine of `manager`.
    pub(super) fn switch_to(&self, manager: &Client) -> anyhow::Result<()> {
        let (Some(name), Some(_), Some(ssh)) = (&self.context, &self.host, manager.ssh()) else {
            return Ok(());
        };
        let store = Store::open()?;
        let mut file = store.describe(name)?;
        file.host = format!("{SCHEME}{}", ssh.destination);
        store.save(name, &file)?;
        output::notice(&format!("Context \"{name}\" now points to {}", file.host));
        Ok(())
    }

    /// Lets an SSH context learn the managers after a change. A later command repeats that if it fails.
    pub(super) async fn learn_managers(&self, manager: &Client) {
        if let (Some(name), Some(_)) = (&self.context, &self.host) {
            let _ = ssh::learn_managers(manager, name).await;
        }
    }
}
