//! Tests of variable interpolation.

use super::fixture::Fixture;

fn with_user(text: &str) -> Fixture {
    let compose = format!("services: {{a: {{user: '{text}', image: x}}}}");
    Fixture::new(&compose)
        .variable("SET", "v")
        .variable("EMPTY", "")
        .variable("OTHER", "o")
}

fn value(text: &str) -> Result<String, String> {
    let desired = with_user(text).wanted()?;
    Ok(desired.services[0]
        .spec
        .task
        .container
        .user
        .clone()
        .unwrap())
}

#[test]
fn every_operator() {
    for (text, expected) in [
        ("x$SET", "xv"),
        ("x${SET}y", "xvy"),
        ("x$SET-y", "xv-y"),
        ("x${ABSENT}y", "xy"),
        ("${SET:-d}", "v"),
        ("${EMPTY:-d}", "d"),
        ("${ABSENT:-d}", "d"),
        ("${SET-d}", "v"),
        ("x${EMPTY-d}", "x"),
        ("${ABSENT-d}", "d"),
        ("${SET:?must}", "v"),
        ("x${EMPTY?must}", "x"),
        ("${SET:+a}", "a"),
        ("x${EMPTY:+a}", "x"),
        ("${EMPTY+a}", "a"),
        ("x${ABSENT+a}", "x"),
        ("x$$y", "x$y"),
        ("5$", "5$"),
        ("$1$(a)", "$1$(a)"),
        ("${ABSENT:-$1$2}", "$1$2"),
        ("${ABSENT:-$2y$10$abc.D/e}", "$2y$10$abc.D/e"),
        ("${ABSENT:-${SET}", "${SET"),
        ("x$${SET}", "x${SET}"),
        ("${SET:-$OTHER$$}", "v"),
        // Only Compose accepts these.
        ("${SET:+${ABSENT:-a${EMPTY:-b$SET}}}$", "abv$"),
        ("${SET:-${ABSENT:?must}}$", "v$"),
        ("${ABSENT:-a:b/c-d}", "a:b/c-d"),
        ("${SET:+$OTHER-$$}", "o-$"),
    ] {
        assert_eq!(value(text), Ok(expected.to_owned()), "{text}");
    }
}

#[test]
fn a_default_that_the_two_tools_read_differently_is_read_as_in_compose_with_a_warning() {
    for (text, expected) in [
        ("${ABSENT:-https://${SET}/app}", "https://v/app"),
        ("${ABSENT:-a$SET}", "av"),
        ("${ABSENT-$$2y$$abc}", "$2y$abc"),
        ("${EMPTY:-${ABSENT:-x}}", "x"),
        ("${EMPTY:-${ABSENT:-x$SUFFIX}}", "x"),
        ("${SET:-${OTHER}}", "v"),
    ] {
        assert_eq!(value(text), Ok(expected.to_owned()), "{text}");

        let warnings = with_user(text).warnings();
        let warning = "compose.yaml:1:22: variables are interpolated as in Compose; docker stack gives another value";
        assert!(warnings.contains(warning), "{text}: {warnings}");
    }
}

#[test]
fn an_unset_variable_in_a_default_is_dropped_where_a_dollar_sign_is_invalid() {
    for (keys, default) in [
        ("image: x, ports: ['VALUE:80']", "8080"),
        ("image: x, ports: [{target: 'VALUE'}]", "80"),
        ("image: x, mem_limit: 'VALUE'", "64m"),
        ("image: x, stop_grace_period: 'VALUE'", "5s"),
        ("image: x, deploy: {replicas: 'VALUE'}", "2"),
        (
            "image: x, healthcheck: {test: 'true', interval: 'VALUE'}",
            "5s",
        ),
    ] {
        let with = |value: &str| {
            let keys = keys.replace("VALUE", value);
            Fixture::new(&format!("services: {{a: {{{keys}}}}}"))
        };
        let literal = with(&format!("{default}$$SUFFIX"));
        assert!(literal.wanted().is_err(), "{keys}");

        let fixture = with(&format!("${{ABSENT:-{default}$SUFFIX}}"));
        assert_eq!(fixture.config(), with(default).config());
        let warnings = fixture.warnings();
        assert!(warnings.contains("SUFFIX is not set"), "{warnings}");
    }
}

#[test]
fn a_hash_is_kept_under_a_name_that_is_also_a_key_of_a_service() {
    let compose = "services: {ports: {image: x, environment: {image: '${ABSENT:-$2y$abc}'}}}";

    assert!(Fixture::new(compose).config().contains("$$2y$$abc"));
}

#[test]
fn defaults_in_an_env_file_may_be_nested() {
    let fixture = Fixture::new("services: {a: {image: '${A}'}}").file(".env", "A=${A:-${B:-x}}\n");
    let desired = fixture.wanted().unwrap();
    assert_eq!(desired.services[0].spec.task.container.image.name, "x");
}

#[test]
fn syntax_errors_give_their_location() {
    for (text, expected) in [
        (
            "${EMPTY:?give a tag}",
            "compose.yaml:1:22: variable EMPTY: give a tag; set it",
        ),
        ("${ABSENT?}", "variable ABSENT: it must have a value"),
        ("${SET", "has no closing"),
        ("${SET:=x}", "closing brace after SET"),
        ("${ABSENT:+${SET}", "has no closing"),
        ("${ABSENT:?a-b}", "variable ABSENT: a-b"),
        ("${}", "expected a variable name"),
    ] {
        let error = value(text).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn variables_come_from_a_file_beside_the_first_one() {
    let compose = "services: {a: {image: '$A-$B-$C'}}";
    let fixture = Fixture::new(compose)
        .file(".env", "A=file\nB=file\nC=${A}${B}\n")
        .variable("B", "outside");
    let image = |fixture: &Fixture| {
        let desired = fixture.wanted().unwrap();
        desired.services[0].spec.task.container.image.name.clone()
    };
    assert_eq!(image(&fixture), "file-outside-fileoutside");
    let mut named = fixture.file("other.env", "A=other\nC=\n");
    named.env_files = vec!["other.env".into()];
    assert_eq!(image(&named), "other-outside-");
}

#[test]
fn an_unset_variable_is_reported_once() {
    let compose = "services: {a: {image: 'x$NO', hostname: 'h$NO'}}";
    let warnings = Fixture::new(compose).project().unwrap().warnings;
    assert_eq!(
        warnings,
        ["variable NO is not set; defaulting to an empty string"]
    );
}

#[test]
fn a_lossy_env_file_value_is_reported_once() {
    let compose = "services: {a: {image: x, env_file: a.env}, b: {image: x, env_file: a.env}}";
    let fixture = Fixture::new(compose)
        .file(".env", "# mine\nP=ab$cd\n")
        .file("a.env", "Q=\"e$fg\"\nR='h$ij'\nS=k$$l\n");
    let warnings = fixture.project().unwrap().warnings;
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    assert!(warnings[2].contains("differs for Q, R, S"), "{warnings:?}");
    for (warning, words) in warnings.iter().zip([
        "/project/.env:2:1: variable cd is not set",
        "/project/a.env:1:1: variable fg is not set",
    ]) {
        assert!(warning.contains(words), "{warning}");
        assert!(warning.contains("single quotes"), "{warning}");
    }
    let desired = fixture.wanted().unwrap();
    let env = &desired.services[0].spec.task.container.env;
    assert_eq!(*env, ["Q=e", "R=h$ij", "S=k$l"]);
}

#[test]
fn env_file_errors_give_their_location() {
    for (text, expected) in [
        (
            "A=1\nA B=2\n",
            "/project/.env:2:1: a variable name cannot contain \" \"",
        ),
        (
            "A='x\ny\n",
            "/project/.env:1:1: a value begins with ' and never ends",
        ),
        ("A='x' !\n", "cannot contain \"!\""),
        ("A=${B\n", "has no closing"),
    ] {
        let fixture = Fixture::new("services: {a: {image: x}}").file(".env", text);
        let error = fixture.project().unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}
