//! Orders the builds of a stack, so that an image is built before those that start from it or copy from it.

use std::collections::BTreeSet;

use skep_deploy::stack::{BuildContext, ServiceBuild};
use skep_image::familiar;

/// Returns the images that a build reads, by their familiar names.
fn inputs(build: &ServiceBuild) -> anyhow::Result<BTreeSet<String>> {
    let files = super::build_inputs::open(build)?;
    let options = skep_builder::Options {
        dockerfile: files.dockerfile,
        target: build.target.clone(),
        args: build.args.clone(),
        ..Default::default()
    };
    let bases = skep_builder::base_images(&files.dockerfile_text.unwrap_or_default(), &options)?;

    let mut inputs = BTreeSet::from_iter(bases.iter().map(|name| familiar(name)));
    for name in build.contexts.keys() {
        inputs.remove(&familiar(name));
    }
    for context in build.contexts.values() {
        if let BuildContext::Image(image) = context {
            inputs.insert(familiar(image));
        }
    }
    Ok(inputs)
}

/// Returns the images that the builds read, and that none of them makes.
pub(super) fn bases(builds: &[ServiceBuild]) -> Vec<String> {
    let mut bases = BTreeSet::new();
    for build in builds {
        bases.extend(inputs(build).unwrap_or_default());
        bases.extend(build.cache_from.iter().map(|name| familiar(name)));
    }
    for build in builds {
        for name in build.tags.iter().chain([&build.image]) {
            bases.remove(&familiar(name));
        }
    }
    Vec::from_iter(bases)
}

pub(super) fn sorted(builds: Vec<ServiceBuild>) -> anyhow::Result<Vec<ServiceBuild>> {
    if builds.len() < 2 {
        return Ok(builds);
    }
    let mut pending = Vec::new();
    for build in builds {
        let names = BTreeSet::from_iter(
            build
                .tags
                .iter()
                .chain([&build.image])
                .map(|name| familiar(name)),
        );
        // The build itself reports a Dockerfile that cannot be read. One that starts from its own name means the last image.
        let inputs = &inputs(&build).unwrap_or_default() - &names;
        pending.push((build, names, inputs));
    }

    let mut sorted = Vec::new();
    while !pending.is_empty() {
        let next = pending.iter().position(|(_, _, inputs)| {
            pending
                .iter()
                .all(|(_, names, _)| names.is_disjoint(inputs))
        });
        let Some(next) = next else {
            let services = Vec::from_iter(pending.iter().map(|(build, ..)| build.service.as_str()));
            anyhow::bail!(
                "cannot build services {}: their images are based on each other",
                services.join(", ")
            );
        };
        sorted.push(pending.remove(next).0);
    }
    Ok(sorted)
}

#[cfg(test)]
mod tests {
    use super::super::args::FileArgs;
    use super::super::files;
    use super::*;

    #[test]
    fn bases_are_built_first() {
        let directory = tempfile::tempdir().unwrap();
        let write =
            |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        write("a", "FROM tools");
        write(
            "c.yaml",
            "services: {a: {build: {dockerfile: a, additional_contexts: [tools=service:b]}}, \
             b: {build: {dockerfile_inline: \"FROM scratch\\nCOPY --from=shop_c /x /x\"}}, \
             c: {build: {dockerfile: c}}}",
        );
        let args = FileArgs {
            files: vec![directory.path().join("c.yaml")],
            env_files: Vec::new(),
            profiles: Vec::new(),
        };

        for (base, expected) in [
            ("alpine", Some("cba")),
            ("shop_c", Some("cba")),
            ("shop_a:latest", None),
        ] {
            write("c", &format!("ARG BASE={base}\nFROM $BASE"));
            let builds = sorted(files::read_for(&args, Some("shop"), true).unwrap().1).ok();
            let order = builds
                .map(|builds| String::from_iter(builds.into_iter().map(|build| build.service)));
            assert_eq!(order.as_deref(), expected, "{base}");
        }
    }
}
