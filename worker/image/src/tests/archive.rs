//! Tests of loading valid and corrupt image archives.

use serde_json::json;
use tar::EntryType;

use super::samples::{Sample, Tar, TestStore, gzip};
use crate::blob::digest_of;
use crate::*;

fn layer() -> Vec<u8> {
    Tar::new().file("bin/app", b"app").done()
}

fn whole(blob: &[u8]) -> Option<Vec<u8>> {
    Some(blob.to_vec())
}

fn load(fixture: &TestStore, archive: &[u8]) -> Result<Vec<Loaded>, ImageError> {
    fixture.store.load(&mut &*archive)
}

#[test]
fn an_oci_archive_is_loaded_with_its_name_and_digest() {
    let sample = Sample::new(&[layer(), layer()]);
    for archive in [sample.oci_archive(whole), gzip(&sample.oci_archive(whole))] {
        let fixture = TestStore::new();
        let loaded = load(&fixture, &archive).unwrap();
        assert_eq!(loaded.len(), 1);
        assert_eq!(loaded[0].names, ["app:1"]);
        assert_eq!(loaded[0].digest, sample.digest());
        let bytes: usize = sample.blobs().iter().map(|blob| blob.len()).sum();
        // The same layer twice counts twice, as in its manifest.
        assert_eq!(loaded[0].size, u64::try_from(bytes).unwrap());
        assert!(fixture.list("tmp").is_empty());
    }
}

fn docker_archive(sample: &Sample, config_name: &str) -> Vec<u8> {
    let manifest = json!([{
        "Config": config_name,
        "RepoTags": ["docker.io/library/app:2", "other"],
        "Layers": ["one/layer.tar", "two/layer.tar"],
    }]);
    Tar::new()
        .file("one/layer.tar", &layer())
        .link(EntryType::Symlink, "two/layer.tar", "../one/layer.tar")
        .file(config_name, &sample.config)
        .file("manifest.json", manifest.to_string().as_bytes())
        .file("repositories", b"{}")
        .done()
}

#[test]
fn a_docker_archive_is_loaded_with_a_stable_digest() {
    let sample = Sample::new(&[layer(), layer()]);
    let archive = docker_archive(
        &sample,
        &format!("{}.json", digest_of(&sample.config).hex()),
    );
    let (one, two) = (TestStore::new(), TestStore::new());
    let loaded = load(&one, &archive).unwrap();
    assert_eq!(loaded[0].names, ["app:2", "other:latest"]);
    assert_eq!(load(&two, &archive).unwrap(), loaded);
    assert_eq!(load(&one, &archive).unwrap(), loaded);
}

#[test]
fn images_that_docker_saved_by_their_ids_are_all_loaded() {
    let samples = ["one", "two"].map(|text| {
        let layer = Tar::new().file("bin/app", text.as_bytes()).done();
        Sample::new(&[layer])
    });
    let path = |blob: &[u8]| format!("blobs/sha256/{}", digest_of(blob).hex());
    let index = json!({"schemaVersion": 2, "manifests": [{
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "digest": samples[0].digest().to_string(),
        "size": samples[0].manifest.len(),
    }]});
    let items = samples.each_ref().map(|sample| {
        json!({
            "Config": path(&sample.config),
            "RepoTags": null,
            "Layers": [path(&sample.layers[0])],
        })
    });
    let mut tar = Tar::new()
        .file("index.json", index.to_string().as_bytes())
        .file("manifest.json", json!(items).to_string().as_bytes());
    for blob in samples.iter().flat_map(Sample::blobs) {
        tar = tar.file(&path(blob), blob);
    }
    let fixture = TestStore::new();
    let loaded = load(&fixture, &tar.done()).unwrap();
    let content = loaded.iter().map(|image| {
        let stored = fixture.store.image(&image.digest).unwrap();
        std::fs::read_to_string(stored.layers[0].join("bin/app")).unwrap()
    });
    assert_eq!(content.collect::<Vec<_>>(), ["one", "two"]);
}

#[test]
fn a_forged_configuration_is_refused() {
    let sample = Sample::new(&[layer(), layer()]);
    let name = format!("{}.json", digest_of(b"another").hex());
    let refused = load(&TestStore::new(), &docker_archive(&sample, &name)).unwrap_err();
    assert!(
        matches!(refused, ImageError::WrongDigest { .. }),
        "{refused}"
    );
}

#[test]
fn a_blob_with_the_wrong_content_is_refused() {
    let sample = Sample::new(&[layer()]);
    for spoiled in 0..3 {
        let fixture = TestStore::new();
        let archive = sample.oci_archive(|blob| {
            let mut body = blob.to_vec();
            if sample.blobs()[spoiled] == blob {
                body.push(b' ');
            }
            Some(body)
        });
        let refused = load(&fixture, &archive).unwrap_err();
        assert!(
            matches!(refused, ImageError::WrongDigest { .. }),
            "{refused}"
        );
        assert!(fixture.store.images().is_empty());
    }
}

#[test]
fn a_missing_blob_is_reported() {
    let sample = Sample::new(&[layer()]);
    let archive = sample.oci_archive(|blob| (blob != sample.layers[0]).then(|| blob.to_vec()));
    let refused = load(&TestStore::new(), &archive).unwrap_err().to_string();
    let hex = digest_of(&sample.layers[0]).hex();
    assert!(
        refused.contains(&hex) && refused.contains("missing"),
        "{refused}"
    );
}

#[test]
fn a_layer_with_another_diff_id_is_refused() {
    let mut sample = Sample::new(&[layer()]);
    let other = Sample::new(&[Tar::new().file("other", b"").done()]);
    sample.manifest = String::from_utf8(sample.manifest)
        .unwrap()
        .replace(
            &digest_of(&sample.config).hex(),
            &digest_of(&other.config).hex(),
        )
        .into_bytes();
    sample.config = other.config;
    let fixture = TestStore::new();
    let refused = load(&fixture, &sample.oci_archive(whole))
        .unwrap_err()
        .to_string();
    assert!(refused.contains("unpacked layer"), "{refused}");
    assert!(fixture.list("layers").is_empty() && fixture.store.images().is_empty());
}

#[test]
fn an_archive_without_an_image_is_refused_with_a_hint() {
    for (archive, expected) in [
        (b"#!/bin/sh\n".to_vec(), "not a tar archive"),
        (Vec::new(), "empty"),
        (layer(), "image import"),
        (
            Tar::new().file("index.json", b"{").done(),
            "index.json is invalid",
        ),
        (
            Tar::new().file("manifest.json", b"[{}]").done(),
            "manifest.json is invalid",
        ),
        (
            Tar::new()
                .link(EntryType::Symlink, "index.json", "/etc/passwd")
                .done(),
            "image import",
        ),
    ] {
        let refused = load(&TestStore::new(), &archive).unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
    }
}

#[test]
fn an_image_for_other_platforms_lists_them() {
    let sample = Sample::new(&[layer()]);
    let index = json!({"schemaVersion": 2, "manifests": [{
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "digest": sample.digest().to_string(),
        "size": sample.manifest.len(),
        "platform": {"os": "linux", "architecture": "s390x"},
    }]});
    let archive = Tar::new()
        .file("index.json", index.to_string().as_bytes())
        .done();
    let refused = load(&TestStore::new(), &archive).unwrap_err().to_string();
    assert!(refused.contains("linux/s390x"), "{refused}");
}

#[test]
fn a_root_file_system_is_imported() {
    let config = ImageConfig {
        cmd: vec!["/bin/app".to_owned()],
        ..ImageConfig::default()
    };
    let (one, two) = (TestStore::new(), TestStore::new());
    let squeezed = gzip(&layer());
    let loaded = one.store.import(&mut squeezed.as_slice(), &config).unwrap();
    assert_eq!(
        two.store.import(&mut squeezed.as_slice(), &config).unwrap(),
        loaded
    );
    let stored = one.store.image(&loaded.digest).unwrap();
    assert_eq!(stored.config, config);
    assert_eq!(
        std::fs::read(stored.layers[0].join("bin/app")).unwrap(),
        b"app"
    );
    let manifest = one.store.document(&loaded.digest).unwrap();
    assert!(String::from_utf8(manifest).unwrap().contains("tar+gzip"));
}

#[test]
fn a_broken_import_leaves_nothing() {
    let fixture = TestStore::new();
    let squeezed = gzip(&Tar::new().file("a", &[3; 100_000]).done());
    let cut = &squeezed[..squeezed.len() / 2];
    fixture
        .store
        .import(&mut &*cut, &ImageConfig::default())
        .unwrap_err();
    for part in ["tmp", "layers", "blobs/sha256", "images"] {
        assert!(fixture.list(part).is_empty(), "{part}");
    }
}
