//! The settings of a bundle that only standalone containers have. Pure.

use oci_spec::runtime::{LinuxDeviceCgroup, LinuxDeviceType, LinuxNamespaceType};
use skep_proto::standalone::{DeviceRule, StandaloneOptions};

use super::Bundle;

impl Bundle {
    /// Leaves the container in the node's cgroup namespace, and shows it the node's cgroups.
    pub fn share_cgroup_namespace(&mut self) {
        if let Some(linux) = self.spec.linux_mut()
            && let Some(all) = linux.namespaces_mut()
        {
            all.retain(|it| it.typ() != LinuxNamespaceType::Cgroup);
        }
        // A new mount from that namespace would reset the options of the node's hierarchy, such as `nsdelegate`.
        let mounts = self.spec.mounts_mut().iter_mut().flatten();
        for mount in mounts.filter(|it| it.typ().as_deref() == Some("cgroup")) {
            let (source, mut options) = (
                mount.destination().clone(),
                mount.options().clone().unwrap_or_default(),
            );
            options.push("rbind".to_owned());
            mount
                .set_typ(Some("bind".to_owned()))
                .set_source(Some(source))
                .set_options(Some(options));
        }
    }

    /// Applies the UTS mode, the domain name and the device rules.
    pub fn apply_standalone(&mut self, options: &StandaloneOptions) {
        let domain = Some(options.domainname.clone()).filter(|it| !it.is_empty());
        self.spec.set_domainname(domain);
        if options.host_uts {
            self.spec.set_hostname(None).set_domainname(None);
        }
        let Some(linux) = self.spec.linux_mut() else {
            return;
        };
        if let Some(all) = linux.namespaces_mut()
            && options.host_uts
        {
            all.retain(|it| it.typ() != LinuxNamespaceType::Uts);
        }
        let devices = linux.resources_mut().get_or_insert_default().devices_mut();
        devices
            .get_or_insert_default()
            .extend(options.device_rules.iter().flat_map(allow));
    }
}

/// In cgroup v1, a rule for the type `a` would allow everything, whatever its numbers.
fn allow(rule: &DeviceRule) -> impl Iterator<Item = LinuxDeviceCgroup> {
    let kinds = [('b', LinuxDeviceType::B), ('c', LinuxDeviceType::C)].into_iter();
    kinds
        .filter(|(letter, _)| [*letter, 'a'].contains(&rule.kind))
        .map(|(_, kind)| {
            let mut allowed = LinuxDeviceCgroup::default();
            allowed
                .set_allow(true)
                .set_typ(Some(kind))
                .set_major(rule.major.map(i64::from))
                .set_minor(rule.minor.map(i64::from))
                .set_access(Some(rule.access.clone()));
            allowed
        })
}
