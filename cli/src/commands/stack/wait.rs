//! Waits for services: for one that another depends on, or for all side by side.

use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::future::join_all;
use skep_deploy::rollout::{End, Goal, Picture, Standing, Until};
use skep_deploy::stack::Condition;
use skep_proto::ids::ServiceId;
use skep_proto::service::Service;
use skep_proto::spec::Mode;
use skep_proto::task::{Task, TaskState};
use skep_proto::wire::v1;
use tonic::Code;

use super::board::{self, Board};
use super::cluster::{self, ask, end_of};
use crate::commands::client::Client;
use crate::commands::watch::{Shown, read, with_last_words};

/// How often a job that has failed is looked at before it counts as given up: managers write down first that a task has
/// ended, and then the one that tries again. A new leader may be chosen between the two.
const LOOKS: u32 = 6;
/// How long after each of them.
const BETWEEN_LOOKS: Duration = Duration::from_millis(500);

/// How to wait.
pub struct Waiting<'a> {
    /// The cluster.
    pub client: &'a Client,
    /// Not longer than this.
    pub deadline: Option<Instant>,
    /// Where it is shown.
    pub board: &'a Board,
}

/// A service that is waited for.
#[derive(Clone)]
pub struct Watched {
    /// Its name.
    pub name: String,
    /// Which.
    pub id: ServiceId,
    /// The revision that was asked for.
    pub revision: u64,
}

/// What one wait knows.
struct Watch<'a> {
    of: &'a Watched,
    begin: Instant,
    standing: Standing,
    /// What was shown last.
    shown: String,
    /// Whether a job is waited for that others need the end of.
    completed: bool,
    /// Whether its standing ends the wait: that of a service says nothing of its end.
    judged: bool,
}

impl Waiting<'_> {
    /// Waits until something that a service depends on is there.
    ///
    /// # Errors
    /// An [`End`] that says why it will not be there.
    pub async fn until(&self, before: &Watched, condition: Condition) -> anyhow::Result<()> {
        let until = match condition {
            Condition::Started => Until::Started,
            Condition::Healthy | Condition::Completed => Until::There,
        };
        let completed = condition == Condition::Completed;
        match self.watch(before, until, completed).await {
            End::Converged | End::Canary(_) => Ok(()),
            end => Err(end.into()),
        }
    }

    /// Waits for all services side by side and says how each of them ended.
    pub async fn all(&self, services: Vec<Watched>) -> Vec<End> {
        let watches = services.iter();
        join_all(watches.map(|watched| self.watch(watched, Until::Stays, false))).await
    }

    async fn watch(&self, of: &Watched, until: Until, completed: bool) -> End {
        let mut watch = Watch {
            of,
            begin: Instant::now(),
            standing: Standing::new(Goal::Revision(of.revision), until),
            shown: String::new(),
            completed,
            judged: !completed,
        };
        let end = match self.follow(&mut watch).await {
            Ok(End::Stuck(why)) => {
                let service = of.id.to_string();
                End::Stuck(with_last_words(self.client, &service, why).await).of(&of.name)
            }
            Ok(end) => end.of(&of.name),
            Err(error) => match error.downcast::<End>() {
                Ok(end) => end.of(&of.name),
                Err(error) => End::Refused(format!("{}: {error:#}", of.name)),
            },
        };
        match end {
            // The screen is for those that are not there yet.
            End::Converged => self.board.tasks(&of.name, &[]),
            _ => self.board.ended(&end),
        }
        end
    }

    /// Follows the pictures of a service; a lost connection to the leader is taken up again.
    async fn follow(&self, watch: &mut Watch<'_>) -> anyhow::Result<End> {
        loop {
            let message = v1::WatchServiceRequest {
                reference: watch.of.id.to_string(),
            };
            let mut stream = ask(|| {
                let (mut control, message) = (self.client.control.clone(), message.clone());
                async move { control.watch_service(message).await }
            })
            .await?;
            loop {
                let next = match self.left(watch) {
                    Some(left) => match tokio::time::timeout(left, stream.message()).await {
                        Ok(next) => next,
                        Err(_) => match self.by_time(watch) {
                            Some(end) => return Ok(end),
                            None => continue,
                        },
                    },
                    None => stream.message().await,
                };
                match next {
                    Ok(Some(picture)) => {
                        if let Some(end) = self.look(watch, picture).await? {
                            return Ok(end);
                        }
                    }
                    Ok(None) => break,
                    Err(status) => match status.code() {
                        // The leader changed, or the manager we asked went away: ask again.
                        Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal => {
                            break;
                        }
                        Code::NotFound => {
                            return Ok(End::Superseded("the service was removed".to_owned()));
                        }
                        _ => return Ok(end_of(&status)),
                    },
                }
            }
        }
    }

    async fn look(
        &self,
        watch: &mut Watch<'_>,
        picture: v1::ServiceProgress,
    ) -> anyhow::Result<Option<End>> {
        let Shown {
            service,
            tasks,
            slots,
            ..
        } = read(&picture)?;
        let seen = Picture {
            service: &service,
            tasks: &tasks,
            running: picture.running,
            desired: picture.desired,
            converged: picture.converged,
        };
        let end = watch.standing.see(seen, watch.begin.elapsed());
        watch.judged |= service.spec.mode.is_job();
        let line = watch.standing.line();
        if watch.shown != line {
            self.board.service(board::Standing {
                service: &watch.of.name,
                running: picture.running,
                desired: picture.desired,
                message: line,
            });
            watch.shown = line.to_owned();
        }
        self.board.tasks(&watch.of.name, &slots);
        let end = match watch.completed {
            true => self.completed(watch.of, &service).await?,
            false => end,
        };
        Ok(end.or_else(|| self.by_time(watch)))
    }

    /// Whether a job has ended well, or has failed and is not tried again.
    async fn completed(&self, of: &Watched, service: &Service) -> anyhow::Result<Option<End>> {
        let mut end = self.ended(of, service).await?;
        for _ in 1..LOOKS {
            if !matches!(end, Some(End::Stuck(_))) {
                break;
            }
            tokio::time::sleep(BETWEEN_LOOKS).await;
            end = self.ended(of, service).await?;
        }
        Ok(end)
    }

    /// How the tasks of a job stand at this moment.
    async fn ended(&self, of: &Watched, service: &Service) -> anyhow::Result<Option<End>> {
        let (mut well, mut live, mut failed) = (0, 0, None);
        for entry in cluster::tasks(self.client, of.id).await? {
            let task = Task::try_from(entry.task.context("an answer without a task")?)?;
            if task.template != service.template {
                continue;
            }
            match task.status.state {
                TaskState::Complete => well += 1,
                state if state.ended() => failed = Some(task.status.error.clone()),
                _ => live += 1,
            }
        }
        let needed = match service.spec.mode {
            Mode::ReplicatedJob { total, .. } => total,
            Mode::Replicated { replicas } => replicas,
            Mode::Global | Mode::GlobalJob => 1,
        };
        if live == 0 && well >= needed {
            return Ok(Some(End::Converged));
        }
        if live == 0
            && let Some(why) = failed
        {
            let text = format!(
                "it failed, and others wait for its end: {why}; begin it anew with: skep service update --force {}",
                of.name
            );
            return Ok(Some(End::Stuck(text)));
        }
        Ok(None)
    }

    /// How long to wait for the next picture at most.
    fn left(&self, watch: &Watch<'_>) -> Option<Duration> {
        let wake = watch.standing.wake().filter(|_| watch.judged);
        let wake = wake.map(|wake| watch.begin + wake);
        let until = [self.deadline, wake].into_iter().flatten().min()?;
        Some(until.saturating_duration_since(Instant::now()))
    }

    fn by_time(&self, watch: &Watch<'_>) -> Option<End> {
        let end = watch.standing.at(watch.begin.elapsed());
        if let Some(end) = end.filter(|_| watch.judged) {
            return Some(end);
        }
        let late = self
            .deadline
            .is_some_and(|deadline| Instant::now() >= deadline);
        late.then(|| watch.standing.out_of_time())
    }
}
