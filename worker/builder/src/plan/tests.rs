//! Tests of what instructions mean.

use serde_json::Value;

use super::*;
use crate::dockerfile;
use crate::key;

/// Applies instructions to an image that has a command, with `--build-arg GIVEN=g` and the global `ARG TOP=t`.
fn apply(body: &str) -> Result<(Settings, Option<Action>), String> {
    let file = dockerfile::parse(format!("FROM a\n{body}").as_bytes()).expect(body);
    let base = json!({ "Env": ["PATH=/bin"], "Cmd": ["sh"], "OnBuild": null, "Hostname": "" });
    let mut settings: Settings = serde_json::from_value(base).unwrap();
    let arguments = Arguments {
        given: &[("GIVEN".into(), "g".into())].into(),
        globals: &[("TOP".into(), "t".into())].into(),
        budget: &Budget::default(),
    };
    let mut last = None;
    for step in &file.stages[0].instructions {
        last = settings.apply(step, arguments)?;
    }
    Ok((settings, last))
}

#[test]
fn instructions_set_the_configuration() {
    let env = |entry: &str| json!(["PATH=/bin", entry]);
    for (body, key, expected) in [
        (
            "ENV A=1 PATH=/x:$PATH$A",
            "Env",
            json!(["PATH=/x:/bin", "A=1"]),
        ),
        ("ENV A  b  \"c\"", "Env", env("A=b  c")),
        ("ENV A=$GIVEN$TOP", "Env", env("A=")),
        (
            "ARG GIVEN=x TOP D=d\nENV A=$GIVEN$TOP$D",
            "Env",
            env("A=gtd"),
        ),
        ("ENV A=e\nARG A=a\nUSER $A", "User", json!("a")),
        ("ARG A=a\nENV A=e\nARG A\nUSER $A", "User", json!("e")),
        ("ENV GIVEN=e\nARG GIVEN", "Env", env("GIVEN=e")),
        ("ARG A=1 B=x$A\nUSER $B", "User", json!("x1")),
        (
            "LABEL \"a b\"='c d' e=",
            "Labels",
            json!({ "a b": "c d", "e": "" }),
        ),
        ("WORKDIR a\nWORKDIR ../b/", "WorkingDir", json!("/b")),
        ("CMD echo $A", "Cmd", json!(["/bin/sh", "-c", "echo $A"])),
        ("SHELL [\"s\"]\nCMD a", "Cmd", json!(["s", "a"])),
        ("ENTRYPOINT [\"e\"]", "Cmd", Value::Null),
        ("CMD [\"c\"]\nENTRYPOINT [\"e\"]", "Cmd", json!(["c"])),
        ("VOLUME /a /b", "Volumes", json!({ "/a": {}, "/b": {} })),
        ("STOPSIGNAL SIGQUIT", "StopSignal", json!("SIGQUIT")),
        ("ONBUILD USER $U", "OnBuild", json!(["USER $U"])),
        (
            "ARG P='1 2-3/UDP'\nEXPOSE $P",
            "ExposedPorts",
            json!({ "1/tcp": {}, "2/udp": {}, "3/udp": {} }),
        ),
    ] {
        let config = serde_json::to_value(apply(body).expect(body).0).unwrap();
        assert_eq!(config[key], expected, "{body}");
    }
    let (settings, _) = apply("HEALTHCHECK --interval=2s --retries=4 CMD a b").unwrap();
    let health = settings.config.healthcheck.unwrap();
    assert_eq!(health.test, ["CMD-SHELL", "a b"]);
    assert_eq!((health.interval, health.retries), (2_000_000_000, 4));
}

#[test]
fn invalid_values_are_refused() {
    for (body, reason) in [
        ("ENV A", "NAME=VALUE"),
        ("ENV A=b c", "found c"),
        ("LABEL =b", "empty"),
        ("EXPOSE 70000", "not a port"),
        ("EXPOSE 80/icmp", "not a port"),
        ("STOPSIGNAL SIGNOPE", "not a signal"),
        ("HEALTHCHECK --interval=2 CMD a", "not a duration"),
        ("COPY --chmod=u+q a b", "not a mode"),
        ("COPY --from=$U a b", "--from is empty"),
        ("COPY http://a/b c", "use ADD"),
        ("ADD git@a:b.git c", "no SSH key"),
        ("ADD https://a/b.git?page=1 c", "Git URL"),
        ("ADD --checksum=v1 https://a/b.git c", "not a commit"),
        ("ADD --checksum=md5:0 http://a/b c", "not a digest"),
        ("RUN --network=front a", "default, host or none"),
        (
            "RUN --mount=type=ssh,required a",
            "type=ssh is not supported",
        ),
        ("RUN --mount=type=cache a", "target is missing"),
        ("RUN --mount=type=cache,dst=/a,from=b a", "from is not"),
        ("RUN --mount=target=. a", "cannot be /"),
    ] {
        let error = apply(body).unwrap_err();
        assert!(error.contains(reason), "{body}: {error}");
    }
}

#[test]
fn a_run_key_follows_what_the_command_can_see() {
    let key = |body: &str| match apply(body).unwrap().1 {
        Some(Action::Run(run)) => key::of_run(&run, &[], &[], &Default::default()),
        other => panic!("{other:?}"),
    };
    for (body, is_same) in [
        ("LABEL a=b\nEXPOSE 80\nCMD b\nRUN a", true),
        ("ARG UNSET\nrun  a", true),
        ("RUN --mount=type=ssh a", true),
        ("RUN b", false),
        ("ARG GIVEN\nRUN a", false),
        ("ENV A=1\nRUN a", false),
        ("USER u\nRUN a", false),
        ("WORKDIR /w\nRUN a", false),
        ("SHELL [\"s\"]\nRUN a", false),
        ("RUN --network=none a", false),
        ("RUN --mount=type=secret,id=s a", false),
    ] {
        assert_eq!(key(body) == key("RUN a"), is_same, "{body}");
    }
}

#[test]
fn small_dockerfiles_cannot_exceed_the_budget() {
    let large = format!("ARG a=x\n{}", "ARG a=$a$a\n".repeat(19));
    let shell = format!("SHELL [{}\"a\"]\n", "\"a\",".repeat(10_000));
    let pattern = format!("ARG p=?\n{}", "ARG p=$p$p\n".repeat(12));
    for body in [
        pattern.clone() + "COPY" + &" --exclude=$p".repeat(20) + " a b",
        pattern.clone() + "COPY" + &" $p".repeat(20),
        pattern + "USER ${unset#" + &"$p".repeat(20) + "}",
        large.clone() + &"LABEL v=$a\n".repeat(500),
        large.clone() + "ENV" + &" v=$a".repeat(500),
        large.clone() + "COPY" + &" $a".repeat(500),
        large.clone() + "USER " + &"${a:+b}".repeat(500),
        large + "USER ${a#" + &"*x".repeat(5000) + "}",
        "EXPOSE 1-20000\n".repeat(50),
        shell + &"CMD a\n".repeat(100),
    ] {
        let error = apply(&body).map(drop).unwrap_err();
        assert!(error.contains("total size"), "{error}");
    }
}

#[test]
fn the_cost_of_a_line_does_not_follow_the_number_of_variables() {
    let cpu = || {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        std::time::Duration::try_from(now).unwrap()
    };
    let cost = |lines: usize| {
        let lines =
            (0..lines).map(|it| format!("ENV E{it}=$PATH\nARG A{it}=$E0\nRUN a << b{it}\n"));
        let body = lines.collect::<String>().replace("RUN", "ONBUILD RUN");
        let start = cpu();
        apply(&body).unwrap();
        cpu() - start
    };
    let (few, many) = (cost(400), cost(4000));
    assert!(many < few * 25, "{few:?} {many:?}");
}
