//! Chooses the images that a deploy builds. Without `--build`, those are the ones that an earlier deploy has built: otherwise
//! the stack would keep old code, or get a build that was rolled back.

use std::collections::{BTreeMap, BTreeSet};

use skep_deploy::stack::{Project, ServiceBuild, apply};
use skep_proto::wire::ListReleasesResponse;

use super::args::DeployArgs;
use super::connection::connect;
use super::files;
use crate::endpoint::TargetOptions;

/// The project of a deploy.
pub(super) struct Loaded {
    pub project: Project,
    /// A promotion only compares them.
    pub builds: Vec<ServiceBuild>,
    /// Unless all are built: the services that have a `build` section, and whether each also names an image.
    pub sections: BTreeMap<String, bool>,
    /// What the stack runs, if the choice of the builds depends on that.
    pub listed: ListReleasesResponse,
}

/// Loads the project of a deploy with the builds that it needs, and prints its warnings.
pub(super) async fn load(to: &TargetOptions, args: &DeployArgs) -> anyhow::Result<Loaded> {
    let stack = args.stack.as_deref();
    if args.origin.images_from.is_some() {
        let preview = files::preview(&args.files, stack)?;
        return Ok(Loaded {
            project: preview.project,
            builds: preview.sections,
            sections: preview.built,
            listed: ListReleasesResponse::default(),
        });
    }
    let mut loaded = files::read_for(&args.files, stack, args.build == Some(true));

    // A service that has only a build section is an error so far.
    let may_build = loaded
        .as_ref()
        .ok()
        .is_none_or(|(project, _)| project.unbuilt_services().next().is_some());
    let mut sections = BTreeMap::new();
    let mut listed = ListReleasesResponse::default();
    if args.build != Some(true)
        && may_build
        && let Some(preview) = files::buildable(&args.files, stack)
        && let Some(name) = preview.project.name.clone()
    {
        let client = connect(to).await?;
        listed = apply::history(&client, &name).await?;
        sections = preview.built;
        let keys = services(&listed, &name, &sections, args.build);
        let is_pinned = |key| listed.pinned.contains_key(&format!("{name}_{key}"));
        if !keys.is_empty() {
            let (project, mut builds) = files::read_for(&args.files, stack, true)?;
            builds.retain(|build| keys.contains(&build.service));
            loaded = Ok((project, builds));
        } else if sections.keys().any(is_pinned) {
            loaded = Ok((preview.project, Vec::new()));
        }
    }

    let (project, builds) = loaded?;
    files::warn(&project.warnings);
    Ok(Loaded {
        project,
        builds,
        sections,
        listed,
    })
}

/// Returns the keys of the services to build with this value of `--build`. `sections` are the services with a `build` section,
/// each with whether it also names an image.
pub(super) fn services(
    listed: &ListReleasesResponse,
    stack: &str,
    sections: &BTreeMap<String, bool>,
    builds: Option<bool>,
) -> BTreeSet<String> {
    let chosen = sections.iter().filter(|(key, has_image)| {
        let name = format!("{stack}_{key}");
        let was_built = listed.built.contains(&name) || !**has_image && !listed.built.is_empty();
        builds.unwrap_or(was_built && !listed.pinned.contains_key(&name))
    });
    chosen.map(|(key, _)| key.clone()).collect()
}
