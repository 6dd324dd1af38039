//! Mounts a container's secrets and configs, initially and after a rotation.

use skep_netd::Kernel;
use skep_proto::assignment::{AssignedFile, AssignedTask};
use skep_proto::error::with_causes;
use skep_proto::expand::TemplateContext;
use skep_proto::file::{Content, FileId};
use skep_proto::secret_env;
use skep_proto::spec::FileUse;

use super::exec::TaskRuntime;
use super::{Contents, Driver, RETRY_DELAY, TaskAssignment};
use crate::agent::step::{Local, Stage, pending_files, signals};
use crate::agent::templates::expand_templates;
use crate::containers::{ExecError, InjectedFile};

impl<E: TaskRuntime, K: Kernel> Driver<E, K> {
    pub(super) async fn give(&mut self, order: &TaskAssignment) {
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
                tracing::info!(task.id = %self.id, signal, "sending the signal for a rotated secret or config");
                let sent = self.tools.exec.signal(self.id, Some(signal)).await;
                self.warn("cannot send the signal of a rotation", sent);
            }
        }
        let files = order.task.files.iter();
        self.local.files = files.map(|it| (it.file, it.revision)).collect();
        // Persist the mounted revisions, so that a later daemon neither repeats nor skips the signal.
        self.keep().await;
    }

    /// Handles a failure. A running task keeps its old files, and its health checks, until a retry succeeds.
    async fn not_given(&mut self, error: &ExecError) {
        if matches!(self.local.stage, Stage::Running { .. }) {
            tracing::warn!(
                task.id = %self.id,
                error = with_causes(error),
                "cannot mount a rotated secret or config yet"
            );
            self.local.give_again = self.tools.clock.now().after(RETRY_DELAY);
            return;
        }
        let killed = self.tools.exec.kill(self.id).await;
        self.warn("cannot kill a container that will not be started", killed);
        self.could_not_begin(error).await;
    }
}

/// Returns every use of the missing or outdated files. Templates are always included, since they may embed a changed
/// file.
fn given(
    task: &AssignedTask,
    contents: &Contents,
    local: &Local,
) -> Result<Vec<InjectedFile>, ExecError> {
    let container = &task.spec.container;
    let ungiven: Vec<&AssignedFile> = pending_files(task, local).collect();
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
            true => render_template(task, wanted.file, content, contents)?,
            false => content.clone(),
        };
        let secrets = container
            .secrets
            .iter()
            .map(|used| file_target(used, used.id));
        let configs = container
            .configs
            .iter()
            .map(|used| file_target(used, used.id));
        let uses = secrets.chain(configs).filter(|(id, _)| *id == wanted.file);
        files.extend(uses.map(|(id, shown)| InjectedFile {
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

/// Returns `NAME=value` for each secret that the task has as a variable.
pub(super) fn secret_variables(
    task: &AssignedTask,
    contents: &Contents,
) -> Result<Vec<String>, ExecError> {
    let mut entries = Vec::new();
    for (name, used) in secret_env::variables(&task.spec.container) {
        let failed = |why: &str| ExecError::new(format!("secret {:?}: {why}", used.name));
        let assigned = task.files.iter().find(|it| it.file == used.id.into());
        let found = assigned.and_then(|it| Some((it, contents.get(&(it.file, it.revision))?)));
        let (assigned, content) = found.ok_or_else(|| failed("its content is not on this node"))?;
        let content = if assigned.template {
            render_template(task, assigned.file, content, contents)?
        } else {
            content.clone()
        };
        entries.push(secret_env::entry(name, &content).map_err(|why| failed(&why))?);
    }
    Ok(entries)
}

/// Renders a template for this task.
fn render_template(
    task: &AssignedTask,
    file: FileId,
    template: &Content,
    contents: &Contents,
) -> Result<Content, ExecError> {
    let Some(filling) = TemplateContext::of(task) else {
        return Ok(template.clone());
    };
    let task = expand_templates(task).map_err(|error| ExecError::from_chain(&error))?;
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

/// The target and ownership of a secret or config, independent of its id type.
struct FileTarget {
    target: String,
    uid: u32,
    gid: u32,
    mode: u32,
}

fn file_target<I>(used: &FileUse<I>, id: impl Into<FileId>) -> (FileId, FileTarget) {
    let shown = FileTarget {
        target: used.target.clone(),
        uid: used.uid,
        gid: used.gid,
        mode: used.mode,
    };
    (id.into(), shown)
}

#[cfg(test)]
mod tests;
