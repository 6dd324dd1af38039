//! Tests of where credentials are sent, and of which servers are trusted.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use tokio::net::{TcpListener, TcpStream};

use super::fake::{Fake, FakeResponse};
use super::settings::Trust;
use super::tests::{honest, image, login, registries, sample};
use super::*;

fn challenge(value: &str) -> FakeResponse {
    FakeResponse::new(401, "").header("www-authenticate", value)
}

fn redirect_to(location: &str) -> FakeResponse {
    FakeResponse::new(307, "").header("location", location)
}

fn saw_credentials(fake: &Fake) -> bool {
    let requests = fake.requests.lock().unwrap();
    let mut requests = requests.iter();
    requests.any(|it| it.headers.contains_key("authorization") || it.body.contains("refresh"))
}

#[tokio::test]
async fn credentials_stay_with_the_registry_through_any_redirects() {
    let sample = sample();
    let content = honest(&sample);
    let cdn = Fake::start(move |request| match request.line.strip_prefix("GET /v2") {
        Some(path) => redirect_to(&format!("/edge{path}")),
        None => content(request),
    })
    .await;
    let at = cdn.address;
    let registry = Fake::start(move |request| {
        let path = request.line.trim_start_matches("GET ");
        match request.headers.contains_key("authorization") {
            true => redirect_to(&format!("http://{at}{path}")),
            false => challenge("Basic realm=\"x\""),
        }
    })
    .await;
    let found = registries()
        .resolve(&image(&registry), Some(&login()))
        .await;
    assert_eq!(found.unwrap().digest, sample.digest());
    assert!(cdn.lines().iter().any(|line| line.contains("/edge/")));
    assert!(saw_credentials(&registry) && !saw_credentials(&cdn));
}

#[tokio::test]
async fn a_challenge_from_another_origin_is_not_answered() {
    let other = Fake::start(|request| {
        challenge(&format!(
            "Bearer realm=\"http://{}/token\"",
            request.headers["host"]
        ))
    })
    .await;
    let at = other.address;
    let registry = Fake::start(move |_| redirect_to(&format!("http://{at}/blob"))).await;
    let found = registries()
        .resolve(&image(&registry), Some(&login()))
        .await;
    assert!(found.unwrap_err().wants_login());
    assert_eq!(other.lines(), ["GET /blob"]);
}

#[tokio::test]
async fn a_refresh_token_is_not_redirected_and_a_login_has_no_scope() {
    let other = Fake::start(|_| FakeResponse::new(200, r#"{"token":"t"}"#)).await;
    let at = other.address;
    let registry = Fake::start(move |request| match request.line.split('?').next() {
        Some("POST /token") => redirect_to(&format!("http://{at}/token")),
        Some("GET /token") if request.line.contains("scope") => FakeResponse::new(403, ""),
        Some("GET /token") => FakeResponse::new(200, r#"{"token":"t"}"#),
        _ => challenge(&format!(
            "Bearer realm=\"http://{}/token\",scope=\"repository:user/image:pull\"",
            request.headers["host"]
        )),
    })
    .await;
    let (registries, name) = (registries(), registry.address.to_string());
    registries.login(&name, &login()).await.unwrap();
    let refresh = RegistryAuth {
        identity_token: "refresh".into(),
        ..login()
    };
    assert!(registries.login(&name, &refresh).await.is_err());
    assert_eq!(other.lines(), Vec::<String>::new());
}

/// Serves `fake` over TLS with a certificate like that of `openssl req -x509`. Returns the host and the certificate.
async fn self_signed(fake: &Fake, name: &str, until_year: i32) -> (String, String) {
    let (key, mut params) = (
        KeyPair::generate().unwrap(),
        CertificateParams::new([name.into()]).unwrap(),
    );
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(until_year, 1, 1);
    let certificate = params.self_signed(&key).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(
        rustls::crypto::aws_lc_rs::default_provider().into(),
    )
    .with_safe_default_protocol_versions()
    .unwrap()
    .with_no_client_auth();
    let config = config.with_single_cert(vec![certificate.der().clone()], key);
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (host, plain) = (listener.local_addr().unwrap().to_string(), fake.address);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let mut plain = TcpStream::connect(plain).await.unwrap();
                tokio::spawn(async move {
                    tokio::io::copy_bidirectional(&mut stream, &mut plain).await
                });
            }
        }
    });
    (host, certificate.pem())
}

/// Requests `host` on behalf of the registry `reg.lan`, which trusts `pem`.
async fn reaches(host: &str, pem: &str, directory: &Path) -> Result<(), String> {
    std::fs::create_dir_all(directory.join("reg.lan")).unwrap();
    std::fs::write(directory.join("reg.lan/ca.crt"), pem).unwrap();
    let client = Clients::default().of(host, "reg.lan", Trust::Verified, &[directory.into()]);
    let response = client.unwrap().get(format!("https://{host}/")).send().await;
    response.map(drop).map_err(|error| client::chain(&error))
}

#[tokio::test]
async fn a_self_signed_certificate_is_trusted_only_if_it_is_listed_valid_and_for_the_host() {
    skep_proto::channel::install_provider();
    let fake = Fake::start(|_| FakeResponse::new(200, "")).await;
    let directory = tempfile::tempdir().unwrap();
    let (host, listed) = self_signed(&fake, "127.0.0.1", 4000).await;
    assert_eq!(reaches(&host, &listed, directory.path()).await, Ok(()));
    let (unlisted, _) = self_signed(&fake, "127.0.0.1", 4000).await;
    let (misnamed, other) = self_signed(&fake, "other.lan", 4000).await;
    let (expired, old) = self_signed(&fake, "127.0.0.1", 2001).await;
    for (host, pem) in [(unlisted, listed), (misnamed, other), (expired, old)] {
        let refused = reaches(&host, &pem, directory.path()).await.unwrap_err();
        assert!(refused.contains("invalid peer certificate"), "{refused}");
    }
}

/// Returns a registry that gives `response` to all but the login `node:fresh`, and a node whose helper runs `script`.
async fn node_with_login(
    response: fn() -> FakeResponse,
    script: &str,
    directory: &Path,
) -> (Fake, Registries) {
    let content = honest(&sample());
    let expected = format!("Basic {}", data_encoding::BASE64.encode(b"node:fresh"));
    let registry = Fake::start(move |request| match request.headers.get("authorization") {
        Some(given) if *given == "Bearer member" => content(request),
        Some(given) if *given == expected => FakeResponse::new(200, r#"{"token":"member"}"#),
        _ if request.line.contains("/token") => FakeResponse::new(200, r#"{"token":"guest"}"#),
        Some(_) => response(),
        None => challenge(&format!(
            "Bearer realm=\"http://{}/token\"",
            request.headers["host"]
        )),
    })
    .await;

    // A file that this process has written may still be open in the child of another test, and then cannot be run.
    let program = directory.join("docker-credential-cloud");
    let mut write = std::process::Command::new("sh");
    write
        .args([
            "-c",
            r#"printf '#!/bin/sh\n%s' "$0" >"$1" && chmod +x "$1""#,
            script,
        ])
        .arg(&program);
    assert!(write.status().unwrap().success());

    let helper = CredentialHelper::at(program.display().to_string(), Duration::from_secs(60));
    let helpers = [(registry.address.to_string(), helper)].into();
    (
        registry,
        Registries::new(RegistrySettings::default(), helpers),
    )
}

const REFUSED: fn() -> FakeResponse = || FakeResponse::new(403, "");
const LIMITED: fn() -> FakeResponse = || FakeResponse::new(429, "").header("retry-after", "3600");

#[tokio::test]
async fn a_refused_or_rate_limited_pull_uses_the_login_of_the_node() {
    for response in [REFUSED, LIMITED] {
        let directory = tempfile::tempdir().unwrap();
        let script = r#"echo '{"Username": "node", "Secret": "fresh"}'"#;
        let (registry, registries) = node_with_login(response, script, directory.path()).await;
        for expired in [None, Some(&login())] {
            let found = registries.resolve(&image(&registry), expired).await;
            assert_eq!(found.unwrap().digest, sample().digest());
        }
    }
}

#[tokio::test]
async fn a_credential_helper_that_gives_no_usable_login_is_named() {
    for script in [
        "exit 1",
        "echo credentials not found in native keychain; exit 1",
        r#"echo '{"Username": "node", "Secret": "stale"}'"#,
    ] {
        let directory = tempfile::tempdir().unwrap();
        let (registry, registries) = node_with_login(REFUSED, script, directory.path()).await;
        let error = registries
            .resolve(&image(&registry), None)
            .await
            .unwrap_err();
        assert!(error.wants_login(), "{error}");
        assert!(
            error.to_string().contains("docker-credential-cloud"),
            "{error}"
        );
    }

    // The limit ends by itself, so the pull is still repeated.
    let directory = tempfile::tempdir().unwrap();
    let (registry, registries) = node_with_login(LIMITED, "exit 1", directory.path()).await;
    let error = registries
        .resolve(&image(&registry), None)
        .await
        .unwrap_err();
    assert!(error.passes(), "{error}");
    assert!(
        error.to_string().contains("docker-credential-cloud"),
        "{error}"
    );
}
