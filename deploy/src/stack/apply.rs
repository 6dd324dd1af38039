//! Deploys, compares and removes stacks on a cluster. Progress goes to the caller's [`Observer`].

mod call;
mod cluster;
mod compare;
mod deploy;
mod missing;
mod options;
mod origin;
mod refresh;
mod remove;
mod rollback;
mod session;
mod stored;
mod submission;
mod turn;
mod wait;

pub use call::result_of_failure;
pub use cluster::services;
pub use compare::compare;
pub use deploy::deploy;
pub use options::{DeployOptions, ReleaseOptions};
pub use origin::{ImageOptions, LoginLookup, ResolveImage};
pub use refresh::follow_refresh;
pub use remove::{Removal, remove};
pub use rollback::{plan_rollback, roll_back};
pub use session::{DeployAction, Observer, ServiceSummary, Session};
pub use turn::{Turn, history};
