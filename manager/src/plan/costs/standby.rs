//! The services that switch to their standby copy before a planned stop, in place of what the stop would cost them. Pure.

use std::collections::BTreeSet;

use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::{Cost, Effect, Kind, Review, listed};
use crate::plan::volume_move;
use crate::plan::volume_move::prepare::{self, MoveRequest};
use crate::plan::{moved_data, standby, standby_copy};
use crate::state::{Standby, Stop};

const FORCE: &str = "use --force to go on without the switch";

impl Review<'_> {
    pub(super) fn switches(&mut self) {
        let state = self.state;
        let mut seen = BTreeSet::new();
        for copy in standby_copy::active(state).filter(|copy| copy.source == self.node.id) {
            let applies = standby_copy::responds(state, copy.node)
                && !standby_copy::has_lost_source(state, copy)
                && standby::owner(state, copy).is_some();
            if !applies || !seen.insert(&copy.volumes) {
                continue;
            }
            if let Some(cost) = self.switch(copy) {
                self.costs
                    .retain(|other| other.volume.as_ref().is_none_or(|name| !copy.has(name)));
                self.costs.push(cost);
            }
        }

        // The node stays until the tasks have proved themselves on the other one.
        for record in &self.moves_of_turn(MovePhase::Done) {
            let names = listed(&record.volumes);
            let target = state.host(record.to);
            match volume_move::starting(state, record, self.facts.conditions.now) {
                Ok(0) => {}
                Ok(_) => {
                    let text = format!("starting the tasks of volume {names} on {target}");
                    self.add(Kind::Standby, Effect::Moving, text);
                }
                Err(reason) => {
                    let text = format!("volume {names} is now on {target}, but {reason}");
                    self.refuse(Kind::Standby, text, "");
                }
            }
        }
    }

    /// Returns the moves off the node that have started during its turn, and are in this phase.
    fn moves_of_turn(&self, phase: MovePhase) -> Vec<VolumeMove> {
        let turn = self.state.turn(self.node.id).filter(|turn| turn.is_open());
        let moves = moved_data::all(self.state).iter().filter(|record| {
            record.phase == phase
                && record.from == self.node.id
                && turn.is_some_and(|turn| record.started >= turn.requested)
        });
        moves.cloned().collect()
    }

    fn switch(&self, copy: &Standby) -> Option<Cost> {
        let state = self.state;
        let name = copy.volumes.first()?;
        let names = listed(&copy.volumes);
        let cost = |effect, text| Cost {
            volume: Some(name.clone()),
            advice: if effect == Effect::Refuse { FORCE } else { "" },
            ..Cost::new(Kind::Standby, effect, text)
        };
        let moving = |record: &VolumeMove| {
            let text = format!(
                "switching volume {names} and its tasks to {}",
                state.host(record.to)
            );
            cost(Effect::Moving, text)
        };
        let refused = |reason: &str| {
            let text = format!("volume {names} cannot switch to its standby copy: {reason}");
            cost(Effect::Refuse, text)
        };

        let mut moves = moved_data::all(state).iter();
        if let Some(record) = moves.find(|record| record.phase.is_active() && record.has(name)) {
            return Some(moving(record));
        }
        let failed = self.moves_of_turn(MovePhase::Failed);
        if let Some(record) = failed.iter().find(|record| record.has(name)) {
            return Some(refused(&record.error));
        }

        let mut volumes = copy.volumes.iter().filter_map(|name| state.volume(name));
        let is_mounted = volumes.any(|volume| volume.mounts_on(self.node.id).next().is_some());
        if !is_mounted && self.stop == Stop::Reboot {
            return None;
        }
        let request = MoveRequest {
            id: 0,
            name,
            from: self.node,
            to: None,
            shared: &standby::shared_on(state, self.node.id),
        };
        match prepare::prepare(state, request, self.facts.conditions) {
            Ok(record) => Some(moving(&record)),
            Err(reason) => is_mounted.then(|| refused(&reason)),
        }
    }
}
