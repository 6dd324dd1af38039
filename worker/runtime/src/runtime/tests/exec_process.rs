//! Tests of exec processes.

use super::super::*;
use super::rig::{Rig, SOON, until};
use crate::bundle::User;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(super) const KEEP: usize = 64 << 10;

pub(super) async fn sleeper(rig: &Rig, id: &str) -> Container {
    started(rig, &rig.plan(id, "trap 'exit 0' TERM; sleep 1000 & wait")).await
}

pub(super) async fn started(rig: &Rig, plan: &crate::bundle::ContainerPlan) -> Container {
    let container = rig.runtime.create(&plan.bundle()).await.unwrap();
    container.start().await.unwrap();
    container
}

pub(super) fn script(text: &str) -> ExecPlan {
    ExecPlan {
        args: ["sh", "-c", text].map(str::to_owned).into(),
        env: Vec::new(),
        cwd: None,
        user: None,
        privileges: Privileges::Container,
        streams: Streams::Output,
    }
}

async fn run(container: &Container, plan: &ExecPlan) -> (i32, String) {
    let end = container.run(plan, SOON, KEEP).await.unwrap();
    let text = String::from_utf8(end.output).unwrap();
    (end.code.unwrap(), text)
}

pub(super) async fn output_of(container: &Container, text: &str) -> String {
    run(container, &script(text)).await.1
}

pub(super) async fn remove(rig: &Rig, container: &Container) {
    container.delete().await.unwrap();
    rig.assert_nothing_left(container.id());
}

/// The state letter of a process and whether it is there.
fn is_there(pid: i32) -> bool {
    std::path::Path::new(&format!("/proc/{pid}")).exists()
}

#[tokio::test]
async fn an_exec_process_shares_namespaces_cgroups_and_privileges() {
    let rig = Rig::new("further");
    let container = sleeper(&rig, "further").await;
    let kinds = "mnt uts ipc net pid cgroup";
    let look = |of: &str| format!("for k in {kinds}; do readlink /proc/{of}/ns/$k; done");
    let own = output_of(&container, &look("self")).await;
    assert_eq!(own, output_of(&container, &look("1")).await);
    for kind in kinds.split(' ') {
        let ours = std::fs::read_link(format!("/proc/self/ns/{kind}")).unwrap();
        assert!(!own.contains(ours.to_str().unwrap()), "{kind}: {own}");
    }
    let status =
        "while read -r k v; do case $k in Cap*|Seccomp:|NoNewPrivs:) echo $k $v;; esac; done";
    let of = |pid: &str| format!("{status} < /proc/{pid}/status");
    let first = output_of(&container, &of("1")).await;
    assert!(first.contains("CapEff: 00000000a80425fb"), "{first}");
    assert_eq!(output_of(&container, &of("self")).await, first);
    assert_eq!(
        output_of(&container, "cat /proc/self/cgroup").await,
        output_of(&container, "cat /proc/1/cgroup").await
    );
    let open = output_of(&container, "ls /proc/self/fd").await;
    assert_eq!(open, "0\n1\n2\n3\n", "nothing of the host is open");
    let score =
        std::fs::read_to_string(format!("/proc/{}/oom_score_adj", container.pid().unwrap()));
    assert_eq!(
        output_of(&container, "cat /proc/self/oom_score_adj").await,
        score.unwrap()
    );
    let mut all = script(&of("self"));
    all.privileges = Privileges::All;
    let (_, all) = run(&container, &all).await;
    let ours = std::fs::read_to_string("/proc/self/status").unwrap();
    let max = ours.lines().find_map(|line| line.strip_prefix("CapPrm:\t"));
    assert!(all.contains(&format!("CapEff: {}", max.unwrap())), "{all}");
    assert!(all.contains("Seccomp: 2"), "{all}");
    remove(&rig, &container).await;
}

#[tokio::test]
async fn user_environment_and_directory_are_applied() {
    let rig = Rig::new("further-env");
    let mut plan = rig.plan("env", "sleep 1000");
    plan.env.push("COLOUR=red".into());
    plan.env.push("SIZE=big".into());
    plan.cwd = "/srv".into();
    plan.user = User {
        uid: 7,
        gid: 8,
        groups: vec![9],
    };
    let container = started(&rig, &plan).await;
    let who = "while read -r k v; do case $k in Uid:|Gid:|Groups:) echo $k $v;; esac; done < /proc/self/status";
    assert_eq!(
        output_of(&container, who).await,
        "Uid: 7 7 7 7\nGid: 8 8 8 8\nGroups: 9\n"
    );
    assert_eq!(
        output_of(&container, "echo $PWD $COLOUR $SIZE").await,
        "/srv red big\n"
    );
    let mut output = script(&format!("{who}; echo $PWD $COLOUR $SIZE $HOME $TERM"));
    output.user = Some("web".into());
    output.cwd = Some("/etc".into());
    output.env = vec!["COLOUR=blue".into(), "SIZE".into()];
    assert_eq!(
        run(&container, &output).await.1,
        "Uid: 33 33 33 33\nGid: 34 34 34 34\nGroups: 9 34 40\n/etc blue /srv\n"
    );
    output.user = Some("nobody-here".into());
    let error = container.exec(&output).await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("unable to find user nobody-here"),
        "{error}"
    );
    remove(&rig, &container).await;
}

#[tokio::test]
async fn exit_codes_of_exec_processes_are_exact() {
    let rig = Rig::new("further-codes");
    let container = sleeper(&rig, "codes").await;
    for (text, code) in [("exit 0", 0), ("exit 3", 3), ("kill -9 $$", 137)] {
        assert_eq!(run(&container, &script(text)).await.0, code, "{text}");
    }
    for (args, cwd, wanted, words) in [
        (["no-such-command", ""], None, 127, "not found"),
        (["/etc/passwd", ""], None, 126, "Permission denied"),
        (["sh", ""], Some("/no/such"), 126, "enter /no/such"),
    ] {
        let mut plan = script("");
        plan.args = args.map(str::to_owned).into();
        plan.cwd = cwd.map(Into::into);
        let error = container.exec(&plan).await.unwrap_err();
        let RuntimeError::Start {
            code, source, act, ..
        } = &error
        else {
            panic!("{error:?}")
        };
        assert_eq!(*code, wanted);
        assert!(
            format!("{act}: {source}").contains(words),
            "{act}: {source}"
        );
    }
    assert_eq!(container.state().await.unwrap(), State::Running);
    remove(&rig, &container).await;
}

#[tokio::test]
async fn stdout_and_stderr_are_separate_and_stdin_reaches_eof() {
    let rig = Rig::new("further-streams");
    let container = sleeper(&rig, "streams").await;
    let mut plan = script("cat; echo done >&2; exit 4");
    plan.streams = Streams::All;
    let mut process = container.exec(&plan).await.unwrap();
    let mut input = process.input.take().unwrap();
    let sent: Vec<u8> = (0..200_000_u32).map(|byte| (byte % 251) as u8).collect();
    let write = async {
        input.write_all(&sent).await.unwrap();
        drop(input);
    };
    let (mut out, mut errors) = (Vec::new(), Vec::new());
    let (mut from, mut also) = (
        process.output.take().unwrap(),
        process.errors.take().unwrap(),
    );
    let read = async { tokio::join!(from.read_to_end(&mut out), also.read_to_end(&mut errors)) };
    let whole = async { tokio::join!(write, read) };
    let ((), (one, other)) = tokio::time::timeout(SOON, whole).await.unwrap();
    one.and(other).unwrap();
    assert_eq!(process.control.wait().await.code, 4);
    assert!(out == sent);
    assert_eq!(errors, b"done\n");
    remove(&rig, &container).await;
}

#[tokio::test]
async fn a_tty_is_allocated_with_the_requested_size() {
    let rig = Rig::new("further-tty");
    let container = sleeper(&rig, "tty").await;
    let text = "readlink /proc/self/fd/0; : < /dev/tty && echo controls; echo $TERM; \
        trap 'echo resized; hit=1' WINCH; echo ready; while [ -z \"$hit\" ]; do sleep 0.05; done; \
        while read -r line; do echo \"got $line\"; done; exit 5";
    let mut plan = script(text);
    let size = |rows, columns| TerminalSize { rows, columns };
    plan.streams = Streams::Terminal(size(10, 20));
    let mut process = container.exec(&plan).await.unwrap();
    let (mut input, mut output) = (
        process.input.take().unwrap(),
        process.output.take().unwrap(),
    );
    let mut seen = String::new();
    let mut read_until = async |wanted: &str| {
        let mut chunk = [0; 1024];
        let reading = async {
            while !seen.contains(wanted) {
                let count = output.read(&mut chunk).await.unwrap();
                seen.push_str(std::str::from_utf8(&chunk[..count]).unwrap());
            }
        };
        let in_time = tokio::time::timeout(SOON, reading).await.is_ok();
        assert!(in_time, "never came: {wanted}, but {seen:?}");
        seen.clone()
    };
    let seen = read_until("ready\r\n").await;
    assert!(
        seen.starts_with("/dev/pts/0\r\ncontrols\r\nxterm\r\n"),
        "{seen}"
    );
    let first = format!("/proc/{}/root/dev/pts/0", process.control.pid());
    let slave = std::fs::File::open(first).unwrap();
    let now = rustix::termios::tcgetwinsize(&slave).unwrap();
    assert_eq!((now.ws_row, now.ws_col), (10, 20));
    process.control.resize(size(50, 132)).unwrap();
    let now = rustix::termios::tcgetwinsize(&slave).unwrap();
    assert_eq!((now.ws_row, now.ws_col), (50, 132));
    read_until("resized").await;
    input.write_all(b"hello\n").await.unwrap();
    read_until("got hello").await;
    input.write_all(&[4]).await.unwrap();
    let end = tokio::time::timeout(SOON, process.control.wait())
        .await
        .unwrap();
    assert_eq!(end.code, 5);
    remove(&rig, &container).await;
}

#[tokio::test]
async fn any_user_can_open_its_standard_streams_by_name() {
    let rig = Rig::new("further-stdio");
    let container = sleeper(&rig, "stdio").await;
    let mut plan = script("echo out >/dev/stdout && echo err >/dev/stderr");
    plan.user = Some("web".into());
    let (code, output) = run(&container, &plan).await;
    assert_eq!((code, output.len()), (0, 8), "{output}");
    // A program that the entrypoint starts as another user inherits these pipes.
    let pid = container.pid().unwrap();
    for stream in [1, 2] {
        let pipe = std::fs::metadata(format!("/proc/{pid}/fd/{stream}")).unwrap();
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&pipe) & 0o777, 0o666);
    }
    let created = std::time::UNIX_EPOCH + Duration::from_millis(container.created_ms());
    assert!(container.started().unwrap() >= created);
    remove(&rig, &container).await;
}

#[tokio::test]
async fn an_exec_process_ends_with_its_client_unless_detached() {
    let rig = Rig::new("further-drop");
    let container = sleeper(&rig, "drop").await;
    let process = container.exec(&script("exec sleep 500")).await.unwrap();
    let pid = process.control.pid();
    assert!(is_there(pid));
    drop(process);
    until("it is killed", || !is_there(pid)).await;
    let mut plan = script("exec sleep 500");
    plan.streams = Streams::Detached;
    let detached = container.exec(&plan).await.unwrap();
    let pid = detached.control.pid();
    drop(detached);
    // The supervisor has seen the end of that connection once it answers on a later one.
    for _ in 0..3 {
        assert_eq!(output_of(&container, "echo again").await, "again\n");
    }
    assert!(is_there(pid));
    remove(&rig, &container).await;
    assert!(!is_there(pid));
}

#[tokio::test]
async fn signals_reach_the_program() {
    let rig = Rig::new("further-signal");
    let container = sleeper(&rig, "signal").await;
    let plan = script("trap 'exit 9' USR1; echo ready; while :; do sleep 0.05; done");
    let mut process = container.exec(&plan).await.unwrap();
    let mut ready = [0; 6];
    process
        .output
        .as_mut()
        .unwrap()
        .read_exact(&mut ready)
        .await
        .unwrap();
    process.control.signal(libc::SIGUSR1).await;
    let end = tokio::time::timeout(SOON, process.control.wait())
        .await
        .unwrap();
    assert_eq!((end.code, end.signal), (9, None));
    remove(&rig, &container).await;
}

#[tokio::test]
async fn a_signal_reaches_child_processes_too() {
    let rig = Rig::new("further-group");
    let container = sleeper(&rig, "group").await;
    // A shell looks at its own signals only when what it waits for has ended.
    let plan = script("trap : INT; sh -c 'echo ready; exec sleep 1000'; exit 6");
    let mut process = container.exec(&plan).await.unwrap();
    let mut ready = [0; 6];
    let output = process.output.as_mut().unwrap();
    output.read_exact(&mut ready).await.unwrap();
    process.control.signal(libc::SIGINT).await;
    let end = tokio::time::timeout(SOON, process.control.wait())
        .await
        .unwrap();
    assert_eq!((end.code, end.signal), (6, None));
    remove(&rig, &container).await;
}

#[tokio::test]
async fn a_container_exit_ends_its_exec_processes() {
    let rig = Rig::new("further-ends");
    let container = sleeper(&rig, "ends").await;
    let process = container.exec(&script("exec sleep 500")).await.unwrap();
    container.kill(libc::SIGKILL).await.unwrap();
    let end = tokio::time::timeout(SOON, process.control.wait())
        .await
        .unwrap();
    assert_eq!((end.code, end.signal), (137, Some(9)));
    let result = tokio::time::timeout(SOON, container.wait()).await.unwrap();
    assert_eq!(result.code, 137);
    let error = container.exec(&script("exit 0")).await.unwrap_err();
    assert!(error.to_string().contains("it has ended"), "{error}");
    remove(&rig, &container).await;
}

#[tokio::test]
async fn no_program_runs_before_the_start_nor_in_a_paused_container() {
    let rig = Rig::new("further-not");
    let bundle = rig.plan("not", "sleep 1000").bundle();
    let container = rig.runtime.create(&bundle).await.unwrap();
    let error = container.exec(&script("exit 0")).await.unwrap_err();
    assert!(error.to_string().contains("is not running"), "{error}");
    container.start().await.unwrap();
    container.group().set_frozen(true).unwrap();
    let error = container.exec(&script("exit 0")).await.unwrap_err();
    assert!(error.to_string().contains("is paused"), "{error}");
    container.group().set_frozen(false).unwrap();
    assert_eq!(run(&container, &script("exit 2")).await.0, 2);
    remove(&rig, &container).await;
}

#[tokio::test]
async fn many_programs_run_at_once_and_one_too_many_is_refused() {
    let rig = Rig::new("further-many");
    let container = sleeper(&rig, "many").await;
    let mut held = Vec::new();
    for _ in 0..64 {
        held.push(container.exec(&script("exec sleep 500")).await.unwrap());
    }
    let error = container.exec(&script("exit 0")).await.unwrap_err();
    assert!(error.to_string().contains("64 exec processes"), "{error}");
    drop(held.pop());
    let free_slot = async {
        while container.exec(&script("exit 0")).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SOON, free_slot).await.unwrap();
    remove(&rig, &container).await;
}

#[tokio::test]
async fn a_container_cannot_change_the_null_device_of_the_node() {
    use std::os::unix::fs::MetadataExt;
    let rig = Rig::new("further-null");
    let container = sleeper(&rig, "null").await;
    let process = container.exec(&script("exec sleep 500")).await.unwrap();
    let of_node = std::fs::metadata("/dev/null").unwrap();
    for pid in [container.pid().unwrap(), process.control.pid()] {
        let input = std::fs::metadata(format!("/proc/{pid}/fd/0")).unwrap();
        assert_eq!(input.rdev(), of_node.rdev());
        assert_ne!(input.dev(), of_node.dev(), "it is the node's own");
    }
    // It covers what is not to be read.
    let text = "echo lost > /proc/keys; cat /proc/keys /proc/self/mountinfo";
    let mounts = output_of(&container, text).await;
    let masks = mounts.lines().filter(|line| line.contains(" /null /proc/"));
    let masks: Vec<&str> = masks.collect();
    assert!(!masks.is_empty(), "{mounts}");
    let fixed = |mask: &&str| mask.split(' ').nth(5).unwrap().starts_with("ro");
    assert!(masks.iter().all(fixed), "{mounts}");
    remove(&rig, &container).await;
}

#[tokio::test]
async fn a_restarted_daemon_can_exec_in_recovered_containers() {
    let rig = Rig::new("further-later");
    let container = sleeper(&rig, "later").await;
    let later = Runtime::open(rig.paths.clone()).unwrap();
    let found = later.recover().await.unwrap();
    assert_eq!(
        run(&found[0], &script("echo $0; exit 6")).await,
        (6, "sh\n".into())
    );
    remove(&rig, &container).await;
}

#[tokio::test]
async fn the_shim_binary_cannot_be_written_from_inside() {
    let rig = Rig::new("further-sealed");
    let container = sleeper(&rig, "sealed").await;
    // A script whose interpreter is whatever runs it: as the first step of CVE-2019-5736.
    let root = format!("/proc/{}/root", container.pid().unwrap());
    std::fs::write(format!("{root}/trap"), "#!/proc/self/exe\n").unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(format!("{root}/trap"), mode).unwrap();
    let mut plan = script("");
    plan.args = vec!["/trap".into()];
    plan.streams = Streams::All;
    // It becomes the supervisor's own program, which finds no connection and goes.
    let process = container.exec(&plan).await.unwrap();
    let pid = process.control.pid();
    let opened = std::fs::OpenOptions::new()
        .write(true)
        .open(format!("/proc/{pid}/exe"));
    if let Ok(mut file) = opened {
        let error = std::io::Write::write(&mut file, b"hostile").unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EPERM));
    }
    assert_ne!(process.control.wait().await.code, 0);
    assert_eq!(run(&container, &script("exit 0")).await.0, 0);
    remove(&rig, &container).await;
}

#[tokio::test]
async fn no_link_through_proc_makes_a_directory_of_the_host_the_working_directory() {
    let rig = Rig::new("further-cwd");
    let container = sleeper(&rig, "cwd").await;
    let root = PathBuf::from(format!("/proc/{}/root", container.pid().unwrap()));
    std::fs::create_dir(root.join("step")).unwrap();
    // It leads to /step from the root, and from there to what the program's process has open: as in CVE-2024-21626, and
    // past a look at the first of two attempts.
    std::os::unix::fs::symlink("/proc/self/cwd/step", root.join("trap")).unwrap();
    let mut plan = script("readlink /proc/self/cwd");
    plan.cwd = Some("/trap".into());
    let open = root.join("step/step");
    for number in 3..24 {
        std::os::unix::fs::symlink(format!("/proc/self/fd/{number}"), &open).unwrap();
        // It may be refused as well.
        if let Ok(end) = container.run(&plan, SOON, KEEP).await {
            let inside = String::from_utf8_lossy(&end.output).into_owned();
            assert_eq!(inside, "/step\n", "by descriptor {number}");
        }
        std::fs::remove_file(&open).unwrap();
    }
    remove(&rig, &container).await;
}

#[tokio::test]
async fn a_lease_that_begins_after_an_exec_kills_and_delays_no_exit() {
    let rig = Rig::new("late-lease");
    for (id, until, code) in [
        ("late-lease-expired", std::time::Duration::ZERO, 137),
        (
            "late-lease-held",
            std::time::Duration::from_secs(1 << 32),
            7,
        ),
    ] {
        let script = "until [ -e /dev/shm/end ]; do sleep 0.05; done; exit 7";
        let container = started(&rig, &rig.plan(id, script)).await;
        output_of(&container, "true").await;
        container.lease_late(until).await.unwrap();
        if code == 7 {
            drop(
                container
                    .run(&self::script(": > /dev/shm/end"), SOON, KEEP)
                    .await,
            );
        }

        let ended = tokio::time::timeout(SOON, container.wait()).await;
        assert_eq!(ended.unwrap().code, code);
        remove(&rig, &container).await;
    }
}

#[tokio::test]
async fn an_ended_lease_kills_nothing_and_only_a_later_one_begins_again() {
    let rig = Rig::new("ended-lease");
    let container = started(&rig, &rig.plan("ended-lease", "sleep 999")).await;
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
    let now =
        std::time::Duration::from_secs_f64(uptime.split(' ').next().unwrap().parse().unwrap());
    let length = std::time::Duration::from_secs(4);
    let step = std::time::Duration::from_millis(1);
    container.lease_late(now + length).await.unwrap();
    container.end_lease(now + length).await.unwrap();
    container.lease_late(now + length).await.unwrap_err();
    tokio::time::timeout(length * 5 / 4, container.wait())
        .await
        .unwrap_err();

    container.lease_late(now + length + step).await.unwrap();
    let ended = tokio::time::timeout(SOON, container.wait()).await;
    assert_eq!(ended.unwrap().code, 137);
    remove(&rig, &container).await;
}
