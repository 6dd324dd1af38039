//! Chooses the images that a deploy builds. Without `--build`, those are the ones that an earlier deploy has built: otherwise
//! the stack would keep old code, or get a build that was rolled back.

use std::collections::{BTreeMap, BTreeSet};

use skep_deploy::stack::{Project, ServiceBuild, apply};

use super::args::DeployArgs;
use super::connection::connect;
use super::files;
use crate::commands::client::Client;
use crate::endpoint::TargetOptions;

/// The project of a deploy.
pub(super) struct Loaded {
    pub project: Project,
    pub builds: Vec<ServiceBuild>,
    /// With `--images-from`: the services that have a `build` section, and whether each also names an image.
    pub sections: BTreeMap<String, bool>,
}

/// Loads the project of a deploy with the builds that it needs, and prints its warnings.
pub(super) async fn load(to: &TargetOptions, args: &DeployArgs) -> anyhow::Result<Loaded> {
    let stack = args.stack.as_deref();
    if args.origin.images_from.is_some() {
        let preview = files::preview(&args.files, stack)?;
        return Ok(Loaded {
            project: preview.project,
            builds: Vec::new(),
            sections: preview.built,
        });
    }
    let mut loaded = files::read_for(&args.files, stack, args.build == Some(true));

    // A service that has only a build section is an error so far.
    let may_build = loaded
        .as_ref()
        .ok()
        .is_none_or(|(project, _)| project.unbuilt_services().next().is_some());
    if args.build.is_none()
        && may_build
        && let Some(preview) = files::buildable(&args.files, stack)
        && let Some(name) = &preview.project.name
    {
        let keys = services(&connect(to).await?, name, &preview.built).await?;
        if !keys.is_empty() {
            let (project, mut builds) = files::read_for(&args.files, stack, true)?;
            builds.retain(|build| keys.contains(&build.service));
            loaded = Ok((project, builds));
        }
    }

    let (project, builds) = loaded?;
    files::warn(&project.warnings);
    Ok(Loaded {
        project,
        builds,
        sections: BTreeMap::new(),
    })
}

/// Returns the keys of the services to build without `--build`. `sections` are the services with a `build` section, each with
/// whether it also names an image.
pub(super) async fn services(
    client: &Client,
    stack: &str,
    sections: &BTreeMap<String, bool>,
) -> anyhow::Result<BTreeSet<String>> {
    if sections.is_empty() {
        return Ok(BTreeSet::new());
    }

    let built = apply::history(client, stack).await?.built;
    let chosen = sections.iter().filter(|(key, has_image)| {
        built.contains(&format!("{stack}_{key}")) || !**has_image && !built.is_empty()
    });
    Ok(chosen.map(|(key, _)| key.clone()).collect())
}
