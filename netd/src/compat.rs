//! Names of earlier releases, forwarded to what replaces them.

// Moved and renamed items, by the module that had them.

pub mod in_root {
    pub use crate::{Partition as Cut, metrics as measures};
}

pub mod in_kernel {
    pub use crate::Partition as Cut;
}

pub mod in_metrics {
    pub use crate::metrics::{Metrics as Measures, metrics as measures};
}

pub mod in_names {
    pub use crate::names::{EGRESS_BRIDGE as WAY_OUT, egress_port_of_task as way_out_of_task};
}

pub mod in_step {
    pub use crate::step::{
        ConntrackFilter as Forget, LinkState as LinkSeen, NamespaceSnapshot as Picture,
    };
}

// The released types had these traits through the standard library's locks.
impl std::panic::UnwindSafe for crate::FakeKernel {}
impl std::panic::RefUnwindSafe for crate::FakeKernel {}
impl std::panic::UnwindSafe for crate::LinuxKernel {}
impl std::panic::RefUnwindSafe for crate::LinuxKernel {}
impl std::panic::UnwindSafe for crate::standby::Feed {}
impl std::panic::RefUnwindSafe for crate::standby::Feed {}
