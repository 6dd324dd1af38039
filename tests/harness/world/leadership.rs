//! The work of a simulated leader, even a stale one: it serves users, decides, collects reports and sends assignments.

use skep_manager::plan::Ids;
use skep_manager::state::{ApplyError, Entry, Outcome};
use skep_manager::testing::{CallId, Decider};
use skep_proto::ids::RequestId;
use skep_proto::time::{ClusterTime, WallTime};

use super::bug::{self, Bug};
use super::leader::{Kind, Leader};
use super::links::Host;
use super::manager::Payload;
use super::partial::relays;
use super::{InFlight, World, files, user};
use crate::check;

/// A leader whose disk is full hands over at most so often, in milliseconds.
const HAND_OVER_INTERVAL: u64 = 5000;
/// A connection on which nothing was heard is given up after so many milliseconds, or up to a second more.
const IDLE_TIMEOUT: u64 = 2000;

impl World {
    /// Everybody who leads has his turn. There may be several, and all but one are wrong.
    pub(super) fn run_leaders(&mut self) {
        let pending = self.asked_now();
        for number in self.numbers() {
            let now = self.now;
            let manager = self.managers.get_mut(&number).filter(|it| it.runs(now));
            let Some(leads) = manager.and_then(|it| it.leads.as_mut()) else {
                continue;
            };
            let begun = leads.scope.take();
            let Some(mut leader) = begun.or_else(|| self.begin(number)) else {
                continue;
            };
            self.lead(number, &mut leader);
            if pending == Some(number) {
                self.serve_user(number, &mut leader);
            }
            let manager = self.managers.get_mut(&number);
            let same = manager.filter(|it| it.term() == leader.term);
            if let Some(leads) = same.and_then(|it| it.leads.as_mut()) {
                leads.scope = Some(leader);
            }
        }
    }

    /// A new leader first applies all that was committed before.
    fn begin(&mut self, number: u64) -> Option<Leader> {
        while self.apply_next(number).is_some() {}
        let manager = self.managers.get(&number).filter(|it| it.is_ready())?;
        let (state, term) = (manager.state.clone(), manager.term());
        let decider = Decider::new(Ids::new(self.rng.id()), self.time(number).0);
        Some(Leader::new(term, &state, self.now, decider, self.moments))
    }

    fn lead(&mut self, number: u64, leader: &mut Leader) {
        let now = self.now;
        leader.live.ran(self.moments.at(now));
        while let Some((place, outcome)) = self.apply_next(number) {
            let Some(kind) = leader.applied(place) else {
                continue;
            };
            self.summary.dropped += outcome.dropped.len() as u64;
            match kind {
                Kind::Plan(true) => leader.decider.whole_plan_committed(),
                Kind::Decision(source) => {
                    let (time, _) = self.time(number);
                    leader.decider.proposal_ended(source, Some(&outcome), time);
                }
                Kind::Command(request) => self.tell(request, &outcome),
                _ => {}
            }
        }
        leader.give_up(now);
        self.check_reachability(number, leader);
        let state = self.state(number);
        let machines = &self.machines;
        leader.close(&state, now, |node, connection| {
            let held = machines.get(&node).and_then(|it| it.connection);
            held.is_some_and(|it| it.number == connection)
        });
        let time = self.time(number);
        self.report_mounts(number, leader);
        if self.has_space(number)
            && let Some(entry) = leader.gather(time)
        {
            self.propose(number, leader, entry, Kind::Report);
        }
        if self.has_space(number) {
            self.report_volumes(number, leader);
            self.report_new_volume(number, leader);
            self.suspend_jobs(number, leader);
            self.change_encryption(number, leader);
            self.use_backups(number, leader);
            self.use_standby(number, leader);
            self.serve_calls(number, leader);
        }
        self.decide(number, leader);
        for (node, assignment) in leader.dispatch(&state, now) {
            let contents = files::sent(self.bug, &state, &assignment);
            let check = check::no_secret_reaches_a_node_without_need(&state, node, &contents);
            self.note(15, check);
            let mail = InFlight::ToMachine(node, assignment, contents);
            self.post(Host::Manager(number), Host::Machine(node), mail);
        }
        self.keep_members(number);
        if !self.has_space(number) && now.is_multiple_of(HAND_OVER_INTERVAL) {
            self.hand_over(number);
        }
    }

    /// The leader that is asked now: whichever manager the user comes to passes him on to whom it takes for the leader.
    fn asked_now(&mut self) -> Option<u64> {
        let now = self.now;
        let pending = self.user.asked.as_mut().filter(|it| it.send_at <= now)?;
        pending.send_at = now + 200;
        let numbers = self.numbers();
        let first = self.managers.get(self.rng.pick(&numbers)?);
        let first = first.filter(|it| it.runs(now))?;
        let leader = first.knows?;
        let (from, to) = (Host::Manager(first.number), Host::Manager(leader));
        (from == to || self.links.converse(from, to)).then_some(leader)
    }

    fn serve_user(&mut self, number: u64, leader: &mut Leader) {
        let now = self.now;
        // What a user is told has to be true: a leader asks whether it still is one.
        let confirmed = self
            .managers
            .get(&number)
            .is_some_and(|it| it.is_confirmed(now));
        if !confirmed && self.bug != Some(Bug::AnswersUnasked) {
            return;
        }
        let (state, time) = (self.state(number), self.time(number));
        if let Some(pending) = &mut self.user.asked {
            pending.send_at = now + 1000;
        }
        let kept = check::acknowledged_is_kept(&state, &self.user.certain());
        self.note(13, kept);
        let Some(pending) = &self.user.asked else {
            return;
        };
        let request = pending.request;
        if state.answered(request).is_some() {
            return self.user.answer(request);
        }
        if leader.proposed(Kind::Command(request)) || !self.has_space(number) {
            return;
        }
        match user::entry(pending, &state, time) {
            Some(entry) => {
                self.propose(number, leader, entry, Kind::Command(request));
                if self.bug == Some(Bug::ToldTooEarly) {
                    self.user.answer(request);
                }
            }
            None => self.user.refuse(request, None, now),
        }
    }

    fn decide(&mut self, number: u64, leader: &mut Leader) {
        let (now, shutting_down) = (self.now, self.shutting_down());
        let (time, wall) = self.time(number);
        let wall_offset = wall.unix_millis().wrapping_sub(now);
        leader.look |= leader.shutting_down != shutting_down || leader.wall_offset != wall_offset;
        (leader.shutting_down, leader.wall_offset) = (shutting_down, wall_offset);
        if leader.is_committing() || !self.has_space(number) || !leader.wakes(now) {
            return;
        }

        let state = self.state(number);
        let mut observed = leader.observe(now, (time, wall));
        self.observe_maintenance(number, &state, &mut observed);
        let ids = leader.decider.ids();
        let actions = leader.decider.pass(&state, &observed);
        leader.sleep(now, actions.wake_at.map(|at| at.since(time)));

        let plan = bug::marked(self.bug, &state, actions.plan);
        let same = check::same_plan_as_leader(&plan, &state, &observed, &ids);
        self.summary.checked += 1;
        let mut plan = bug::plan(self.bug, &state, plan);
        self.review_stops(&state, &mut plan);
        self.review_placements(&state, &mut plan);
        self.review_drains(&state, &plan, time);

        for id in actions.cancel {
            leader.calls.remove(&id);
            if let CallId::SyncProxy(node) = id {
                leader.proxies.nodes.remove(&node);
            }
        }
        leader
            .calls
            .extend(actions.start.into_iter().map(|call| (call.id(), call)));

        let mut proposals = actions.proposals;
        // The real runner proposes them together with the plan, so either may come first in the log.
        if !proposals.is_empty() && self.rng.in_thousand(500) {
            for proposal in proposals.drain(..) {
                self.commit_proposal(number, leader, proposal);
            }
        }
        if actions.commits_plan || !plan.changes.is_empty() {
            let kind = Kind::Plan(plan.looked.is_some());
            let entry = plan.into_entry(time, wall);
            self.propose(number, leader, entry, kind);
        }
        for proposal in proposals {
            self.commit_proposal(number, leader, proposal);
        }
        self.note(9, same);
    }

    pub(super) fn has_space(&self, number: u64) -> bool {
        let manager = self.managers.get(&number);
        manager.is_some_and(|it| it.has_space(self.now))
    }

    pub(super) fn propose(&mut self, number: u64, leader: &mut Leader, entry: Entry, kind: Kind) {
        if let Some(manager) = self.managers.get_mut(&number) {
            let at = manager.write(Payload::Entry(entry.into()));
            leader.wait_for(kind, at, self.now);
        }
    }

    /// A user's command is committed.
    fn tell(&mut self, request: RequestId, outcome: &Outcome) {
        let answer_lost = self.faults && self.rng.in_thousand(200);
        let rejection: Option<&ApplyError> = outcome.dropped.first().map(|dropped| &dropped.reason);
        if rejection.is_some() {
            self.user.refuse(request, rejection, self.now);
        } else if !answer_lost {
            self.user.answer(request);
        }
    }

    /// Cluster time and wall time, as a manager has them.
    pub(super) fn time(&mut self, number: u64) -> (ClusterTime, WallTime) {
        let now = self.now;
        let Some(manager) = self.managers.get_mut(&number) else {
            return Default::default();
        };
        let time = match self.bug {
            Some(Bug::TimeOfTheWall) => manager.wall.mistaken(now),
            _ => manager.anchor.time(now, manager.state.time()),
        };
        (time, manager.wall.shows(now))
    }

    /// Machines look for a leader and drop unresponsive connections.
    pub(super) fn connect(&mut self) {
        self.reroute();
        let (now, numbers) = (self.now, self.numbers());
        for machine in self.machines.values_mut() {
            let here = Host::Machine(machine.node);
            let runs = machine.runs(now);
            let reached = |number: u64| {
                let manager = self.managers.get(&number).filter(|it| it.runs(now))?;
                let hears = runs && self.links.converse(here, Host::Manager(number));
                hears.then_some(manager)
            };
            if let Some(held) = &mut machine.connection {
                let since = held.quiet.unwrap_or(now);
                let reached = match held.via {
                    None => reached(held.manager),
                    Some(via) => reached(via)
                        .filter(|it| relays(it, held.manager, &self.links))
                        .and_then(|_| self.managers.get(&held.manager).filter(|it| it.runs(now))),
                };
                match reached {
                    Some(manager) if manager.leads.is_some() => held.quiet = None,
                    Some(_) => machine.connection = None,
                    None if now - since >= IDLE_TIMEOUT + self.rng.below(1000) => {
                        machine.connection = None
                    }
                    None => held.quiet = Some(since),
                }
            } else if runs && machine.tries.0 <= now {
                let named = machine.tries.1.or_else(|| self.rng.pick(&numbers).copied());
                let manager = named.and_then(reached);
                machine.tries = (now + 300, None);
                if let Some(manager) = manager {
                    machine.tries = (now, manager.knows.filter(|it| *it != manager.number));
                    if manager.leads.is_some() {
                        self.connections += 1;
                        machine.connect((manager.number, None), self.connections, now);
                    }
                }
            }
        }
    }
}
