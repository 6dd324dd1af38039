//! Tests of format variants: OCI and Docker documents, compressions, and tokens instead of passwords. Also tests
//! progress reporting.

use serde_json::{Value, json};
use skep_proto::spec::Platform;

use super::super::blob::digest_of;
use super::super::config::architecture;
use super::super::{LayerState, Progress};
use super::fake::{Fake, FakeResponse};
use super::tests::{image, registries, serving};
use super::*;
use crate::tests::samples::{Sample, Tar, TestStore, gzip, zstd};

const DOCKERS: &str = "application/vnd.docker";

fn described(kind: &str, bytes: &[u8]) -> Value {
    json!({"mediaType": kind, "digest": digest_of(bytes).to_string(), "size": bytes.len()})
}

/// An image of a layer in each compression, by documents of Docker's second version.
pub(super) fn dockers() -> Sample {
    let plain = |name: &str| Tar::new().file(name, &[1; 5000]).done();
    let layers = [plain("plain"), plain("gzip"), plain("zstd")];
    let mut sample = Sample::new(&layers);
    sample.layers = vec![layers[0].clone(), gzip(&layers[1]), zstd(&layers[2])];
    let tar = format!("{DOCKERS}.image.rootfs.diff.tar");
    let kinds = [tar.clone(), format!("{tar}.gzip"), format!("{tar}.zstd")];
    let described_layers = kinds.iter().zip(&sample.layers);
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": format!("{DOCKERS}.distribution.manifest.v2+json"),
        "config": described(&format!("{DOCKERS}.container.image.v1+json"), &sample.config),
        "layers": described_layers.map(|(kind, layer)| described(kind, layer)).collect::<Vec<_>>(),
    });
    sample.manifest = manifest.to_string().into_bytes();
    sample
}

/// Docker's index of an image for this machine, of one for another and of what says how it was made.
pub(super) fn list(sample: &Sample) -> Vec<u8> {
    let entry = |os: &str, architecture: &str, bytes: &[u8]| {
        let kind = format!("{DOCKERS}.distribution.manifest.v2+json");
        let mut entry = described(&kind, bytes);
        entry["platform"] = json!({"os": os, "architecture": architecture});
        entry
    };
    let list = json!({
        "schemaVersion": 2,
        "mediaType": format!("{DOCKERS}.distribution.manifest.list.v2+json"),
        "manifests": [
            entry("linux", "s390x", b"{}"),
            entry("linux", architecture(), &sample.manifest),
            entry("unknown", "unknown", b"[]"),
        ],
    });
    list.to_string().into_bytes()
}

#[tokio::test]
async fn docker_manifests_and_layers_of_every_compression_are_pulled() {
    let (place, sample) = (TestStore::new(), dockers());
    let list = list(&sample);
    let digest = digest_of(&list);
    let blobs = [sample.blobs(), vec![&list]].concat();
    let fake = Fake::start(serving(digest, blobs)).await;
    let (registries, image) = (registries(), image(&fake));
    let found = registries.resolve(&image, None).await.unwrap();
    assert_eq!(found.digest, digest);
    let platform = |arch: &str| Platform {
        os: "linux".to_owned(),
        arch: arch.to_owned(),
    };
    assert_eq!(
        found.platforms,
        [platform("s390x"), platform(architecture())]
    );
    let source = registries.source(image.at(digest), None);
    let progress = Progress::default();
    let fetched = place.store.fetch_telling(&source, digest, &progress).await;
    let held = fetched.unwrap();
    for (layer, name) in held.layers.iter().zip(["zstd", "gzip", "plain"]) {
        assert_eq!(std::fs::read(layer.join(name)).unwrap(), [1; 5000]);
    }
    // Each layer is reported with its size, until it is done.
    let mut reported: Vec<_> = progress.layers();
    reported.sort_by_key(|(_, size, _)| *size);
    let mut expected: Vec<_> = sample
        .layers
        .iter()
        .map(|layer| {
            let size = u64::try_from(layer.len()).unwrap();
            (digest_of(layer), size, LayerState::Done)
        })
        .collect();
    expected.sort_by_key(|(_, size, _)| *size);
    assert_eq!(reported, expected);
}

#[tokio::test]
async fn an_index_without_this_platform_lists_its_platforms() {
    let (place, sample) = (TestStore::new(), dockers());
    let mut list: Value = serde_json::from_slice(&list(&sample)).unwrap();
    list["manifests"].as_array_mut().unwrap().remove(1);
    let list = list.to_string().into_bytes();
    let fake = Fake::start(serving(digest_of(&list), vec![&list])).await;
    let source = registries().source(image(&fake), None);
    let refused = place.store.fetch(&source, digest_of(&list)).await;
    let text = skep_proto::error::with_causes(&refused.unwrap_err());
    let expected = format!("has no image for linux/{}", architecture());
    assert!(
        text.contains(&expected) && text.contains("linux/s390x"),
        "{text}"
    );
}

#[tokio::test]
async fn a_login_requests_a_refresh_token_that_replaces_the_password() {
    let sample = dockers();
    let answer = serving(sample.digest(), sample.blobs());
    let realm: Arc<Mutex<String>> = Arc::default();
    let shared_realm = realm.clone();
    let fake = Fake::start(move |request| {
        let shown = request.headers.get("authorization").map(String::as_str);
        if request.line.starts_with("GET /token") {
            // What the specification of tokens calls an offline token is had for a password alone.
            let pair = data_encoding::BASE64.encode(b"me:sesame");
            return match (shown, request.line.contains("offline_token=true")) {
                (Some(basic), true) if basic == format!("Basic {pair}") => {
                    FakeResponse::new(200, r#"{"token":"any","refresh_token":"kept"}"#)
                }
                _ => FakeResponse::new(401, "{}"),
            };
        }
        if request.line.starts_with("POST /token") {
            let right = request.body.contains("grant_type=refresh_token")
                && request.body.contains("refresh_token=kept")
                && request.body.contains("scope=repository%3Aapp%3Apull");
            return match right {
                true => FakeResponse::new(200, r#"{"access_token":"good","expires_in":300}"#),
                false => FakeResponse::new(401, "{}"),
            };
        }
        match shown {
            Some("Bearer good") => answer(request),
            _ => {
                let realm = realm.lock();
                let challenge = format!("Bearer realm=\"{realm}\",service=\"s\"");
                FakeResponse::new(401, "{}").header("www-authenticate", &challenge)
            }
        }
    })
    .await;
    *shared_realm.lock() = format!("http://{}/token", fake.address);
    let (registries, image, host) = (registries(), image(&fake), fake.address.to_string());
    let typed = RegistryAuth {
        username: "me".to_owned(),
        password: "sesame".to_owned(),
        identity_token: String::new(),
    };
    let logged = registries.login(&host, &typed).await.unwrap();
    assert_eq!(logged.identity_token.as_deref(), Some("kept"));
    let kept = RegistryAuth {
        identity_token: "kept".to_owned(),
        ..RegistryAuth::default()
    };
    let found = registries.resolve(&image, Some(&kept)).await.unwrap();
    assert_eq!(found.digest, sample.digest());
    let other = RegistryAuth {
        identity_token: "other".to_owned(),
        ..kept
    };
    let refused = registries.resolve(&image, Some(&other)).await.unwrap_err();
    assert!(refused.wants_login(), "{refused}");
}

#[test]
fn the_lowest_cpu_variant_is_chosen_and_never_one_that_cannot_run() {
    use super::super::manifest::{choose_for, read_index};
    for (arch, variants, supported, expected) in [
        ("amd64", &["v4", "v3", "", "v2"][..], 3, Some("")),
        ("amd64", &["v4", "v1"], 0, Some("v1")),
        ("amd64", &["v4", "v3", "v2"], 2, Some("v2")),
        ("amd64", &["v4", "v3"], 1, None),
        ("arm64", &["v9", "v8"], 0, Some("v8")),
        ("arm64", &["v8.2"], 0, Some("v8.2")),
    ] {
        let entries = variants.iter().map(|variant| {
            let kind = format!("{DOCKERS}.distribution.manifest.v2+json");
            let mut entry = described(&kind, variant.as_bytes());
            entry["platform"] = json!({"os": "linux", "architecture": arch, "variant": variant});
            entry
        });
        let index = json!({"schemaVersion": 2, "manifests": entries.collect::<Vec<_>>()});
        let index = read_index("the index", index.to_string().as_bytes()).unwrap();
        match (choose_for("app", &index, arch, supported), expected) {
            (Ok(entry), Some(variant)) => {
                let expected = digest_of(variant.as_bytes()).to_string();
                assert_eq!(entry.digest().to_string(), expected, "{variants:?}");
            }
            (Err(error), None) => assert!(error.to_string().contains("amd64/v4"), "{error}"),
            (found, _) => panic!("{variants:?}: {found:?}"),
        }
    }
}
