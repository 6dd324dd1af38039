//! Resolves the secrets and configs of a service.

use anyhow::Context;
use skep_proto::file::{FileId, FileKind};
use skep_proto::ids::{ConfigId, SecretId};
use skep_proto::secret_env;
use skep_proto::spec::{ContainerSpec, FileUse};

use super::args::UpdateContainerArgs;
use crate::args::read::file::{FileOptions, file_options};
use crate::commands::client::Client;
use crate::commands::file;

/// The resolved secrets and configs of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Files {
    /// Secrets.
    pub secrets: Vec<FileUse<SecretId>>,
    /// Configs.
    pub configs: Vec<FileUse<ConfigId>>,
}

/// Resolves secrets and configs by name or ID.
///
/// # Errors
/// Fails if one does not exist; the error suggests similar names.
pub(crate) async fn find(
    client: &Client,
    secrets: &[FileOptions],
    configs: &[FileOptions],
) -> anyhow::Result<Files> {
    let mut files = Files::default();
    for options in secrets {
        if let FileId::Secret(id) = one(client, FileKind::Secret, options).await? {
            files.secrets.push(used(FileKind::Secret, id, options));
        }
    }
    for options in configs {
        let target = options.target.as_deref().unwrap_or_default();
        anyhow::ensure!(
            !target.starts_with(secret_env::DIRECTORY),
            "--config {}: only a secret can be a variable; use --env or --secret",
            options.source
        );
        if let FileId::Config(id) = one(client, FileKind::Config, options).await? {
            files.configs.push(used(FileKind::Config, id, options));
        }
    }
    Ok(files)
}

async fn one(client: &Client, kind: FileKind, options: &FileOptions) -> anyhow::Result<FileId> {
    let found = file::find(client, kind, &options.source).await;
    let found = found.with_context(|| format!("--{kind} {}", options.source))?;
    let file = found.file.and_then(|file| file.id);
    Ok(FileId::try_from(file.context("the response has no ID")?)?)
}

/// Returns a service's reference to the secret or config `id`, with `options`.
pub(super) fn used<I>(kind: FileKind, id: I, options: &FileOptions) -> FileUse<I> {
    let target = options.target.as_deref().unwrap_or(&options.source);
    FileUse {
        id,
        name: options.source.clone(),
        target: match target.starts_with('/') {
            true => target.to_owned(),
            false => kind.target(target),
        },
        uid: options.uid,
        gid: options.gid,
        mode: options.mode,
        revision: None,
    }
}

/// Removes and adds secrets and configs; an added one replaces any with the same target.
pub(crate) fn change(spec: &mut ContainerSpec, args: &UpdateContainerArgs, added: Files) {
    exchange(
        FileKind::Secret,
        &mut spec.secrets,
        &args.secret_rm,
        added.secrets,
    );
    exchange(
        FileKind::Config,
        &mut spec.configs,
        &args.config_rm,
        added.configs,
    );
}

fn exchange<I: ToString>(
    kind: FileKind,
    held: &mut Vec<FileUse<I>>,
    removed: &[String],
    added: Vec<FileUse<I>>,
) {
    let removed: Vec<FileOptions> = removed
        .iter()
        .filter_map(|it| file_options(it).ok())
        .collect();
    held.retain(|used| {
        let anew = added.iter().any(|it| it.target == used.target);
        let named = |it: &FileOptions| {
            (it.source == used.name || it.source == used.id.to_string())
                && (it.target.is_none() || self::used(kind, (), it).target == used.target)
        };
        !anew && !removed.iter().any(named)
    });
    held.extend(added);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_added_file_replaces_the_one_at_its_target() {
        let used = |id: u128, name: &str, target: &str| FileUse {
            id: SecretId::new(id),
            name: name.into(),
            target: target.into(),
            uid: 0,
            gid: 0,
            mode: 0o444,
            revision: None,
        };
        let mut spec = ContainerSpec::new("x");
        spec.secrets = vec![used(1, "a", "/a"), used(2, "b", "/b"), used(3, "c", "/c")];
        let args = UpdateContainerArgs {
            secret_rm: vec!["a".into()],
            ..UpdateContainerArgs::default()
        };
        let added = Files {
            secrets: vec![used(4, "d", "/b")],
            ..Files::default()
        };
        change(&mut spec, &args, added);
        assert_eq!(spec.secrets, [used(3, "c", "/c"), used(4, "d", "/b")]);
    }
}
