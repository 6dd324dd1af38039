//! Short files that stand for gigabytes are refused, and text survives `stack config`.

use super::fixture::{Fixture, web};

const EXPANDED: &str = "size of a stack after expansion is over the limit";

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (1..=count).map(|number| line(number) + "\n").collect()
}

#[test]
fn expansion_is_bounded() {
    let long = "a".repeat(300_000);
    let aliases = lines(5, |n| {
        format!("x-{n}: &a{n} [{}]", format!("*a{},", n - 1).repeat(10))
    });
    let doubling = lines(40, |n| format!("V{n}=$V{0}$V{0}", n - 1));
    let copies = lines(500, |n| format!("  s{n}: {{extends: web}}"));
    let chain = lines(100, |n| format!("  s{n}: {{extends: s{}}}", n + 1));
    let nested = lines(100, |n| format!("x-{n}: &a{n} [*a{}]", n - 1));
    let fan_out = (0..12).fold(Fixture::new(&(web("") + "include: [0]")), |fixture, n| {
        let next = format!("{},", n + 1).repeat(10);
        fixture.file(&n.to_string(), format!("include: [{next}]"))
    });
    for (fixture, expected) in [
        (
            Fixture::new(&format!("{}x-0: &a0 {long}\n{aliases}", web(""))),
            EXPANDED,
        ),
        (
            Fixture::new(&web("")).file(".env", format!("V0={long}\n{doubling}")),
            EXPANDED,
        ),
        (
            Fixture::new(&web(&format!("user: {}", "$A".repeat(500)))).variable("A", &long),
            EXPANDED,
        ),
        (
            Fixture::new(&(web(&format!("user: {long}")) + &copies)),
            EXPANDED,
        ),
        (
            Fixture::new(&web(&format!("ports: [{}]", "1-65535,".repeat(100)))),
            EXPANDED,
        ),
        (Fixture::new(&(web("") + &chain)), "nesting depth"),
        (
            Fixture::new(&format!("{}x-0: &a0 a\n{nested}", web(""))),
            "nesting depth",
        ),
        (fan_out.file("12", "services: {}"), "number of files read"),
    ] {
        let error = fixture.project().map(drop).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error:.300}");
    }
}

#[test]
fn config_keeps_text_as_text() {
    let key = "k".repeat(2000);
    let variables = r#"{AT: "2024-05-01T10:00:00Z", HEX: "0X1F", ODD: "a\uFFFEb"}"#;
    let config = Fixture::new(&web(&format!(
        "environment: {variables}\nlabels: [{key}=1]"
    )))
    .config();
    for expected in [
        r#"AT: "2024-05-01T10:00:00Z""#,
        r#"HEX: "0X1F""#,
        r"\U0000fffe",
        &key,
    ] {
        assert!(config.contains(expected), "{expected}: {config}");
    }
}

#[test]
fn many_services_can_share_many_variables() {
    let variables = lines(400, |n| format!("  VARIABLE_{n}: {}", "v".repeat(40)));
    let services = lines(500, |n| {
        format!("  s{n}: {{image: x, environment: *shared}}")
    });
    let fixture = Fixture::new(&format!(
        "x-shared: &shared\n{variables}services:\n{services}"
    ));
    let desired = fixture.wanted().unwrap();
    assert_eq!(desired.services.len(), 500);
    assert_eq!(desired.services[499].spec.task.container.env.len(), 400);
}
