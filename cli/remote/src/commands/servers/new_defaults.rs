//! Names the services that an upgrade will treat differently, for `swarm upgrade --plan`.

use skep_deploy::query;
use skep_proto::level::Feature;
use skep_proto::option::{VolumeLoss, VolumeWriters};
use skep_proto::spec::{Mount, ServiceSpec, UpdateOrder};

use super::cluster;
use crate::commands::client::Client;
use crate::output;

pub(super) async fn print(client: &Client) -> anyhow::Result<()> {
    if Feature::SlotData.is_at(cluster::entry(client).await?.feature_level) {
        return Ok(());
    }
    for service in query::services(client).await? {
        for change in changes(&service.spec) {
            output::line(&format!(
                "{}: after the upgrade, {change}",
                service.spec.name
            ))?;
        }
    }
    Ok(())
}

fn changes(spec: &ServiceSpec) -> Vec<&'static str> {
    let (container, options) = (&spec.task.container, spec.options());
    let has_new_data = container.written_paths().next().is_some()
        || container.mounts.iter().any(Mount::is_anonymous);
    let started_empty = container.local_volumes().next().is_some()
        && (spec.mode.replicas() > Some(1) || spec.lost_after.is_some());
    let may_wait =
        spec.mode.replicas().is_some() && options.on_volume_loss != Some(VolumeLoss::Empty);

    let all = [
        (
            may_wait && (has_new_data || started_empty),
            "its tasks wait for the node that has their data, unless you set --on-volume-loss empty",
        ),
        (
            spec.update.order == UpdateOrder::StartFirst
                && spec.is_single_writer(&spec.task)
                && options.volume_writers != Some(VolumeWriters::One),
            "its updates stop the old task first, unless you set --volume-writers many",
        ),
        (
            has_new_data && spec.labels.contains_key(skep_proto::option::BACKUP.label),
            "its backups hold its bind mounts and anonymous volumes, unless you set --backup-exclude",
        ),
    ];
    all.into_iter()
        .filter_map(|(applies, change)| applies.then_some(change))
        .collect()
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, TaskSpec};

    use super::*;

    #[test]
    fn only_a_service_with_data_is_named() {
        for (mount, count) in [
            ("type=bind,source=/srv/db,target=/data", 2),
            ("type=bind,source=/srv/www,target=/data,readonly", 0),
            ("type=bind,source=/var/run/docker.sock,target=/data", 0),
        ] {
            let mut spec = ServiceSpec::new("db", TaskSpec::new(ContainerSpec::new("image")));
            spec.task.container.mounts = vec![skep_proto::mount::mount(mount).unwrap()];
            spec.update.order = UpdateOrder::StartFirst;
            assert_eq!(changes(&spec).len(), count, "{mount}");
        }
    }
}
