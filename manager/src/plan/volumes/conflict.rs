//! Why a service may not use some data. Pure.

use skep_proto::backup::is_bind;

/// Why a service may not use some data.
#[derive(Debug, thiserror::Error)]
pub enum Conflict {
    /// More replicas would write to data that has had one writer.
    #[error(
        "{service} has been the only writer of {data}, and a second one corrupts most databases. If its program can share \
         that data, set --volume-writers many (x-skep.volume_writers in a stack)"
    )]
    MoreReplicas {
        /// Its name.
        service: String,
        /// As messages call it.
        data: String,
    },
    /// Another stack is the only writer.
    #[error(
        "{service} would write to {} beside {other}, which is not in its stack. Give it data of its own; if they are to \
         share it, {}set x-skep.volume_writers to many",
        crate::plan::volume_home::described(.mounted),
        if is_bind(.mounted) { "" } else { "declare the volume as external, or " }
    )]
    OtherStack {
        /// Its name.
        service: String,
        /// The name of the volume, or the path.
        mounted: String,
        /// The writer.
        other: String,
    },
    /// A reader cannot run beside the writer.
    #[error(
        "{service} reads volume {volume}, which is written on {host}, but not all its tasks can run there; change its \
         constraints, its maximum of replicas per node or its host ports. If each node is to have its own copy, set \
         --on-volume-loss empty (x-skep.on_volume_loss in a stack)"
    )]
    ReaderElsewhere {
        /// Its name.
        service: String,
        /// The name of the volume.
        volume: String,
        /// The writer's node.
        host: String,
    },
}
