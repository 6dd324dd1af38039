//! Consensus among simulated managers: log replication, elections and membership changes.

use std::collections::BTreeSet;

use super::World;
use super::bug::Bug;
use super::fault::Fault;
use super::links::Host;
use super::manager::{AppendResult, Disk, Manager, Members, Payload, Record};

/// A newcomer gets its vote when it lacks so many records at most.
const CAUGHT_UP: usize = 5;

/// Why a manager asks for votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ElectionReason {
    /// It has heard of no leader.
    Silence,
    /// The leader hands over.
    HandedOver,
}

impl World {
    /// A tick of consensus.
    pub(super) fn agree(&mut self) {
        for number in self.numbers() {
            self.replicate(number);
        }
        for number in self.numbers() {
            let now = self.now;
            let manager = self.managers.get(&number);
            if manager.is_some_and(|it| it.listens(now) && it.is_impatient(now)) {
                self.request_votes(number, ElectionReason::Silence);
            }
        }
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        self.managers.keys().copied().collect()
    }

    fn disk(&mut self) -> Disk {
        match self.faults && self.rng.in_thousand(250) {
            true => Disk::Slow,
            false => Disk::Prompt,
        }
    }

    /// What a leader has goes to all others, and what a majority has is committed.
    fn replicate(&mut self, number: u64) {
        let now = self.now;
        let leads = |it: &Manager| it.listens(now) && it.leads.is_some();
        if !self.managers.get(&number).is_some_and(leads) {
            return;
        }
        let Some(mut leader) = self.managers.remove(&number) else {
            return;
        };
        let disk = self.disk();
        leader.sync(disk);
        let here = Host::Manager(number);
        let others: Vec<u64> = leader.members().all().filter(|it| *it != number).collect();
        for other in others {
            let there = Host::Manager(other);
            let (disk, arrives, returns) = (self.disk(), !self.loses(), !self.loses());
            let follower = self.managers.get_mut(&other).filter(|it| it.listens(now));
            let sent = arrives && self.links.reaches(here, there) && self.links.accepts(there);
            let Some(follower) = follower.filter(|_| sent) else {
                continue;
            };
            let applied = follower.applied;
            let took = follower.take(&leader, now, disk);
            let synced = match self.bug {
                Some(Bug::SaysItIsWritten) => usize::MAX,
                _ => follower.synced(),
            };
            if follower.applied > applied {
                self.summary.faults.count(Fault::SnapshotSent);
            }
            if !returns || !self.links.reaches(there, here) {
                continue;
            }
            match took {
                AppendResult::Has(had, has) => {
                    if had < leader.known_of(other) {
                        let found = format!("manager {other} has lost what it said it had written");
                        self.note(13, Err(found));
                    }
                    leader.answered(other, has.min(synced), now);
                }
                AppendResult::Later(term) => {
                    leader.follow(term, None, now);
                    break;
                }
                AppendResult::Replaces(place) => {
                    let found =
                        format!("manager {other} is to replace what was committed at {place}");
                    self.note(13, Err(found));
                }
            }
        }
        leader.commit();
        self.managers.insert(number, leader);
    }

    /// A manager asks the others for their votes, and leads if most give them.
    fn request_votes(&mut self, number: u64, call: ElectionReason) {
        let now = self.now;
        let Some(candidate) = self.managers.get(&number) else {
            return;
        };
        let (members, reach) = (candidate.members().clone(), candidate.reach());
        if !members.voters.contains(&number) {
            return;
        }
        let mut votes = BTreeSet::from([number]);
        for voter in members.voters.iter().copied().filter(|it| *it != number) {
            let lost = self.loses();
            let hears = self
                .links
                .converse(Host::Manager(number), Host::Manager(voter));
            let gives = self.managers.get(&voter).is_some_and(|it| {
                let free = call == ElectionReason::HandedOver || !it.is_led(now);
                it.listens(now) && free && it.reach() <= reach
            });
            if hears && gives && !lost {
                votes.insert(voter);
            }
        }
        if members.most(|voter| votes.contains(&voter)) {
            return self.make_leader(number, &votes);
        }
        let more = self.rng.below(400);
        if let Some(candidate) = self.managers.get_mut(&number) {
            candidate.wait(now, more);
        }
    }

    fn make_leader(&mut self, number: u64, votes: &BTreeSet<u64>) {
        let now = self.now;
        let terms = votes.iter().filter_map(|vote| self.managers.get(vote));
        let term = terms.map(Manager::term).max().unwrap_or_default() + 1;
        for vote in votes {
            if let Some(voter) = self.managers.get_mut(vote) {
                voter.follow(term, Some(number), now);
            }
        }
        if let Some(leader) = self.managers.get_mut(&number) {
            leader.lead(term, now);
        }
        self.summary.leaders_lost += u64::from(self.elected);
        self.elected = true;
        let mut others = self.managers.values_mut();
        if others.any(|it| it.number != number && it.scope().is_some()) {
            self.summary.faults.count(Fault::TwoLeaders);
        }
    }

    /// The leader asks the one that has most of its log to lead.
    pub(super) fn hand_over(&mut self, number: u64) {
        let Some(leader) = self.managers.get(&number) else {
            return;
        };
        let others = leader.members().voters.iter().filter(|it| **it != number);
        let best = others.max_by_key(|other| leader.known_of(**other)).copied();
        if let Some(best) = best
            && self
                .managers
                .get(&best)
                .is_some_and(|it| it.listens(self.now))
        {
            self.request_votes(best, ElectionReason::HandedOver);
        }
    }

    /// A leader brings the group one step nearer to the managers that there are to be.
    pub(super) fn keep_members(&mut self, number: u64) {
        let Some(leader) = self.managers.get_mut(&number) else {
            return;
        };
        if !leader.may_change_members() || !leader.has_space(self.now) {
            return;
        }
        let mut members = leader.members().clone();
        let (_, length) = leader.reach();
        let near = |it: &&u64| leader.known_of(**it) + CAUGHT_UP >= length;
        let new = self
            .wanted
            .iter()
            .find(|it| !members.all().any(|member| member == **it));
        let ready = members.learners.iter().find(near).copied();
        let gone = members.all().find(|it| !self.wanted.contains(it));
        if let Some(new) = new {
            members.learners.insert(*new);
        } else if let Some(ready) = ready.filter(|it| self.wanted.contains(it)) {
            members.learners.remove(&ready);
            members.voters.insert(ready);
        } else if gone == Some(number) {
            return self.hand_over(number);
        } else if let Some(gone) = gone {
            members.learners.remove(&gone);
            members.voters.remove(&gone);
            // Not one more goes than can be done without.
            if !members.most(|it| it == number || near(&&it)) {
                return;
            }
        } else {
            return;
        }
        leader.write(Payload::Members(members.into()));
    }

    /// Stops the managers that learn that they were removed.
    pub(super) fn retire(&mut self) {
        let now = self.now;
        let leading = self.managers.values().filter(|it| it.is_confirmed(now));
        let Some(leader) = leading.max_by_key(|it| it.term()) else {
            return;
        };
        if !leader.may_change_members() {
            return;
        }
        let (here, members) = (Host::Manager(leader.number), leader.members().clone());
        let links = &self.links;
        self.managers.retain(|number, manager| {
            let reachable = manager.listens(now) && links.converse(here, Host::Manager(*number));
            members.all().any(|it| it == *number) || !reachable || self.wanted.contains(number)
        });
    }

    /// What was committed at a place is the same for everybody.
    pub(super) fn witness(&mut self, place: usize, record: &Record) {
        match self.log.get(place - 1) {
            None => {
                if let Payload::Members(members) = &record.what {
                    self.count_members(members);
                }
                self.log.push(record.clone());
            }
            Some(known) if known.term != record.term => {
                let found = format!("what was committed at {place} has been replaced");
                self.note(13, Err(found));
            }
            Some(_) => {}
        }
    }

    fn count_members(&mut self, new: &Members) {
        let before = std::mem::replace(&mut self.members, new.clone());
        if new.voters.difference(&before.voters).next().is_some() && !before.voters.is_empty() {
            self.summary.faults.count(Fault::ManagerJoined);
        }
        if before.voters.difference(&new.voters).next().is_some() {
            self.summary.faults.count(Fault::ManagerLeft);
        }
    }
}
