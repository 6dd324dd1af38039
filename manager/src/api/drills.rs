//! Drill commands: plan a drill, start it as a record with a deadline, and end it with its report.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_proto::drill::{
    Drill, DrillEnd, DrillKind, Fill, LEASE_MARGIN, MAX_DURATION, MAX_LEASE, MAX_REPORT_BYTES,
    START_DELAY,
};
use skep_proto::ids::{DrillId, NodeId, RequestId};
use skep_proto::suggest::similar_names;
use skep_proto::time::{ClusterTime, WallTime};
use tonic::{Code, Status};

use super::Control;
use crate::actor;
use crate::drills::{DrillImpact, DrillOptions, Target, Variant, assess};
use crate::rpc::resolve;
use crate::state::{Answer, Change, State};

/// Attempts to end a drill while it is being updated concurrently.
const MAX_ATTEMPTS: usize = 10;
/// Minimum bytes left free if the file system being filled also holds the operating system.
const MIN_RESERVE: u64 = 64 << 20;
/// The possible verdicts of a drill.
const VERDICTS: [&str; 3] = ["passed", "failed", "stopped"];

/// The arguments of a drill, as given by the user.
pub(super) struct DrillArgs {
    /// The kind whose options and guards apply.
    pub(super) kind: DrillKind,
    pub(super) variant: Variant,
    pub(super) target: Option<String>,
    pub(super) fill: Option<Fill>,
    pub(super) duration: Duration,
    pub(super) lease: Duration,
    pub(super) asked_on: Option<NodeId>,
}

impl Control {
    /// Returns what a drill would affect, and the state that this was computed from.
    pub(super) async fn look_at_drill(
        &self,
        request: &DrillArgs,
    ) -> Result<(State, DrillOptions, DrillImpact), Status> {
        check_limits(request)?;
        let state = self.read().await?;
        let options = DrillOptions {
            kind: request.kind,
            target: match &request.target {
                Some(text) => Some(target(&state, request.kind, text)?),
                None => None,
            },
            fill: request.fill.unwrap_or_default(),
            lasts: request.duration,
            asked_on: request.asked_on,
            leader: self.me,
            voters: self.store.voters(&state),
        };
        let found = self
            .drilled(&state, &options, request.variant)
            .ok_or_else(|| {
                Status::failed_precondition(match options.target {
                    Some(Target::Service(_)) => "no task of this service is running".to_owned(),
                    _ => format!("there is no target for a drill of kind {}", options.kind),
                })
            })?;
        Ok((state, options, found))
    }

    fn drilled(
        &self,
        state: &State,
        options: &DrillOptions,
        variant: Variant,
    ) -> Option<DrillImpact> {
        let seen = self.live.seen(Instant::now(), state.meta().looked);
        assess(state, &seen, self.view().conditions(), options, variant)
    }

    /// Returns what a drill that has already started affects.
    fn taken(&self, state: &State, drill: &Drill) -> (DrillOptions, DrillImpact) {
        let options = DrillOptions {
            kind: drill.kind.effect(drill.lasts),
            target: Some(drill.task.map_or(Target::Node(drill.node), Target::Task)),
            fill: drill.fill.unwrap_or_default(),
            lasts: drill.lasts,
            asked_on: None,
            leader: drill.node,
            voters: self.store.voters(state),
        };
        let gone = || DrillImpact {
            node: drill.node,
            task: drill.task,
            target: String::new(),
            tasks: Vec::new(),
            services: Vec::new(),
            refusals: Vec::new(),
        };
        let found = DrillImpact {
            target: drill.target.clone(),
            refusals: Vec::new(),
            ..self
                .drilled(state, &options, Variant::of(drill))
                .unwrap_or_else(gone)
        };
        (options, found)
    }

    /// Starts a drill, or rejects it with all reasons. A repeated request returns the same drill.
    pub(super) async fn create_drill(
        &self,
        request: RequestId,
        req: &DrillArgs,
    ) -> Result<(Arc<Drill>, State, DrillOptions, DrillImpact), Status> {
        let state = self.read().await?;
        if let Some(drill) = answered(&state, request)? {
            // Its target may be gone by now, such as a killed task.
            let (options, found) = self.taken(&state, &drill);
            return Ok((drill, state, options, found));
        }
        let (_, options, found) = self.look_at_drill(req).await?;
        let kind = req.variant.stored_kind(options.kind);
        let lasts = if options.kind.lasts() {
            req.duration
        } else {
            Duration::ZERO
        };
        if !found.refusals.is_empty() {
            let target = &found.target;
            return Err(Status::failed_precondition(format!(
                "cannot start the drill {} of {target}: {}",
                kind.name(lasts),
                found.refusals.join("; ")
            )));
        }
        let id = DrillId::new(rand::random());
        let drill = Drill {
            id,
            version: 0,
            kind,
            node: found.node,
            task: found.task,
            fill: (options.kind == DrillKind::Disk).then_some(options.fill),
            target: found.target.clone(),
            by: actor::current_actor(),
            begun: WallTime::now(),
            begun_at: self.store.now(),
            fuse: START_DELAY,
            lasts,
            lease: req.lease,
            services: found.services.iter().map(|it| it.id).collect(),
            obeyed: None,
            end: None,
        };
        let change = Change::PutDrill(Arc::new(drill));
        self.commit(request, Answer::Drill(id), vec![change])
            .await?;
        let now = self.store.stale();
        let drill = answered(&now, request)?.ok_or_else(|| {
            Status::unavailable("the result is not known to this manager yet; try again")
        })?;
        Ok((drill, now, options, found))
    }

    /// Ends a drill. One that has already ended is unchanged.
    pub(super) async fn drill_ended(
        &self,
        request: RequestId,
        reference: Option<&str>,
        verdict: String,
        report: String,
    ) -> Result<Arc<Drill>, Status> {
        if !VERDICTS.contains(&verdict.as_str()) {
            return Err(Status::invalid_argument(format!(
                "verdict: expected one of {}",
                VERDICTS.join(", ")
            )));
        }
        if report.len() > MAX_REPORT_BYTES {
            return Err(Status::invalid_argument(format!(
                "report: {} bytes exceeds the limit of {MAX_REPORT_BYTES}",
                report.len()
            )));
        }
        for _ in 0..MAX_ATTEMPTS {
            let state = self.read().await?;
            if let Some(drill) = answered(&state, request)? {
                return Ok(drill);
            }
            let drill = match reference {
                Some(reference) => one(&state, reference)?,
                None => running(&state, self.store.now())?,
            };
            if drill.end.is_some() {
                return Ok(drill);
            }
            let mut ended = Drill::clone(&drill);
            ended.end = Some(DrillEnd {
                at: WallTime::now(),
                verdict: verdict.clone(),
                report: report.clone(),
            });
            let change = Change::PutDrill(Arc::new(ended));
            let response = Answer::Drill(drill.id);
            match self.commit(request, response, vec![change]).await {
                Err(status) if status.code() == Code::Aborted => continue,
                other => other?,
            };
            let now = self.store.stale();
            return Ok(now.drill(drill.id).cloned().unwrap_or(drill));
        }
        Err(Status::aborted(
            "the drill is being updated concurrently; try again",
        ))
    }

    /// Returns the retained drills, newest first, or only the one that `reference` names.
    pub(super) async fn drills_kept(
        &self,
        reference: Option<&str>,
    ) -> Result<(State, Vec<Arc<Drill>>), Status> {
        let state = self.read().await?;
        let mut found = match reference {
            Some(reference) => vec![one(&state, reference)?],
            None => state.drills().cloned().collect(),
        };
        found.sort_by_key(|it| std::cmp::Reverse((it.begun_at, it.id)));
        Ok((state, found))
    }
}

/// Returns a drill's state as one word.
pub(super) fn state_name(drill: &Drill, now: ClusterTime) -> &'static str {
    match &drill.end {
        Some(_) => "ended",
        None if drill.runs(now) => "running",
        None => "abandoned",
    }
}

fn check_limits(request: &DrillArgs) -> Result<(), Status> {
    let invalid = |text: String| Err(Status::invalid_argument(text));
    if request.kind.lasts() && !(Duration::from_secs(1)..=MAX_DURATION).contains(&request.duration)
    {
        return invalid(format!(
            "--for {:?}: the duration must be between 1 s and {} s",
            request.duration,
            MAX_DURATION.as_secs()
        ));
    }
    let fill = request.fill.unwrap_or_default();
    if request.kind == DrillKind::Disk && fill.shared && fill.reserve < MIN_RESERVE {
        return invalid(format!(
            "--allow-shared: use --reserve to leave at least {} MiB free for the system",
            MIN_RESERVE >> 20
        ));
    }
    let least = request
        .duration
        .saturating_add(START_DELAY)
        .saturating_add(LEASE_MARGIN);
    if !(least..=MAX_LEASE).contains(&request.lease) {
        return invalid(format!(
            "a drill that lasts for {:?} cannot be watched for {:?}: watch it for at least {least:?} and at most \
             {} s (--max-recovery)",
            request.duration,
            request.lease,
            MAX_LEASE.as_secs()
        ));
    }
    Ok(())
}

fn target(state: &State, kind: DrillKind, text: &str) -> Result<Target, Status> {
    match kind {
        DrillKind::Leader => Err(Status::invalid_argument(
            "a leader drill takes no target: it always targets the current leader",
        )),
        DrillKind::Task => of_task(state, text),
        DrillKind::Node | DrillKind::Link | DrillKind::RestartDaemon | DrillKind::Disk => {
            Ok(Target::Node(resolve::node(state, text)?.id))
        }
    }
}

/// Resolves a service, `NAME.SLOT` or a task id.
fn of_task(state: &State, text: &str) -> Result<Target, Status> {
    if let Ok(service) = resolve::service(state, text) {
        return Ok(Target::Service(service.id));
    }
    if let Some((name, slot)) = text.rsplit_once('.')
        && let Some(service) = state.service_named(name)
    {
        let own = state.tasks_of(service.id);
        let mut own = own.filter(|it| it.slot.to_string() == slot && !it.status.state.ended());
        return match own.next() {
            Some(task) => Ok(Target::Task(task.id)),
            None => Err(Status::not_found(format!(
                "service \"{name}\" has no running task {slot}; list its tasks with: skep service ps {name}"
            ))),
        };
    }
    if let Ok(task) = resolve::task(state, text) {
        return Ok(Target::Task(task.id));
    }
    let names: BTreeSet<&str> = state.services().map(|it| it.spec.name.as_str()).collect();
    let near = similar_names(text, names.into_iter());
    let hint = match near.first() {
        Some(name) => format!("; the closest match is \"{name}\""),
        None => String::new(),
    };
    Err(Status::not_found(format!(
        "there is no service or task \"{text}\"{hint}; list services with: skep service ls"
    )))
}

/// Finds a drill by id or unique id prefix.
fn one(state: &State, reference: &str) -> Result<Arc<Drill>, Status> {
    let begins =
        |it: &&Arc<Drill>| !reference.is_empty() && it.id.to_string().starts_with(reference);
    let mut found = state.drills().filter(begins);
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only.clone()),
        (None, _) => Err(Status::not_found(format!(
            "there is no drill \"{reference}\"; list drills with: skep drill ls"
        ))),
        (Some(_), Some(_)) => Err(Status::failed_precondition(format!(
            "more than one drill has an id that starts with \"{reference}\"; use a longer prefix"
        ))),
    }
}

fn running(state: &State, now: ClusterTime) -> Result<Arc<Drill>, Status> {
    let found = state.drill_at(now).cloned();
    found.ok_or_else(|| Status::not_found("no drill is running"))
}

/// Returns the drill from an earlier attempt of the same request.
fn answered(state: &State, request: RequestId) -> Result<Option<Arc<Drill>>, Status> {
    match state.answered(request).map(|it| &it.answer) {
        None => Ok(None),
        Some(Answer::Drill(id)) => Ok(state.drill(*id).cloned()),
        Some(_) => Err(Status::invalid_argument(
            "the request id was used for another command",
        )),
    }
}
