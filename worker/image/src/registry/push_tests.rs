//! Pushes to a fake registry that stores what it gets, and fails on demand.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use reqwest::Url;
use skep_proto::image::Digest;

use super::super::blob::digest_of;
use super::fake::{Fake, FakeRequest, FakeResponse};
use super::forms_tests::{dockers, list};
use super::tests::{image, login, pull, registries, serving};
use super::*;
use crate::tests::samples::{Sample, Tar, TestStore};

/// Blobs and manifests by path.
#[derive(Clone, Default)]
struct Content(Arc<Mutex<BTreeMap<String, Vec<u8>>>>);

fn parameters(request: &FakeRequest, name: &str) -> Vec<String> {
    let path = request.line.split(' ').nth(1).unwrap();
    let url = Url::parse(&format!("http://x{path}")).unwrap();
    let named = url.query_pairs().filter(|(key, _)| key == name);
    named.map(|(_, value)| value.into_owned()).collect()
}

impl Content {
    fn add(&self, path: &str, bytes: &[u8]) {
        self.0.lock().insert(path.to_owned(), bytes.to_vec());
    }

    fn get(&self, path: &str) -> Option<Vec<u8>> {
        self.0.lock().get(path).cloned()
    }

    /// Responds as the distribution specification requires, for the repository `app`.
    fn respond(&self, request: &FakeRequest) -> FakeResponse {
        let (method, path) = request.line.split_once(' ').unwrap();
        let one = |name: &str| parameters(request, name).pop().unwrap_or_default();
        let create = |path: &str, bytes: &[u8]| {
            self.add(path, bytes);
            FakeResponse::new(201, "")
        };
        match method {
            "GET" if path == "/v2/" => FakeResponse::new(200, ""),
            "POST" => match self.get(&format!("/v2/{}/blobs/{}", one("from"), one("mount"))) {
                Some(bytes) => create(&format!("/v2/app/blobs/{}", one("mount")), &bytes),
                None => FakeResponse::new(202, "").header("location", "/upload?state=a%2Fb"),
            },
            "PUT" if path.starts_with("/upload?state=a%2Fb&") => {
                assert_eq!(one("digest"), digest_of(&request.bytes).to_string());
                create(&format!("/v2/app/blobs/{}", one("digest")), &request.bytes)
            }
            "PUT" => create(path, &request.bytes),
            _ => self.get(path).map_or(FakeResponse::new(404, "{}"), |it| {
                FakeResponse::new(200, it)
            }),
        }
    }
}

struct Rig {
    fake: Fake,
    content: Content,
    local: TestStore,
    sample: Sample,
    digest: Digest,
}

impl Rig {
    /// `special` overrides the registry's response. The node has an image whose first layer is also its last.
    async fn new(
        special: impl Fn(&FakeRequest) -> Option<FakeResponse> + Send + Sync + 'static,
    ) -> Self {
        let content = Content::default();
        let served = content.clone();
        let fake = Fake::start(move |it| special(it).unwrap_or_else(|| served.respond(it))).await;
        let layer = |size: usize| Tar::new().file("file", &vec![7; size]).done();
        // Stored blocks, so that the layer spans several chunks.
        let gzip = |bytes: &[u8]| {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
            std::io::Write::write_all(&mut encoder, bytes).unwrap();
            encoder.finish().unwrap()
        };
        let sample = Sample::compressed(&[layer(1), layer(1_300_000), layer(1)], gzip);
        let local = TestStore::new();
        let archive = sample.oci_archive(|blob| Some(blob.to_vec()));
        local.store.load(&mut archive.as_slice()).unwrap();
        let digest = sample.digest();
        Self {
            fake,
            content,
            local,
            sample,
            digest,
        }
    }

    async fn push(&self) -> Result<(Pushed, Vec<UploadState>), String> {
        let (store, target, progress) = (&self.local.store, image(&self.fake), Uploads::default());
        let outgoing = store
            .outgoing(&store.image(&self.digest).unwrap(), &target)
            .unwrap();
        // A mirror takes no part in a push.
        let mirror = Fake::start(|_| FakeResponse::new(200, "")).await;
        let registries = Registries::new(
            RegistrySettings {
                mirrors: [(
                    target.registry.clone(),
                    vec![format!("http://{}", mirror.address)],
                )]
                .into(),
                ..RegistrySettings::default()
            },
            Default::default(),
        );
        let pushed = registries
            .push(&outgoing, &target, Some(&login()), &progress)
            .await;
        assert!(mirror.lines().is_empty());
        let states = progress.layers().into_iter().map(|it| it.2).collect();
        Ok((pushed.map_err(|error| error.to_string())?, states))
    }

    fn count(&self, start: &str) -> usize {
        self.fake
            .lines()
            .iter()
            .filter(|it| it.starts_with(start))
            .count()
    }

    /// Names the image after another repository, which has its blobs if `has`.
    fn name_after(&self, repository: &str, has: bool) {
        let name = format!("{}/{repository}:1", self.fake.address);
        self.local.store.set_name(&name, self.digest).unwrap();
        for blob in self.sample.blobs().into_iter().filter(|_| has) {
            self.content
                .add(&format!("/v2/{repository}/blobs/{}", digest_of(blob)), blob);
        }
    }
}

#[tokio::test]
async fn a_pushed_image_is_pulled_with_its_digest_and_no_blob_is_sent_twice() {
    let rig = Rig::new(|_| None).await;
    let (pushed, states) = rig.push().await.unwrap();
    assert_eq!(
        (pushed.digest, states),
        (rig.digest, vec![UploadState::Uploaded; 2])
    );
    assert_eq!(
        rig.push().await.unwrap(),
        (pushed, vec![UploadState::Present; 2])
    );
    assert_eq!(rig.count("PUT /upload"), 3);
    rig.content.add(
        &format!("/v2/app/manifests/{}", rig.digest),
        &rig.sample.manifest,
    );
    let pulled = pull(&registries(), &image(&rig.fake), &TestStore::new()).await;
    assert_eq!(pulled, Ok(rig.digest));
}

#[tokio::test]
async fn a_plain_layer_is_pushed_compressed_and_always_with_the_same_digest() {
    let mut rig = Rig::new(|_| None).await;
    let layer = Tar::new().file("file", &vec![7; 700_000]).done();
    let imported = rig
        .local
        .store
        .import(&mut layer.as_slice(), &Default::default());
    rig.digest = imported.unwrap().digest;
    let (pushed, _) = rig.push().await.unwrap();
    let stored = rig.local.store.image(&rig.digest).unwrap();
    assert_eq!(rig.local.store.pushed_digest(&stored), Some(pushed.digest));
    let plain = digest_of(&layer);
    let known = rig.local.store.known_gzip(&plain).unwrap();
    assert!(known.size < 20_000, "{known:?}");
    assert_eq!(
        rig.push().await.unwrap(),
        (pushed, vec![UploadState::Present])
    );
    std::fs::write(
        rig.local.store.root().join("gzip").join(plain.hex()),
        "12 sha2",
    )
    .unwrap();
    assert_eq!(
        rig.push().await.unwrap(),
        (pushed, vec![UploadState::Present])
    );

    let tag = format!("/v2/app/manifests/{}", image(&rig.fake).tag);
    let manifest = rig.content.get(&tag).unwrap();
    assert!(String::from_utf8_lossy(&manifest).contains("tar+gzip"));
    rig.content
        .add(&format!("/v2/app/manifests/{}", pushed.digest), &manifest);
    let pulled = pull(&registries(), &image(&rig.fake), &TestStore::new()).await;
    assert_eq!(pulled, Ok(pushed.digest));
}

#[tokio::test]
async fn blobs_are_mounted_with_a_token_for_both_repositories() {
    let rig = Rig::new(|request| {
        if request.line.starts_with("GET /token") {
            assert!(request.headers["authorization"].starts_with("Basic "));
            let mut scopes = parameters(request, "scope");
            scopes.retain(|it| !it.contains(":closed:") && !it.contains(' '));
            return Some(FakeResponse::new(
                200,
                format!("{{\"token\":\"{}\"}}", scopes.join("+")),
            ));
        }
        let token = request
            .headers
            .get("authorization")
            .cloned()
            .unwrap_or_default();
        let mut needed = parameters(request, "from")
            .into_iter()
            .map(|it| format!("repository:{it}:pull"));
        let challenge = format!("Bearer realm=\"http://{}/token\"", request.headers["host"]);
        let is_allowed =
            token.contains("repository:app:pull,push") && needed.all(|it| token.contains(&it));
        (!is_allowed).then(|| FakeResponse::new(401, "").header("www-authenticate", &challenge))
    })
    .await;
    for (repository, has) in [("closed", true), ("empty", false), ("full", true)] {
        rig.name_after(repository, has);
    }
    let (_, states) = rig.push().await.unwrap();
    assert_eq!(states, vec![UploadState::Mounted("full".into()); 2]);
    assert_eq!(
        (rig.count("PUT /upload"), rig.count("DELETE /upload")),
        (0, 3)
    );
}

#[tokio::test]
async fn a_mount_that_is_declined_becomes_the_upload() {
    let rig = Rig::new(|_| None).await;
    rig.name_after("empty", false);
    rig.push().await.unwrap();
    assert_eq!((rig.count("POST"), rig.count("PUT /upload")), (3, 3));
}

#[tokio::test]
async fn every_step_is_retried() {
    let busy = || FakeResponse::new(503, "");
    let cases = [
        ("GET /v2/", busy()),
        ("HEAD", FakeResponse::new(429, "")),
        ("POST", busy()),
        ("PUT /upload", FakeResponse::none()),
        ("PUT /upload", FakeResponse::new(404, "{}")),
        ("PUT /v2/app/manifests", FakeResponse::none()),
    ];
    for (start, failure) in cases {
        let seen = AtomicUsize::new(0);
        let rig = Rig::new(move |request| {
            let fails =
                request.line.starts_with(start) && seen.fetch_add(1, Ordering::Relaxed) == 0;
            fails.then(|| failure.clone())
        })
        .await;
        assert_eq!(rig.push().await.expect(start).0.digest, rig.digest);
        for layer in &rig.sample.layers {
            assert!(
                rig.content
                    .get(&format!("/v2/app/blobs/{}", digest_of(layer)))
                    .is_some()
            );
        }
    }
}

#[tokio::test]
async fn a_push_fails_unless_the_registry_accepts_the_manifest() {
    let response = FakeResponse::new;
    let denied = r#"{"errors": [{"message": "quota exceeded"}]}"#;
    for (start, failure, reason) in [
        (
            "POST",
            response(403, denied),
            "(quota exceeded): the credentials",
        ),
        ("POST", response(404, ""), "no repository app"),
        ("POST", response(202, ""), "no location"),
        ("PUT /upload", response(413, ""), "Too Large"),
        ("PUT /upload", response(200, ""), "did not store it"),
        (
            "PUT /upload",
            response(307, "").header("location", "/upload"),
            "too many redirects",
        ),
        (
            "PUT /v2/app/manifests",
            response(400, denied),
            "quota exceeded",
        ),
        (
            "PUT /v2/app/manifests",
            response(200, ""),
            "does not serve the tag",
        ),
        (
            "PUT /v2/app/manifests",
            response(201, "").header("docker-content-digest", &digest_of(b"{}").to_string()),
            "has stored the manifest",
        ),
    ] {
        let rig = Rig::new(move |it| it.line.starts_with(start).then(|| failure.clone())).await;
        let error = rig.push().await.unwrap_err();
        assert!(error.contains(reason), "{start}: {error}");
        assert_eq!(
            rig.count("PUT /v2/"),
            usize::from(start.contains("manifests"))
        );
    }
}

#[tokio::test]
async fn a_password_is_tried_once_and_never_sent_to_an_upload_server() {
    let challenge = || FakeResponse::new(401, "").header("www-authenticate", "Basic realm=\"x\"");
    let rig = Rig::new(move |_| Some(challenge())).await;
    assert!(rig.push().await.unwrap_err().contains("skep login"));
    assert_eq!(rig.fake.lines(), ["GET /v2/"; 2]);

    let storage = Fake::start(|_| FakeResponse::new(201, "")).await;
    let location = format!("http://{}/bucket", storage.address);
    let rig = Rig::new(
        move |request| match request.headers.contains_key("authorization") {
            true => request
                .line
                .starts_with("POST")
                .then(|| FakeResponse::new(202, "").header("location", &location)),
            false => Some(challenge()),
        },
    )
    .await;
    rig.push().await.unwrap();
    let requests = storage.requests.lock().unwrap();
    assert_eq!(requests.len(), 3);
    assert!(
        requests
            .iter()
            .all(|it| !it.headers.contains_key("authorization"))
    );
}

#[tokio::test]
async fn an_index_is_pushed_only_if_the_repository_has_its_other_manifests() {
    let (mut rig, sample) = (Rig::new(|_| None).await, dockers());
    let index = list(&sample);
    let origin = Fake::start(serving(
        digest_of(&index),
        [sample.blobs(), vec![&index]].concat(),
    ))
    .await;
    rig.digest = pull(&registries(), &image(&origin), &rig.local)
        .await
        .unwrap();
    let (pushed, _) = rig.push().await.unwrap();
    assert_eq!(
        (pushed.digest, pushed.without_index),
        (sample.digest(), true)
    );

    for other in [b"{}", b"[]"] {
        rig.content
            .add(&format!("/v2/app/manifests/{}", digest_of(other)), other);
    }
    let (pushed, _) = rig.push().await.unwrap();
    assert_eq!(
        (pushed.digest, pushed.without_index),
        (digest_of(&index), false)
    );
    assert_eq!(
        rig.content
            .get(&format!("/v2/app/manifests/{}", sample.digest())),
        Some(sample.manifest)
    );
    let requests = rig.fake.requests.lock().unwrap();
    let manifests = requests.iter().filter(|it| it.line.starts_with("PUT /v2/"));
    let types: BTreeSet<_> = manifests
        .map(|it| it.headers["content-type"].clone())
        .collect();
    let expected = ["manifest", "manifest.list"]
        .map(|it| format!("application/vnd.docker.distribution.{it}.v2+json"));
    assert_eq!(types, expected.into());
}

#[tokio::test]
async fn a_push_needs_no_right_to_pull() {
    for status in [403, 412] {
        let is_read = |line: &str| line.starts_with("GET /v2/app") || line.starts_with("HEAD");
        let rig = Rig::new(move |it| is_read(&it.line).then(|| FakeResponse::new(status, "{}")));
        let rig = rig.await;
        assert_eq!(rig.push().await.unwrap().0.digest, rig.digest);
        assert_eq!(rig.count("GET /v2/app"), 0);
    }
}

#[tokio::test]
async fn a_redirected_upload_is_sent_again_and_the_password_stays_with_the_registry() {
    let storage = Fake::start(|_| FakeResponse::new(201, "")).await;
    let bucket = format!("http://{}/bucket", storage.address);
    let rig = Rig::new(move |request| {
        let redirect = |status, to: &str| FakeResponse::new(status, "").header("location", to);
        if !request.headers.contains_key("authorization") {
            return Some(
                FakeResponse::new(401, "").header("www-authenticate", "Basic realm=\"x\""),
            );
        }
        match request.line.as_str() {
            "PUT /moved" => Some(redirect(308, &bucket)),
            line => (line.starts_with("PUT /upload")).then(|| redirect(307, "/moved")),
        }
    })
    .await;
    rig.push().await.unwrap();
    let requests = storage.requests.lock().unwrap();
    for layer in &rig.sample.layers {
        let upload = requests.iter().find(|it| it.bytes == *layer).unwrap();
        assert!(!upload.headers.contains_key("authorization"));
    }
}
