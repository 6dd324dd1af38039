//! Plans drills as the control API does, knowing of no shutdown and no pull.

use skep_proto::time::ClusterTime;

pub use crate::drills::{DrillImpact, DrillOptions, Target, behind, recheck, steps};
use crate::drills::{Variant, assess};
use crate::plan::Liveness;
pub use crate::plan::Voters;
pub use crate::plan::ports::cluster_ports;
use crate::plan::stop::Conditions;
use crate::state::State;

/// Selects the target for `options` and computes its impact. Returns `None` if there is no candidate.
pub fn assess_drill(
    state: &State,
    seen: &Liveness,
    now: ClusterTime,
    options: &DrillOptions,
) -> Option<DrillImpact> {
    assess(
        state,
        seen,
        Conditions::without_leader(now),
        options,
        Variant::Plain,
    )
}
