//! Containers in memory, for the tests of the agent.

use super::*;

/// A container in memory.
#[derive(Clone, Debug)]
pub(super) enum FakeStage {
    Created,
    Running,
    Ended(i32),
}

/// Containers in memory; they outlive the agent, as supervisors do.
#[derive(Default)]
pub(crate) struct FakeExec {
    /// Its containers were ended by a reboot.
    pub(super) interrupted: AtomicBool,
    pub(super) containers: StdMutex<BTreeMap<TaskId, FakeStage>>,
    changed: watch::Sender<()>,
    /// Fetching goes on for ever.
    pub(super) no_image: AtomicBool,
    /// No exec process can be started.
    pub(super) paused: AtomicBool,
    /// Kills succeed, but no exit is reported.
    pub(super) silent: AtomicBool,
    /// The stop signal of the image is ignored.
    pub(super) deaf: AtomicBool,
    /// No volume can be unmounted.
    pub(super) busy: AtomicBool,
    /// The act that panics for [`TASK`].
    pub(super) panics: StdMutex<Option<&'static str>>,
    /// Acts in their order.
    acts: StdMutex<Vec<String>>,
}

impl FakeExec {
    pub(super) fn set(&self, task: TaskId, made: FakeStage) {
        self.containers.lock().unwrap().insert(task, made);
        self.changed.send_replace(());
    }

    pub(super) fn note(&self, act: &str) {
        self.acts.lock().unwrap().push(act.to_owned());
    }

    pub(super) fn acts(&self) -> Vec<String> {
        self.acts.lock().unwrap().clone()
    }

    fn may_panic(&self, act: &str, task: TaskId) {
        let planted = task == TASK && *self.panics.lock().unwrap() == Some(act);
        assert!(!planted, "planted in {act}");
    }

    /// A program ends by itself.
    pub(crate) fn exit(&self, task: TaskId, code: i32) {
        self.set(task, FakeStage::Ended(code));
    }
}

impl TaskRuntime for FakeExec {
    async fn fetch(&self, task: &AssignedTask) -> Result<(), ExecError> {
        self.note("fetch");
        if self.no_image.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        match task.spec.container.image.name.as_str() {
            "missing:latest" => Err(ExecError::new("nobody has it")),
            _ => Ok(()),
        }
    }

    async fn create(
        &self,
        task: &AssignedTask,
        _netns: &Path,
        _secrets: Vec<String>,
    ) -> Result<(), ExecError> {
        self.note("create");
        self.may_panic("create", task.id);
        self.set(task.id, FakeStage::Created);
        Ok(())
    }

    async fn give(&self, _task: TaskId, files: Vec<InjectedFile>) -> Result<(), ExecError> {
        files::give(self, &files)
    }

    async fn start(&self, task: TaskId) -> Result<i32, ExecError> {
        self.note("start");
        self.may_panic("start", task);
        self.set(task, FakeStage::Running);
        Ok(42)
    }

    async fn signal(&self, task: TaskId, signal: Option<i32>) -> Result<(), ExecError> {
        self.note("signal");
        // One that does not listen is signalled with 1.
        if signal != Some(1) && !self.deaf.load(Ordering::SeqCst) {
            self.set(task, FakeStage::Ended(143));
        }
        Ok(())
    }

    async fn kill(&self, task: TaskId) -> Result<(), ExecError> {
        self.note("kill");
        self.set(task, FakeStage::Ended(137));
        if self.silent.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    async fn wait(&self, task: TaskId) -> Exit {
        let mut changed = self.changed.subscribe();
        loop {
            let found = self.containers.lock().unwrap().get(&task).cloned();
            if let Some(FakeStage::Ended(code)) = found {
                return Exit {
                    code: Some(code),
                    at: WallTime::from_unix_millis(5),
                    error: String::new(),
                };
            }
            changed.changed().await.unwrap();
        }
    }

    async fn run(
        &self,
        task: TaskId,
        plan: &ExecPlan,
        _within: Duration,
        _keep: usize,
    ) -> Result<RunOutcome, ExecError> {
        self.note("run");
        let found = self.containers.lock().unwrap().get(&task).cloned();
        if !matches!(found, Some(FakeStage::Running)) || self.paused.load(Ordering::SeqCst) {
            return Err(ExecError::new("it does not run"));
        }
        Ok(RunOutcome {
            code: Some(i32::from(plan.args == ["false"])),
            output: plan.args.join(" ").into_bytes(),
        })
    }

    async fn is_paused(&self, _task: TaskId) -> bool {
        self.paused.load(Ordering::SeqCst)
    }

    async fn check(&self, task: &AssignedTask) -> Option<Check> {
        self.may_panic("check", task.id);
        Check::of(task.spec.container.health.as_ref(), None)
    }

    async fn unmount(&self, _task: TaskId) -> Result<(), ExecError> {
        self.note("unmount");
        match self.busy.load(Ordering::SeqCst) {
            true => Err(ExecError::new("volume rows is busy")),
            false => Ok(()),
        }
    }

    async fn remove(&self, task: TaskId) -> Result<(), ExecError> {
        self.note("remove");
        self.containers.lock().unwrap().remove(&task);
        Ok(())
    }

    async fn recover(&self) -> Result<Vec<RecoveredContainer>, ExecError> {
        let containers = self.containers.lock().unwrap();
        Ok(containers
            .iter()
            .map(|(task, made)| RecoveredContainer {
                task: *task,
                since: WallTime::from_unix_millis(1),
                grace: Some(Duration::from_millis(20)),
                has_mounts: false,
                broken: None,
                stage: match made {
                    FakeStage::Created => RecoveredStage::Created,
                    FakeStage::Running => RecoveredStage::Running { pid: 42 },
                    FakeStage::Ended(code) => RecoveredStage::Ended(Exit {
                        code: Some(*code),
                        at: WallTime::from_unix_millis(5),
                        error: String::new(),
                    }),
                },
            })
            .collect())
    }

    fn was_interrupted(&self, _task: TaskId) -> bool {
        self.interrupted.load(Ordering::SeqCst)
    }

    fn images(&self) -> Vec<Digest> {
        vec![Digest([1; 32])]
    }
}
