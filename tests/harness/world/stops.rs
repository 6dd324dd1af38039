//! Worlds in which every stop is planned: updates to good and bad versions, scaling, drains, volume moves, rebalancing
//! and reboots overlap, and nothing else fails. So each missing task is the planner's doing, and invariant 21 applies.

mod moves;
mod oracle;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use skep_manager::plan::{Plan, Pull};
use skep_manager::state::{Change, State};
use skep_manager::testing::volume_move;
use skep_manager::testing::{ErrorKind, Output};
use skep_proto::ids::{NodeId, RequestId};
use skep_proto::node::Availability;
use skep_proto::task::TaskState;

use super::World;
use super::calls::{Response, failure};
use super::program::Program;
use super::user::PendingCommand;
use crate::check::InvariantViolation;
use oracle::Oracle;
pub(super) use requests::Request;

/// Ticks in which the user sends commands and machines reboot.
const BUSY: u64 = 300;
/// Milliseconds after which a machine that shuts down loses power, whatever still runs.
const SHUTDOWN_TIMEOUT: u64 = 2000;

/// How many working containers were stopped, by cause.
pub type StopCounts = BTreeMap<&'static str, u64>;

/// What only these worlds have.
#[derive(Default)]
pub(super) struct Stops {
    oracle: Oracle,
    /// The machines that reboot: when each loses power at the latest, and when it is back.
    reboots: BTreeMap<NodeId, (u64, u64)>,
    /// Until when the stops of a reboot that was called off may still be committed.
    called_off_until: u64,
    /// A planted bug: a drain stops all tasks at once.
    unguarded: bool,
}

/// Runs one such world. With `unguarded`, a drain stops all tasks at once, which the check has to find.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_stops(
    seed: u64,
    unguarded: bool,
) -> Result<StopCounts, Vec<InvariantViolation>> {
    let mut world = World::with_stops(seed, unguarded);
    world.run_with_stops()?;
    Ok(world.stops.map(|it| it.oracle.counts).unwrap_or_default())
}

impl World {
    pub(super) fn with_stops(seed: u64, unguarded: bool) -> Self {
        let mut world = Self::new(seed, None);
        world.faults = false;
        world.stops = Some(Stops {
            unguarded,
            ..Stops::default()
        });
        for machine in world.machines.values_mut() {
            machine.runs_bad_versions = true;
        }
        world
    }

    pub(super) fn run_with_stops(&mut self) -> Result<(), Vec<InvariantViolation>> {
        for _ in 0..BUSY {
            if self.user.asked.is_none() && self.rng.in_thousand(200) {
                let command = requests::draw(&self.newest, &mut self.rng);
                self.user.asked = Some(PendingCommand {
                    request: RequestId::new(self.rng.id()),
                    command,
                    send_at: self.now,
                });
            }
            self.reboot_machines();
            self.tick();
            self.verdict()?;
        }
        for machine in self.machines.values_mut() {
            (machine.runs_bad_versions, machine.shuts_down) = (false, false);
        }
        if let Some(stops) = self.stops.as_mut().filter(|it| !it.reboots.is_empty()) {
            stops.reboots.clear();
            stops.called_off_until = self.now + SHUTDOWN_TIMEOUT;
        }
        self.settle()?;
        Ok(())
    }

    /// Now and then shuts a machine down, and takes those that reboot one step further.
    fn reboot_machines(&mut self) {
        let (now, Some(stops)) = (self.now, &mut self.stops) else {
            return;
        };
        for (node, machine) in &mut self.machines {
            match stops.reboots.get(node) {
                None if self.rng.in_thousand(2) => {
                    let off = now + SHUTDOWN_TIMEOUT;
                    stops
                        .reboots
                        .insert(*node, (off, off + self.rng.below(4000)));
                    machine.shuts_down = true;
                }
                None => {}
                Some((_, back)) if now >= *back => {
                    stops.reboots.remove(node);
                    machine.shuts_down = false;
                    machine.start(now);
                }
                Some((off, _)) => machine.alive = now < *off,
            }
        }
    }

    /// The nodes that have announced a shutdown and are not back yet.
    pub(super) fn shutting_down(&self) -> BTreeSet<NodeId> {
        let reboots = self.stops.iter().flat_map(|it| it.reboots.keys());
        let turns = self
            .maintenance
            .iter()
            .flat_map(|operators| operators.away.keys());
        reboots.chain(turns).copied().collect()
    }

    /// Has a node pull an image.
    pub(super) fn pull(&self, number: u64, pull: Pull) -> Response {
        if !self.reaches(number, pull.node) {
            return failure(ErrorKind::Other, "the node cannot be reached");
        }
        let state = self.state(number);
        let program = state
            .template(pull.service, pull.template)
            .and_then(|spec| Program::of(spec));
        if program == Some(Program::Missing) && self.runs_bad_versions() {
            return failure(ErrorKind::Refused, "no such image");
        }
        Some(Ok(Output::Nothing))
    }

    fn runs_bad_versions(&self) -> bool {
        self.machines.values().any(|it| it.runs_bad_versions)
    }

    /// Whether a reboot or a volume move may stop tasks that an update has not given up.
    pub(super) fn stops_beside_updates(&self, state: &State) -> bool {
        let mut moves = volume_move::all(state).iter();
        // A plan from during a shutdown may be committed after the machine is back, and before it has reported.
        let turns = self.maintenance.iter();
        let ended = turns.flat_map(|operators| &operators.ended);
        let is_unreported = ended
            .filter_map(|id| state.task(*id))
            .any(|task| task.desired == TaskState::Running && !task.status.state.ended());

        !self.shutting_down().is_empty()
            || is_unreported
            || self
                .stops
                .iter()
                .any(|stops| self.now < stops.called_off_until)
            || moves.any(|it| it.phase.holds_tasks())
    }

    /// Shows the oracle a plan for `state`, after planting the bug in it.
    pub(super) fn review_stops(&mut self, state: &State, plan: &mut Plan) {
        let (rebooting, images_are_missing) = (self.shutting_down(), self.runs_bad_versions());
        let Some(stops) = &mut self.stops else {
            return;
        };
        if stops.unguarded {
            let drained = state.nodes();
            let drained = drained.filter(|it| it.spec.availability == Availability::Surge);
            let tasks = drained.flat_map(|it| state.tasks_on(it.id));
            let tasks = tasks.filter(|it| it.desired <= TaskState::Running);
            plan.changes.extend(tasks.map(|it| Change::SetDesired {
                task: it.id,
                desired: TaskState::Shutdown,
            }));
        }
        stops.oracle.images_are_missing = images_are_missing;
        stops.oracle.review(state, plan, &rebooting, self.now);
    }

    /// Shows the oracle which containers run.
    pub(super) fn watch_containers(&mut self) {
        let Some(stops) = &mut self.stops else {
            return;
        };
        let running = self.machines.values().flat_map(|it| it.running());
        let check = stops.oracle.observe(&running.collect(), self.now);
        self.note(21, check);
    }
}
