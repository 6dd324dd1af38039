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

/// RPCs that were added to a released service. Their methods get a default body, so that an older implementation of the
/// server trait still compiles. tonic's own default bodies would remove the associated stream types. An RPC that streams
/// its response cannot be listed, because its associated type can have no default.
const ADDED: &[(&str, &str)] = &[
    ("Blobs", "copy_image"),
    ("Containers", "diagnose_network"),
    ("Control", "check_changes"),
    ("Control", "rebalance_services"),
    ("Control", "replicate_image"),
    ("Dispatch", "change_endpoint"),
    ("Dispatch", "needed_images"),
    ("Dispatch", "renew_leases"),
    ("Local", "set_data_path"),
    ("Standalone", "get_task"),
    ("Standalone", "record_event"),
    ("Streams", "anonymous_volumes"),
    ("Streams", "diagnose_network"),
    ("Streams", "usage"),
    ("Volumes", "restore_volume"),
];

/// Gives a method of a generated server trait a body that returns `UNIMPLEMENTED`.
fn add_default_body(code: &mut String, service: &str, method: &str) -> Option<()> {
    let find = |from: usize, text: &str| Some(from + code[from..].find(text)?);
    let start = find(0, &format!("pub trait {service}:"))?;
    let end = find(find(start, &format!("async fn {method}("))?, ";")?;
    let body = format!("{{ drop(request); Err(tonic::Status::unimplemented({method:?})) }}");
    code.replace_range(end..=end, &body);
    Some(())
}
/// The files of the package `skep.v2`, whose types can grow.
const FILES_V2: &[&str] = &[
    "cluster_volumes.proto",
    "counters.proto",
    "node_images.proto",
    "routes.proto",
    "scheduling.proto",
];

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
    let generated = out.join("skep.v1.rs");
    let mut code = std::fs::read_to_string(&generated)?;
    for (service, method) in ADDED {
        add_default_body(&mut code, service, method)
            .ok_or_else(|| format!("the server trait {service} has no method {method}"))?;
    }
    std::fs::write(generated, code)?;
    Ok(())
}
