//! The conditions that must hold once the faults have stopped and a world has had time to converge.

use skep_manager::plan::Scope;
use skep_manager::testing::plan_within;

use super::machine::Machine;
use super::manager::Manager;
use super::{World, bug};
use crate::check::{self, Check, InvariantViolation};

impl World {
    /// What does not hold yet.
    pub(super) fn ends(&mut self) -> Vec<InvariantViolation> {
        for number in self.numbers() {
            let leads = self
                .managers
                .get(&number)
                .is_some_and(|it| it.leads.is_some());
            while !leads && self.apply_next(number).is_some() {}
        }
        self.summary.answered = self.user.answered;
        let group = [(12, self.one_leads()), (11, self.all_have_the_log())];
        let mut broken: Vec<InvariantViolation> = named(group).collect();
        broken.extend(self.cluster());
        broken
    }

    /// One manager leads, and all others follow it.
    fn one_leads(&self) -> Check {
        let leads = |it: &&Manager| it.leads.is_some();
        let leaders: Vec<u64> = self
            .managers
            .values()
            .filter(leads)
            .map(|it| it.number)
            .collect();
        let [leader] = leaders.as_slice() else {
            return Err(format!("managers {leaders:?} lead"));
        };
        let astray = |it: &&Manager| it.knows != Some(*leader);
        match self.managers.values().find(astray) {
            Some(astray) => Err(format!(
                "manager {} does not follow {leader}",
                astray.number
            )),
            None => Ok(()),
        }
    }

    /// Those are managers that are to be, and each has applied all there is.
    fn all_have_the_log(&self) -> Check {
        if self.members.voters != self.wanted || !self.managers.keys().eq(&self.wanted) {
            let (there, wanted) = (&self.members, &self.wanted);
            return Err(format!("{there:?} are managers instead of {wanted:?}"));
        }
        for manager in self.managers.values() {
            if !manager.is_level() {
                return Err(format!("manager {} is behind", manager.number));
            }
            check::replicas_agree(&self.newest, &manager.state)?;
        }
        Ok(())
    }

    fn cluster(&mut self) -> Vec<InvariantViolation> {
        let leading = self.managers.values().find(|it| it.leads.is_some());
        let Some(number) = leading.map(|it| it.number) else {
            return Vec::new();
        };
        let (time, state, now) = (self.time(number), self.state(number), self.now);
        let Some(leader) = self.managers.get_mut(&number).and_then(Manager::scope) else {
            return Vec::new();
        };
        let (seen, mut ids) = (leader.observe(now, time).liveness, leader.decider.ids());
        let plan = plan_within(Scope::Full, &state, &seen, time, &mut ids);
        let plan = bug::plan(self.bug, &state, plan);
        // A machine that was removed while it was away is refused, not told through an assignment.
        let members = self.machines.values();
        let members = members.filter(|it| state.node(it.node).is_some());
        let members: Vec<&Machine> = members.collect();
        let running = members.iter().map(|it| (it.node, it.running())).collect();
        let shown = members.iter().flat_map(|it| it.shown()).collect();
        let checks = [
            (3, check::only_what_is_wanted_runs(&state, &running)),
            (6, check::what_runs_is_where_it_may(&state)),
            (7, check::removed_services_are_gone(&state)),
            (8, check::a_settled_plan_is_empty(&plan)),
            (11, check::indexes_follow_from_objects(&state)),
            (12, check::every_service_reaches_its_replicas(&state)),
            (12, check::every_update_comes_to_an_end(&state)),
            (15, check::what_runs_has_its_files(&state, &shown)),
            (15, check::old_contents_are_gone(&state)),
            (
                13,
                check::acknowledged_is_kept(&state, &self.user.confirmed),
            ),
        ];
        let losses = self
            .disks
            .as_ref()
            .map_or(Ok(()), |it| it.losses_have_events(&state));
        named(checks)
            .chain(named([
                (20, losses),
                (29, self.copies_are_back(&state)),
                (45, self.visitors_are_served(&state)),
            ]))
            .collect()
    }
}

fn named<const N: usize>(checks: [(u8, Check); N]) -> impl Iterator<Item = InvariantViolation> {
    let checks = checks.into_iter();
    checks.filter_map(|(number, check)| check::holds(number, check).err())
}
