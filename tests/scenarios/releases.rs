//! This release reads the on-disk state of every earlier one. The certificates in it may have expired long ago.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use skep_daemon::membership::Membership;
use skep_harness::in_process::{request, until};
use skep_harness::stacks;
use skep_manager::api::NoRegistry;
use skep_manager::recovery::Backup;
use skep_manager::state::{RunStatus, State};
use skep_manager::{Config, ElectionTimeout, Manager, Vault};
use skep_proto::channel::{self, Identity};
use skep_proto::file::{FileId, FileKind};
use skep_proto::service::UpdateState;
use skep_proto::token::secret_digest;
use skep_proto::unlock::Autolock;
use skep_proto::volume_move::MovePhase;
use skep_proto::wire;
use skep_proto::wire::cluster_volumes_client::ClusterVolumesClient;
use skep_proto::wire::control_client::ControlClient;
use skep_proto::wire::notifications_client::NotificationsClient;
use skep_proto::wire::stacks_client::StacksClient;
use skep_proto::wire::tokens_client::TokensClient;
use skep_worker::db::Db;
use skep_worker::identity::IdentityStore;
use skep_worker::testing::step::Moment;
use skep_worker::volumes::Volumes;

/// A directory for each release; `docs/internals/contributing.md` says how one is made.
pub(crate) fn releases() -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let entries = fs::read_dir(all).expect("fixtures");
    let releases: Vec<PathBuf> = entries.map(|it| it.expect("an entry").path()).collect();
    assert!(!releases.is_empty());
    releases
}

/// Whether the service `db` and the move of its volume are in the fixture. They came with the standalone node.
fn has_volume_move(release: &Path) -> bool {
    release.join("standalone.tar.zst").exists()
}

/// Whether the fixture has a route, a scheduled job, the records of volumes and a client certificate.
fn has_level_7(release: &Path) -> bool {
    release.join("client-certificate.pem").exists()
}

/// Whether the fixture has backups, webhooks and a paused rollout.
fn has_level_8(release: &Path) -> bool {
    release.join("repository.tar.zst").exists()
}

/// Whether the fixture has the releases of a stack, and stack tokens.
fn has_level_9(release: &Path) -> bool {
    release.ends_with("00bbb07a")
}

/// A node's data root of that release.
fn unpacked(release: &Path, node: &str) -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("a directory");
    let packed = File::open(release.join(format!("{node}.tar.zst"))).expect("a fixture");
    let packed = zstd::Decoder::new(packed).expect("zstd");
    tar::Archive::new(packed)
        .unpack(root.path())
        .expect("a tar");
    root
}

fn named(state: &State, kind: FileKind, name: &str) -> (FileId, u64) {
    let file = state.file_named(kind, name).expect(name);
    (file.id, file.newest())
}

/// What `tests/fixture/main.rs` asked for.
fn holds_all(state: &State) {
    let cluster = state.cluster().expect("a cluster");
    assert!(cluster.incarnation > 1, "it was forced");
    assert_eq!(state.nodes().count(), 2);
    let labelled = state
        .nodes()
        .filter(|it| it.spec.labels.contains_key("disk"));
    assert_eq!(labelled.count(), 1);
    let web = state.service_named("web").expect("a service");
    assert_eq!(web.spec.mode.replicas(), Some(3));
    assert_eq!(web.spec.labels["tier"], "front");
    assert_eq!(web.spec.task.container.env, ["A=1"]);
    assert!(web.history.len() >= 2, "what it was before");
    assert_eq!(web.ports[0].published, 8080);
    assert!(
        state
            .service_named("each")
            .expect("global")
            .spec
            .mode
            .is_global()
    );
    assert!(
        state
            .service_named("once")
            .expect("a job")
            .spec
            .mode
            .is_job()
    );
    let front = state.networks().find(|it| it.spec.name == "front");
    assert!(front.is_some_and(|front| state.addresses(front.id).count() > 1));
    let (key, newest) = named(state, FileKind::Secret, "key");
    assert_eq!(newest, 2);
    let content = state.content(key, newest).expect("its content");
    assert_eq!(content.bytes(), b"open sesame");
    let (site, _) = named(state, FileKind::Config, "site");
    assert!(state.file(site).is_some_and(|file| file.spec.template));
    assert!(state.tokens().any(|it| it.token.spec.name == "ci"));
}

fn holds_volume_move(state: &State) {
    let moves = &state.cluster().expect("a cluster").volume_moves;
    assert_eq!(moves.len(), 1, "{moves:?}");
    let moved = &moves[0];
    assert!(
        moved.has("rows") && moved.phase == MovePhase::Done,
        "{moved:?}"
    );
    let target = state.node(moved.to).expect("the target");
    assert_eq!(target.description.hostname, "node-2");
}

/// Some of each kind of record is in the snapshot, and some in the log.
fn holds_records_of_level_7(state: &State, release: &Path) {
    for host in ["site.internal", "www.site.internal"] {
        let certificate = state.certificate(host).expect(host);
        assert!(certificate.issued.is_some(), "{host}");
    }

    let nightly = state.service_named("nightly").expect("a job");
    let job = state.job(nightly.id).expect("its record");
    let runs: Vec<RunStatus> = job.runs.iter().map(|run| run.status).collect();
    assert_eq!(runs, [RunStatus::Succeeded; 2]);
    assert!(job.suspended);

    let certificate = CertificateDer::from_pem_file(release.join("client-certificate.pem"));
    let digest = secret_digest(&certificate.expect("a certificate"));
    let token = state.tokens().find(|stored| stored.digest == digest);
    assert_eq!(token.expect("its token").token.spec.name, "docker");
}

async fn lists_records_of_level_7(manager: &Manager) {
    let mut volumes = ClusterVolumesClient::new(manager.user_service());
    let listed = volumes.list_copies(wire::ListCopiesRequest::default());
    let listed = listed.await.expect("the copies").into_inner();
    let copies = listed
        .copies
        .iter()
        .filter(|copy| !["notes", "/tmp/uploads"].contains(&&*copy.name))
        .map(|copy| (copy.name.as_str(), copy.node.as_str(), copy.status()));
    assert_eq!(
        copies.collect::<Vec<_>>(),
        [
            ("pages", "node-1", wire::CopyStatus::Current),
            ("rows", "node-1", wire::CopyStatus::Outdated),
            ("rows", "node-2", wire::CopyStatus::Current),
        ]
    );
}

async fn holds_records_of_level_8(manager: &Manager) {
    let state = manager.state();
    let mut backups = state.last_backups();
    assert!(backups.any(|(service, saved)| service == "notes" && saved.is_some()));

    let stuck = state.service_named("stuck").expect("a service");
    let update = stuck.update.as_ref().expect("its update");
    assert_eq!(update.state, UpdateState::Paused, "{update:?}");
    assert!(
        update.message.contains("accepts no connection on port 81"),
        "{update:?}"
    );

    let mut notifications = NotificationsClient::new(manager.user_service());
    let listed = notifications.list_webhooks(wire::ListWebhooksRequest::default());
    let webhooks = listed.await.expect("the webhooks").into_inner().webhooks;
    let webhooks = webhooks
        .iter()
        .map(|hook| (hook.name.as_str(), hook.format(), hook.period_ms));
    assert_eq!(
        Vec::from_iter(webhooks),
        [
            ("pager", wire::WebhookFormat::Json, 1000),
            ("phone", wire::WebhookFormat::Ntfy, 3_600_000),
        ]
    );
}

async fn holds_records_of_level_9(manager: &Manager) {
    let mut stacks = StacksClient::new(manager.user_service());
    let stack = "shop".to_owned();
    let listed = stacks.list_releases(wire::ListReleasesRequest {
        stack,
        ..Default::default()
    });
    let releases = listed.await.expect("the releases").into_inner().releases;
    let releases = releases
        .iter()
        .map(|release| (&*release.why, &*release.commit, release.rollback_to));
    assert_eq!(
        Vec::from_iter(releases),
        [
            ("first", "1a2b3c", None),
            ("second", "", None),
            ("third", "1a2b3c", Some(1))
        ]
    );

    let mut tokens = TokensClient::new(manager.user_service());
    let listed = tokens.list_tokens(wire::ListTokensRequest::default());
    let rights = listed.await.expect("the tokens").into_inner().stack_tokens;
    let rights = rights
        .iter()
        .map(|token| format!("{} {}", token.stacks.join(","), token.allowed.join(",")));
    assert_eq!(
        BTreeSet::from_iter(rights),
        ["preview-* ", "shop host=*.shop.test"]
            .map(String::from)
            .into()
    );

    let state = manager.state();
    let web = state.service_named("shop_web").expect("a service");
    assert_eq!(web.spec.task.container.env, ["V=1"]);
    assert!(web.spec.labels["skep.route"].ends_with("sticky"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_opens_the_data_of_each_release() {
    channel::install_provider();
    for release in releases() {
        let root = unpacked(&release, "manager");
        let member = Membership::load(root.path())
            .expect("membership")
            .expect("a cluster");
        let held = IdentityStore::new(root.path())
            .load()
            .expect("an identity")
            .expect("a key");
        let directory = root.path().join("manager");
        let manager = Manager::start(Config {
            vault: Vault::open(&directory, &Autolock::default()).expect("keys"),
            directory,
            node: member.node,
            raft: member.raft.expect("a manager"),
            identity: Identity::new(&held).expect("they fit together"),
            election_timeout: ElectionTimeout::default(),
            home: None,
            resolver: Arc::new(NoRegistry),
        });
        let manager = manager.await.expect("it starts");
        let mut user = ControlClient::new(manager.user_service());
        until("it leads and accepts a change", async || {
            let spec = wire::NetworkSpec::from(&skep_harness::builders::network_spec("later"));
            let message = wire::CreateNetworkRequest {
                request: request(),
                spec: Some(spec),
            };
            user.create_network(message).await.is_ok()
        })
        .await;
        holds_all(&manager.state());
        if has_volume_move(&release) {
            holds_volume_move(&manager.state());
        }
        if has_level_7(&release) {
            holds_records_of_level_7(&manager.state(), &release);
            lists_records_of_level_7(&manager).await;
        }
        if has_level_8(&release) {
            holds_records_of_level_8(&manager).await;
        }
        if has_level_9(&release) {
            holds_records_of_level_9(&manager).await;
        }
        manager.stop().await;
    }
}

#[tokio::test]
async fn a_worker_reads_the_stored_assignment_of_each_release() {
    for release in releases() {
        let root = unpacked(&release, "worker");
        let db = Db::open(root.path()).expect("a database");
        assert!(!root.path().join("worker.redb.damaged").exists());
        let records = |db: &Db| {
            (
                db.tasks(Moment::default()).expect("tasks"),
                db.managers().expect("managers"),
            )
        };
        let before = records(&db);
        assert!(!before.0.is_empty(), "{}", release.display());
        db.close().await;
        IdentityStore::new(root.path())
            .migrate()
            .expect("a migration");
        let db = Db::open(root.path()).expect("a migrated database");
        assert_eq!(records(&db), before);
        let assignment = db.assignment();
        let assignment = assignment.expect("it is understood").expect("it is there");
        let mut tasks = assignment.tasks.values();
        let web = tasks
            .find(|task| task.service_name == "web" && task.spec.container.env == ["A=1"])
            .expect("a task of the updated service");
        assert_eq!(web.attachments.len(), 2, "front and ingress");
        assert!(
            IdentityStore::new(root.path())
                .load()
                .expect("an identity")
                .is_some()
        );
    }
}

#[test]
fn a_backup_of_each_release_is_read() {
    for release in releases() {
        let mut file = File::open(release.join("backup")).expect("a backup");
        let content = Backup::read(&mut file).expect("it is understood").content();
        let services = 3
            + usize::from(has_volume_move(&release))
            + 2 * usize::from(has_level_7(&release))
            + 2 * usize::from(has_level_8(&release))
            + usize::from(has_level_9(&release));
        let networks = 2 + usize::from(has_level_9(&release));
        assert_eq!(
            (content.nodes, content.services, content.networks),
            (2, services, networks)
        );
    }
}

#[test]
fn a_backup_of_level_7_is_written_again_with_the_same_objects() {
    // Between the header, which names the version of skep, and the checksum.
    fn objects(backup: &[u8]) -> &[u8] {
        let header_len = u32::from_le_bytes(backup[12..16].try_into().expect("a length"));
        &backup[16 + header_len as usize..backup.len() - 32]
    }

    let mut releases = releases();
    releases.retain(|release| has_level_7(release));
    assert!(!releases.is_empty());
    for release in releases {
        let released = fs::read(release.join("backup")).expect("a backup");
        let backup = Backup::read(&mut released.as_slice()).expect("it is understood");
        let mut written = Vec::new();
        backup.write(&mut written).expect("a backup");
        assert!(objects(&written) == objects(&released));
    }
}

#[test]
fn both_copies_of_a_moved_volume_of_each_release_are_read() {
    let releases: Vec<_> = releases()
        .into_iter()
        .filter(|it| has_volume_move(it))
        .collect();
    assert!(!releases.is_empty());
    for release in releases {
        for (node, is_old_copy) in [("manager", true), ("worker", false)] {
            let root = unpacked(&release, node);
            let volumes = Volumes::open(&root.path().join("volumes")).expect("volumes");
            let volume = volumes.inspect("rows").expect("the volume");
            assert_eq!(
                fs::read(volume.path.join("row")).expect("a file"),
                b"kept\n"
            );
            let status = volume.status;
            assert_eq!(
                status.contains("moved to node-2"),
                is_old_copy,
                "{node}: {status}"
            );
        }
    }
}

/// 8efa3663 and f2da1717 dropped `$abc` from a default, and so damaged a password's hash.
fn with_corrected_hash(released: &str) -> String {
    released.replace("HASH: $$2y$$10.D/e", "HASH: $$2y$$10$$abc.D/e")
}

#[test]
fn stack_files_are_read_as_by_each_release() {
    let mut compared = 0;
    for name in stacks::names() {
        let config = stacks::config(env!("CARGO_BIN_EXE_skep-tested"), &name);
        assert!(config.text.is_some(), "{name}: {}", config.messages);

        // A release that refused the file has no output.
        for release in releases() {
            let path = release.join("stacks").join(&name);
            if let Ok(released) = fs::read_to_string(&path) {
                let expected = with_corrected_hash(&released);
                assert_eq!(config.text, Some(expected), "{}", path.display());
                compared += 1;
            }
        }
    }

    let directories = releases()
        .into_iter()
        .filter_map(|release| release.join("stacks").read_dir().ok());
    assert_eq!(
        compared,
        directories.flatten().count(),
        "a stack file is gone"
    );
    assert!(compared > 0);
}
