//! Removes all that netd has created on a machine, when skep is uninstalled.

use crate::config::Config;
use crate::host::forwarding::{self, EnabledBy, IpVersion};
use crate::kernel::{Kernel, KernelError};
use crate::names::{ADMISSION_OUT, EGRESS_BRIDGE, GATEWAY, Ns, SHARED_PORT, TABLE};
use crate::nft::{Edit, Table};
use crate::plan::{host, ipv6, set};
use crate::step::{LinkKind, Step};

/// Removes netd's namespaces, devices, routing rules and tables. No netd and no container may be running.
///
/// # Errors
/// Fails with the first operation that the kernel refuses. It can be repeated.
pub async fn remove_all(kernel: &impl Kernel, config: &Config) -> Result<(), KernelError> {
    for name in kernel.namespaces().await? {
        kernel.remove_namespace(&Ns::Named(name)).await?;
    }
    let seen = kernel.look(&Ns::Host).await?;
    let rules = kernel.rules(&Ns::Host).await?;
    let mut steps = Vec::new();
    // Without netd's rules the machine would route for anyone. But a program that started later may rely on the setting.
    let mut links = seen.links.iter();
    let is_shared = rules.foreign_forwarding
        || links.any(|(name, link)| link.kind == LinkKind::Bridge && name != EGRESS_BRIDGE);
    for (version, key) in [
        (IpVersion::V4, host::FORWARDING),
        (IpVersion::V6, ipv6::FORWARDING),
    ] {
        if forwarding::load(config, version) == Some(EnabledBy::Skep) && !is_shared {
            steps.push(set(key, "0"));
        }
    }
    let tables = rules.tables.keys().map(|&family| Table {
        family,
        name: TABLE,
    });
    steps.extend(tables.map(|it| Step::Rules(vec![Edit::DropTable(it)])));
    steps.push(Step::Rules(crate::kernel::contacted::remove_index()));
    steps.extend(seen.policies.iter().copied().map(Step::DropPolicy));
    steps.extend(
        [GATEWAY, SHARED_PORT, EGRESS_BRIDGE, ADMISSION_OUT].map(|name| Step::DeleteLink {
            name: name.to_owned(),
        }),
    );
    kernel.run(&Ns::Host, steps).await
}
