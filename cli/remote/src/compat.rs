//! Names of earlier releases, forwarded to what replaces them.

pub mod commands;
mod convert;
pub mod grammar;

use std::ops::{Deref, DerefMut};

use skep_proto::spec::EndpointMode;

use crate::commands::service::args::{
    ContainerArgs, CreateArgs, PlacementArgs, SharedContainerArgs, SharedPlacementArgs,
    SharedTaskArgs, UpdateArgs, UpdateContainerArgs, UpdatePlacementArgs,
};

/// Keeps the fields that moved to `shared` accessible on the struct that had them.
macro_rules! forward_to_shared {
    ($shared:ty: $($args:ty),+) => {$(
        #[doc(hidden)]
        impl Deref for $args {
            type Target = $shared;

            fn deref(&self) -> &$shared {
                &self.shared
            }
        }

        #[doc(hidden)]
        impl DerefMut for $args {
            fn deref_mut(&mut self) -> &mut $shared {
                &mut self.shared
            }
        }
    )+};
}

forward_to_shared!(SharedTaskArgs: CreateArgs, UpdateArgs);
forward_to_shared!(SharedContainerArgs: ContainerArgs, UpdateContainerArgs);
forward_to_shared!(SharedPlacementArgs: PlacementArgs, UpdatePlacementArgs);

impl PlacementArgs {
    #[doc(hidden)]
    pub fn endpoint(&self) -> EndpointMode {
        self.shared
            .endpoint_mode
            .map_or(EndpointMode::Vip, Into::into)
    }
}

// Moved and renamed items, by the module that had them.

pub mod in_args {
    pub use crate::args::objects::{InspectArgs, ListArgs, RemoveArgs};
    pub use crate::commands::container::args as streams;
    pub use crate::commands::context::args as context;
    pub use crate::commands::drill::args as drill;
    pub use crate::commands::events::args as events;
    pub use crate::commands::file::args as file;
    pub use crate::commands::grammar::unsupported as foreign;
    pub use crate::commands::grammar::{Cli, Command, DemoArgs, shell, short, switch};
    pub use crate::commands::image::args as image;
    pub use crate::commands::import::args as import;
    pub use crate::commands::network::args as network;
    pub use crate::commands::service::args as service;
    pub use crate::commands::stack::args as stack;
    pub use crate::commands::swarm::{args as swarm, listen_args as door};
    pub use crate::commands::system::args as system;
    pub use crate::commands::token::args as token;
    pub use crate::commands::volume::args as volume;
    pub use crate::node::check;
    pub use skep_machine::daemon::DaemonArgs;
}

pub mod in_args_read_container {
    pub use crate::args::read::container::host_to_remove as host_gone;
}

pub mod in_args_read_file {
    pub use crate::args::read::file::{FileOptions as Wish, file_options as wish};
}

pub mod in_commands {
    pub use crate::commands::system::machine;
}

pub mod in_commands_client {
    #[doc(hidden)]
    pub use skep_deploy::client::{
        CallAuth as Shown, RpcError as Refusal, is_unreachable as reaches_nobody,
        require_cluster_feature as cluster_knows, require_feature as all_know, rpc_error as said,
        with_retries as persist,
    };
    pub use skep_deploy::client::{CallAuth, request, rpc_error, text_of, with_retries};
    pub use skep_proto::channel::repeats;
    use tonic::{Status, Streaming};

    use crate::output::hangup::stdout_closed;

    /// Returns the next message of a possibly endless stream, or `None` once standard output has no reader.
    ///
    /// # Errors
    /// Returns the stream's error.
    pub async fn next_shown<T>(stream: &mut Streaming<T>) -> Result<Option<T>, Status> {
        tokio::select! {
            next = stream.message() => next,
            () = stdout_closed() => Ok(None),
        }
    }
}

pub mod in_commands_container_args {
    pub use crate::commands::exec::args::ExecArgs;
    pub use crate::commands::logs::args::LogsArgs;
}

pub mod in_commands_docker {
    pub use crate::commands::docker::state_name as word;
}

pub mod in_commands_drill_args {
    pub use crate::commands::drill::args::ReportFormat as ReportForm;
}

pub mod in_commands_drill_probe {
    pub use skep_deploy::drill::driver::Probe;
}

pub mod in_commands_events_args {
    pub use crate::commands::events::args::EventBound as Moment;
}

pub mod in_commands_exec {
    pub use crate::commands::exec::ExecScope as Place;
}

pub mod in_commands_logs {
    pub use crate::commands::logs::LogTarget as Of;
}

pub mod in_commands_network_args {
    pub use crate::commands::network::args::UnsupportedArgs as ForeignArgs;
}

pub mod in_commands_rows {
    pub use crate::commands::service::ServiceDetails as ServiceSheet;
}

pub mod in_commands_service {
    pub use crate::commands::user::current_user as me;
    pub use skep_deploy::query::service as read;
}

pub mod in_commands_service_args {
    pub use crate::commands::service::args::RolloutPauseArgs as RolloutTurnArgs;
    pub use crate::commands::task::args::{TaskCommand, WhyArgs};
    pub use crate::commands::watch::args::{OutputArg, WaitArgs};
}

pub mod in_commands_swarm_listen_args {
    pub use crate::commands::swarm::listen_args::{
        AddressArgs as DoorArgs, HostPort as Place, host_port as place,
    };
}

pub mod in_commands_system_args {
    pub use crate::commands::system::args::InfoArgs as AboutArgs;
}

pub mod in_commands_token_args {
    pub use crate::commands::token::args::{TokenLifetime as Lasts, TokenRoleArg as RoleWord};
}

pub mod in_commands_watch {
    pub use crate::commands::watch::report as tell;
    pub use skep_deploy::rollout::{result_of_error as end_of, with_last_error as with_last_words};
}

pub mod in_login {
    pub use crate::commands::image::origin::{for_image, policy};
    pub use crate::commands::login::{log_in, log_out};
}

pub mod in_output {
    pub use crate::output::{ListLayout as Shown, hangup as unread};
}

pub mod in_output_hangup {
    pub use crate::output::hangup::stdout_closed as unread;
}

pub mod in_target {
    pub use crate::endpoint::{StoredContext as Kept, Target as Reach, TargetOptions as Said};
}
