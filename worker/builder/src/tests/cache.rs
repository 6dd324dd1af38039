//! When steps are cached.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, SystemTime};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::rig::Rig;
use crate::Options;

const FILE: &str = "FROM box\nCOPY a /\nRUN cat /a /proc/sys/kernel/random/uuid > /out\nARG V\n\
                    RUN --mount=src=b,dst=/b --mount=type=cache,dst=/c echo $V | tee /v /c/v\nLABEL l=1";

#[test]
fn a_step_runs_again_only_if_its_input_changed() {
    let rig = Rig::new();
    rig.write("a", "1");
    rig.write("b", "1");
    let first = rig.build(FILE);
    assert_eq!(first.cached(), "......");

    let touched = fs::File::open(rig.path("a")).unwrap();
    touched.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    rig.write("unrelated", "");
    let mut options = Options::default();
    options.args.insert("https_proxy".into(), "p".into());
    let again = rig.build_with(FILE, options.clone());
    assert_eq!(again.cached(), ".cc.c.");
    assert_eq!(again.image().digest, first.image().digest);

    options.args.insert("V".into(), "2".into());
    assert_eq!(rig.build_with(FILE, options).cached(), ".cc...");
    rig.write("b", "2");
    assert_eq!(rig.build(FILE).cached(), ".cc...");
    rig.write("a", "2");
    assert_eq!(rig.build(FILE).cached(), "......");
    fs::set_permissions(rig.path("a"), fs::Permissions::from_mode(0o600)).unwrap();
    let before = rig.build(FILE);
    assert_eq!(before.cached(), "......");

    let no_cache = Options {
        no_cache: true,
        ..Options::default()
    };
    let fresh = rig.build_with(FILE, no_cache);
    assert_eq!(fresh.cached(), "......");
    assert_ne!(fresh.file("/out"), before.file("/out"));
    assert_eq!(rig.build(FILE).image().digest, fresh.image().digest);
}

#[test]
fn pruning_keeps_images_whole() {
    let rig = Rig::new();
    rig.write("a", "1");
    rig.write("b", "1");
    let digest = rig.build(FILE).image().digest;
    let prune = |all, before| rig.builder.prune(all, before).unwrap();
    assert_eq!(prune(true, SystemTime::UNIX_EPOCH), 0);
    // Only the cache mount takes space of its own.
    assert!(prune(false, SystemTime::now()) > 0);
    assert_eq!(
        fs::read_dir(rig.paths.data.join("mounts")).unwrap().count(),
        0
    );
    assert_eq!(rig.store.remove(&digest).unwrap().layers, 0);
    assert_eq!(rig.build(FILE).cached(), ".cc.c.");
    assert_eq!(prune(true, SystemTime::now()), 0);
    assert_eq!(rig.store.remove(&digest).unwrap().layers, 3);
    assert_eq!(rig.build(FILE).cached(), "......");
}

#[test]
fn a_step_without_a_layer_invalidates_the_later_ones() {
    let rig = Rig::new();
    let file = "FROM box AS compile\nRUN --mount=type=cache,dst=/c --mount=src=v,dst=/v cp /v /c/bin\n\
                FROM compile\nRUN --mount=type=cache,dst=/c cp /c/bin /out";
    for version in ["one", "two", "one"] {
        rig.write("v", version);
        rig.build(file)
            .has(&[("/out", &format!("644 0:0 {version}"))]);
    }
}

#[test]
fn a_reverted_source_is_rebuilt_by_a_tool_that_compares_times() {
    let rig = Rig::new();
    let file = "FROM box\nCOPY version /\nCOPY source /\n\
                RUN --mount=type=cache,dst=/c [ /source -nt /c/app ] || [ ! -e /c/app ] && cp -p /source /c/app; cp /c/app /";
    for (release, source) in [(1, "good"), (2, "faulty"), (3, "good")] {
        rig.write("version", &release.to_string());
        rig.write("source", source);
        let edited = SystemTime::UNIX_EPOCH + Duration::from_secs(release * 1000);
        let written = fs::File::open(rig.path("source")).unwrap();
        written.set_modified(edited).unwrap();
        rig.build(file)
            .has(&[("/app", &format!("644 0:0 {source}"))]);
    }
}

#[test]
fn files_keep_the_fractions_of_their_times() {
    let rig = Rig::new();
    rig.write("a", "1");
    let edited = SystemTime::UNIX_EPOCH + Duration::from_millis(1750);
    fs::File::open(rig.path("a"))
        .unwrap()
        .set_modified(edited)
        .unwrap();
    let built =
        rig.build("FROM box\nCOPY a /\nRUN mv /a /b\nRUN --mount=dst=/c stat -c %y /b /c/a");
    assert_eq!(
        built.output().matches(":01.75").count(),
        2,
        "{}",
        built.output()
    );
}

/// Creates the image `make`, with this machine's GNU make and its libraries.
fn create_make_image(rig: &Rig) {
    // `tests/with-programs` sets the variable on a machine without it.
    let make = std::env::var("SKEP_MAKE").unwrap_or_else(|_| "/usr/bin/make".into());
    let linked =
        String::from_utf8(Command::new("ldd").arg(&make).output().unwrap().stdout).unwrap();
    let libraries = linked.split_whitespace().filter(|it| it.starts_with('/'));
    for (from, to) in libraries
        .map(|it| (it, it))
        .chain([(&*make, "/usr/bin/make")])
    {
        let to = format!("tools{to}");
        rig.write(&to, "");
        fs::copy(from, rig.path(&to)).expect("install make");
    }
    let built = rig.build("FROM box\nCOPY tools /");
    rig.store.set_name("make", built.image().digest).unwrap();
    fs::remove_dir_all(rig.path("tools")).unwrap();
}

#[test]
fn edits_and_reverts_give_what_make_builds_without_a_cache() {
    const MAKEFILE: &str = "/app: /obj/a /obj/b\n\tcat $^ > $@\n/obj/%: /src/%\n\tcat $< > $@\n";
    let file = |cache: &str| {
        format!(
            "FROM make\nCOPY release Makefile /\nCOPY a /src/\nCOPY b /src/\nRUN --mount=type=cache,id={cache},dst=/obj make"
        )
    };
    // A build without the cache replaces cached steps, so it has a builder of its own.
    let rigs = [Rig::new(), Rig::new()];
    rigs.iter().for_each(create_make_image);
    let write = |name: &str, text: &str| rigs.iter().for_each(|it| it.write(name, text));
    write("Makefile", MAKEFILE);
    for seed in 0..2 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut sources = [("a", false), ("b", false)];
        sources.iter().for_each(|(name, _)| write(name, "good "));
        for release in 0..6 {
            // With the same earlier steps, BuildKit too reuses a copy with the times that it had then.
            write("release", &format!("{seed}.{release}"));
            let (name, is_edited) = &mut sources[rng.random_range(0..2)];
            *is_edited = !*is_edited;
            write(name, if *is_edited { "edit " } else { "good " });
            let no_cache = Options {
                no_cache: true,
                ..Options::default()
            };
            let fresh = rigs[1].build_with(&file(&format!("{seed}.{release}")), no_cache);
            assert_ne!(fresh.file("/app"), "missing");
            let cached = rigs[0].build(&file("objects"));
            assert_eq!(
                cached.file("/app"),
                fresh.file("/app"),
                "seed {seed}, release {release}"
            );
        }
    }
}

#[test]
fn only_a_build_that_has_lost_its_name_is_removed_with_its_cache() {
    let rig = Rig::new();
    let [_never_named, first, used, last] = ["1", "2", "3", "4"].map(|content| {
        rig.write("a", content);
        rig.build("FROM box\nCOPY a /").image().digest
    });
    for digest in [first, used, last] {
        rig.store.set_local_name("app:1", digest).unwrap();
    }
    rig.store.claim("task", &used).unwrap();
    assert_eq!(rig.store.replaced_builds(), [first]);
    let cached = rig.store.cache_entries().len();

    assert_eq!(
        [first, used, last].map(|digest| rig.store.prune_build(&digest).unwrap()),
        [true, false, false]
    );
    assert_eq!(rig.store.cache_entries().len(), cached - 1);
}
