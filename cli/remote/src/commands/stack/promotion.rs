//! `skep stack deploy --images-from`: gives the services of a stack the images that those of another one run.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use skep_client::rpc;
use skep_deploy::stack::{DesiredStack, ServiceBuild};
use skep_proto::image::{ImageRef, familiar};
use skep_proto::spec::{STACK_IMAGE_LABEL, ServiceSpec};
use skep_proto::wire::{self, ReleasePhase};

use crate::commands::client::Client;
use crate::output;

/// Replaces the images in `wanted`, and returns where they are from, for the history.
pub(super) async fn take_images(
    client: &Client,
    source: &str,
    sections: &[ServiceBuild],
    wanted: &mut DesiredStack,
) -> anyhow::Result<String> {
    ensure!(
        source != wanted.stack,
        "--images-from: name another stack than {source}"
    );
    let request = wire::ListReleasesRequest {
        stack: source.to_owned(),
        ..Default::default()
    };
    let listed = client.call(rpc::LIST_RELEASES, &request).await?;
    let origin = origin(source, &listed)?;

    let prefix = format!("{}_", wanted.stack);
    let mut taken = 0;
    for spec in wanted.services.iter_mut().map(|service| &mut service.spec) {
        let key = spec.name.trim_prefix(&prefix).to_owned();
        let other = format!("{source}_{key}");
        let running = listed.images.get(&other).cloned();
        let running = running.map(ImageRef::try_from).transpose()?;
        let section = sections.iter().find(|section| section.service == key);
        let is_built = section.is_some() || listed.built.contains(&other);
        if let Some((section, built)) = section.zip(listed.builds.get(&other)) {
            check_settings(section, built, &other)?;
        }

        let Some(image) = choose(spec, &other, running, is_built)? else {
            let name = &spec.task.container.image.name;
            output::notice(&format!(
                "Note: service {key} takes {name} from its file, because stack {source} does not run it"
            ));
            continue;
        };
        pin(spec, image, &other)?;
        taken += 1;
    }
    ensure!(
        taken > 0,
        "--images-from: stack {source} has none of the services in these files"
    );
    Ok(origin)
}

/// Returns what a release records of its builds, for a later promotion.
pub(super) fn settings(
    stack: &str,
    builds: &[ServiceBuild],
) -> BTreeMap<String, wire::BuildSettings> {
    let of_service = |build: &ServiceBuild| {
        let hashes = build.settings();
        (
            format!("{stack}_{}", build.service),
            wire::BuildSettings { hashes },
        )
    };
    builds.iter().map(of_service).collect()
}

/// Fails if a `build` section would build something else than the image of the service `other`.
fn check_settings(
    section: &ServiceBuild,
    built: &wire::BuildSettings,
    other: &str,
) -> anyhow::Result<()> {
    let wanted = section.settings();
    let mut keys = BTreeSet::from_iter(wanted.keys().chain(built.hashes.keys()));
    keys.retain(|key| wanted.get(*key) != built.hashes.get(*key));
    ensure!(
        keys.is_empty(),
        "service {}: the image of {other} was built with another {}; give both stacks the same, and pass what differs as a \
         variable",
        section.service,
        Vec::from_iter(keys.into_iter().map(String::as_str)).join(", ")
    );
    Ok(())
}

/// With its digest, a service does not follow the name, so the other stack can go on building that. The label keeps
/// the name in the files, so that a later deploy sees whether they have changed it.
fn pin(spec: &mut ServiceSpec, image: ImageRef, other: &str) -> anyhow::Result<()> {
    let digest = image.digest.with_context(|| {
        format!(
            "service {other} has no digest of its image; deploy it without --resolve-image never"
        )
    })?;
    let written = format!("{}@{digest}", spec.task.container.image.name);
    spec.labels.insert(STACK_IMAGE_LABEL.into(), written);
    spec.task.container.image = image;
    Ok(())
}

/// Leaves the services with a `build` section on the images that were promoted to them, unless the files name others. The
/// name of such an image stands for the last build, which may be untested. Returns whether there is such a service.
pub(super) fn keep_images(
    listed: &wire::ListReleasesResponse,
    sections: &BTreeMap<String, bool>,
    wanted: &mut DesiredStack,
) -> anyhow::Result<bool> {
    let prefix = format!("{}_", wanted.stack);
    let mut keeps_any = false;
    for spec in wanted.services.iter_mut().map(|service| &mut service.spec) {
        let name = spec.name.clone();
        let running = listed.images.get(&name).zip(listed.pinned.get(&name));
        let Some(((running, written), has_image)) =
            running.zip(sections.get(name.trim_prefix(&prefix)))
        else {
            continue;
        };

        let running = ImageRef::try_from(running.clone())?;
        let own = &spec.task.container.image;
        if !has_image || own.digest.is_none() && familiar(&own.name) == familiar(written) {
            pin(spec, running, &name)?;
            keeps_any = true;
        }
    }
    Ok(keeps_any)
}

/// Describes the release that a stack runs. Fails unless that has succeeded.
fn origin(source: &str, listed: &wire::ListReleasesResponse) -> anyhow::Result<String> {
    ensure!(
        !listed.images.is_empty(),
        "--images-from: there is no stack \"{source}\""
    );
    let history = format!("see: skep stack history {source}");
    ensure!(
        !listed.is_busy && !listed.is_updating,
        "stack {source} is being changed, or an update of it is paused; {history}"
    );

    // After a rollback, the release before it runs.
    let mut releases = listed.releases.iter().rev();
    let Some(release) = releases.find(|release| release.phase() != ReleasePhase::RolledBack) else {
        return Ok(format!("images of {source}"));
    };
    let number = release.number;
    ensure!(
        release.phase() == ReleasePhase::Succeeded,
        "release {number} of stack {source} has not succeeded; {history}"
    );
    Ok(match release.commit.as_str() {
        "" => format!("images of {source}, release {number}"),
        commit => format!("images of {source}, release {number}, commit {commit}"),
    })
}

fn repository(name: &str) -> String {
    let name = familiar(name);
    name.rsplit_once(':')
        .map_or(&*name, |(repository, _)| repository)
        .to_owned()
}

/// Returns the image that `spec` takes from the service `other`, or `None` if that runs another program.
fn choose(
    spec: &ServiceSpec,
    other: &str,
    running: Option<ImageRef>,
    is_built: bool,
) -> anyhow::Result<Option<ImageRef>> {
    let (name, own) = (&spec.name, &spec.task.container.image.name);
    let Some(running) = running else {
        ensure!(
            !is_built,
            "service {name} is built from source, and there is no service {other} to take its image from"
        );
        return Ok(None);
    };
    if is_built || familiar(own) == running.name {
        return Ok(Some(running));
    }
    if repository(own) != repository(&running.name) {
        return Ok(None);
    }

    // Another version of a database may convert its data, and no rollback undoes that.
    let container = &spec.task.container;
    if container.written_volumes().next().is_some() || container.written_paths().next().is_some() {
        bail!(
            "service {name} has data, and its file names {own}, but {other} runs {}; name the same image for both",
            running.name
        );
    }
    Ok(Some(running))
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, Mount, MountSource, TaskSpec, VolumeUse};

    use super::*;

    #[test]
    fn only_the_same_program_is_promoted_and_no_other_version_of_a_database() {
        for (own, running, is_built, has_data, expected) in [
            (
                "prod_web",
                Some("staging_web:latest"),
                true,
                true,
                Some(true),
            ),
            ("prod_web", None, true, false, None),
            ("postgres:15", Some("postgres:15"), false, true, Some(true)),
            ("postgres:15", Some("postgres:16"), false, true, None),
            (
                "example.com:5000/app",
                Some("example.com:5000/app:7"),
                false,
                false,
                Some(true),
            ),
            ("postfix", Some("mailhog:latest"), false, false, Some(false)),
            ("postfix", None, false, false, Some(false)),
        ] {
            let mut container = ContainerSpec::new(own);
            container.mounts.extend(has_data.then(|| Mount {
                source: MountSource::Volume(VolumeUse {
                    name: Some("rows".to_owned()),
                    ..VolumeUse::default()
                }),
                target: "/rows".to_owned(),
                read_only: false,
            }));
            let spec = ServiceSpec::new("prod_web", TaskSpec::new(container));
            let running = running.map(|name| ContainerSpec::new(name).image);
            let chosen = choose(&spec, "staging_web", running, is_built);
            assert_eq!(chosen.ok().map(|image| image.is_some()), expected, "{own}");
        }
    }

    #[test]
    fn only_a_release_that_has_succeeded_is_promoted() {
        use ReleasePhase::{Failed, RolledBack, Succeeded};
        for (phases, expected) in [
            (
                &[Succeeded, Succeeded][..],
                Some("images of staging, release 2"),
            ),
            (
                &[Succeeded, RolledBack],
                Some("images of staging, release 1"),
            ),
            (&[Succeeded, Failed], None),
            (&[Failed, RolledBack], None),
        ] {
            let releases = (1..).zip(phases).map(|(number, phase)| wire::Release {
                number,
                phase: (*phase).into(),
                ..Default::default()
            });
            let listed = wire::ListReleasesResponse {
                releases: releases.collect(),
                images: [("staging_web".to_owned(), Default::default())].into(),
                ..Default::default()
            };
            assert_eq!(origin("staging", &listed).ok().as_deref(), expected);
        }
    }
}
