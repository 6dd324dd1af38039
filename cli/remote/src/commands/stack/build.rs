//! `skep stack deploy --build`: builds the images of a stack on this node.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use skep_client::rpc;
use skep_deploy::stack::{BuildContext, DesiredStack, ServiceBuild};
use skep_image::registry::Reference;
use skep_proto::image::{Digest, built_name};
use skep_proto::spec::PLATFORM_LABEL;
use skep_proto::wire;

use super::build_inputs::open;
use crate::commands::build::args::BuildArgs;
use crate::commands::build::{context, image};
use crate::commands::client::Client;
use crate::output;

/// Builds the images, and makes the services of `wanted` use exactly those, however tags are resolved.
pub(crate) async fn all(
    client: &Client,
    builds: Vec<ServiceBuild>,
    wanted: &mut DesiredStack,
    quiet: bool,
) -> anyhow::Result<()> {
    let (mut built, mut first_services) = (BTreeMap::new(), BTreeMap::new());
    let mut builds = super::build_order::sorted(builds)?;
    while !builds.is_empty() {
        let build = builds.remove(0);
        let services = take_twins(&mut builds, &build);

        let contexts = context_images(client, &wanted.stack, &build).await?;
        let failed = || format!("cannot build service {}", build.service);
        let inputs = open(&build).with_context(failed)?;
        let file = build.dockerfile();
        let service = format!("{}_{}", wanted.stack, build.service);
        let node_platform = required_platform(wanted, &service);
        if !quiet {
            output::notice(&format!("Building {}", build.image));
        }
        let mut tags = [vec![build.image.clone()], build.tags].concat();
        tags.extend(
            services
                .iter()
                .filter_map(|service| private_name(&wanted.stack, service, &build.image)),
        );
        let args = BuildArgs {
            tags,
            file,
            context: build.context,
            target: build.target,
            args: build
                .args
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect(),
            labels: build.labels.into_iter().collect(),
            cache_from: build.cache_from,
            no_cache: build.no_cache,
            pull: build.pull,
            network: build.network,
            quiet,
            ..BuildArgs::default()
        };
        let digest = image(
            client,
            &args,
            inputs,
            build.secrets,
            &contexts,
            &node_platform,
        )
        .await
        .with_context(failed)?;
        let name = skep_image::familiar(&build.image);
        let is_same = *built.entry(name.clone()).or_insert(digest) == digest;
        let first = first_services.entry(name).or_insert(build.service.clone());
        ensure!(
            is_same,
            "services {first} and {} build different images with the name {}; give each its own image",
            build.service,
            build.image
        );
    }
    for (name, digest) in &built {
        replicate(client, name, *digest, quiet).await?;
    }
    pin(wanted, &built);
    Ok(())
}

/// Removes the builds that equal `build`, and returns their services and its own. Services often share a section through an
/// anchor, and without the cache a second build would give another image.
fn take_twins(builds: &mut Vec<ServiceBuild>, build: &ServiceBuild) -> Vec<String> {
    let twins = builds.extract_if(.., |other| {
        ServiceBuild {
            service: build.service.clone(),
            ..other.clone()
        } == *build
    });
    Vec::from_iter(
        twins
            .map(|twin| twin.service)
            .chain([build.service.clone()]),
    )
}

fn pin(wanted: &mut DesiredStack, built: &BTreeMap<String, Digest>) {
    for service in &mut wanted.services {
        let image = &mut service.spec.task.container.image;
        let name = skep_image::familiar(&image.name);
        if let (None, Some(digest)) = (image.digest, built.get(&name)) {
            // With its tag, as the cluster stores it; otherwise every deploy would see a change.
            (image.name, image.digest) = (name, Some(*digest));
        }
    }
}

/// Returns a second name for an image, unless its first one is the stack's own. The cluster knows only named images, and
/// the build of another stack may take the first name before this stack is deployed.
fn private_name(stack: &str, service: &str, image: &str) -> Option<String> {
    let is_default = image.eq_ignore_ascii_case(&format!("{stack}_{service}"));
    let name = built_name(stack, service);
    // Not every name of a stack may be a part of an image's name.
    let is_valid = Reference::parse(&name).is_ok();
    (is_valid && !is_default).then_some(name)
}

/// Returns an image for each additional context. A directory becomes one, whose name the next deploy takes over.
async fn context_images(
    client: &Client,
    stack: &str,
    build: &ServiceBuild,
) -> anyhow::Result<BTreeMap<String, String>> {
    let mut images = BTreeMap::new();
    for (index, (name, source)) in build.contexts.iter().enumerate() {
        let tag = match source {
            BuildContext::Image(image) => image.clone(),
            BuildContext::Directory(path) => {
                let tag =
                    format!("localhost/{stack}/{}/context:{index}", build.service).to_lowercase();
                let args = BuildArgs {
                    tags: vec![tag.clone()],
                    quiet: true,
                    ..BuildArgs::default()
                };
                image(
                    client,
                    &args,
                    context::of_files(path)?,
                    BTreeMap::new(),
                    &BTreeMap::new(),
                    "",
                )
                .await?;
                tag
            }
        };
        images.insert(name.clone(), tag);
    }
    Ok(images)
}

/// For a plan: names the images of the `built` services as [`all`] would, and says that they are not compared.
pub(crate) fn assume(built: &[String], wanted: &mut DesiredStack) {
    let services = wanted.services.iter_mut();
    for service in services.filter(|service| built.contains(&service.spec.name)) {
        let image = &mut service.spec.task.container.image;
        if image.digest.is_none() {
            image.name = skep_image::familiar(&image.name);
        }
        output::notice(&format!(
            "Note: a deploy builds image {} of service {}; changes to its content are not shown",
            image.name, service.spec.name
        ));
    }
}

/// Returns the platform that the building node must have, or nothing. The cluster distributes only images of that node's platform.
fn required_platform(wanted: &DesiredStack, name: &str) -> String {
    let service = wanted
        .services
        .iter()
        .find(|service| service.spec.name == name);
    let platform = service.and_then(|service| service.spec.labels.get(PLATFORM_LABEL));
    let platform = platform.filter(|platform| *platform != "linux");
    platform.cloned().unwrap_or_default()
}

/// Waits until a second node has the image, so that no rollout depends on this one, or says why none can.
async fn replicate(client: &Client, name: &str, digest: Digest, quiet: bool) -> anyhow::Result<()> {
    let mut is_announced = quiet;
    let request = wire::ReplicateImageRequest {
        image: digest.0.to_vec(),
    };
    let reason = loop {
        let answer = client.call(rpc::REPLICATE_IMAGE, &request).await;
        let answer =
            answer.with_context(|| format!("cannot copy image {name} to a second node"))?;
        if !answer.pending {
            break answer.reason;
        }
        if !std::mem::replace(&mut is_announced, true) {
            output::notice(&format!("Copying {name} to a second node"));
        }
    };
    if !reason.is_empty() {
        output::notice(&format!(
            "Warning: image {name} has no second copy: {reason}"
        ));
    }
    Ok(())
}
