//! Tests that mirrors are tried before their registry and skipped when they fail.

use super::fake::{Fake, FakeResponse};
use super::tests::{honest, image, login, pull, sample};
use super::*;
use crate::tests::samples::{Sample, TestStore};

/// Registries of which one has a mirror.
fn mirrored(registry: &str, mirror: &str) -> Registries {
    let mirrors = BTreeMap::from([(registry.to_owned(), vec![format!("http://{mirror}")])]);
    Registries::new(
        RegistrySettings {
            mirrors,
            ..RegistrySettings::default()
        },
        Default::default(),
    )
}

/// What of an image was asked for: its tag, and digests.
fn parts(fake: &Fake) -> Vec<String> {
    let last = |line: String| {
        line.split('?')
            .next()?
            .rsplit('/')
            .next()
            .map(str::to_owned)
    };
    let mut parts: Vec<String> = fake.lines().into_iter().filter_map(last).collect();
    parts.sort();
    parts.dedup();
    parts
}

fn all_of(sample: &Sample) -> Vec<String> {
    let digests = sample
        .blobs()
        .into_iter()
        .map(super::super::blob::digest_of);
    // The manifest comes with the tag.
    let digests = digests.filter(|digest| *digest != sample.digest());
    let digests = digests.map(|digest| digest.to_string());
    let mut parts: Vec<String> = digests.chain(["1".to_owned()]).collect();
    parts.sort();
    parts
}

#[tokio::test]
async fn an_image_comes_wholly_from_a_mirror_that_sees_no_password() {
    let (place, sample) = (TestStore::new(), sample());
    let answer = honest(&sample);
    let mirror = Fake::start(move |request| match request.line.contains("/tags/list") {
        true => FakeResponse::new(200, r#"{"name":"app","tags":["1"]}"#),
        false => answer(request),
    })
    .await;
    // No name server knows it.
    let registries = mirrored("reg.invalid", &mirror.address.to_string());
    let image = Reference::parse("reg.invalid/app:1").unwrap();
    assert_eq!(pull(&registries, &image, &place).await, Ok(sample.digest()));
    assert_eq!(parts(&mirror), all_of(&sample));

    let missing = Reference {
        tag: "2".to_owned(),
        ..image
    };
    let refused = registries.resolve(&missing, Some(&login())).await;
    let message = refused.unwrap_err().to_string();
    assert!(
        message.contains("app:2") && message.contains("app has 1"),
        "{message}"
    );
    for request in mirror.requests.lock().unwrap().iter() {
        let (_, query) = request.line.split_once('?').unwrap();
        let whose = query.split('&').filter(|one| *one == "ns=reg.invalid");
        assert_eq!(whose.count(), 1, "{request:?}");
        assert!(
            !request.headers.contains_key("authorization"),
            "{request:?}"
        );
    }
}

#[tokio::test]
async fn content_missing_from_a_mirror_comes_from_the_registry() {
    let (place, sample) = (TestStore::new(), sample());
    let registry = Fake::start(honest(&sample)).await;
    let (answer, layer) = (honest(&sample), all_of(&sample)[1].clone());
    let lacks = layer.clone();
    let mirror = Fake::start(move |request| match request.line.contains(&lacks) {
        true => FakeResponse::new(404, "{}"),
        false => answer(request),
    })
    .await;
    let registries = mirrored(&registry.address.to_string(), &mirror.address.to_string());
    assert_eq!(
        pull(&registries, &image(&registry), &place).await,
        Ok(sample.digest())
    );
    assert_eq!(parts(&registry), [layer]);
}

#[tokio::test]
async fn a_mirror_that_is_down_or_busy_is_skipped() {
    let sample = sample();
    let busy = Fake::start(|_| FakeResponse::new(503, "")).await;
    let silent = Fake::start(|_| FakeResponse::none()).await;
    let nobody = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    for mirror in [busy.address, silent.address, nobody] {
        let fixture = TestStore::new();
        let registry = Fake::start(honest(&sample)).await;
        let registries = mirrored(&registry.address.to_string(), &mirror.to_string());
        assert_eq!(
            pull(&registries, &image(&registry), &fixture).await,
            Ok(sample.digest())
        );
    }
}

#[tokio::test]
async fn a_stalled_mirror_download_falls_back_to_the_registry() {
    let (place, sample) = (TestStore::new(), sample());
    let registry = Fake::start(honest(&sample)).await;
    let answer = honest(&sample);
    let mirror = Fake::start(move |request| {
        let mut answer = answer(request);
        if answer.body.len() > 100_000 {
            answer.breaks_after = 0;
        }
        answer
    })
    .await;
    let registries = mirrored(&registry.address.to_string(), &mirror.address.to_string());
    assert_eq!(
        pull(&registries, &image(&registry), &place).await,
        Ok(sample.digest())
    );
    assert_eq!(parts(&registry).len(), 2, "both layers and nothing else");
}
