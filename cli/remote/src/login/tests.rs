//! Tests of credentials in files and helpers, in the formats that Docker writes.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use skep_image::registry::CredentialHelper;

use super::*;

/// Longer than any script of these tests takes.
const LONG: Duration = Duration::from_secs(60);
/// Shorter than those take that have to be killed.
const SHORT: Duration = Duration::from_millis(100);

fn auth(username: &str, password: &str, identity_token: &str) -> RegistryAuth {
    RegistryAuth {
        username: username.to_owned(),
        password: password.to_owned(),
        identity_token: identity_token.to_owned(),
    }
}

#[test]
fn an_empty_variable_does_not_set_the_login_directory() {
    let directory = |named: &str, home: &str| {
        let found = super::file::directory(Some(named.into()), Some(home.into()));
        found.map(|found| found.display().to_string())
    };
    assert_eq!(directory("/ci", "/root").unwrap(), "/ci");
    assert_eq!(directory("", "/root").unwrap(), "/root/.docker");
    assert!(directory("", "").is_err());
}

#[test]
fn docker_config_is_read_and_other_keys_are_preserved() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("config.json");
    let text = r#"{"psFormat":"x","auths":{
        "https://index.docker.io/v1/":{"auth":"bWU6c2VzYW1l"},
        "https://reg.lan:5000/v2/":{"auth":"bWU6YTpi"},
        "token.lan":{"auth":"bWU6","identitytoken":"open"},
        "empty.lan":{}}}"#;
    std::fs::write(&path, text).unwrap();
    let mut logins = Logins::read(&path).unwrap();
    for (registry, expected) in [
        ("docker.io", Some(auth("me", "sesame", ""))),
        ("reg.lan:5000", Some(auth("me", "a:b", ""))),
        ("token.lan", Some(auth("me", "", "open"))),
        ("empty.lan", None),
        ("other.lan", None),
    ] {
        assert_eq!(logins.get(registry).unwrap(), expected, "{registry}");
    }
    logins.put("new.lan", &auth("you", "pass", "")).unwrap();
    assert!(logins.remove("reg.lan:5000").unwrap());
    assert!(!logins.remove("reg.lan:5000").unwrap());
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let again = Logins::read(&path).unwrap();
    assert_eq!(again.get("new.lan").unwrap(), Some(auth("you", "pass", "")));
    assert_eq!(
        again.get("docker.io").unwrap(),
        Some(auth("me", "sesame", ""))
    );
    assert!(std::fs::read_to_string(&path).unwrap().contains("psFormat"));
}

#[test]
fn the_logins_of_a_ci_system_count_after_those_of_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let variable =
        r#"{"auths":{"ci.lan":{"auth":"bWU6c2VzYW1l"},"own.lan":{"auth":"bWU6c2VzYW1l"}}}"#;
    let logins = Logins::read(&directory.path().join("config.json")).unwrap();
    let mut logins = logins.with_variable(variable).unwrap();
    logins.put("own.lan", &auth("you", "pass", "")).unwrap();

    assert_eq!(
        logins.get("ci.lan").unwrap(),
        Some(auth("me", "sesame", ""))
    );
    assert_eq!(
        logins.get("own.lan").unwrap(),
        Some(auth("you", "pass", ""))
    );
    let saved = std::fs::read_to_string(directory.path().join("config.json"));
    assert!(!saved.unwrap().contains("ci.lan"));
}

#[test]
fn an_invalid_login_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("config.json");
    std::fs::write(&path, r#"{"auths":{"reg.lan":{"auth":"%%"}}}"#).unwrap();
    let error = Logins::read(&path).unwrap().get("reg.lan").unwrap_err();
    assert!(format!("{error:#}").contains("reg.lan"), "{error:#}");
    std::fs::write(&path, "nonsense").unwrap();
    assert!(Logins::read(&path).is_err());
    std::fs::write(&path, r#"{"credsStore":"none-such-as-this"}"#).unwrap();
    let error = Logins::read(&path).unwrap().get("reg.lan").unwrap_err();
    let text = format!("{error:#}");
    assert!(
        text.contains("docker-credential-none-such-as-this"),
        "{text}"
    );
}

/// A program of this shell script.
fn script(directory: &tempfile::TempDir, text: &str, timeout: Duration) -> CredentialHelper {
    let path = directory.path().join("docker-credential-test");
    std::fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    CredentialHelper::at(path.to_str().unwrap().to_owned(), timeout)
}

#[test]
fn credential_programs_use_standard_streams() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path().display();
    let keeps = format!(
        "echo \"$@\" >> {at}/typed; case $1 in store) cat > {at}/kept;; get) cat > {at}/asked; cat {at}/kept;; \
         erase) rm {at}/kept;; list) echo '{{\"https://reg.lan/\":\"me\"}}';; esac"
    );
    let program = script(&directory, &keeps, LONG);
    // More than a pipe holds.
    let secret = "s".repeat(200_000);
    program.store("reg.lan", "me", &secret).unwrap();
    let found = program.get("reg.lan").unwrap();
    assert_eq!(found, Some(("me".to_owned(), secret)));
    let asked = std::fs::read_to_string(directory.path().join("asked")).unwrap();
    assert_eq!(asked, "reg.lan");
    assert_eq!(program.list().unwrap(), ["https://reg.lan/"]);
    assert!(program.erase("reg.lan").unwrap());
    let typed = std::fs::read_to_string(directory.path().join("typed")).unwrap();
    assert_eq!(typed, "store\nget\nlist\nerase\n");
}

#[test]
fn credential_program_errors_are_shown_and_calls_time_out() {
    let directory = tempfile::tempdir().unwrap();
    let got = |text: &str, timeout| script(&directory, text, timeout).get("reg.lan");
    let nothing = "echo credentials not found in native keychain; exit 1";
    assert_eq!(got(nothing, LONG).unwrap(), None);
    for (text, timeout, expected) in [
        (
            "echo the keychain is locked; exit 1",
            LONG,
            "the keychain is locked",
        ),
        ("echo no such key >&2; exit 3", LONG, "no such key"),
        ("exit 7", LONG, "exit status: 7"),
        ("echo nonsense", LONG, "not valid credentials"),
        ("yes", LONG, "more than 1048576 bytes"),
        ("yes >&2", LONG, "more than 1048576 bytes"),
        ("exec sleep 1000", SHORT, "did not exit within 100ms"),
        (
            "exec sleep 1000 >&- 2>&-",
            SHORT,
            "did not exit within 100ms",
        ),
    ] {
        let error = format!("{:#}", got(text, timeout).unwrap_err());
        assert!(error.contains(expected), "{text}: {error}");
        assert!(error.contains("docker-credential-test"), "{error}");
    }
}

#[test]
fn registry_names_are_normalised() {
    for (typed, expected) in [
        (None, "docker.io"),
        (Some("index.docker.io"), "docker.io"),
        (Some("https://index.docker.io/v1/"), "docker.io"),
        (Some("https://reg.lan:5000/"), "reg.lan:5000"),
        (Some("reg.lan"), "reg.lan"),
    ] {
        assert_eq!(registry(typed), expected);
    }
}
