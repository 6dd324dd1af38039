//! Adds the flags that set `skep.*` labels to `service create` and `service update`.

use clap::{Arg, Args};
use skep_proto::option;

use super::create::CreateArgs;
use super::update::UpdateArgs;
use crate::args::options::OptionArgs;
use crate::args::profiles::WithProfiles;

/// All arguments of `skep service create`.
#[derive(Args, Debug)]
pub(crate) struct CreateOptions {
    #[command(flatten)]
    pub(crate) base: WithProfiles<CreateArgs>,
    #[command(flatten)]
    pub(crate) options: OptionArgs,
}

impl CreateOptions {
    /// Returns the arguments with the labels that the flags set.
    pub(crate) fn into_args(self) -> CreateArgs {
        let mut args = self.base.args;
        args.label.extend(self.options.labels.add);
        args.container_label.extend(self.base.labels.add);
        args
    }
}

/// All arguments of `skep service update`.
#[derive(Args, Debug)]
#[command(mut_args = options_not_with_rollback)]
pub(crate) struct UpdateOptions {
    #[command(flatten)]
    pub(crate) base: WithProfiles<UpdateArgs>,
    #[command(flatten)]
    pub(crate) options: OptionArgs,
}

impl UpdateOptions {
    /// Returns the arguments with the labels that the flags set and remove.
    pub(crate) fn into_args(self) -> UpdateArgs {
        let mut args = self.base.args;
        args.label_add.extend(self.options.labels.add);
        args.label_rm.extend(self.options.labels.remove);
        args.container_label_add.extend(self.base.labels.add);
        args.container_label_rm.extend(self.base.labels.remove);
        args
    }
}

/// A rollback would drop the options.
fn options_not_with_rollback(flag: Arg) -> Arg {
    let id = flag.get_id().as_str();
    if option::ALL.iter().any(|option| option.flag == id) {
        flag.conflicts_with("rollback")
    } else {
        flag
    }
}
