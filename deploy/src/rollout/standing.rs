//! What is known of a service that is waited for: picture by picture, until it is there or will not be. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::ids::TaskId;
use skep_proto::service::{Service, UpdateState};
use skep_proto::spec::RestartCondition;
use skep_proto::task::{Slot, Task, TaskState};

use super::{End, Goal, verdict};

/// Tasks that found no node for so long will find none: a place that others make room in takes less, but for the grace of
/// what has to end. One that ended and got no successor within it gets none.
const HOPELESS_AFTER: Duration = Duration::from_secs(10);
/// With so many tasks in one place, one after another, the service does not start: with Docker's delay of 5 s between
/// them it had half a minute to find what it needs, and the pauses get longer from here on.
const ATTEMPTS: usize = 6;

/// For what is waited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// As many tasks as are asked for have begun to start.
    Started,
    /// The tasks run and, where they are checked, are well.
    There,
    /// They are there and stay for as long as an update would watch them.
    Stays,
}

/// A picture of a service.
#[derive(Clone, Copy, Debug)]
pub struct Picture<'a> {
    /// The service.
    pub service: &'a Service,
    /// Its tasks that are to run.
    pub tasks: &'a [Task],
    /// How many run.
    pub running: u32,
    /// How many are to run.
    pub desired: u32,
    /// The manager says that all is as asked for.
    pub converged: bool,
}

/// So long a task may lack a node that will have one. In an update it may need the port or memory of the task before it,
/// and many programs take no notice of the signal and use up their grace.
pub fn finds_place_within(service: &Service) -> Duration {
    let specs = service.updating().map(|_| service.templates.values());
    let graces = specs
        .into_iter()
        .flatten()
        .map(|it| it.container.stop_grace);
    HOPELESS_AFTER.saturating_add(graces.max().unwrap_or_default())
}

/// What is known of a service that is waited for. Times are since the wait began.
#[derive(Clone, Debug)]
pub struct Standing {
    goal: Goal,
    until: Until,
    /// What was seen last, for a person.
    line: String,
    no_place: Option<(Duration, String)>,
    /// See [`finds_place_within`]; `None` where somebody else looks after tasks without a node.
    patience: Option<Duration>,
    /// Since when a task has ended and got no successor, and how the service ends when that stays so.
    over: Option<(Duration, End)>,
    attempts: BTreeMap<Slot, BTreeSet<TaskId>>,
    /// Since when these tasks are there, and until when they must be.
    there: Option<(BTreeSet<TaskId>, Duration)>,
}

impl Standing {
    /// Of a service of which nothing is known yet.
    pub fn new(goal: Goal, until: Until) -> Self {
        Self {
            goal,
            until,
            line: "nothing is known of it yet".to_owned(),
            no_place: None,
            patience: Some(HOPELESS_AFTER),
            over: None,
            attempts: BTreeMap::new(),
            there: None,
        }
    }

    /// The same for who looks after tasks without a node by himself: they end nothing here.
    #[must_use]
    pub fn patient(self) -> Self {
        Self {
            patience: None,
            ..self
        }
    }

    /// Whether all is there, and is watched for as long as it has to stay.
    pub fn verifies(&self) -> bool {
        self.there.is_some()
    }

    /// What was seen last, for a person.
    pub fn line(&self) -> &str {
        &self.line
    }

    /// Takes a picture in and says how it ended, if it did.
    pub fn see(&mut self, picture: Picture<'_>, now: Duration) -> Option<End> {
        let Picture { service, .. } = picture;
        let new: Vec<&Task> = picture
            .tasks
            .iter()
            // That of another service is a job before an update.
            .filter(|task| task.service == service.id)
            .filter(|task| task.desired <= TaskState::Running && task.template == service.template)
            .collect();
        let (running, desired) = (picture.running, picture.desired);
        self.line = format!("{running} out of {desired} tasks{}", reason(&new, desired));
        let no_place = no_place(&new);
        // Where one after the other waits for its turn, each has its own time.
        let same = self
            .no_place
            .take()
            .filter(|it| Some(&it.1) == no_place.as_ref());
        self.no_place = no_place.map(|why| (since(same.as_ref(), now), why));
        self.patience = self.patience.map(|_| finds_place_within(service));
        let end = verdict(self.goal, service, picture.converged);
        // While an update goes on its tasks may all run already, and are still watched.
        let there = end == Some(End::Converged);
        if end.is_some() && !there {
            return end;
        }
        let begun =
            |task: &&&Task| (TaskState::Starting..=TaskState::Running).contains(&task.status.state);
        let started = new.iter().filter(begun).count();
        if self.until == Until::Started && started >= usize::try_from(desired).unwrap_or(usize::MAX)
        {
            return Some(End::Converged);
        }
        for task in &new {
            self.attempts.entry(task.slot).or_default().insert(task.id);
        }
        if service.spec.mode.is_job() {
            return job(&new, there).or_else(|| self.at(now));
        }
        self.note_over(service, &new, desired, now);
        match self.until {
            Until::There if there => return Some(End::Converged),
            Until::Stays if there => self.stay(service, picture.tasks, now),
            _ => self.there = None,
        }
        self.at(now)
    }

    /// How it ended by now though nothing new was seen, if it did.
    pub fn at(&self, now: Duration) -> Option<End> {
        if let Some((_, until)) = &self.there {
            return (now >= *until).then_some(End::Converged);
        }
        let tried = self
            .attempts
            .iter()
            .find(|(_, tasks)| tasks.len() >= ATTEMPTS);
        if let Some((slot, tasks)) = tried {
            let text = format!(
                "the tasks in place {slot} end again and again, {} so far",
                tasks.len()
            );
            return Some(End::Stuck(text));
        }
        let stays = |since: &Duration, after: Duration| now >= since.saturating_add(after);
        let no_place = self.no_place.as_ref().zip(self.patience);
        let no_place = no_place.filter(|((since, _), patience)| stays(since, *patience));
        let over = self.over.as_ref();
        let over = over.filter(|(since, _)| stays(since, HOPELESS_AFTER));
        no_place
            .map(|((_, why), _)| End::Unschedulable(why.clone()))
            .or_else(|| over.map(|(_, end)| end.clone()))
    }

    /// How it stands when the patience of who waits is at its end.
    pub fn out_of_time(&self) -> End {
        match &self.no_place {
            Some((_, why)) => End::Unschedulable(why.clone()),
            None => End::TimedOut(self.line.clone()),
        }
    }

    /// When to look again, whatever comes.
    pub fn wake(&self) -> Option<Duration> {
        let there = self.there.as_ref().map(|(_, until)| *until);
        let no_place = self.no_place.as_ref().zip(self.patience);
        let no_place = no_place.map(|((since, _), patience)| since.saturating_add(patience));
        let over = self.over.as_ref();
        let over = over.map(|(since, _)| since.saturating_add(HOPELESS_AFTER));
        [there, no_place, over].into_iter().flatten().min()
    }

    /// Notes what has ended; a successor takes that back.
    fn note_over(&mut self, service: &Service, new: &[&Task], desired: u32, now: Duration) {
        let forever = service.spec.task.restart.condition == RestartCondition::Any;
        let failed = |task: &&&Task| {
            let state = task.status.state;
            state.ended() && (forever || state != TaskState::Complete)
        };
        let end = match new.iter().find(failed) {
            Some(task) => Some(End::Stuck(format!("not tried again: {}", ended(task)))),
            None => done(service, new, desired).then_some(End::Converged),
        };
        let before = self.over.take();
        self.over = end.map(|end| {
            let well = |end: &End| *end == End::Converged;
            let same = before.filter(|(_, before)| well(before) == well(&end));
            (same.map_or(now, |(since, _)| since), end)
        });
    }

    fn stay(&mut self, service: &Service, tasks: &[Task], now: Duration) {
        let tasks: BTreeSet<TaskId> = tasks.iter().map(|task| task.id).collect();
        if self.there.as_ref().is_some_and(|(same, _)| *same == tasks) {
            return;
        }
        // An update that is completed has watched them by itself.
        let watched = service.update.as_ref().is_some_and(|update| {
            update.state == UpdateState::Completed && self.goal == Goal::Revision(update.to)
        });
        // Where nothing is to run, nothing can end.
        let monitor = match watched || tasks.is_empty() {
            true => Duration::ZERO,
            false => service.spec.update.monitor,
        };
        self.there = Some((tasks, now.saturating_add(monitor)));
    }
}

/// Whether each place has a task that runs or has done its work, as of a service that prepares something once. None of
/// them has failed.
fn done(service: &Service, new: &[&Task], desired: u32) -> bool {
    let over = |task: &&Task| task.status.state.ended();
    let all = usize::try_from(desired).is_ok_and(|desired| new.len() >= desired);
    all && service.unfinished().is_none()
        && new.iter().any(over)
        && new
            .iter()
            .all(|task| over(task) || task.status.state == TaskState::Running)
}

/// A job is there when it is done, and not when its tasks were given up.
fn job(new: &[&Task], converged: bool) -> Option<End> {
    let failed = new.iter().find(|task| {
        let state = task.status.state;
        state.ended() && state != TaskState::Complete
    });
    let end = failed.map_or(End::Converged, |task| {
        End::Stuck(format!("the job failed: {}", ended(task)))
    });
    converged.then_some(end)
}

fn since(known: Option<&(Duration, String)>, now: Duration) -> Duration {
    known.map_or(now, |(since, _)| *since)
}

/// Why a task has no node.
fn no_place(new: &[&Task]) -> Option<String> {
    let without =
        |task: &&&Task| task.status.state <= TaskState::Pending && !task.status.error.is_empty();
    let task = new.iter().find(without)?;
    Some(format!("{}: {}", task.slot, task.status.error))
}

/// Why the first task that does not run does not.
fn reason(new: &[&Task], desired: u32) -> String {
    let waits = new
        .iter()
        .find(|task| task.status.state != TaskState::Running);
    waits.map_or_else(String::new, |task| {
        let (slot, state) = (task.slot, task.status.state);
        match said(task) {
            "" => format!(" ({slot}/{desired}: {state})"),
            why => format!(" ({slot}/{desired}: {state}: {why})"),
        }
    })
}

fn ended(task: &Task) -> String {
    format!("{}: {}: {}", task.slot, task.status.state, said(task))
}

fn said(task: &Task) -> &str {
    match task.status.error.as_str() {
        "" => &task.status.message,
        error => error,
    }
}

#[cfg(test)]
#[path = "standing_tests.rs"]
mod tests;
