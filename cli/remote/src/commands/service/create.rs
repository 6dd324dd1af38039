//! `skep service create`.

use std::process::ExitCode;

use skep_client::rpc;
use skep_proto::ids::ServiceId;
use skep_proto::option::SCHEDULE;
use skep_proto::rollout::{Request, RequestKind};
use skep_proto::spec::{ContainerSpec, NetworkUse, ServiceSpec, TaskSpec};
use skep_proto::wire;

use super::args::CreateArgs;
use super::container;
use super::files::{self, Files};
use super::networks::network_id;
use super::shared::SharedOptions;
use crate::commands::client::Client;
use crate::commands::image::origin::for_image;
use crate::commands::objects::labels;
use crate::commands::user::current_user;
use crate::commands::{environment, level, watch};
use crate::output;

/// Creates the service and, unless detached, waits until it runs.
pub(super) async fn run(client: &Client, args: CreateArgs) -> anyhow::Result<ExitCode> {
    let (wait, why, origin) = (args.wait, args.reason.clone(), args.origin.clone());
    let registry_auth = for_image(args.image(), &origin)?;
    let spec = spec(client, args).await?;
    level::check_service(client, &spec, None).await?;
    let spec = wire::ServiceSpec::from(&spec);
    let message = wire::CreateServiceRequest {
        keep_platforms: false,
        spec: Some(spec),
        registry_auth,
        no_resolve_image: origin.no_resolve_image,
        by: current_user(),
        why: why.unwrap_or_default(),
        ..Default::default()
    };
    let response = client.call(rpc::CREATE_SERVICE, &message).await?;
    for warning in &response.warnings {
        output::notice(&format!("Warning: {warning}"));
    }
    let id = wire::id::<ServiceId>(&response.id, "id")?.to_string();
    output::line(&id)?;
    watch::unless_detached(client, &id, Request::new(1, RequestKind::Change), wait).await
}

/// Builds the spec from the flags, resolving networks, secrets and configs.
async fn spec(client: &Client, args: CreateArgs) -> anyhow::Result<ServiceSpec> {
    let mut networks = Vec::new();
    for network in &args.network {
        networks.push(NetworkUse {
            network: network_id(client, &network.name).await?,
            aliases: network.aliases.clone(),
        });
    }
    let files = files::find(client, &args.container.secret, &args.container.config).await?;
    build_spec(args, networks, files)
}

/// Builds the spec from the flags and the resolved objects. Pure, except that it reads environment variables and files.
pub(super) fn build_spec(
    args: CreateArgs,
    networks: Vec<NetworkUse>,
    wanted: Files,
) -> anyhow::Result<ServiceSpec> {
    let name = args.name.clone().unwrap_or_else(random_name);
    let mut spec = ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new(args.image())));
    spec.labels = labels(&args.label)?.into();
    args.options.labels.apply(&mut spec.labels);
    spec.ports = args.publish.concat();
    spec.mode = args
        .placement
        .mode(spec.labels.contains_key(SCHEDULE.label))?;
    SharedOptions::of_create(&args).apply(&mut spec)?;
    let task = &mut spec.task;
    task.container.args = args.args().to_vec();
    task.constraints = args.constraint;
    task.networks = networks;
    task.spread = args.placement.placement_pref;
    task.generic = args.placement.generic_resource.into_iter().collect();
    let container = &mut task.container;
    container.env = args
        .env
        .into_iter()
        .filter_map(environment::with_value)
        .collect();
    container.labels = labels(&args.container_label)?;
    container.stop_signal = args.stop_signal;
    container.stop_grace = args.stop_grace_period;
    container.tty = args.tty;
    container.secrets = wanted.secrets;
    container.configs = wanted.configs;
    container::fill(args.container, container)?;
    Ok(spec)
}

/// Returns a random name for a service that was given none.
fn random_name() -> String {
    let number: u32 = rand::random();
    format!("service-{number:08x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_name_is_valid() {
        assert_eq!(skep_proto::validate::name("--name", &random_name()), Ok(()));
    }
}
