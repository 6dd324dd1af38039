//! Tests of exec processes that run into their timeout.

use super::super::*;
use super::exec_process::{KEEP, output_of, remove, script, sleeper, started};
use super::rig::{Rig, SOON, until};

#[tokio::test]
async fn a_timed_out_process_is_killed_with_its_children() {
    let rig = Rig::new("further-late");
    let container = sleeper(&rig, "late").await;
    let text = "echo begun; sleep 500 & sleep 500";
    let soon = Duration::from_millis(300);
    let end = container.run(&script(text), soon, KEEP).await.unwrap();
    assert_eq!((end.code, end.output), (None, b"begun\n".to_vec()));
    let sleeps = "for p in /proc/[0-9]*; do read -r c < $p/comm; echo $c; done";
    let left = async || output_of(&container, sleeps).await.matches("sleep").count();
    let gone = async {
        while left().await > 1 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SOON, gone).await.unwrap();
    let flood = script("while :; do echo 0123456789; done");
    let end = container.run(&flood, soon, 100).await.unwrap();
    assert_eq!((end.code, end.output.len()), (None, 100));
    assert_eq!(container.state().await.unwrap(), State::Running);
    remove(&rig, &container).await;
}

#[tokio::test]
async fn a_timed_out_process_leaves_no_zombie() {
    let rig = Rig::new("further-zombie");
    // This first process reaps nothing.
    let container = started(&rig, &rig.plan("zombie", "exec sleep 1000")).await;
    let hangs = script("sh -c 'sleep 500 | cat; :' | cat | cat");
    let end = container.run(&hangs, Duration::from_millis(500), KEEP);
    assert_eq!(end.await.unwrap().code, None);
    until("only the first process runs", || {
        container.group().processes().len() == 1
    })
    .await;
    let left = output_of(&container, "cat /proc/[0-9]*/stat").await;
    let orphans = left.lines().filter(|line| line.contains(") Z 1 "));
    assert_eq!(orphans.count(), 0, "{left}");
    container.kill(libc::SIGKILL).await.unwrap();
    container.wait().await;
    container.delete().await.unwrap();
}
