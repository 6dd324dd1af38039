//! `RUN`, its mounts, stages, and builds that end early.

use std::process::Command;

use super::rig::{Rig, Running};
use crate::{BuildError, Builder, Event, Network, Options};

#[test]
fn a_layer_holds_what_the_command_changed_and_nothing_else() {
    let rig = Rig::new();
    let built = rig.build(
        "FROM box\nARG A=arg\nENV B=env\n\
         RUN mkdir -p /d/old /home/web && touch /gone && chown web /home/web && chmod 700 /home/web\n\
         RUN rm -r /d /gone && mkdir -p /d/new && echo changed >> /etc/hosts\n\
         RUN <<E\n#!/bin/awk -f\nBEGIN { print \"script\" }\nE\n\
         USER web\nRUN --mount=type=tmpfs,dst=/home/web/t/u cat <<E > /home/web/out\n$A $B $HOME $(id -G)\nE",
    );
    assert_eq!(built.output(), "script\n");
    built.has(&[
        ("/d", "755 0:0 [new]"),
        ("/gone", "missing"),
        ("/etc", "755 0:0 [group passwd]"),
        ("/.dockerenv", "missing"),
        ("/proc", "755 0:0 []"),
        ("/home/web", "700 33:0 [out]"),
        ("/home/web/out", "644 33:34 arg env /srv 34 40\n"),
    ]);
    // Three of the base image; the script changed nothing.
    assert_eq!(built.image().layers.len(), 6);
    assert!(
        !built
            .image()
            .config
            .env
            .iter()
            .any(|it| it.starts_with("A="))
    );
    let history = rig.store.history(built.image()).unwrap();
    assert_eq!(history[1].created_by, "USER web");
    assert!(history[0].size > 0 && history[1].size == 0);
}

#[test]
fn mounts_and_networks_are_there_only_for_their_step() {
    let rig = Rig::new();
    rig.write("src/file", "context\n");
    let options = Options {
        hosts: vec![("db".into(), [10, 0, 0, 9].into())],
        ..Options::default()
    };
    let built = rig.build_with(
        "FROM box AS lib\nRUN mkdir /l && echo one > /l/a\nRUN echo two > /l/b\nFROM box\n\
         RUN --mount=src=src,dst=/m cat /m/file && ! touch /m/new 2>/dev/null\n\
         RUN --mount=src=src,dst=/m,rw echo changed > /m/file\n\
         RUN --mount=src=src/file,dst=/f --mount=from=lib,src=/l,dst=/l cat /f /l/*\n\
         RUN --mount=type=cache,dst=/c echo kept > /c/x\n\
         RUN --mount=type=cache,id=/c,dst=/other,sharing=locked cat /other/x\n\
         RUN --network=none grep db /etc/hosts && ping -c 1 127.0.0.1 > /dev/null && ip -o address | grep -cv ': lo ' || true\n\
         RUN readlink /proc/self/ns/net",
        options,
    );
    let host = std::fs::read_link("/proc/self/ns/net").unwrap();
    let expected = "context\ncontext\none\ntwo\nkept\n10.0.0.9\tdb\n0\n";
    assert_eq!(built.output(), format!("{expected}{}\n", host.display()));
    let base = rig.store.image(&rig.store.named("box").unwrap()).unwrap();
    assert_eq!(built.image().layers, base.layers);

    let offline = |step: &str| {
        let options = Options {
            network: Network::None,
            ..Options::default()
        };
        rig.build_with(&format!("FROM box\n{step}"), options)
    };
    let inside = offline("RUN readlink /proc/self/ns/net").output();
    assert!(inside.starts_with("net:") && inside.trim() != host.to_str().unwrap());
    for step in ["RUN --network=host true", "ADD http://127.0.0.1:1/a /"] {
        assert!(offline(step).error().contains("the build has none"));
    }
}

#[test]
fn a_secret_is_stored_nowhere() {
    let rig = Rig::new();
    let dockerfile = "FROM box\nUSER web\n\
        RUN --mount=type=secret,id=s,uid=33,required --mount=type=secret,id=s,env=S --mount=type=secret,id=none \
        echo $S | cat - /run/secrets/* | wc -c > /tmp/length";
    let with = |secret: &str| Options {
        secrets: [("s".into(), secret.into())].into(),
        ..Options::default()
    };
    assert!(
        rig.build(dockerfile)
            .error()
            .contains("--secret id=s,src=FILE")
    );
    let built = rig.build_with(dockerfile, with("hunter2hunter2"));
    built.has(&[("/tmp/length", "644 33:34 29\n"), ("/run", "missing")]);
    let mut grep = Command::new("grep");
    let found = grep.args(["-rl", "hunter2"]).arg(rig.root.path()).output();
    assert_eq!(found.unwrap().status.code(), Some(1));
    assert_eq!(rig.build_with(dockerfile, with("other")).cached(), "..c");
}

#[test]
fn independent_stages_run_at_once_and_triggers_run_first() {
    let rig = Rig::new();
    // Each waits for the other.
    let meet = |own: &str, other: &str| {
        format!(
            "FROM box AS {own}\nRUN --mount=type=cache,dst=/c touch /{own} /c/{own}; until [ -e /c/{other} ]; do sleep 0.02; done\n"
        )
    };
    let last = "FROM box AS unused\nRUN false\nFROM a AS base\nONBUILD COPY --from=b /b /\nFROM base\nRUN --mount=from=b,dst=/m ls /a /b";
    let built = rig.build(&[&meet("a", "b"), &meet("b", "a"), last].concat());
    assert_eq!(built.output(), "/a\n/b\n");
    let config = &rig.store.inspect(built.image()).unwrap()["Config"];
    assert!(config["OnBuild"].is_null() && config["Cmd"][0] == "sh");
}

/// Starts a build, and waits until its last step runs.
fn hanging(rig: &Rig) -> Running {
    let dockerfile = "FROM box\nRUN touch /done\nRUN echo started; sleep 1000";
    let mut running = rig.start(dockerfile, Options::default());
    while !matches!(running.1.blocking_recv().unwrap(), Event::Output { .. }) {}
    running
}

#[test]
fn a_build_that_ends_early_leaves_only_its_finished_steps() {
    let rig = Rig::new();
    let failed = rig.build("FROM box AS a\nRUN sleep 1000\nFROM box AS b\n\nRUN echo why >&2; exit 3\nFROM a\nCOPY --from=b / /");
    assert_eq!(
        failed.error(),
        "Dockerfile:5: RUN echo why >&2; exit 3: exited with code 3"
    );
    assert_eq!(failed.output(), "why\n");
    assert!(
        rig.build("FROM box\nRUN [\"none\"]")
            .error()
            .contains("none")
    );
    assert_eq!(
        rig.build("FROM none").error(),
        "Dockerfile:1: FROM none: no image none"
    );

    let running = hanging(&rig);
    running.0.abort();
    assert_eq!(rig.finish(running).result, Err(BuildError::Cancelled));
    rig.assert_nothing_left();

    // What the next daemon finds after a kill: a running container and its files.
    let running = hanging(&rig);
    let next = Builder::open(rig.store.clone(), rig.paths.clone());
    rig.runtime.block_on(next);
    assert!(rig.finish(running).result.is_err());
    rig.assert_nothing_left();
    assert_eq!(rig.store.images().len(), 1);
    assert_eq!(rig.build("FROM box\nRUN touch /done").cached(), ".c");
}

#[test]
fn stages_and_the_image_count_toward_limits() {
    let rig = Rig::new();
    let large = format!("FROM scratch AS s0\nARG a=x\n{}", "ARG a=$a$a\n".repeat(19));
    let stages = (1..200).map(|it| format!("FROM s{} AS s{it}\n", it - 1));
    let labels = (0..20).map(|it| format!("LABEL v{it}=$a\n"));
    for (rest, reason) in [
        (stages.collect::<String>(), "total size"),
        (labels.collect(), "settings and history"),
    ] {
        let error = rig.build(&format!("{large}{rest}")).error();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_trigger_that_reads_a_partial_context_asks_for_all_of_it() {
    let rig = Rig::new();
    rig.write("a", "");
    let built = rig.build("FROM box AS base\nONBUILD COPY . /app\nFROM base");
    assert_eq!(
        built.result.err(),
        Some(crate::BuildError::NeedsWholeContext)
    );
}
