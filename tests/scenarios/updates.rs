//! Updates through the user API: what is rejected, reported and stored.

use skep_harness::in_process::{SingleManager, User, request, until};
use skep_proto::file::{FileSpec, Rotation};
use skep_proto::ids::SecretId;
use skep_proto::service::{Service, UpdateState};
use skep_proto::spec::{FailureAction, FileUse, Hook, ServiceSpec, UpdateConfig};
use skep_proto::wire;
use tonic::Code;

use crate::{counts, creation, service};

async fn read(user: &mut User) -> Service {
    let get = wire::GetRequest {
        reference: "web".into(),
        read: None,
    };
    let entry = user.get_service(get).await.expect("a service").into_inner();
    let service = entry.service.expect("a service");
    service.try_into().expect("a service that can be read")
}

fn change(old: &Service, change: impl FnOnce(&mut ServiceSpec)) -> wire::UpdateServiceRequest {
    let mut spec = ServiceSpec::clone(&old.spec);
    change(&mut spec);
    wire::UpdateServiceRequest {
        request: request(),
        reference: "web".into(),
        spec: Some(wire::ServiceSpec::from(&spec)),
        revision: Some(old.revision),
        by: "ann@desk".into(),
        why: "a test".into(),
        ..Default::default()
    }
}

async fn web(manager: &SingleManager, replicas: u32) -> User {
    let mut user = manager.user();
    let spec = ServiceSpec {
        update: UpdateConfig {
            parallelism: 0,
            monitor: std::time::Duration::from_millis(100),
            ..UpdateConfig::default()
        },
        ..service("web", replicas)
    };
    let made = user.create_service(creation(&spec)).await;
    made.expect("a service");
    until("all run", async || {
        counts(&mut user, "web").await == (replicas, replicas)
    })
    .await;
    user
}

async fn state(user: &mut User) -> Option<UpdateState> {
    read(user).await.update.map(|update| update.state)
}

#[tokio::test(flavor = "multi_thread")]
async fn twenty_replicas_are_replaced_and_the_actor_is_recorded() {
    let manager = SingleManager::found().await;
    let _workers = [manager.worker("one").await, manager.worker("two").await];
    let mut user = web(&manager, 20).await;
    let old = read(&mut user).await;
    let message = change(&old, |spec| spec.task.force += 1);
    let response = user.update_service(message).await.unwrap().into_inner();
    assert_eq!((response.revision, response.unchanged), (2, false));
    until("it is completed", async || {
        state(&mut user).await == Some(UpdateState::Completed)
    })
    .await;
    assert_eq!(counts(&mut user, "web").await, (20, 20));
    let now = read(&mut user).await;
    let last = now.history.last().unwrap();
    assert_eq!((&*last.by, &*last.why), ("ann@desk", "a test"));
    let again = change(&now, |_| {});
    let response = user.update_service(again).await.unwrap().into_inner();
    assert_eq!((response.revision, response.unchanged), (2, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_from_a_stale_revision_is_refused() {
    let manager = SingleManager::found().await;
    let _worker = manager.worker("one").await;
    let mut user = web(&manager, 1).await;
    let old = read(&mut user).await;
    let first = change(&old, |spec| spec.labels.extend([("a".into(), "1".into())]));
    user.update_service(first).await.unwrap();
    let second = change(&old, |spec| spec.labels.extend([("b".into(), "2".into())]));
    let refused = user.update_service(second).await.unwrap_err();
    assert_eq!(refused.code(), Code::Aborted);
    assert!(refused.message().contains("revision 2"), "{refused}");
    let now = read(&mut user).await;
    assert_eq!(now.spec.labels.len(), 1, "nothing was merged");
    assert!(now.update.is_none(), "no task was replaced for a label");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_is_paused_resumed_and_rolled_back() {
    let manager = SingleManager::found().await;
    let _worker = manager.worker("one").await;
    let mut user = web(&manager, 2).await;
    let turn = |action: wire::RolloutAction| wire::ChangeRolloutRequest {
        request: request(),
        reference: "web".into(),
        action: action.into(),
        by: "ann@desk".into(),
        why: "lunch".into(),
        revision: None,
    };
    let nothing = user.change_rollout(turn(wire::RolloutAction::Pause)).await;
    assert_eq!(nothing.unwrap_err().code(), Code::FailedPrecondition);
    let old = read(&mut user).await;
    let slow = change(&old, |spec| {
        spec.task.force += 1;
        spec.update.parallelism = 1;
        spec.update.delay = std::time::Duration::from_secs(3600);
    });
    user.update_service(slow).await.unwrap();
    user.change_rollout(turn(wire::RolloutAction::Pause))
        .await
        .unwrap();
    let paused = read(&mut user).await.update.unwrap();
    assert_eq!(paused.state, UpdateState::Paused);
    assert!(paused.message.contains("lunch"), "{}", paused.message);
    user.change_rollout(turn(wire::RolloutAction::Resume))
        .await
        .unwrap();
    assert_eq!(state(&mut user).await, Some(UpdateState::Updating));
    let back = wire::RollbackServiceRequest {
        request: request(),
        reference: "web".into(),
        ..Default::default()
    };
    user.rollback_service(back).await.unwrap();
    until("it is as before", async || {
        state(&mut user).await == Some(UpdateState::RollbackCompleted)
    })
    .await;
    assert_eq!(read(&mut user).await.spec.task, old.spec.task);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canary_holds_until_it_is_promoted_or_aborted() {
    let manager = SingleManager::found().await;
    let _worker = manager.worker("one").await;
    let mut user = web(&manager, 3).await;
    let canary = |old: &Service, first| wire::UpdateServiceRequest {
        canary: Some(first),
        ..change(old, |spec| spec.task.force += 1)
    };
    let decide = |action: wire::RolloutAction| wire::ChangeRolloutRequest {
        request: request(),
        reference: "web".into(),
        action: action.into(),
        by: "ann@desk".into(),
        why: "too slow".into(),
        revision: None,
    };
    let (promote, abort) = (wire::RolloutAction::Promote, wire::RolloutAction::Abort);
    let old = read(&mut user).await;
    for wrong in [0, 3] {
        let refused = user.update_service(canary(&old, wrong)).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    }
    let none = user.change_rollout(decide(promote)).await.unwrap_err();
    assert_eq!(none.code(), Code::FailedPrecondition);
    user.update_service(canary(&old, 1)).await.unwrap();
    until("it holds", async || {
        state(&mut user).await == Some(UpdateState::Canary)
    })
    .await;
    user.change_rollout(decide(abort)).await.unwrap();
    until("it is as before", async || {
        state(&mut user).await == Some(UpdateState::RollbackCompleted)
    })
    .await;
    let now = read(&mut user).await;
    assert_eq!(now.spec, old.spec);
    let last = now.history.last().unwrap();
    assert_eq!(&*last.by, "ann@desk");
    assert!(last.why.ends_with("was aborted: too slow"), "{}", last.why);
    user.update_service(canary(&now, 2)).await.unwrap();
    until("it holds", async || {
        state(&mut user).await == Some(UpdateState::Canary)
    })
    .await;
    user.change_rollout(decide(promote)).await.unwrap();
    until("it is completed", async || {
        state(&mut user).await == Some(UpdateState::Completed)
    })
    .await;
    assert_eq!(counts(&mut user, "web").await, (3, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_pre_update_job_is_replaced_by_the_next_one() {
    let manager = SingleManager::found().await;
    let _worker = manager.worker("one").await;
    let mut user = web(&manager, 1).await;
    let after = |old: &Service, command: &str| wire::UpdateServiceRequest {
        before: Some(wire::JobBefore {
            image: "skep/hello".into(),
            args: vec![command.into()],
        }),
        ..change(old, |spec| spec.task.force = 1)
    };
    for (command, unchanged) in [("migrat", false), ("migrate", false), ("migrate", true)] {
        let old = read(&mut user).await;
        let response = user.update_service(after(&old, command)).await.unwrap();
        assert_eq!(response.into_inner().unchanged, unchanged, "{command}");
        let get = wire::GetRequest {
            reference: "web.before".into(),
            read: None,
        };
        let entry = user.get_service(get).await.unwrap().into_inner();
        let job = Service::try_from(entry.service.unwrap()).unwrap();
        assert_eq!(job.spec.task.container.args, [command]);
    }
    assert_eq!(counts(&mut user, "web").await, (1, 1));
}

/// Makes a secret, as a container has it.
async fn secret(user: &mut User) -> FileUse<SecretId> {
    let spec = FileSpec {
        name: "key".into(),
        labels: Default::default(),
        template: false,
    };
    let message = wire::CreateFileRequest {
        request: request(),
        kind: wire::FileKind::Secret.into(),
        spec: Some(wire::FileSpec::from(&spec)),
        content: b"one".to_vec(),
    };
    let made = user.create_file(message).await.expect("a secret");
    let id = made.into_inner().id.expect("an id").id;
    FileUse {
        id: wire::id(&id, "id").expect("an id"),
        name: "key".into(),
        target: "/run/secrets/key".into(),
        uid: 0,
        gid: 0,
        mode: 0o444,
        revision: None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_that_is_rotated_promotes_no_canary() {
    let manager = SingleManager::found().await;
    let _worker = manager.worker("one").await;
    let mut user = web(&manager, 3).await;
    let used = secret(&mut user).await;
    let old = read(&mut user).await;
    let canary = wire::UpdateServiceRequest {
        canary: Some(1),
        ..change(&old, |spec| spec.task.container.secrets.push(used))
    };
    user.update_service(canary).await.unwrap();
    until("it holds", async || {
        state(&mut user).await == Some(UpdateState::Canary)
    })
    .await;
    let rotate = |rotation: Rotation| wire::RotateFileRequest {
        request: request(),
        kind: wire::FileKind::Secret.into(),
        reference: "key".into(),
        content: b"two".to_vec(),
        rotation: Some(rotation.into()),
        ..Default::default()
    };
    let refused = user.rotate_file(rotate(Rotation::Rolling)).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("promote web"), "{refused}");
    let in_place = Rotation::InPlace { signal: None };
    user.rotate_file(rotate(in_place)).await.unwrap();
    assert_eq!(state(&mut user).await, Some(UpdateState::Canary));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stack_service_follows_every_rolling_rotation_of_an_external_secret() {
    let manager = SingleManager::found().await;
    let _worker = manager.worker("one").await;
    let mut user = web(&manager, 1).await;
    let used = secret(&mut user).await;
    let old = read(&mut user).await;
    let in_a_stack = change(&old, |spec| {
        let stack = skep_proto::spec::STACK_LABEL.to_owned();
        spec.labels.insert(stack, "shop".to_owned());
        spec.task.container.secrets.push(used);
    });
    user.update_service(in_a_stack).await.unwrap();
    for (content, revision) in [("two", 2), ("three", 3)] {
        let rotate = wire::RotateFileRequest {
            request: request(),
            kind: wire::FileKind::Secret.into(),
            reference: "key".into(),
            content: content.into(),
            rotation: Some(Rotation::Rolling.into()),
            ..Default::default()
        };
        user.rotate_file(rotate).await.unwrap();
        let now = read(&mut user).await;
        let pinned = now.spec.task.container.secrets[0].revision;
        assert_eq!(pinned, Some(revision));
        // From then on an older revision of the service says nothing of what it had.
        until("the previous content is removed", async || {
            let get = wire::GetFileRequest {
                kind: wire::FileKind::Secret.into(),
                reference: "key".into(),
            };
            let entry = user.get_file(get).await.expect("a secret").into_inner();
            entry.kept.len() == 1
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_the_previous_release_cannot_drop_the_fields_that_it_does_not_know() {
    let manager = SingleManager::found().await;
    let mut user = web(&manager, 0).await;
    let plain = read(&mut user).await.spec;
    let additions: [fn(&mut ServiceSpec); 3] = [
        |spec| spec.update.failure_action = FailureAction::Pause,
        |spec| spec.rollback.failure_action = FailureAction::Pause,
        |spec| {
            spec.task.container.pre_stop.push(Hook {
                command: vec!["true".into()],
                ..Hook::default()
            });
        },
    ];
    for add in additions {
        let addition = change(&read(&mut user).await, add);
        user.update_service(addition).await.unwrap();

        let old = read(&mut user).await;
        let removal = |client_level| wire::UpdateServiceRequest {
            client_level,
            ..change(&old, |spec| spec.clone_from(&plain))
        };
        let refused = user.update_service(removal(9)).await.unwrap_err();
        assert!(refused.message().contains("upgrade it"), "{refused}");
        user.update_service(removal(10)).await.unwrap();
    }
}
