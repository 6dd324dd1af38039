//! Names of earlier releases, forwarded to what replaces them.

// Moved and renamed items, by the module that had them.

pub mod in_check {
    pub use crate::check::InvariantViolation as Broken;
}

pub mod in_cluster {
    pub use crate::cluster::CommandOutput as Ended;
}

pub mod in_ended {
    pub use crate::cluster::CommandOutput as Ended;
}

pub mod in_in_process {
    pub use crate::in_process::{
        FakeWorker as Obedient, HEARTBEAT as BEAT, SingleManager as Alone,
    };
}

pub mod in_load {
    pub use crate::load::LoadResults as Seen;
}

pub mod in_turn {
    pub use crate::turn::MachineLock as Turn;
}

pub mod in_world_files {
    pub use crate::world::files::FileVersion as Held;
}

pub mod in_world_many {
    pub use crate::world::many::{RunResults as Lived, RunWorld as Life};
}
