//! The costs to single tasks: work that is lost, and data that stays behind. Pure.

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::option::VolumeLoss;
use skep_proto::task::{Slot, Task, TaskState};

use super::{Cost, Effect, Kind, Review};
use crate::plan::data::{self, Data, is_disposable};
use crate::plan::stop::{Guard, Purpose, Refusal};
use crate::plan::{attempt, volume_home};
use crate::state::volumes::VolumeCopy;
use crate::state::{State, Stop};

impl Review<'_> {
    pub(super) fn tasks(&mut self) {
        let state = self.state;
        let mut guard = Guard::new(state, self.facts.conditions);
        for task in state
            .tasks_on(self.node.id)
            .filter(|task| volume_home::is_live(task))
        {
            let Some(service) = state
                .service(task.service)
                .filter(|service| service.removed.is_none())
            else {
                continue;
            };
            let name = self.task_name(task);
            let refusal = self
                .drains()
                .then(|| guard.check(task, Purpose::Drain).err())
                .flatten();
            let is_lost = if self.drains() {
                refusal == Some(Refusal::RunsOnce)
            } else {
                task.status.state >= TaskState::Starting && attempt::runs_once(state, task)
            };

            if service.spec.mode.is_job() {
                self.add(
                    Kind::Job,
                    Effect::Wait,
                    format!("{name} is a job, and has not finished"),
                );
            } else if is_lost {
                let advice = "wait until it has exited, or use --force to stop it anyway";
                self.refuse(Kind::Task, format!("{name} {}", Refusal::RunsOnce), advice);
            }
            if let Some(refusal) = &refusal {
                self.failing_service(&name, refusal);
            }
            if !volume_home::is_surplus(service, task.slot) {
                for data in data::of(state, task, self.with_image_volumes.contains(&task.service)) {
                    self.data(task, data);
                }
            }
        }
    }

    /// A drain would wait for such a task until the user acts.
    fn failing_service(&mut self, name: &str, refusal: &Refusal) {
        let advice = match refusal {
            Refusal::LastHealthy => "repair them first, or use --force to stop it anyway",
            Refusal::FailedVersion => {
                "roll the service back first, or use --force to stop it anyway"
            }
            _ => return,
        };
        self.refuse(Kind::Service, format!("{name} {refusal}"), advice);
    }

    fn add_data(&mut self, data: Data<'_>, effect: Effect, text: String, advice: &'static str) {
        let (kind, volume) = match data {
            Data::Volume(name) => (Kind::Volume, Some(name.to_owned())),
            Data::Directory(_) | Data::Anonymous => (Kind::Data, None),
        };
        self.costs.push(Cost {
            kind,
            effect,
            text,
            advice,
            volume,
        });
    }

    /// No drain moves the copy of a reader, but someone may have filled it by hand.
    fn readers_copy(&mut self, reader: &str, name: &str, written_on: NodeId) {
        if self.drains() {
            let host = self.state.host(written_on);
            let text = format!(
                "{reader} reads its own copy of volume {name} there, which stays behind; that volume is written on {host}"
            );
            self.add(Kind::Data, Effect::Warn, text);
        }
    }

    fn data(&mut self, task: &Task, data: Data<'_>) {
        if let Data::Volume(name) = data
            && let Some(volume) = self.state.volume(name)
            && let Some(written_on) = volume.written_elsewhere(self.node.id)
            && !is_needed(self.state, task, data)
        {
            return self.readers_copy(&self.task_name(task), name, written_on);
        }

        let text = format!("{} keeps its data there, in {data}", self.task_name(task));
        let outcome = if data == Data::Anonymous {
            "its next task gets an empty one"
        } else if !self.drains() {
            "that is out of reach until the node is back"
        } else if matches!(task.slot, Slot::Node(_)) {
            "that stays behind"
        } else if is_needed(self.state, task, data) {
            return self.add_data(data, Effect::Refuse, text, self.how_to_keep(data));
        } else {
            "it starts on another node without that data"
        };
        self.add_data(data, Effect::Warn, format!("{text}; {outcome}"), "");
    }

    fn how_to_keep(&self, data: Data<'_>) -> &'static str {
        let Data::Volume(name) = data else {
            return "if all nodes share that directory, update the service with --on-volume-loss empty; otherwise use \
                    --force, copy it, and name its new node with: skep volume use";
        };
        let copy = self
            .state
            .volume(name)
            .and_then(|volume| volume.copies.get(&self.node.id));
        if copy.is_some_and(VolumeCopy::is_external) {
            "skep cannot move that data; use --force to stop the task until the node is active again"
        } else {
            "use --move-volumes to take it along, or --force to stop the task until the node is active again"
        }
    }

    /// The data of slots that have no task at present, such as those of a service that is scaled to 0.
    pub(super) fn idle_volumes(&mut self) {
        let state = self.state;
        let node = self.node.id;
        for name in state.volumes_on(node) {
            let Some(volume) = state
                .volume(name)
                .filter(|volume| volume.usable(node).is_some_and(|copy| !copy.shared))
            else {
                continue;
            };
            for (user, _) in volume.users_on(node) {
                let has_task = volume.mounts_of(user).any(|(task, _)| {
                    state
                        .task(task)
                        .is_some_and(|task| volume_home::is_live(task))
                });
                let Some(on_loss) = volume_home::on_loss(state, user, name).filter(|_| !has_task)
                else {
                    continue;
                };
                let (data, advice) = if is_bind(name) {
                    (
                        Data::Directory(name),
                        "copy it, or use --force to leave it behind",
                    )
                } else {
                    (
                        Data::Volume(name),
                        "use --move-volumes to take it along, or --force to leave it behind",
                    )
                };
                let text = format!("{user} keeps its data there, in {data}");
                if self.stop == Stop::Removal && on_loss == VolumeLoss::Wait {
                    self.add_data(data, Effect::Refuse, text, advice);
                } else if let Some(written_on) =
                    volume.written_elsewhere(node).filter(|_| !is_bind(name))
                {
                    self.readers_copy(&user.to_string(), name, written_on);
                } else {
                    self.add_data(data, Effect::Warn, text, "");
                }
            }
        }
    }
}

/// Whether a task's service has not agreed to go on without this data.
pub(super) fn is_needed(state: &State, task: &Task, data: Data<'_>) -> bool {
    match data {
        Data::Directory(_) if !state.has(Feature::SlotData) => !is_disposable(state, task),
        Data::Volume(_) | Data::Directory(_) => volume_home::waits_for(state, task),
        Data::Anonymous => false,
    }
}
