//! Tests that busy registries are retried and denials are not.

use std::sync::Mutex;

use super::super::retry::RetryHint;
use super::fake::{Fake, FakeRequest, FakeResponse};
use super::request::{RegistryRequest, accept};
use super::tests::{honest, image, login, pull, registries, sample, wanting_tokens};
use super::*;
use crate::tests::samples::TestStore;

/// Each question gets these answers first, and only then the right one.
fn troubled(
    troubles: Vec<FakeResponse>,
    response: impl Fn(&FakeRequest) -> FakeResponse + Send + Sync + 'static,
) -> impl Fn(&FakeRequest) -> FakeResponse + Send + Sync + 'static {
    let asked_before: Mutex<BTreeMap<String, usize>> = Mutex::default();
    move |request| {
        let mut asked_before = asked_before.lock().unwrap();
        let times = asked_before.entry(request.line.clone()).or_default();
        *times += 1;
        let trouble = troubles.get(*times - 1).cloned();
        trouble.unwrap_or_else(|| response(request))
    }
}

#[tokio::test]
async fn every_request_is_retried_until_it_succeeds() {
    let (place, sample) = (TestStore::new(), sample());
    let troubles = vec![FakeResponse::new(503, ""), FakeResponse::none()];
    let fake = Fake::start(troubled(troubles, honest(&sample))).await;
    let pulled = pull(&registries(), &image(&fake), &place).await;
    assert_eq!(pulled, Ok(sample.digest()));
}

#[tokio::test]
async fn an_image_called_certificates_is_retried_too() {
    let sample = sample();
    let fake = Fake::start(troubled(vec![FakeResponse::none()], honest(&sample))).await;
    let image = format!("{}/smallstep/certificates:1", fake.address);
    let image = Reference::parse(&image).unwrap();
    let found = registries().resolve(&image, None).await.unwrap();
    assert_eq!(found.digest, sample.digest());
}

#[tokio::test]
async fn tokens_tags_and_checks_are_retried() {
    let (sample, realm) = (sample(), Arc::<Mutex<String>>::default());
    let response = wanting_tokens(&sample, realm.clone());
    let fake = Fake::start(troubled(vec![FakeResponse::new(500, "")], response)).await;
    *realm.lock().unwrap() = format!("http://{}/token", fake.address);
    let (registries, image, auth) = (registries(), image(&fake), login());
    let found = registries.resolve(&image, Some(&auth)).await.unwrap();
    let checked = registries.check(&image.at(found.digest), Some(&auth)).await;
    checked.unwrap();
    let host = fake.address.to_string();
    registries.login(&host, &auth).await.unwrap();

    let tags = |request: &FakeRequest| match request.line.contains("/tags/list") {
        true => FakeResponse::new(200, r#"{"tags":["1"]}"#),
        false => FakeResponse::new(404, "{}"),
    };
    let fake = Fake::start(troubled(vec![FakeResponse::new(503, "")], tags)).await;
    let absent = registries.resolve(&self::image(&fake), None).await;
    let message = absent.unwrap_err().to_string();
    assert!(message.contains("app has 1"), "{message}");
}

#[tokio::test]
async fn a_truncated_response_is_retried() {
    let sample = sample();
    let mut half = FakeResponse::new(200, sample.manifest.clone());
    half.breaks_after = 100;
    let fake = Fake::start(troubled(vec![half], honest(&sample))).await;
    let found = registries().resolve(&image(&fake), None).await.unwrap();
    assert_eq!(found.digest, sample.digest());
}

#[tokio::test]
async fn retry_after_is_honored() {
    let sample = sample();
    let busy = FakeResponse::new(429, "").header("retry-after", "1");
    let troubles = vec![FakeResponse::new(503, ""), busy];
    let fake = Fake::start(troubled(troubles, honest(&sample))).await;
    let found = registries().resolve(&image(&fake), None).await.unwrap();
    assert_eq!(found.digest, sample.digest());
    let requests = fake.requests.lock().unwrap().clone();
    let tag: Vec<_> = requests
        .iter()
        .filter(|one| one.line.ends_with("/1"))
        .collect();
    assert_eq!(tag.len(), 3, "{requests:?}");
    assert!(
        tag[2].at - tag[1].at >= Duration::from_secs(1),
        "{requests:?}"
    );
}

#[tokio::test]
async fn an_hour_long_retry_after_is_not_waited_for() {
    let fake = Fake::start(|_| FakeResponse::new(429, "").header("retry-after", "3600")).await;
    let busy = registries().resolve(&image(&fake), None).await;
    let message = busy.unwrap_err().to_string();
    assert!(message.contains("retry after 3600 s"), "{message}");
    assert_eq!(fake.lines().len(), 1);
}

#[tokio::test]
async fn an_https_server_refusing_plain_http_is_not_a_response() {
    let words = "Client sent an HTTP request to an HTTPS server.\n";
    let fake = Fake::start(move |_| FakeResponse::new(400, words)).await;
    let (registries, image) = (registries(), image(&fake));
    let request = RegistryRequest {
        method: reqwest::Method::GET,
        path: "manifests/1".to_owned(),
        what: "it".to_owned(),
        image: &image,
        auth: None,
        headers: accept("*/*"),
    };
    // Its connection for https is reset each time, so the first time that is asked last for a while.
    for _ in 0..3 {
        let refused = registries.ask(&request).await.unwrap_err();
        assert_eq!(refused.again(), RetryHint::Soon, "{refused}");
        let first = registries.endpoints(&image.registry).remove(0);
        assert!(!first.is_plain(), "{first:?}");
    }
}

#[tokio::test]
async fn a_refusal_is_not_retried() {
    for status in [400, 401, 403, 404] {
        let fake = Fake::start(move |_| FakeResponse::new(status, "{}")).await;
        let refused = registries().resolve(&image(&fake), None).await;
        assert!(!refused.unwrap_err().passes());
        let lines = fake.lines();
        let tag = lines.iter().filter(|line| line.ends_with("/manifests/1"));
        assert_eq!(tag.count(), 1, "{lines:?}");
    }
}
