//! The calls that carry out the steps for a standby copy on its two nodes.
//!
//! The copying steps have no time limit. The loss of a node cancels them, and the source ends one that makes no progress.

use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::time::WallTime;
use skep_proto::wire;
use skep_proto::wire::node_standby_copies_client::NodeStandbyCopiesClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::in_time;
use crate::decision::{Output, StandbyOutput, StandbyStep};
use crate::plan::{standby, standby_copy};
use crate::raft_store::RaftStore;
use crate::record::write_standby;
use crate::rpc::errors;
use crate::state::volumes::aside_name;
use crate::state::{Standby, StandbyCapture, StandbyPhase, State};
use crate::streams::NodeChannels;

pub(crate) struct StandbyCalls {
    store: RaftStore,
    nodes: NodeChannels,
}

impl StandbyCalls {
    pub(crate) fn new(store: RaftStore, nodes: NodeChannels) -> Self {
        Self { store, nodes }
    }

    async fn client(&self, node: NodeId) -> Result<NodeStandbyCopiesClient<Channel>, Status> {
        let channel = in_time(self.nodes.open(node)).await?;
        Ok(NodeStandbyCopiesClient::new(channel))
    }

    pub(crate) async fn perform(&self, id: u64, step: StandbyStep) -> Result<Output, Status> {
        // A deposed leader must not interrupt the refreshes of the next one.
        let state = self.store.read().await;
        let state = state.map_err(|error| errors::not_read(&error))?;
        let Some(standby) = state.standby(id).cloned() else {
            return Ok(Output::Nothing);
        };

        let output = match (step, standby.phase) {
            (StandbyStep::Refresh(_), StandbyPhase::Active) => {
                match self.refresh(state, &standby).await {
                    Err(status) if status.code() == Code::ResourceExhausted => {
                        Some(StandbyOutput::Full(status.message().to_owned()))
                    }
                    output => Some(output?),
                }
            }
            (StandbyStep::Install, StandbyPhase::Promoting) => {
                let was_found = self.install(&standby, str::to_owned).await?;
                Some(StandbyOutput::Installed(was_found))
            }
            (StandbyStep::CleanUp, StandbyPhase::Ending) => self.clean_up(&state, &standby).await?,
            _ => None,
        };
        Ok(output.map_or(Output::Nothing, Output::Standby))
    }

    async fn refresh(&self, state: State, standby: &Standby) -> Result<StandbyOutput, Status> {
        let owner = standby::owner(&state, standby);
        let (service, _) = owner.ok_or_else(|| Status::aborted("no service asks for it"))?;
        let max_pause = service.spec.options().backup.max_pause;
        let target = state.node(standby.node).and_then(|node| node.listen_addr());
        // A refresh may take hours, and the state would keep alive all that changes meanwhile.
        drop(state);

        let started = self.store.now();
        let id = rand::random();
        let refresh = |receiver| wire::StandbyRefresh {
            copy: Some(write_standby(standby, receiver)),
            id,
        };
        let mut node = self.client(standby.node).await?;
        node.begin_refresh(refresh(standby.node)).await?;

        let origin = standby.capture.map(|capture| capture.origin);
        let request = wire::SendCaptureRequest {
            refresh: Some(refresh(standby.source)),
            target: target.map(Into::into),
            max_pause_ms: u64::try_from(max_pause.as_millis()).unwrap_or(u64::MAX),
            origin,
        };
        let mut source = self.client(standby.source).await?;
        let at = self.store.now();
        let wall = WallTime::now();
        let sent = source.send_capture(request).await?.into_inner();
        if origin.is_some_and(|origin| origin != sent.origin) {
            return Ok(StandbyOutput::Replaced);
        }

        in_time(node.commit_refresh(refresh(standby.node))).await?;
        let capture = StandbyCapture {
            at,
            wall,
            origin: sent.origin,
            duration: origin.map_or(Duration::ZERO, |_| self.store.now().since(started)),
        };
        let pause = Duration::from_millis(sent.pause_ms);
        Ok(StandbyOutput::Refreshed(capture, pause))
    }

    /// Turns a copy into volumes with new names. Returns whether its node had it.
    async fn install(
        &self,
        standby: &Standby,
        new_name: impl Fn(&str) -> String,
    ) -> Result<bool, Status> {
        let volumes = standby.volumes.iter().map(|name| wire::InstalledVolume {
            name: name.clone(),
            new_name: new_name(name),
            former_name: aside_name(name, standby.id),
        });
        let request = wire::InstallStandbyRequest {
            copy: Some(write_standby(standby, standby.node)),
            volumes: volumes.collect(),
        };
        let mut node = self.client(standby.node).await?;
        match in_time(node.install_standby(request)).await {
            Err(status) if status.code() == Code::NotFound => Ok(false),
            installed => installed.map(|_| true),
        }
    }

    /// Returns `None` while one of the two nodes is down.
    async fn clean_up(
        &self,
        state: &State,
        standby: &Standby,
    ) -> Result<Option<StandbyOutput>, Status> {
        let mut origin = None;
        if standby_copy::responds(state, standby.source) {
            let mut others = standby_copy::active(state);
            let request = wire::EndCapturesRequest {
                copy: Some(write_standby(standby, standby.source)),
                keeps_staging: others.any(|other| other.is_of(standby.source, &standby.volumes)),
            };
            drop(others);
            let mut source = self.client(standby.source).await?;
            origin = in_time(source.end_captures(request))
                .await?
                .into_inner()
                .origin;
        }

        if standby_copy::responds(state, standby.node) {
            // Without the source's word that it has the data, this may be the last copy.
            let is_spare = standby
                .capture
                .is_none_or(|capture| origin == Some(capture.origin));
            if is_spare
                || self
                    .install(standby, |name| aside_name(name, standby.id))
                    .await?
            {
                let mut node = self.client(standby.node).await?;
                in_time(node.remove_standby(write_standby(standby, standby.node))).await?;
            }
        }

        let is_done = |node| state.node(node).is_none() || standby_copy::responds(state, node);
        Ok((is_done(standby.source) && is_done(standby.node)).then_some(StandbyOutput::CleanedUp))
    }
}
