//! The client's side of taking a node out: shows what the leader says it costs, and follows a turn. It judges nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{bail, ensure};
use skep_client::{Code, rpc};
use skep_proto::ids::{NodeId, RequestId};
use skep_proto::node::Node;
use skep_proto::wire::WireId;
use skep_proto::wire::{self, CostEffect, StopCost, StopKind, TurnPhase, TurnStep};
use tokio::signal::ctrl_c;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::client::Client;
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// `ufw limit ssh` rejects the sixth connection in 30 s, and counts rejected ones too.
pub(super) const SSH_INTERVAL: Duration = Duration::from_secs(8);

/// A node keeps only its last turn, so the command that had it gets this long to read its result.
const HANDOVER_TIME: Duration = Duration::from_secs(2);
/// After Ctrl-C. A turn that is not cancelled ends when nobody claims it.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Locked while this process waits for a turn.
static WAITING: Mutex<()> = Mutex::const_new(());

/// Returns after Ctrl-C, once the command has withdrawn its request for a turn. A granted turn stays: its node may be stopping.
pub(super) async fn interrupted() -> std::io::Result<()> {
    ctrl_c().await?;
    drop(WAITING.lock().await);
    Ok(())
}

/// Returns what a stop costs.
pub(super) async fn costs(
    client: &Client,
    node: &str,
    kind: StopKind,
) -> anyhow::Result<Vec<StopCost>> {
    plan(client, node, kind, false).await
}

async fn plan(
    client: &Client,
    node: &str,
    kind: StopKind,
    move_volumes: bool,
) -> anyhow::Result<Vec<StopCost>> {
    let request = wire::PlanStopRequest {
        node: node.to_owned(),
        kind: kind.into(),
        move_volumes,
    };
    Ok(client.call(rpc::PLAN_STOP, &request).await?.costs)
}

/// Whether a cost makes the command fail.
pub(super) fn refuses(cost: &StopCost, force: bool) -> bool {
    cost.effect() == CostEffect::Forbid || cost.effect() == CostEffect::Refuse && !force
}

pub(super) fn describe(cost: &StopCost, force: bool) -> String {
    let StopCost { text, advice, .. } = cost;
    match cost.effect() {
        _ if refuses(cost, force) && advice.is_empty() => format!("refused: {text}"),
        _ if refuses(cost, force) => format!("refused: {text}; {advice}"),
        CostEffect::Move => text.clone(),
        CostEffect::Wait if !force || cost.kind == "turn" => format!("waiting: {text}"),
        _ => format!("warning: {text}"),
    }
}

/// How a command stops nodes.
#[derive(Clone, Copy)]
pub(super) struct Stop {
    pub(super) kind: StopKind,
    pub(super) force: bool,
    /// For each phase of a turn.
    pub(super) timeout: Duration,
}

impl Stop {
    /// Prints the costs for each node by itself. Fails if one would be refused.
    pub(super) async fn print_plan(self, client: &Client, nodes: &[Node]) -> anyhow::Result<()> {
        self.print_drain_plan(client, nodes, false).await
    }

    /// Like [`Self::print_plan`], for a command that has `--move-volumes`.
    pub(super) async fn print_drain_plan(
        self,
        client: &Client,
        nodes: &[Node],
        moves_volumes: bool,
    ) -> anyhow::Result<()> {
        let mut is_refused = false;
        for node in nodes {
            let name = &node.description.hostname;
            let costs = plan(client, &node.id.to_string(), self.kind, moves_volumes).await?;
            if costs.is_empty() {
                output::line(&format!("{name}: nothing is at stake"))?;
            }
            for cost in &costs {
                let is_skipped =
                    self.kind == StopKind::Drain && self.force && !cost.volume.is_empty();
                let text = if is_skipped {
                    format!(
                        "warning: with --force, volume {} stays, and its tasks wait for the node",
                        cost.volume
                    )
                } else {
                    describe(cost, self.force)
                };
                output::line(&format!("{name}: {text}"))?;
                is_refused |= refuses(cost, self.force);
            }
        }
        ensure!(!is_refused, "the command would be refused");
        Ok(())
    }

    /// Waits until the node may be stopped.
    pub(super) async fn take_turn<'a>(
        self,
        client: &'a Client,
        node: &Node,
    ) -> anyhow::Result<Turn<'a>> {
        let id = RequestId::new(rand::random()).to_bytes();
        let mut turn = Turn {
            client,
            node: node.id,
            id,
            timeout: self.timeout,
            detects_reboot: false,
        };

        let _waiting = WAITING.lock().await;
        tokio::select! {
            granted = self.await_grant(&mut turn, node) => granted?,
            Ok(()) = ctrl_c() => {
                let _ = timeout(CANCEL_TIMEOUT, turn.cancel()).await;
                bail!("interrupted; the node was not stopped");
            }
        }
        Ok(turn)
    }

    /// Requests a turn, after those that the node has.
    async fn queue(
        self,
        turn: &Turn<'_>,
        node: &Node,
    ) -> anyhow::Result<wire::RequestTurnResponse> {
        let request = wire::RequestTurnRequest {
            request: turn.id.clone(),
            node: node.id.to_string(),
            kind: self.kind.into(),
            force: self.force,
            timeout_ms: u64::try_from(self.timeout.as_millis())
                .unwrap_or(u64::MAX)
                .max(1),
        };
        let started = Instant::now();
        loop {
            let busy = match turn.client.call(rpc::REQUEST_TURN, &request).await {
                Err(error) if error.code == Code::AlreadyExists => error,
                response => return Ok(response?),
            };
            output::notice(&format!("{}: waiting: {busy}", node.description.hostname));

            let other = Turn {
                id: Vec::new(),
                ..*turn
            };
            let mut changes = turn.client.changes(POLL_INTERVAL);
            while !matches!(
                other.step(TurnStep::Unspecified).await?.phase(),
                TurnPhase::Succeeded | TurnPhase::Failed
            ) {
                ensure!(
                    started.elapsed() < self.timeout,
                    "the timeout has passed: {busy}"
                );
                changes.wait().await;
            }
            sleep(HANDOVER_TIME).await;
        }
    }

    /// Requests a turn and waits until it is granted, showing its costs.
    async fn await_grant(self, turn: &mut Turn<'_>, node: &Node) -> anyhow::Result<()> {
        let queued = self.queue(turn, node).await?;
        turn.id = queued.turn;

        let mut shown = BTreeSet::new();
        let mut changes = turn.client.changes(POLL_INTERVAL);
        loop {
            let response = turn.step(TurnStep::Claim).await?;
            // The error of the turn names those that refuse it.
            for cost in response
                .costs
                .iter()
                .chain(&queued.costs)
                .filter(|cost| !refuses(cost, self.force))
            {
                let is_due =
                    cost.effect() != CostEffect::Move || response.phase() == TurnPhase::Evacuating;
                if is_due && shown.insert(cost.text.clone()) {
                    output::notice(&format!(
                        "{}: {}",
                        node.description.hostname,
                        describe(cost, self.force)
                    ));
                }
            }
            match response.phase() {
                TurnPhase::Granted => {
                    turn.detects_reboot = response.detects_reboot;
                    return Ok(());
                }
                TurnPhase::Failed => bail!(response.error),
                TurnPhase::Recovering | TurnPhase::Succeeded => {
                    bail!("the node has rebooted meanwhile")
                }
                _ => changes.wait().await,
            }
        }
    }

    /// Runs `work` in a turn. `work` itself has to wait until the node is healthy or gone.
    pub(super) async fn in_turn<T>(
        self,
        client: &Client,
        node: &Node,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let turn = self.take_turn(client, node).await?;
        let result = turn.hold(work).await;
        turn.cancel().await;
        result
    }
}

/// A turn that the leader has granted.
pub(super) struct Turn<'a> {
    client: &'a Client,
    node: NodeId,
    id: Vec<u8>,
    timeout: Duration,
    /// The leader will notice the node's reboot by itself.
    pub(super) detects_reboot: bool,
}

impl Turn<'_> {
    fn request(&self, step: TurnStep) -> wire::AdvanceTurnRequest {
        wire::AdvanceTurnRequest {
            node: self.node.to_string(),
            turn: self.id.clone(),
            step: step.into(),
        }
    }

    /// Outlasts an election, and the reboot of the manager that the client is connected to.
    async fn step(&self, step: TurnStep) -> anyhow::Result<wire::AdvanceTurnResponse> {
        let pause = if self.client.ssh().is_some() {
            SSH_INTERVAL
        } else {
            POLL_INTERVAL
        };
        let started = Instant::now();
        loop {
            match self
                .client
                .once()
                .call(rpc::ADVANCE_TURN, &self.request(step))
                .await
            {
                Err(error) if error.is_transient() && started.elapsed() < self.timeout => {
                    sleep(pause).await
                }
                response => return Ok(response?),
            }
        }
    }

    /// Keeps the turn from expiring while `work` runs.
    pub(super) async fn hold<T>(&self, work: impl Future<Output = T>) -> T {
        let extend = async {
            loop {
                sleep((self.timeout / 3).max(POLL_INTERVAL)).await;
                if let Err(error) = self.step(TurnStep::Extend).await {
                    output::notice(&format!(
                        "Warning: cannot extend the maintenance turn: {error:#}"
                    ));
                }
            }
        };
        tokio::select! {
            result = work => result,
            never = extend => never,
        }
    }

    /// Reports that the work is done, and waits until the node and the services are healthy.
    pub(super) async fn finish(&self) -> anyhow::Result<()> {
        self.step(TurnStep::Finish).await?;
        self.wait().await
    }

    /// Waits for the leader's verdict.
    pub(super) async fn wait(&self) -> anyhow::Result<()> {
        let mut changes = self.client.changes(POLL_INTERVAL);
        loop {
            let response = self.step(TurnStep::Unspecified).await?;
            match response.phase() {
                TurnPhase::Succeeded => return Ok(()),
                TurnPhase::Failed => bail!(response.error),
                _ => changes.wait().await,
            }
        }
    }

    /// Lets the next node go. If this call fails, the turn ends at its deadline.
    pub(super) async fn cancel(&self) {
        let _ = self
            .client
            .call(rpc::ADVANCE_TURN, &self.request(TurnStep::Cancel))
            .await;
    }
}
