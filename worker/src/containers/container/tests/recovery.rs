//! What a daemon makes of real containers whose files were damaged, moved, or written by an earlier release.

use super::mounting::{run, volume, with};
use super::*;

async fn restart(
    rig: &Rig,
    exec: ContainerManager<Peers>,
) -> (ContainerManager<Peers>, Vec<RecoveredContainer>) {
    drop(exec);
    let exec = rig.exec();
    let found = exec.recover().await.unwrap();
    (exec, found)
}

/// Takes out of a record what release 0.1.0 did not write.
fn make_old(rig: &Rig) {
    let path = rig
        .directory
        .path()
        .join(format!("containers/{TASK}/record"));
    let mut record: serde_json::Map<_, _> =
        serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    for key in ["stop_grace", "anchors"] {
        record.remove(key).unwrap();
    }
    fs::write(path, serde_json::to_vec(&record).unwrap()).unwrap();
    fs::remove_file(rig.directory.path().join(format!("exec/{TASK}/record"))).unwrap();
}

#[tokio::test]
async fn a_container_and_its_data_survive_a_damaged_file() {
    let rig = Rig::new("damaged");
    let mut exec = rig.exec();
    let root = run(&rig, &exec, &with(vec![volume(None, "/scratch")])).await;
    make_old(&rig);
    let content = exec.volumes.list().unwrap().remove(0).path;
    let at = |path: String| rig.directory.path().join(path);
    let written = [
        content.join("rows"),
        at(format!("images/rootfs/{TASK}/upper/rows")),
    ];
    for path in ["scratch/rows", "rows"] {
        fs::write(root.join(path), "kept").unwrap();
    }
    for file in [
        at(format!("containers/{TASK}/record")),
        at(format!("images/rootfs/{TASK}/image")),
        content.with_file_name(format!("users/{TASK}")),
    ] {
        let bytes = fs::read(&file).unwrap();
        for left in [None, Some(0), Some(bytes.len() / 2)] {
            match left {
                None => fs::remove_file(&file).unwrap(),
                Some(length) => fs::write(&file, &bytes[..length]).unwrap(),
            }
            let found;
            (exec, found) = restart(&rig, exec).await;
            let runs = matches!(
                &found[..],
                [RecoveredContainer {
                    stage: RecoveredStage::Running { .. },
                    broken: None,
                    ..
                }]
            );
            assert!(runs, "{file:?} {left:?}: {found:?}");
            assert!(written.iter().all(|it| it.exists()), "{file:?} {left:?}");
            fs::write(&file, &bytes).unwrap();
        }
    }
    // Without any trace of the container its files wait for the task's removal.
    exec.container(TASK).unwrap().delete().await.unwrap();
    let (exec, found) = restart(&rig, exec).await;
    assert!(
        matches!(found[0].stage, RecoveredStage::Ended(_)),
        "{found:?}"
    );
    assert!(written.iter().all(|it| it.exists()));
    exec.remove(TASK).await.unwrap();
    rig.is_empty();
}

#[tokio::test]
async fn a_container_whose_directories_were_replaced_by_copies_is_to_be_stopped() {
    let rig = Rig::new("moved");
    let mut exec = rig.exec();
    for (moved, old) in [
        ("volumes", false),
        ("images", false),
        ("containers", false),
        ("files", true),
    ] {
        run(&rig, &exec, &with(vec![volume(Some("rows"), "/rows")])).await;
        if old {
            make_old(&rig);
        }
        let mut found;
        (exec, found) = restart(&rig, exec).await;
        assert_eq!(found[0].broken, None, "{moved}");
        assert_eq!(found[0].grace.is_none(), old);
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", "cp -a $0 copy && rm -r $0 && mv copy $0", moved]);
        assert!(
            shell
                .current_dir(rig.directory.path())
                .status()
                .unwrap()
                .success()
        );
        (exec, found) = restart(&rig, exec).await;
        let reason = found.remove(0).broken.unwrap_or_default();
        assert!(reason.contains(&format!("/{moved}/")), "{moved}: {reason}");
        exec.remove(TASK).await.unwrap();
    }
    rig.is_empty();
}

#[tokio::test]
async fn an_unstarted_container_releases_its_mounts() {
    let rig = Rig::new("unstarted");
    let exec = rig.exec();
    let task = with(vec![volume(Some("rows"), "/rows")]);
    exec.create_container(&task, &rig.netns(), Vec::new())
        .await
        .unwrap();
    make_old(&rig);
    let (exec, found) = restart(&rig, exec).await;
    assert!(found.is_empty() && exec.volumes.users().unwrap().is_empty());
    rig.is_empty();
}

#[tokio::test]
async fn an_unstarted_container_is_created_again() {
    let rig = Rig::new("unattached");
    let (exec, task) = (rig.exec(), hello(&[]));
    exec.create_container(&task, &rig.netns(), Vec::new())
        .await
        .unwrap();
    let (exec, found) = restart(&rig, exec).await;
    assert!(found.is_empty());
    run(&rig, &exec, &task).await;
    exec.remove(TASK).await.unwrap();
    rig.is_empty();
}
