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

pub mod in_examples {
    use std::path::PathBuf;

    use crate::examples::{page, postgres, shell};

    /// Of the former example `feeds`: PostgreSQL, and two versions of a page that looks for its secrets and the database.
    ///
    /// # Panics
    /// If an image cannot be built.
    pub fn feeds() -> Vec<PathBuf> {
        let needed = [
            "grep -q ^postgres://postgres:.*@db/ $DATABASE_URL_FILE",
            "test -s $ADMIN_PASSWORD_FILE",
            "busybox nc -w 2 db 5432 < /dev/null",
        ];
        let shell = shell();
        let mut archives = vec![postgres()];
        for version in ["2.2.5", "2.2.6"] {
            let name = format!("miniflux/miniflux:{version}");
            let tag = name.replace(['/', ':'], "-");
            page(&shell, &name, version, &needed);
            shell.config(&tag, &["--config.env", "PORT=8080"]);
            archives.push(shell.archive(&tag, &name));
        }
        archives
    }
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
