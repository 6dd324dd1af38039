//! Warns of what works with `docker compose up` on a laptop, and not in a cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use skep_deploy::rollout::RolloutResult;
use skep_deploy::stack::{DesiredStack, Project};
use skep_proto::spec::MountSource;

const OVERRIDES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
];

/// Returns the warnings about the files beside a project.
pub(super) fn warnings(files: &[PathBuf], wanted: &DesiredStack) -> Vec<String> {
    let first = files
        .first()
        .map_or(Path::new("compose.yaml"), PathBuf::as_path);
    let directory = first.parent().unwrap_or(Path::new(""));
    let mut warnings = Vec::new();

    // Whoever lists several files has chosen among them.
    let overrides = OVERRIDES.map(|name| directory.join(name));
    if let Some(unread) = overrides
        .iter()
        .find(|path| files.len() < 2 && path.is_file() && *path != first)
    {
        warnings.push(format!(
            "{0} is not read; to use it, give both files: -c FILE -c {0}",
            unread.display()
        ));
    }

    let project = directory
        .join(".")
        .canonicalize()
        .ok()
        .filter(|project| project.parent().is_some());
    let mounts = wanted
        .services
        .iter()
        .flat_map(|service| &service.spec.task.container.mounts);
    let sources = mounts.filter_map(|mount| match &mount.source {
        MountSource::Bind { path, .. } => Path::new(path).canonicalize().ok(),
        _ => None,
    });
    for path in BTreeSet::from_iter(sources) {
        if path.is_file()
            && project
                .as_ref()
                .is_some_and(|project| path.starts_with(project))
        {
            warnings.push(format!(
                "{} is a file of this machine, but a bind mount reads that path on the task's node; to send the file with \
                 the stack, list it under configs",
                path.display()
            ));
        }
    }
    warnings
}

/// Returns the images of the services whose `build` section a deploy without `--build` passes over.
pub(super) fn unbuilt_images(project: &Project, wanted: &DesiredStack) -> Vec<String> {
    let names = Vec::from_iter(
        project
            .unbuilt_services()
            .map(|key| format!("{}_{key}", wanted.stack)),
    );
    let services = wanted
        .services
        .iter()
        .filter(|service| names.contains(&service.spec.name));
    services
        .map(|service| skep_image::familiar(&service.spec.task.container.image.name))
        .collect()
}

/// Adds the next step to a result that `--build` may change.
pub(super) fn with_build_advice(end: &RolloutResult, text: String, unbuilt: &[String]) -> String {
    if unbuilt.is_empty() || !matches!(end, RolloutResult::Refused(_) | RolloutResult::NothingToDo)
    {
        return text;
    }
    let images = Vec::from_iter(BTreeSet::from_iter(unbuilt.iter().map(String::as_str)));
    format!(
        "{text}; nothing was built: to build {}, add --build",
        images.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::super::args::FileArgs;
    use super::super::files;
    use super::*;

    #[test]
    fn a_laptop_project_gets_its_hints() {
        let directory = tempfile::tempdir().unwrap();
        let [main, extra, mounted] =
            ["compose.yaml", OVERRIDES[0], "nginx.conf"].map(|name| directory.path().join(name));
        let text = "services: {web: {image: app, build: ., volumes: ['./nginx.conf:/a', '/etc/passwd:/b', '.:/c']}}";
        std::fs::write(&main, text).unwrap();
        let mut args = FileArgs {
            files: vec![main],
            env_files: Vec::new(),
            profiles: Vec::new(),
        };
        let project = files::read_for(&args, None, false).unwrap().0;
        let wanted = files::wanted("shop", &project).unwrap();
        assert_eq!(warnings(&args.files, &wanted), [""; 0]);

        std::fs::write(&extra, "{}").unwrap();
        std::fs::write(mounted, "").unwrap();
        let found = warnings(&args.files, &wanted);
        assert!(
            matches!(&found[..], [first, second] if first.contains("override.yaml is not read") && second.contains("configs")),
            "{found:?}"
        );
        args.files.push(extra);
        assert_eq!(warnings(&args.files, &wanted).len(), 1);

        let unbuilt = unbuilt_images(&project, &wanted);
        let advice = |end| with_build_advice(&end, String::new(), &unbuilt);
        assert!(advice(RolloutResult::Refused(String::new())).ends_with("app:latest, add --build"));
        assert_eq!(advice(RolloutResult::Converged), "");
    }
}
