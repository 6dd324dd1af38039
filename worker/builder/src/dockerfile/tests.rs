//! Tests of parsing.

use super::*;

fn kinds(body: &str) -> Vec<Kind> {
    let file = parse(format!("FROM a\n{body}").as_bytes()).expect(body);
    let instructions = file.stages[0].instructions.iter();
    instructions.map(|it| it.kind.clone()).collect()
}

fn shell(text: &str) -> Kind {
    Kind::Run(Command::Shell(text.to_owned()))
}

#[test]
fn commands_keep_their_text() {
    for (body, expected) in [
        ("run a \\\n  # note\n\n  b \\ \n c", shell("a   b  c")),
        ("RUN echo '#' \\\\", shell("echo '#' \\\\")),
        ("RUN [ -f x ] && y", shell("[ -f x ] && y")),
        ("RUN echo $((1 << 2))", shell("echo $((1 << 2))")),
        ("RUN echo '<<E' <<<x", shell("echo '<<E' <<<x")),
        ("RUN <<E\na\n\n# b\nE", shell("a\n\n# b\n")),
        ("RUN --network=none <<-'E'\n\ta\n\tE", shell("a\n")),
        ("RUN <<E\nE \nE", shell("E \n")),
        ("RUN cat <<E \na \nE ", shell("cat <<E\na \nE\n")),
        ("RUN <<E\n#!/a\nE", Kind::Script("#!/a\n".into())),
        ("RUN <<E python\nx\nE", shell("<<E python\nx\nE\n")),
        ("RUN cat << E\nFROM\nE", shell("cat << E\nFROM\nE\n")),
        ("RUN a <<A 3<<B\nA\nb\nB", shell("a <<A 3<<B\nA\nb\nB\n")),
        ("ENTRYPOINT [ ]", Kind::Entrypoint(Command::Exec(vec![]))),
        (
            "CMD [\"a b\"]",
            Kind::Cmd(Command::Exec(vec!["a b".into()])),
        ),
        ("onbuild RUN <<E\nE", Kind::Onbuild("RUN <<E\nE".into())),
    ] {
        let user = Kind::User("u".into());
        assert_eq!(kinds(&format!("{body}\nUSER u")), [expected, user]);
    }
}

#[test]
fn the_escape_directive_changes_the_continuation() {
    let file = parse(b"# escape=`\r\nFROM a\r\nRUN a\\ `\r\nb\\\r\nUSER u").unwrap();
    let instructions = &file.stages[0].instructions;
    assert_eq!(instructions[0].kind, shell("a\\ b\\"));
    assert_eq!(instructions[1].line, 5);
}

#[test]
fn errors_name_the_line() {
    for (text, line, reason) in [
        ("", 1, "no FROM"),
        ("# a\nRUN x", 2, "before the first FROM"),
        ("FROM a\n\nRUN a \\\n b\nCOPPY a b", 5, "COPPY"),
        ("FROM a\nCOPY a", 2, "two arguments"),
        ("FROM a\nRUN", 2, "needs a command"),
        ("FROM a\nRUN <<E\nx", 2, "no end"),
        ("FROM a\nCOPY a <<E\nE", 2, "only be a source"),
        ("FROM a AS 1", 1, "stage name"),
        ("FROM a\nONBUILD FROM b", 2, "cannot follow"),
        ("FROM a\nONBUILD ONBUILD USER b", 2, "cannot follow"),
        ("# escape=x\nFROM a", 1, "escape"),
        ("# escape=`\n# syntax=me/other\nFROM a", 2, "syntax"),
        (&"FROM a\n".repeat(257), 257, "limit"),
        (&"ONBUILD ".repeat(100_000), 1, "cannot follow"),
    ] {
        let error = parse(text.as_bytes()).unwrap_err();
        assert!(
            error.line == line && error.reason.contains(reason),
            "{error:?}"
        );
    }
}
