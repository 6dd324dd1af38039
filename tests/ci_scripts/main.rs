//! The scripts in `.ci` that choose what to run, in a scratch repository where `cargo` and `apt-get` are stubs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;

/// Lists `$SLOW_TESTS` tests and logs every other call. A call fails if its arguments contain `$FAILING`.
const CARGO: &str = r#"#!/bin/sh
case "$*" in *--list*) seq -f 'slow_%g::case: test' "${SLOW_TESTS:-0}"; exit ;; esac
echo "$*" >>"$CALLS"
case "$*" in *"${FAILING:-no argument}"*) exit 1 ;; esac
"#;

struct Repository(TempDir);

impl Repository {
    fn new() -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        fs::create_dir(repository.path("bin")).unwrap();
        for (program, script) in [
            ("cargo", CARGO),
            ("chromedriver", ""),
            ("apt-get", "#!/bin/sh\nexit 1\n"),
        ] {
            let stub = repository.path("bin").join(program);
            fs::write(&stub, script).unwrap();
            fs::set_permissions(&stub, fs::Permissions::from_mode(0o755)).unwrap();
        }

        let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci");
        let scripts = scripts.display();
        repository.run(&format!(
            "git init -q && cp -r '{scripts}' . && : >.ci/passed && echo 1 >source"
        ));
        repository.commit();
        repository
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn try_run(&self, script: &str) -> Output {
        fs::create_dir_all(self.path("clone")).unwrap();
        let programs = std::env::var("PATH").unwrap();
        Command::new("bash")
            .args(["-ec", script])
            .current_dir(self.path("clone"))
            .env_clear()
            .env("PATH", format!("{}:{programs}", self.path("bin").display()))
            .env("CALLS", self.path("calls"))
            .output()
            .unwrap()
    }

    fn run(&self, script: &str) -> String {
        let output = self.try_run(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn commit(&self) {
        self.run("git add -A && git -c user.name=test -c user.email=test@skep.invalid commit -qm test --allow-empty");
    }

    /// The arguments of each call of `cargo` since this was last called.
    fn take_calls(&self) -> Vec<String> {
        let calls = fs::read_to_string(self.path("calls")).unwrap_or_default();
        fs::write(self.path("calls"), "").unwrap();
        calls.lines().map(str::to_owned).collect()
    }

    /// The parts of `.ci/full` that are not stale.
    fn passed(&self) -> String {
        self.run(r#".ci/full --list | awk '$2 == "passed" { print $1 }' | xargs"#)
            .trim()
            .to_owned()
    }
}

#[test]
fn a_pass_counts_until_a_file_other_than_the_record_changes() {
    let repository = Repository::new();
    assert_eq!(repository.passed(), "");

    repository.run(".ci/full soak upgrade");
    assert_eq!(repository.passed(), "upgrade soak");
    repository.commit();
    assert_eq!(repository.passed(), "upgrade soak");

    repository.run("echo 2 >source");
    assert_eq!(repository.passed(), "");
    repository.commit();
    assert_eq!(repository.passed(), "");
}

#[test]
fn a_pass_with_uncommitted_changes_or_other_settings_is_not_recorded() {
    for change in [
        "echo 2 >source",
        "touch untracked",
        "export SKEP_SOAK_MINUTES=1",
    ] {
        let repository = Repository::new();

        let report = repository.run(&format!("{change} && .ci/full soak"));

        assert!(report.contains("not recorded"), "{change}: {report}");
        assert_eq!(repository.run("cat .ci/passed"), "", "{change}");
    }
}

#[test]
fn a_failure_withdraws_the_pass_and_stops_no_other_part() {
    let repository = Repository::new();
    repository.run(".ci/full slow");

    // The first of the commands of `slow` fails.
    let output = repository.try_run("FAILING=--ignored .ci/full slow soak");

    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(repository.passed(), "soak");
}

#[test]
fn each_slow_test_runs_in_exactly_one_part() {
    let repository = Repository::new();
    repository.run(".ci/full $(.ci/full --list | awk '/^slow/ { print $1 }')");
    let calls = repository.take_calls();
    let filters = calls.iter().filter_map(|call| call.split_once("--ignored"));
    let filters: Vec<&str> = filters.map(|(_, filters)| filters).collect();

    for test in [
        "volumes::one",
        "nodes::one",
        "docker::networks::one",
        "services::volumes::one",
        "rollouts::one",
        "a_new_module::one",
    ] {
        let parts = filters.iter().filter(|filters| selects(filters, test));
        assert_eq!(parts.count(), 1, "{test}: {filters:?}");
    }
}

/// Whether a test binary with these filters runs the test.
fn selects(filters: &str, test: &str) -> bool {
    let mut lists = filters.split("--skip");
    let wanted: Vec<&str> = lists.next().unwrap().split_whitespace().collect();
    (wanted.is_empty() || wanted.iter().any(|name| test.contains(name)))
        && !lists.any(|name| test.contains(name.trim()))
}

#[test]
fn a_part_does_not_run_after_its_build_failed() {
    let output = Repository::new().try_run(".ci/full static");

    let report = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(report.contains("because package failed"), "{report}");
}

#[test]
fn stale_runs_only_the_parts_without_a_pass_on_these_files() {
    let repository = Repository::new();
    repository.run(".ci/full soak && echo 2 >source");
    repository.commit();
    repository.run(
        r#".ci/full --list | awk -v head=$(git rev-parse HEAD) '$1 !~ /soak|upgrade|discovery/ || /^vm_/ { print $1, head, 1 }' >../passes
           cat ../passes >>.ci/passed
           echo discovery 0123456789ab 1 >>.ci/passed"#,
    );
    repository.take_calls();

    repository.run(".ci/full --stale");

    // The first has no record, the second an old one, and the third names a commit that the history lacks.
    let expected = [
        "test --workspace --test upgrade",
        "test --workspace --test soak -- --nocapture",
        "test --workspace --test discovery",
    ];
    assert_eq!(repository.take_calls(), expected);
    repository.run(".ci/full --stale");
    assert_eq!(repository.take_calls(), [""; 0]);
}

#[test]
fn consecutive_commits_run_each_slow_test_once() {
    const SLOW_TESTS: usize = 40;
    let repository = Repository::new();
    let run_share = format!("SLOW_TESTS={SLOW_TESTS} .ci/slow-share");
    let shares = repository.run(&format!("{run_share} | cut -d ' ' -f 4"));
    repository.take_calls();

    for _ in 0..shares.trim().parse().unwrap() {
        repository.commit();
        repository.run(&run_share);
    }

    let calls = repository.take_calls().join(" ");
    let count = |expected: &str| calls.split(' ').filter(|word| *word == expected).count();
    for number in 1..=SLOW_TESTS {
        assert_eq!(
            count(&format!("slow_{number}::case")),
            1,
            "{number}: {calls}"
        );
    }
    assert_eq!(count("doc"), 1, "{calls}");
    assert_eq!(count("browser"), 1, "{calls}");
}

#[test]
fn changed_features_are_tested_as_far_as_the_time_allows() {
    let repository = Repository::new();
    repository.run("touch slow_78.rs");
    repository.commit();

    let report = repository.run("SLOW_TESTS=280 .ci/slow-share --within -1");
    assert!(report.contains("SKIPPED share"), "{report}");
    assert!(repository.take_calls().is_empty());

    // Bash starts its clock at `SECONDS`, so one second is over after the first tests.
    for (seconds, expected) in [(1000, 11), (1, 3)] {
        let report = repository.run(&format!(
            "SECONDS=1 SLOW_TESTS=280 .ci/slow-share --within {seconds}"
        ));

        let calls = repository.take_calls().join(" ");
        assert!(calls.contains("slow_78::"), "{calls}");
        assert_eq!(calls.matches("::case").count(), expected, "{calls}");
        assert_eq!(report.contains("SKIPPED 8"), seconds == 1, "{report}");
    }
}

#[test]
fn a_share_that_fails_or_selects_nothing_is_an_error() {
    let repository = Repository::new();
    for (command, code) in [
        ("SLOW_TESTS=40 FAILING=--exact .ci/slow-share 1", 1),
        (".ci/slow-share 1", 1),
        ("SLOW_TESTS=40 FAILING=--exact .ci/slow-share --within 9", 1),
        (".ci/slow-share 0", 2),
        (".ci/slow-share 99", 2),
        ("SLOW_TESTS=2 .ci/full seeds", 1),
        (".ci/full no-such-part", 2),
    ] {
        let output = repository.try_run(command);
        assert_eq!(output.status.code(), Some(code), "{command}: {output:?}");
    }
}

#[test]
fn the_gate_needs_a_pass_of_each_part_since_the_last_release() {
    let repository = Repository::new();
    repository.run("git tag before");
    repository.commit();
    repository.run("git tag released");
    repository.commit();
    repository.run("git tag unmerged; git reset -q --hard released");
    repository.run("echo 'release=released' >>.ci/release.sh");
    repository.commit();
    repository.run("git tag after; echo 2 >source");
    repository.commit();
    repository.run(
        r#".ci/full --list | awk -v head=$(git rev-parse HEAD) '$1 != "soak" { print $1, head, 1 }' >../others"#,
    );

    for (tag, passes) in [
        ("after", true),
        ("released", false),
        ("before", false),
        ("unmerged", false),
        ("never", false),
    ] {
        let output = repository.try_run(&format!(
            "git tag --list {tag} --format 'soak %(objectname:short=12) 1' | cat - ../others >.ci/passed; .ci/full --gate"
        ));

        assert_eq!(output.status.success(), passes, "{tag}: {output:?}");
        assert_eq!(
            output.stderr.ends_with(b".ci/full soak\n"),
            !passes,
            "{tag}"
        );
    }
}
