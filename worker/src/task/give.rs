//! Gives a container its secrets and configs, at first and when they were rotated.

use skep_netd::Kernel;
use skep_proto::assignment::{AssignedFile, AssignedTask};
use skep_proto::expand::Filling;
use skep_proto::file::{Content, FileId};
use skep_proto::spec::FileUse;

use super::fill::filled;
use super::{AGAIN, Contents, Driver, Order};
use crate::exec::{Exec, ExecError, GivenFile};
use crate::report::with_causes;
use crate::step::{Local, Stage, signals, ungiven};

impl<E: Exec, K: Kernel> Driver<E, K> {
    pub(super) async fn give(&mut self, order: &Order) {
        let files = match given(&order.task, &order.contents, &self.local) {
            Ok(files) => files,
            Err(error) => return self.not_given(&error).await,
        };
        let running = matches!(self.local.stage, Stage::Running { .. });
        if let Err(error) = self.tools.exec.give(self.id, files).await {
            return self.not_given(&error).await;
        }
        if running {
            for signal in signals(&order.task, &self.local) {
                tracing::info!(task.id = %self.id, signal, "a rotated secret or config comes with a signal");
                let sent = self.tools.exec.signal(self.id, Some(signal)).await;
                self.warn("cannot send the signal of a rotation", sent);
            }
        }
        let files = order.task.files.iter();
        self.local.files = files.map(|it| (it.file, it.revision)).collect();
        // A later daemon is to know what is shown: it neither repeats the signal nor forgets it.
        self.keep().await;
    }

    /// What runs goes on with what it has until it works, and is looked after meanwhile.
    async fn not_given(&mut self, error: &ExecError) {
        if matches!(self.local.stage, Stage::Running { .. }) {
            tracing::warn!(
                task.id = %self.id,
                error = with_causes(error),
                "a rotated secret or config is not shown yet"
            );
            self.local.give_again = self.tools.clock.now().after(AGAIN);
            return;
        }
        let killed = self.tools.exec.kill(self.id).await;
        self.warn("cannot end a container that will not be started", killed);
        self.could_not_begin(error).await;
    }
}

/// What its container does not show as it is to, each use of it; templates always, as they may hold what has changed.
fn given(
    task: &AssignedTask,
    contents: &Contents,
    local: &Local,
) -> Result<Vec<GivenFile>, ExecError> {
    let container = &task.spec.container;
    let ungiven: Vec<&AssignedFile> = ungiven(task, local).collect();
    let due = task
        .files
        .iter()
        .filter(|it| it.template || ungiven.contains(it));
    let mut files = Vec::new();
    for wanted in due {
        let Some(content) = contents.get(&(wanted.file, wanted.revision)) else {
            continue;
        };
        let content = match wanted.template {
            true => made(task, wanted.file, content, contents)?,
            false => content.clone(),
        };
        let secrets = container.secrets.iter().map(|used| whose(used, used.id));
        let configs = container.configs.iter().map(|used| whose(used, used.id));
        let uses = secrets.chain(configs).filter(|(id, _)| *id == wanted.file);
        files.extend(uses.map(|(id, shown)| GivenFile {
            target: shown.target,
            content: content.clone(),
            kind: id.kind(),
            uid: shown.uid,
            gid: shown.gid,
            mode: shown.mode,
        }));
    }
    Ok(files)
}

/// What a template is for this task.
fn made(
    task: &AssignedTask,
    file: FileId,
    template: &Content,
    contents: &Contents,
) -> Result<Content, ExecError> {
    let Some(filling) = Filling::of(task) else {
        return Ok(template.clone());
    };
    let task = filled(task).map_err(|error| ExecError::from_chain(&error))?;
    let content = |id: FileId| {
        let given = task.files.iter().find(|it| it.file == id)?;
        contents.get(&(id, given.revision)).cloned()
    };
    let container = &task.spec.container;
    filling
        .file(template, container, &content)
        .map_err(|error| {
            let error = error.of_file(file.kind());
            let secrets = container
                .secrets
                .iter()
                .map(|used| (FileId::from(used.id), &used.name));
            let configs = container
                .configs
                .iter()
                .map(|used| (FileId::from(used.id), &used.name));
            let name = secrets.chain(configs).find(|(id, _)| *id == file);
            let name = name.map_or("", |(_, name)| name);
            ExecError::new(format!("{} \"{name}\": {error}", file.kind()))
        })
}

/// A use, whatever the type of its id.
struct Shown {
    target: String,
    uid: u32,
    gid: u32,
    mode: u32,
}

fn whose<I>(used: &FileUse<I>, id: impl Into<FileId>) -> (FileId, Shown) {
    let shown = Shown {
        target: used.target.clone(),
        uid: used.uid,
        gid: used.gid,
        mode: used.mode,
    };
    (id.into(), shown)
}
