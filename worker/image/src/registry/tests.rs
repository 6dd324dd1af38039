//! Tests of rare registry behavior: changing tokens, interrupted streams and wrong responses.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use skep_proto::image::Digest;

use super::super::blob::digest_of;
use super::fake::{Fake, FakeRequest, FakeResponse};
use super::request::RegistryRequest;
use super::*;
use crate::tests::samples::{Sample, Tar, TestStore};

fn noise(seed: u8, length: usize) -> Vec<u8> {
    let mut state = u32::from(seed) + 1;
    let mut next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state.to_be_bytes()[0]
    };
    (0..length).map(|_| next()).collect()
}

pub(super) fn sample() -> Sample {
    let layer = |seed| Tar::new().file("file", &noise(seed, 200_000)).done();
    Sample::new(&[layer(1), layer(2)])
}

/// What an honest registry answers: by tag `1`, by digest, with ranges.
pub(super) fn honest(
    sample: &Sample,
) -> impl Fn(&FakeRequest) -> FakeResponse + Send + Sync + 'static {
    serving(sample.digest(), sample.blobs())
}

/// What a registry answers that has these, and that means `whole` by tag `1`.
pub(super) fn serving(
    whole: Digest,
    blobs: Vec<&[u8]>,
) -> impl Fn(&FakeRequest) -> FakeResponse + Send + Sync + 'static {
    let blobs = blobs.into_iter();
    let blobs: BTreeMap<Digest, Vec<u8>> =
        blobs.map(|blob| (digest_of(blob), blob.to_vec())).collect();
    move |request| {
        let path = request.line.split('?').next().unwrap_or_default();
        let wanted = path.rsplit('/').next().unwrap_or_default();
        let digest = match wanted {
            "1" => Some(whole),
            other => other.parse().ok(),
        };
        let Some(body) = digest.and_then(|digest| blobs.get(&digest)) else {
            return FakeResponse::new(404, "{}");
        };
        let from = request.headers.get("range").and_then(|range| {
            range
                .strip_prefix("bytes=")?
                .strip_suffix('-')?
                .parse::<usize>()
                .ok()
        });
        match from {
            Some(from) => FakeResponse::new(206, &body[from..]).header(
                "content-range",
                &format!("bytes {from}-{}/{}", body.len() - 1, body.len()),
            ),
            None => FakeResponse::new(200, body.clone()),
        }
    }
}

pub(super) fn image(fake: &Fake) -> Reference {
    Reference::parse(&format!("{}/app:1", fake.address)).unwrap()
}

pub(super) fn login() -> RegistryAuth {
    RegistryAuth {
        username: "me".into(),
        password: "sesame".into(),
        identity_token: String::new(),
    }
}

pub(super) fn registries() -> Registries {
    skep_proto::channel::install_provider();
    Registries::default()
}

pub(super) async fn pull(
    registries: &Registries,
    image: &Reference,
    fixture: &TestStore,
) -> Result<Digest, String> {
    let found = registries
        .resolve(image, None)
        .await
        .map_err(|error| error.to_string())?;
    let source = registries.source(image.at(found.digest), None);
    let held = fixture.store.fetch(&source, found.digest).await;
    held.map(|held| held.digest)
        .map_err(|error| skep_proto::error::with_causes(&error))
}

#[tokio::test]
async fn an_image_is_pulled_by_tag_and_runs_by_digest() {
    let (place, sample) = (TestStore::new(), sample());
    let fake = Fake::start(honest(&sample)).await;
    let pulled = pull(&registries(), &image(&fake), &place).await;
    assert_eq!(pulled, Ok(sample.digest()));
    let tags = fake
        .lines()
        .iter()
        .filter(|line| line.ends_with("/manifests/1"))
        .count();
    assert_eq!(tags, 1, "the tag is asked for once: {:?}", fake.lines());
}

#[tokio::test]
async fn a_broken_stream_is_resumed() {
    let (place, sample) = (TestStore::new(), sample());
    let (answer, broken) = (honest(&sample), Arc::new(AtomicUsize::new(0)));
    let count = broken.clone();
    let fake = Fake::start(move |requests| {
        let mut answer = answer(requests);
        if answer.body.len() > 100_000 {
            count.fetch_add(1, Ordering::SeqCst);
            answer.breaks_after = 100_000;
        }
        answer
    })
    .await;
    assert_eq!(
        pull(&registries(), &image(&fake), &place).await,
        Ok(sample.digest())
    );
    assert!(broken.load(Ordering::SeqCst) >= 2);
    let requests = fake.requests.lock().unwrap().clone();
    assert!(
        requests.iter().any(|one| one.headers.contains_key("range")),
        "{requests:?}"
    );
}

#[tokio::test]
async fn a_pull_resumes_without_range_support() {
    let (place, sample) = (TestStore::new(), sample());
    let (answer, times) = (honest(&sample), AtomicUsize::new(0));
    let fake = Fake::start(move |request| {
        let mut plain = request.clone();
        plain.headers.remove("range");
        let mut answer = answer(&plain);
        if answer.body.len() > 100_000 && times.fetch_add(1, Ordering::SeqCst) < 2 {
            answer.breaks_after = 100_000;
        }
        answer
    })
    .await;
    assert_eq!(
        pull(&registries(), &image(&fake), &place).await,
        Ok(sample.digest())
    );
}

#[tokio::test]
async fn a_busy_registry_is_retried_and_one_that_refuses_is_not() {
    let (place, sample) = (TestStore::new(), sample());
    let (answer, times) = (honest(&sample), AtomicUsize::new(0));
    let fake = Fake::start(move |asked| match asked.line.contains("/blobs/") {
        true if times.fetch_add(1, Ordering::SeqCst) % 2 == 1 => FakeResponse::new(503, ""),
        _ => answer(asked),
    })
    .await;
    assert_eq!(
        pull(&registries(), &image(&fake), &place).await,
        Ok(sample.digest())
    );

    let (place, answer) = (TestStore::new(), honest(&sample));
    let last = digest_of(&sample.layers[1]).to_string();
    let gone = last.clone();
    let fake = Fake::start(move |asked| match asked.line.contains(&gone) {
        true => FakeResponse::new(404, "{}"),
        false => answer(asked),
    })
    .await;
    let refused = pull(&registries(), &image(&fake), &place)
        .await
        .unwrap_err();
    assert!(
        refused.contains("has no") && refused.contains(&last),
        "{refused}"
    );
    let asked = fake
        .lines()
        .iter()
        .filter(|line| line.contains(&last))
        .count();
    assert_eq!(asked, 1);
}

/// Wants a token that it gives for the right password.
pub(super) fn wanting_tokens(
    sample: &Sample,
    realm: Arc<Mutex<String>>,
) -> impl Fn(&FakeRequest) -> FakeResponse + Send + Sync + 'static {
    let answer = honest(sample);
    let pair = data_encoding::BASE64.encode(b"me:sesame");
    move |request| {
        let shown = request
            .headers
            .get("authorization")
            .cloned()
            .unwrap_or_default();
        if request.line.starts_with("GET /token") {
            return match shown == format!("Basic {pair}") {
                true => FakeResponse::new(200, r#"{"token":"good","expires_in":300}"#),
                false => FakeResponse::new(401, r#"{"errors":[{"message":"who are you"}]}"#),
            };
        }
        match shown.as_str() {
            "Bearer good" => answer(request),
            _ => FakeResponse::new(401, "{}").header(
                "www-authenticate",
                &format!("Bearer realm=\"{}\",service=\"s\"", realm.lock().unwrap()),
            ),
        }
    }
}

#[tokio::test]
async fn a_token_is_requested_once_and_a_wrong_login_suggests_a_fix() {
    let sample = sample();
    let realm: Arc<Mutex<String>> = Arc::default();
    let fake = Fake::start(wanting_tokens(&sample, realm.clone())).await;
    *realm.lock().unwrap() = format!("http://{}/token", fake.address);
    let (registries, image, auth) = (registries(), image(&fake), login());
    let found = registries.resolve(&image, Some(&auth)).await.unwrap();
    assert_eq!(found.digest, sample.digest());
    registries
        .check(&image.at(found.digest), Some(&auth))
        .await
        .unwrap();
    let tokens: Vec<String> = fake
        .lines()
        .into_iter()
        .filter(|line| line.starts_with("GET /token"))
        .collect();
    assert_eq!(tokens.len(), 1, "{tokens:?}");
    assert!(
        tokens[0].contains("scope=repository%3Aapp%3Apull"),
        "{tokens:?}"
    );

    let refused = registries.resolve(&image, None).await.unwrap_err();
    assert!(!refused.passes());
    let text = refused.to_string();
    assert!(
        text.contains("skep login") && text.contains("who are you"),
        "{text}"
    );
    let wrong = RegistryAuth {
        password: "x".into(),
        ..login()
    };
    let host = fake.address.to_string();
    let text = registries
        .login(&host, &wrong)
        .await
        .unwrap_err()
        .to_string();
    assert!(text.contains("password is wrong"), "{text}");
    registries.login(&host, &auth).await.unwrap();
}

#[tokio::test]
async fn a_missing_tag_lists_the_available_ones() {
    let sample = sample();
    let answer = honest(&sample);
    let fake = Fake::start(
        move |request| match request.line.contains("/app/tags/list") {
            true => FakeResponse::new(200, r#"{"name":"app","tags":["2","1"]}"#),
            false => answer(request),
        },
    )
    .await;
    let registries = registries();
    let missing = Reference {
        tag: "3".into(),
        ..image(&fake)
    };
    let text = registries
        .resolve(&missing, None)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        text.contains("app:3") && text.contains("app has 1, 2"),
        "{text}"
    );
    let nothing = Reference {
        repository: "other".into(),
        ..missing
    };
    let text = registries
        .resolve(&nothing, None)
        .await
        .unwrap_err()
        .to_string();
    assert!(text.contains("no repository other"), "{text}");
}

#[tokio::test]
async fn an_unreachable_registry_names_the_invalid_proxy_variable() {
    let mut registries = registries();
    let inner = Arc::get_mut(&mut registries.inner).unwrap();
    inner.clients = Clients::with(|name| (name == "ALL_PROXY").then(|| "proxy.lan:port".into()));
    // A port that was free a moment ago, at an address that a proxy is asked for.
    let closed = std::net::TcpListener::bind("0.0.0.0:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let image = Reference::parse(&format!("{closed}/app:1")).unwrap();
    let request = RegistryRequest {
        method: reqwest::Method::GET,
        path: "manifests/1".into(),
        what: "it".into(),
        image: &image,
        auth: None,
        headers: Default::default(),
    };
    let error = registries.ask(&request).await.unwrap_err().to_string();
    assert!(error.contains("; ALL_PROXY in the daemon"), "{error}");
}

#[tokio::test]
async fn a_response_with_another_image_is_refused() {
    let (sample, wrong) = (sample(), FakeResponse::new(200, "{\"schemaVersion\":2}"));
    let fake = Fake::start(move |_| wrong.clone()).await;
    let asked = image(&fake).at(sample.digest());
    let text = registries()
        .resolve(&asked, None)
        .await
        .unwrap_err()
        .to_string();
    assert!(text.contains("wrong answer"), "{text}");
}
