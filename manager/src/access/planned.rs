//! What a deploy would use besides its specs, so that one refusal names all that its token lacks. Pure.

use std::collections::BTreeSet;

use tonic::Status;

use super::Access;
use super::builds::{base, network_reach};
use super::reach::{Kind, Reach};
use crate::rpc::limits;

/// `PlannedStack` in `control.proto` describes the fields.
#[derive(Default)]
pub(crate) struct PlannedUses {
    pub build_tags: Vec<String>,
    pub build_networks: Vec<String>,
    pub build_bases: Vec<String>,
    pub missing_networks: Vec<String>,
    pub missing_secrets: Vec<String>,
    pub missing_configs: Vec<String>,
}

impl PlannedUses {
    pub(super) fn reach(&self, access: &Access<'_>) -> Result<BTreeSet<Reach>, Status> {
        limits::filters("build tags", &self.build_tags)?;
        limits::filters("build networks", &self.build_networks)?;
        limits::filters("base images", &self.build_bases)?;

        let tags = self.build_tags.iter();
        let mut wanted = BTreeSet::from_iter(tags.filter_map(|tag| access.build_reach(tag)));
        wanted.extend(self.build_networks.iter().map(|name| network_reach(name)));
        let bases = self.build_bases.iter();
        wanted.extend(bases.filter_map(|name| access.new_image_reach(&base(name))));

        // Only the name counts, so the refusal does not reveal whether an object exists.
        for (kind, names) in [
            (Kind::Network, &self.missing_networks),
            (Kind::Secret, &self.missing_secrets),
            (Kind::Config, &self.missing_configs),
        ] {
            limits::filters("external objects", names)?;
            let foreign = names.iter().filter(|name| !access.owns_name(name));
            wanted.extend(foreign.map(|name| Reach::new(kind, name)));
        }
        Ok(wanted)
    }
}
