//! Compiles the protobuf schema with a compiler written in Rust, so protoc is not needed.

use std::path::{Path, PathBuf};

const FILES: &[&str] = &[
    "system.proto",
    "events.proto",
    "files.proto",
    "tokens.proto",
    "spec.proto",
    "objects.proto",
    "view.proto",
    "dispatch.proto",
    "drill.proto",
    "raft.proto",
    "ca.proto",
    "blob.proto",
    "build.proto",
    "control.proto",
    "images.proto",
    "local.proto",
    "store.proto",
    "volume.proto",
    "volume_move.proto",
    "streams.proto",
    "standalone.proto",
];

/// The files of the package `skep.v2`, whose types can grow.
const FILES_V2: &[&str] = &["cluster_volumes.proto"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let schema = Path::new("schema");
    println!("cargo::rerun-if-changed=schema");
    let files = FILES.iter().map(|file| schema.join(file));
    let descriptors = protox::compile(files, [schema])?;
    let descriptors_v2 = protox::compile(FILES_V2.iter().map(|file| schema.join(file)), [schema])?;
    // List all RPC methods, so that authorization code can cover every one of them.
    let mut calls = Vec::new();
    for file in descriptors.file.iter().chain(&descriptors_v2.file) {
        for service in &file.service {
            let path = format!("/{}.{}", file.package(), service.name());
            calls.extend(
                service
                    .method
                    .iter()
                    .map(|it| format!("{path}/{}", it.name())),
            );
        }
    }
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("calls.rs"), format!("&{calls:?}"))?;
    tonic_prost_build::configure()
        .btree_map(".")
        .type_attribute(".", "#[non_exhaustive]")
        .generate_default_stubs(true)
        .compile_fds(descriptors_v2)?;
    tonic_prost_build::configure()
        .btree_map(".")
        .bytes(".skep.v1.BlobChunk")
        .bytes(".skep.v1.BuildInput")
        .bytes(".skep.v1.RaftMessage")
        .bytes(".skep.v1.SnapshotChunk")
        .bytes(".skep.v1.ImageChunk")
        .bytes(".skep.v1.ArchiveChunk")
        // Boxed because a plan has thousands of changes, and each would otherwise be as large as a service.
        .boxed(".skep.v1.Change.change.put_cluster")
        .boxed(".skep.v1.Change.change.put_node")
        .boxed(".skep.v1.Change.change.put_service")
        .boxed(".skep.v1.Change.change.revised")
        .boxed(".skep.v1.Change.change.patch_service")
        .boxed(".skep.v1.Change.change.put_drill")
        .boxed(".skep.v1.PlannedChange.change.service")
        .skip_debug([
            ".skep.v1.Authority",
            ".skep.v1.BuildOptions",
            ".skep.v1.JoinSecrets",
            ".skep.v1.JoinRequest",
            ".skep.v1.RegistryAuth",
            ".skep.v1.FileContent",
            ".skep.v1.CreateFileRequest",
            ".skep.v1.RotateFileRequest",
            ".skep.v1.FileEntry",
            ".skep.v1.PlannedFile",
        ])
        .compile_fds(descriptors)?;
    Ok(())
}
