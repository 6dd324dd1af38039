//! Tests the values for cgroup v2 against a directory of plain files.

use super::*;

/// Returns the settings as lines, or the error. The parent has two CPUs.
fn lines(files: &[&str], old: &Limits, new: &Limits) -> String {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("one");
    std::fs::create_dir(&path).unwrap();
    std::fs::write(parent.path().join("cpuset.cpus.effective"), "0-1\n").unwrap();
    for file in files {
        std::fs::write(path.join(file), "").unwrap();
    }
    let group = Group {
        unified: Some(path),
        counts_unified: true,
        legacy: Vec::new(),
    };
    let line = |(file, value): (PathBuf, String)| {
        format!("{} {};", file.file_name().unwrap().display(), value.trim())
    };
    match settings(&group, old, new) {
        Ok(settings) => settings.into_iter().map(line).collect(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn limits_are_set_and_dropped() {
    let limits = Limits {
        memory_bytes: Some(100),
        memory_and_swap: Some(130),
        cpu_shares: Some(512),
        cpu_period: Some(50_000),
        cpus: Some("1".into()),
        io_weight: Some(500),
        disks: [
            ((IoControl::Weight, 8, 0), 10),
            ((IoControl::WriteIops, 8, 0), 7),
        ]
        .into(),
        ..Limits::default()
    };
    let (files, none) = (["io.weight", "memory.swap.max"], Limits::default());
    assert_eq!(
        lines(&files, &none, &limits),
        "cpu.weight 59;cpu.max max 50000;cpuset.cpus 1;cpuset.mems ;io.weight 4950;io.weight 8:0 1;io.max 8:0 wiops=7;\
         memory.swap.max 30;memory.max 100;"
    );
    assert_eq!(
        lines(&files, &limits, &none),
        "cpu.weight 100;cpu.max max 100000;cpuset.cpus 0-1;cpuset.mems ;io.weight 100;io.weight 8:0 default;\
         io.max 8:0 wiops=max;memory.swap.max max;memory.max max;"
    );
    assert!(
        lines(&["io.bfq.weight", "memory.swap.max"], &none, &limits).contains("io.bfq.weight 500;")
    );
}

#[test]
fn options_of_version_1_are_ignored() {
    let limits = Limits {
        swappiness: Some(0),
        oom_kill_disable: true,
        ..Limits::default()
    };
    assert_eq!(lines(&[], &Limits::default(), &limits), "");
}

#[test]
fn what_the_node_cannot_apply_is_refused() {
    let refusal = |change: fn(&mut Limits)| {
        let mut limits = Limits::default();
        change(&mut limits);
        lines(&[], &Limits::default(), &limits)
    };
    for (found, words) in [
        (
            refusal(|it| it.cpus = Some("1-2".into())),
            "this node has 0-1",
        ),
        (refusal(|it| it.io_weight = Some(10)), "bfq"),
        (
            refusal(|it| (it.memory_bytes, it.memory_and_swap) = (Some(1), Some(1))),
            "swapaccount",
        ),
    ] {
        assert!(found.contains(words), "{found}");
    }
}

#[test]
fn the_minimum_default_and_maximum_of_shares_are_those_of_weights() {
    assert_eq!([2, 1024, 262_144].map(cpu_weight), [1, 100, 10_000]);
}
