//! Runs the guard of this node's memory, and tells the managers what it finds.

use std::path::Path;
use std::sync::Arc;

use skep_runtime::cgroup::{Cgroups, Guard, GuardSettings, MemoryPressure};
use tokio::sync::watch;

use super::state::Node;
use crate::config::CGROUP;

impl Node {
    /// Starts the guard, which runs while the node exists. It has a thread of its own, so that no busy task delays it.
    pub(crate) fn guard_memory(
        self: &Arc<Self>,
        settings: GuardSettings,
    ) -> watch::Receiver<Option<MemoryPressure>> {
        let (sender, receiver) = watch::channel(None);
        let node = Arc::downgrade(self);
        let run = move || {
            // Without cgroups, no container runs, and the node reports that.
            let Ok(cgroups) = Cgroups::open(Path::new(CGROUP)) else {
                return;
            };
            let mut guard = Guard::new(cgroups, settings);
            while node.strong_count() > 0 {
                let pause = guard.check();
                sender.send_replace(guard.pressure());
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the kernel has no event for available memory"
                )]
                std::thread::sleep(pause);
            }
        };
        if let Err(error) = std::thread::Builder::new()
            .name("skep-memory".into())
            .spawn(run)
        {
            tracing::error!(%error, "cannot guard this node's memory; restart the daemon");
        }
        receiver
    }
}
