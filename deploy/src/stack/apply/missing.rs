//! Tells an external object that does not exist from one that a stack token may not use. Both are missing in its lists.

use skep_proto::file::FileKind;
use skep_proto::network::Predefined;

use super::origin::ImageOptions;
use super::session::Session;
use super::submission::Submission;
use crate::stack::desired::{DesiredFile, DesiredStack};
use crate::stack::plan::{ExistingObjects, plan};

/// Removes the external files that are missing, and returns their names.
fn take_files(
    files: &mut Vec<DesiredFile>,
    kind: FileKind,
    present: &ExistingObjects,
) -> Vec<String> {
    let missing = files.extract_if(.., |file| {
        let mut seen = present.files.iter();
        file.content.is_none()
            && !seen.any(|seen| seen.id.kind() == kind && seen.spec.name == file.name)
    });
    missing.map(|file| file.name).collect()
}

/// Has the leader try the stack without its missing objects. Returns all that the token lacks, if that is anything.
pub(super) async fn lacking_rights(
    session: Session<'_>,
    desired: &DesiredStack,
    present: &ExistingObjects,
    images: ImageOptions<'_>,
) -> Option<String> {
    let mut rest = desired.clone();
    let networks = rest.networks.extract_if(.., |network| {
        let name = &network.spec.name;
        network.external
            && Predefined::ALL.iter().all(|known| known.name() != *name)
            && present.networks.iter().all(|seen| seen.spec.name != *name)
    });
    let networks = Vec::from_iter(networks.map(|network| network.spec.name));
    let secrets = take_files(&mut rest.secrets, FileKind::Secret, present);
    let configs = take_files(&mut rest.configs, FileKind::Config, present);
    if networks.is_empty() && secrets.is_empty() && configs.is_empty() {
        return None;
    }
    for service in &mut rest.services {
        service
            .networks
            .retain(|(name, _)| !networks.contains(name));
        service.secrets.retain(|used| !secrets.contains(&used.id));
        service.configs.retain(|used| !configs.contains(&used.id));
    }

    let plan = plan(&rest, present).ok()?;
    let mut submission = Submission::new(&rest, &plan, false, images).ok()?;
    submission.start.missing_networks = networks;
    submission.start.missing_secrets = secrets;
    submission.start.missing_configs = configs;
    submission.refusal_of_stack(session).await
}
