//! `skep stack deploy --build`: builds the images of a stack on this node.

use std::collections::BTreeMap;

use anyhow::Context;
use skep_deploy::stack::{DesiredStack, ServiceBuild};

use crate::commands::build::args::BuildArgs;
use crate::commands::build::image;
use crate::commands::client::Client;
use crate::output;

/// Builds the images, and makes the services of `wanted` use exactly those, however tags are resolved.
pub async fn all(
    client: &Client,
    builds: Vec<ServiceBuild>,
    wanted: &mut DesiredStack,
    quiet: bool,
) -> anyhow::Result<()> {
    let mut built = BTreeMap::new();
    for build in builds {
        if !quiet {
            output::notice(&format!("Building {}", build.image));
        }
        let args = BuildArgs {
            tags: [vec![build.image.clone()], build.tags].concat(),
            file: build.dockerfile.map(|name| build.context.join(name)),
            context: build.context,
            target: build.target,
            args: build
                .args
                .iter()
                .map(|it| format!("{}={}", it.0, it.1))
                .collect(),
            labels: build.labels.into_iter().collect(),
            no_cache: build.no_cache,
            pull: build.pull,
            network: build.network,
            quiet,
            ..BuildArgs::default()
        };
        let digest = image(client, &args, build.secrets).await;
        let digest = digest.with_context(|| format!("cannot build service {}", build.service))?;
        built.insert(skep_image::familiar(&build.image), digest);
    }
    for service in &mut wanted.services {
        let image = &mut service.spec.task.container.image;
        let name = skep_image::familiar(&image.name);
        if let (None, Some(digest)) = (image.digest, built.get(&name)) {
            // With its tag, as the cluster stores it; otherwise every deploy would see a change.
            (image.name, image.digest) = (name, Some(*digest));
        }
    }
    Ok(())
}
