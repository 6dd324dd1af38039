//! Builds the changes of secrets and configs that a deploy makes too.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::file::{Content, File, FileId, FileSpec, Rotation};
use skep_proto::ids::{RequestId, ServiceId};
use skep_proto::time::WallTime;
use skep_proto::validate;
use tonic::Status;

use super::{
    RotateOptions, behind, check_no_held_update, check_rotation, check_user_templates, fits,
    readable, renewed, revision, rolled,
};
use crate::access::Access;
use crate::api::run_mode::RunMode;
use crate::api::{Control, routes};
use crate::rpc::errors;
use crate::state::{Change, State};

impl Control {
    /// Validates a new secret or config, and returns the change that creates it.
    pub(in crate::api) fn file_creation(
        &self,
        state: &State,
        id: FileId,
        spec: FileSpec,
        content: Content,
    ) -> Result<Change, Status> {
        let kind = id.kind();
        validate::file(&spec).map_err(|error| errors::invalid(&error))?;
        Access::current(state)?.check_new(&spec.name, &spec.labels)?;
        fits(kind, &spec.name, &content)?;
        if spec.template {
            readable(kind, &spec.name, &content)?;
        }
        if state.file_named(kind, &spec.name).is_some() {
            return Err(Status::already_exists(format!(
                "a {kind} named \"{0}\" exists already; choose another name, or replace its content with: skep \
                 {kind} rotate {0} FILE",
                spec.name
            )));
        }
        let now = WallTime::now();
        let first = Rotation::InPlace { signal: None };
        let file = File {
            id,
            version: 0,
            created: now,
            updated: now,
            spec,
            revisions: vec![revision(1, &content, first)],
        };
        Ok(Change::PutFile {
            file: Arc::new(file),
            content: Some(content),
        })
    }

    /// Checks the content and labels that a deploy has for `file`. The services in `changing` need not fit them.
    pub(in crate::api) async fn file_renewal(
        &self,
        state: &State,
        file: &File,
        spec: FileSpec,
        content: Content,
        changing: Vec<ServiceId>,
    ) -> Result<Renewal, Status> {
        let is_same = state.content(file.id, file.newest()) == Some(&content);
        let is_labelled = spec.labels == file.spec.labels;
        let request = RotateOptions {
            request: RequestId::new(0),
            kind: file.id.kind(),
            reference: spec.name,
            content,
            rotation: Rotation::Rolling,
            labels: Some(spec.labels),
            run: RunMode::Try,
            changing,
        };
        check_rotation(state, &file.spec, &request)?;
        check_no_held_update(state, file.id, &request)?;

        let behind = if is_same {
            behind(state, file.id, &request)
        } else {
            check_user_templates(state, file.id, &request)?;
            routes::secrets::check(state, file, &request.content, &request.changing)?;
            self.check_backup_password(state, file, &request.content)
                .await?;
            rolled(state, file.id, &request)
                .map(|service| service.id)
                .collect()
        };
        Ok(Renewal {
            change: (!is_same || !is_labelled).then(|| renewed(state, file, &request, is_same)),
            behind,
        })
    }
}

/// What a deploy does to an existing secret or config.
pub(in crate::api) struct Renewal {
    pub change: Option<Change>,
    /// The services that need new tasks only for its newest content.
    pub behind: Vec<ServiceId>,
}

/// Returns the sorted names of the services that a change of `file` affects.
pub(in crate::api) fn users(state: &State, file: &File) -> Vec<String> {
    let routed = routes::secrets::users(state, file).map(|(service, _)| service);
    let users = state.users_of_file(file.id).chain(routed);
    Vec::from_iter(BTreeSet::from_iter(users.map(|it| it.spec.name.clone())))
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::SecretId;
    use skep_proto::spec::FileUse;

    use super::*;
    use crate::problems::tests::world::{World, spec};

    /// Returns the bytes that are allocated to check each secret of a service that has `count` of them.
    fn bytes_to_check(count: u128) -> u64 {
        let mut world = World::new();
        let mut web = spec("web", "works");
        let content = Content::new(b"same".to_vec());
        for number in 0..count {
            let (id, name) = (SecretId::new(number), format!("key{number}"));
            let file = File {
                id: id.into(),
                version: 0,
                created: world.facts.wall,
                updated: world.facts.wall,
                spec: FileSpec {
                    name: name.clone(),
                    labels: Default::default(),
                    template: false,
                },
                revisions: vec![revision(1, &content, Rotation::Rolling)],
            };
            world.change(Change::PutFile {
                file: Arc::new(file),
                content: Some(content.clone()),
            });
            web.task.container.secrets.push(FileUse {
                id,
                target: format!("/run/secrets/{name}"),
                name,
                uid: 0,
                gid: 0,
                mode: 0o444,
                revision: Some(1),
            });
        }
        world.create(web);
        world.run(2);

        let state = &world.state;
        let counted = allocation_counter::measure(|| {
            for file in state.files() {
                let request = RotateOptions {
                    request: RequestId::new(0),
                    kind: file.id.kind(),
                    reference: file.spec.name.clone(),
                    content: content.clone(),
                    rotation: Rotation::Rolling,
                    labels: Some(Default::default()),
                    run: RunMode::Try,
                    changing: Vec::new(),
                };
                check_user_templates(state, file.id, &request).unwrap();
                check_no_held_update(state, file.id, &request).unwrap();
                assert!(behind(state, file.id, &request).is_empty());
                assert_eq!(state.tasks_with(file.id, 1), 1);
            }
        });
        counted.bytes_total
    }

    #[test]
    fn the_check_of_a_secret_does_not_resolve_the_others() {
        // A list of all 100 takes several kilobytes each time.
        let bytes = bytes_to_check(100);
        assert!(bytes <= 100 * 1000, "{bytes}");
    }
}
