//! A simulated manager: a log on a disk that keeps what was synced, a state, and its view of the other managers.
//!
//! It follows Raft as far as faults can expose the rules: a manager adopts any later term that it sees, a record
//! commits when a majority has it on disk, and only uncommitted records are truncated. A request between managers gets
//! its response within one tick or never.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_manager::state::{Entry, State};

use super::clock::{Anchor, WallClock};
use super::leader::Leader;
use super::rng::Rng;

/// A manager that has heard from a leader within this many milliseconds grants no vote to another.
const LEASE: u64 = 400;
/// Records that a leader sends at a time.
const MAX_BATCH: usize = 64;
/// A snapshot is taken each time so many records were applied.
const SNAPSHOT_INTERVAL: usize = 40;
/// Records before a snapshot that stay for those who are a little behind.
const TRAILING_RECORDS: usize = 10;
/// A snapshot takes so many messages.
const SNAPSHOT_CHUNKS: u64 = 5;

/// What stands at a place of the log.
#[derive(Clone, Debug)]
pub struct Record {
    /// Term of the leader that wrote it.
    pub term: u64,
    /// What it says.
    pub what: Payload,
}

/// What a record says.
#[derive(Clone, Debug)]
pub enum Payload {
    /// Nothing: the first of each leader.
    Blank,
    /// What is to be applied.
    Entry(Arc<Entry>),
    /// Who takes part from here on.
    Members(Arc<Members>),
}

/// Who takes part.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    /// Those who vote.
    pub voters: BTreeSet<u64>,
    /// Those who are sent the log and have no vote yet.
    pub learners: BTreeSet<u64>,
}

impl Members {
    /// Everybody.
    pub fn all(&self) -> impl Iterator<Item = u64> + '_ {
        self.voters.union(&self.learners).copied()
    }

    /// Whether `is` holds for more than half of those who vote.
    pub fn most(&self, is: impl Fn(u64) -> bool) -> bool {
        let count = self.voters.iter().filter(|voter| is(**voter)).count();
        count * 2 > self.voters.len()
    }
}

/// A state on the disk that stands for the records up to it.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    state: State,
    records: usize,
}

/// What only a leader knows of the others.
pub struct Leading {
    /// Its scope, once all from before is applied.
    pub scope: Option<Leader>,
    /// Its first record.
    first: usize,
    /// So many records each has on its disk.
    has: BTreeMap<u64, usize>,
    /// When each answered last.
    answered: BTreeMap<u64, u64>,
}

/// How a disk is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disk {
    /// What was written is synced.
    Prompt,
    /// It is not yet.
    Slow,
}

/// What became of what a leader sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendResult {
    /// So many of the leader's records it had before and has now.
    Has(usize, usize),
    /// This one knows of a later term.
    Later(u64),
    /// What was committed here would be replaced from this place on.
    Replaces(usize),
}

/// What is left of a tail that was not synced when the power went.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tail {
    /// All of it was on the disk.
    Whole,
    /// Some of it was not.
    Lost,
    /// Some of it was not, and one record was there in part.
    Torn,
}

/// One manager.
pub struct Manager {
    /// Its number, never used again.
    pub number: u64,
    /// It has power.
    pub on: bool,
    /// It stands still until then.
    pub still_until: u64,
    /// Its disk is full until then.
    pub full_until: u64,
    /// Its wall clock.
    pub wall: WallClock,
    /// How it continues cluster time.
    pub anchor: Anchor,
    /// What it has applied.
    pub state: State,
    /// Up to which record.
    pub applied: usize,
    /// Who leads, as far as it knows.
    pub knows: Option<u64>,
    /// It leads, as far as it knows.
    pub leads: Option<Leading>,
    records: Vec<Record>,
    /// Who takes part, with the place where it says so.
    members: (usize, Arc<Members>),
    synced: usize,
    half: Option<Record>,
    commit: usize,
    purged: usize,
    snapshot: Snapshot,
    receiving: Option<(Snapshot, u64)>,
    term: u64,
    heard: u64,
    asks_at: u64,
}

impl Manager {
    /// One with an empty disk.
    pub fn new(number: u64, now: u64) -> Self {
        Self {
            number,
            on: true,
            still_until: 0,
            full_until: 0,
            wall: WallClock::default(),
            anchor: Anchor::begun(now),
            state: State::default(),
            applied: 0,
            knows: None,
            leads: None,
            records: Vec::new(),
            members: (0, Arc::default()),
            synced: 0,
            half: None,
            commit: 0,
            purged: 0,
            snapshot: Snapshot::default(),
            receiving: None,
            term: 0,
            heard: now,
            asks_at: 0,
        }
    }

    /// Whether it does anything now.
    pub fn runs(&self, now: u64) -> bool {
        self.on && now >= self.still_until
    }

    /// Whether it hears others. One that stood still goes on with what it was about to do first.
    pub fn listens(&self, now: u64) -> bool {
        self.on && now > self.still_until
    }

    /// Whether something can be written.
    pub fn has_space(&self, now: u64) -> bool {
        now >= self.full_until
    }

    /// Whether another one sends it a snapshot.
    pub fn receives(&self) -> bool {
        self.receiving.is_some()
    }

    /// Its scope as a leader.
    pub fn scope(&mut self) -> Option<&mut Leader> {
        self.leads.as_mut()?.scope.as_mut()
    }

    /// Who takes part, by its log.
    pub fn members(&self) -> &Members {
        &self.members.1
    }

    fn push(&mut self, record: Record) {
        self.records.push(record);
        self.note_members(self.records.len());
    }

    fn note_members(&mut self, at: usize) -> bool {
        let Payload::Members(members) = &self.records[at - 1].what else {
            return false;
        };
        self.members = (at, members.clone());
        true
    }

    /// Cuts its log and looks who takes part by what is left.
    fn cut(&mut self, to: usize) {
        self.records.truncate(to);
        self.synced = self.synced.min(to);
        if self.members.0 > to {
            self.members = (0, Arc::default());
            let _ = (1..=to).rev().any(|at| self.note_members(at));
        }
    }

    /// Writes a record as the leader that it is; says where.
    pub fn write(&mut self, what: Payload) -> usize {
        let term = self.term;
        self.push(Record { term, what });
        self.records.len()
    }

    /// What was written comes to the disk.
    pub fn sync(&mut self, disk: Disk) {
        if disk == Disk::Prompt {
            self.synced = self.records.len();
        }
    }

    /// Takes what a leader sends: records that this one lacks, or a piece of a snapshot.
    pub fn take(&mut self, from: &Self, now: u64, disk: Disk) -> AppendResult {
        if from.term < self.term {
            return AppendResult::Later(self.term);
        }
        self.follow(from.term, Some(from.number), now);
        let common = self.shared_with(from);
        if common < from.purged {
            self.take_snapshot(from, now);
            return AppendResult::Has(common, common);
        }
        self.receiving = None;
        let mut known = common;
        if self.has_space(now) {
            if common < self.records.len().min(from.records.len()) {
                if common < self.commit {
                    return AppendResult::Replaces(common + 1);
                }
                self.cut(common);
            }
            for record in from.records.iter().skip(common).take(MAX_BATCH) {
                self.push(record.clone());
            }
            known = self.records.len().min(from.records.len());
        }
        self.sync(disk);
        self.commit = self.commit.max(from.commit.min(known));
        AppendResult::Has(common, known)
    }

    /// So many of its records are on its disk.
    pub fn synced(&self) -> usize {
        self.synced
    }

    /// So many records are the same in both logs: where the terms are equal, all before is.
    fn shared_with(&self, other: &Self) -> usize {
        let mut both = self.records.len().min(other.records.len());
        while both > 0 && self.records[both - 1].term != other.records[both - 1].term {
            both -= 1;
        }
        both
    }

    fn take_snapshot(&mut self, from: &Self, now: u64) {
        let has_space = self.has_space(now);
        match &mut self.receiving {
            None => self.receiving = Some((from.snapshot.clone(), SNAPSHOT_CHUNKS)),
            Some((_, pieces)) if *pieces > 0 => *pieces -= 1,
            Some(_) if !has_space => {}
            Some((snapshot, _)) => {
                self.snapshot = std::mem::take(snapshot);
                self.receiving = None;
                let covered = self.snapshot.records;
                self.cut(0);
                for record in from.records.iter().take(covered) {
                    self.push(record.clone());
                }
                (self.synced, self.purged) = (covered, covered);
                self.load();
            }
        }
    }

    /// Begins with what its snapshot holds.
    fn load(&mut self) {
        self.state = self.snapshot.state.reloaded();
        (self.applied, self.commit) = (self.snapshot.records, self.snapshot.records);
    }

    /// Takes a snapshot if it is time; lets go of the log before it if it `may`.
    pub fn keep_snapshot(&mut self, may: impl Fn() -> bool) {
        if self.applied < self.snapshot.records + SNAPSHOT_INTERVAL || self.applied > self.synced {
            return;
        }
        if may() {
            self.snapshot = Snapshot {
                state: self.state.clone(),
                records: self.applied,
            };
            self.purged = self.applied - TRAILING_RECORDS;
        }
    }

    /// Power goes. Of what was not synced some is on the disk, and some perhaps in part.
    pub fn lose_power(&mut self, rng: &mut Rng) -> Tail {
        (self.on, self.leads) = (false, None);
        let open = self.records.len() - self.synced;
        let kept = rng.index(open + 1);
        let kept = self.synced + kept;
        let next = self.records.get(kept).cloned();
        self.cut(kept);
        let Some(next) = next else {
            return Tail::Whole;
        };
        if rng.in_thousand(500) {
            return Tail::Lost;
        }
        self.half = Some(half(next));
        Tail::Torn
    }

    /// Power comes back: it begins with its snapshot, and learns from others what was committed since. A record that is
    /// there in part is cut off, unless it `passes` for a whole one.
    pub fn start(&mut self, now: u64, passes: impl Fn(&Record) -> bool) {
        if let Some(half) = self.half.take().filter(passes) {
            self.push(half);
        }
        self.synced = self.records.len();
        self.load();
        (self.on, self.heard, self.still_until) = (true, now, 0);
        (self.anchor, self.receiving, self.knows) = (Anchor::begun(now), None, None);
    }

    /// Hears of a term and perhaps of its leader; one that led before leads no more.
    pub fn follow(&mut self, term: u64, leader: Option<u64>, now: u64) {
        (self.term, self.heard) = (term, now);
        (self.leads, self.knows) = (None, leader);
    }

    /// Whether it has heard of no leader for so long that it wants to be one.
    pub fn is_impatient(&self, now: u64) -> bool {
        self.leads.is_none() && now > self.heard + LEASE && now >= self.asks_at
    }

    /// Waits for a while before it asks again.
    pub fn wait(&mut self, now: u64, more: u64) {
        self.asks_at = now + more;
    }

    /// How far its log goes: who has more is not led by who has less.
    pub fn reach(&self) -> (u64, usize) {
        let last = self.records.last().map_or(0, |record| record.term);
        (last, self.records.len())
    }

    /// Whether this leader has had a recent response from a manager.
    pub(super) fn reaches(&self, other: u64, now: u64) -> bool {
        let answered = self
            .leads
            .as_ref()
            .and_then(|leads| leads.answered.get(&other));
        other == self.number || answered.is_some_and(|at| at + LEASE >= now)
    }

    /// Whether somebody leads, as far as it can know.
    pub fn is_led(&self, now: u64) -> bool {
        match &self.leads {
            None => self.heard + LEASE >= now,
            Some(leads) => self.members().most(|voter| {
                let at = leads.answered.get(&voter);
                voter == self.number || at.is_some_and(|at| at + LEASE >= now)
            }),
        }
    }

    /// Its term.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Leads from now on.
    pub fn lead(&mut self, term: u64, now: u64) {
        self.follow(term, Some(self.number), now);
        let first = self.write(Payload::Blank);
        self.leads = Some(Leading {
            scope: None,
            first,
            has: BTreeMap::new(),
            answered: BTreeMap::new(),
        });
    }

    /// Another one has answered and has so many of its records.
    pub fn answered(&mut self, other: u64, has: usize, now: u64) {
        if let Some(leads) = &mut self.leads {
            leads.has.insert(other, has);
            leads.answered.insert(other, now);
        }
    }

    /// What a majority has is committed, if this leader wrote the last of it.
    pub fn commit(&mut self) {
        let Some(leads) = &self.leads else {
            return;
        };
        let has = |voter: &u64| match *voter == self.number {
            true => self.synced,
            false => leads.has.get(voter).copied().unwrap_or_default(),
        };
        let mut all: Vec<usize> = self.members().voters.iter().map(has).collect();
        all.sort_unstable();
        let Some(max) = all.get(all.len().saturating_sub(1) / 2).copied() else {
            return;
        };
        if max > self.commit && self.records[max - 1].term == self.term {
            self.commit = max;
        }
    }

    /// Whether all that was committed before is applied, so that it may begin to lead.
    pub fn is_ready(&self) -> bool {
        let first = self.leads.as_ref().map(|leads| leads.first);
        first.is_some_and(|first| self.applied >= first)
    }

    /// Whether a majority follows it at this very moment: then nothing was committed that it does not know.
    pub fn is_confirmed(&self, now: u64) -> bool {
        let Some(leads) = self.leads.as_ref().filter(|_| self.is_ready()) else {
            return false;
        };
        let answers = |voter| voter == self.number || leads.answered.get(&voter) == Some(&now);
        self.members().most(answers)
    }

    /// How many of its records another has, as the leader knows.
    pub fn known_of(&self, other: u64) -> usize {
        let leads = self.leads.as_ref();
        leads
            .and_then(|it| it.has.get(&other).copied())
            .unwrap_or_default()
    }

    /// Whether the last change of members is committed, and something of this leader: only then may there be another.
    pub fn may_change_members(&self) -> bool {
        self.is_ready() && self.members.0 <= self.commit
    }

    /// The next record to be applied, with its place.
    pub fn next(&mut self) -> Option<(usize, Record)> {
        if self.applied >= self.commit {
            return None;
        }
        self.applied += 1;
        Some((self.applied, self.records[self.applied - 1].clone()))
    }

    /// Whether nothing is left to be applied or sent.
    pub fn is_level(&self) -> bool {
        self.applied == self.records.len()
    }
}

/// What stands on the disk of a record that was being written.
fn half(record: Record) -> Record {
    let what = match record.what {
        Payload::Entry(entry) => {
            let mut entry = Entry::clone(&entry);
            entry.changes.truncate(entry.changes.len() / 2);
            Payload::Entry(Arc::new(entry))
        }
        Payload::Blank | Payload::Members(_) => Payload::Blank,
    };
    Record { what, ..record }
}
