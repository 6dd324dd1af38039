//! Options of a build and of `COPY` that change what goes into the image.

use std::time::SystemTime;

use skep_proto::spec::Ulimit;

use super::rig::Rig;
use crate::{Event, Limits, Options};

#[test]
fn copy_keeps_parents_and_leaves_out_excluded_files() {
    let rig = Rig::new();
    for path in [
        "a/p.json",
        "a/x.md",
        "a/b/p.json",
        "a/b/y.md",
        "c/z",
        "top.md",
        "top.txt",
    ] {
        rig.write(path, path);
    }
    let built = rig.build(
        "FROM scratch\nCOPY --parents **/p.json c none* /p\nCOPY --parents --exclude=b/*.md a/./b /q/\n\
         COPY --exclude=*.md --exclude=b a top.* /r/",
    );
    built.has(&[
        ("/p", "755 0:0 [a c]"),
        ("/p/a", "755 0:0 [b p.json]"),
        ("/p/a/b", "755 0:0 [p.json]"),
        ("/p/c/z", "644 0:0 c/z"),
        ("/q", "755 0:0 [b]"),
        ("/q/b", "755 0:0 [p.json]"),
        ("/r", "755 0:0 [p.json top.txt]"),
    ]);
    for (source, reason) in [
        ("a/none", "not in the build context"),
        ("a/./../../x", "outside"),
    ] {
        let error = rig
            .build(&format!("FROM scratch\nCOPY --parents {source} /"))
            .error();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn squash_leaves_one_layer_above_the_base_image() {
    let rig = Rig::new();
    let options = Options {
        squash: true,
        ..Options::default()
    };
    let file = "FROM box\nRUN echo 1 > /gone && mkdir /d && echo 2 > /d/kept\nRUN rm /gone /etc/group && rmdir /tmp && touch /tmp";
    let built = rig.build_with(file, options);
    built.has(&[
        ("/gone", "missing"),
        ("/d/kept", "644 0:0 2\n"),
        ("/etc", "755 0:0 [passwd]"),
        ("/tmp", "644 0:0 "),
        ("/bin", "777 0:0 -> usr/bin"),
    ]);
    assert_eq!(built.image().layers.len(), 4);
    let history = rig.store.history(built.image()).unwrap();
    assert!(history[0].size > 0 && history[0].size < 20_000 && history[1].size == 0);
}

#[test]
fn an_image_serves_as_the_cache_of_a_node_that_has_none() {
    let rig = Rig::new();
    let file = "FROM box\nENV A=1\nRUN cat /proc/sys/kernel/random/uuid > /out\nRUN true";
    let first = rig.build(file).image().digest;
    let from = |name: &str, cache_from_only| Options {
        cache_from: vec![name.to_owned()],
        cache_from_only,
        ..Options::default()
    };
    rig.store.set_name("first:1", first).unwrap();
    assert_eq!(rig.build_with(file, from("none", false)).cached(), "..cc");
    assert_eq!(rig.build_with(file, from("none", true)).cached(), "....");
    rig.builder.prune(true, SystemTime::now()).unwrap();
    let again = rig.build_with(file, from("first:1", false));
    assert_eq!(
        (again.cached().as_str(), again.image().digest),
        (".ccc", first)
    );
    assert_eq!(
        rig.build_with(&file.replace("A=1", "A=2"), from("first:1", true))
            .cached(),
        "...."
    );
}

#[test]
fn another_platform_is_built_with_the_nodes_own_tools_and_takes_no_name_from_it() {
    let rig = Rig::new();
    let options = || Options {
        platform: "linux/arm/v6".parse().unwrap(),
        ..Options::default()
    };
    let built = rig.build_with(
        "FROM --platform=$BUILDPLATFORM box AS tools\nARG TARGETARCH TARGETVARIANT\nRUN echo $TARGETARCH $TARGETVARIANT > /for\n\
         FROM scratch\nCOPY --chmod=755 --from=tools /for /",
        options(),
    );
    built.has(&[("/for", "755 0:0 arm v6\n")]);
    assert_eq!(built.image().platform, options().platform);
    assert!(
        rig.build_with("FROM box", options())
            .error()
            .contains("no image box")
    );

    let (own, other) = (rig.store.named("box"), built.image().digest);
    rig.store.set_name("box", other).unwrap();
    assert_eq!(
        (rig.store.named("box"), rig.store.all_named("box").len()),
        (own, 2)
    );
    assert_eq!(rig.store.names_of(&other), ["box"]);
    let error = rig
        .build_with("FROM box\nRUN [\"/for\"]", options())
        .error();
    assert!(error.contains("binfmt_misc"), "{error}");
    rig.store.remove(&other).unwrap();
    assert_eq!(
        (rig.store.named("box"), rig.store.all_named("box").len()),
        (own, 1)
    );
}

#[test]
fn limits_apply_to_each_step() {
    let rig = Rig::new();
    let limits = Limits {
        memory: 16 << 20,
        cpuset_cpus: "0".into(),
        shm_size: 1 << 20,
        ulimits: vec![Ulimit {
            name: "nofile".into(),
            soft: 77,
            hard: 99,
        }],
        ..Limits::default()
    };
    let options = Options {
        limits,
        ..Options::default()
    };
    let file = "FROM box\nRUN echo $(ulimit -n) $(nproc) $(($(stat -fc '%b * %S' /dev/shm)))\nRUN [\"dd\", \"if=/dev/zero\", \"of=/dev/null\", \"bs=64M\", \"count=1\"]";
    let built = rig.build_with(file, options);
    assert_eq!(built.output(), "77 1 1048576\n");
    assert!(
        matches!(built.events.last(), Some(Event::Exited { code: 137, .. })),
        "{built:?}"
    );
}

#[test]
fn a_stage_that_a_context_replaces_does_not_run() {
    let rig = Rig::new();
    rig.write("settings", "production");
    let context = rig.build("FROM scratch\nCOPY settings /").image().digest;
    rig.store.set_name("given", context).unwrap();

    let file = "FROM missing AS given\nRUN false\nFROM scratch\nCOPY --from=given /settings /";
    rig.build(file).has(&[("/settings", "644 0:0 production")]);
}
