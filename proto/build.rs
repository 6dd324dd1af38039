//! Compiles the protobuf schema with a compiler written in Rust, so protoc is not needed.

mod build {
    pub mod subjects;
}

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use protox::prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet};

/// The packages of `wire`. Their names are part of the routes. The others are stored data, which the manager compiles.
const PACKAGES: [&str; 2] = ["skep.v1", "skep.v2"];

/// Messages whose bytes are passed on without a copy.
const SHARED_BYTES: [&str; 7] = [
    ".skep.v1.ArchiveChunk",
    ".skep.v1.BlobChunk",
    ".skep.v1.BuildInput",
    ".skep.v1.ImageChunk",
    ".skep.v1.RaftMessage",
    ".skep.v1.SnapshotChunk",
    ".skep.v2.ForwardChunk",
];

/// A plan has thousands of changes, and each would otherwise be as large as a service.
const BOXED: [&str; 7] = [
    ".skep.v1.Change.change.put_cluster",
    ".skep.v1.Change.change.put_node",
    ".skep.v1.Change.change.put_service",
    ".skep.v1.Change.change.revised",
    ".skep.v1.Change.change.patch_service",
    ".skep.v1.Change.change.put_drill",
    ".skep.v1.PlannedChange.change.service",
];

/// Messages whose `Debug` is written by hand, so that it shows no secret.
const WITH_SECRETS: [&str; 10] = [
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
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=schema");
    let schema = compile(Path::new("schema"))?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);

    let files = Vec::from_iter(&schema.file);
    std::fs::write(out.join("calls.rs"), format!("&{:?}", calls(&files)))?;
    std::fs::write(out.join("subjects.rs"), build::subjects::table(&files))?;

    generate(schema)?;
    for package in PACKAGES {
        let path = out.join(format!("{package}.rs"));
        let code = share_server_path(std::fs::read_to_string(&path)?);
        std::fs::write(
            &path,
            code.ok_or("tonic generates its servers in an unknown form")?,
        )?;
    }
    Ok(())
}

/// Returns the files of [`PACKAGES`].
fn compile(directory: &Path) -> Result<FileDescriptorSet, Box<dyn std::error::Error>> {
    let mut paths = BTreeSet::new();
    for entry in std::fs::read_dir(directory)? {
        paths.insert(entry?.path());
    }
    paths.retain(|path| path.extension().is_some_and(|suffix| suffix == "proto"));

    let mut schema = protox::compile(paths, [directory])?;
    schema
        .file
        .retain(|file| PACKAGES.contains(&file.package()));
    Ok(schema)
}

/// Lists the paths of all RPCs, so that authorization code can cover every one of them.
fn calls(files: &[&FileDescriptorProto]) -> Vec<String> {
    let mut calls = Vec::new();
    for file in files {
        for service in &file.service {
            let path = format!("/{}.{}", file.package(), service.name());
            let methods = service.method.iter();
            calls.extend(methods.map(|method| format!("{path}/{}", method.name())));
        }
    }
    calls
}

fn generate(schema: FileDescriptorSet) -> std::io::Result<()> {
    // With stubs, streams are boxed instead of being associated types, which compiles much faster.
    let mut builder = tonic_prost_build::configure()
        .generate_default_stubs(true)
        .btree_map(".")
        .skip_debug(WITH_SECRETS);
    for message in SHARED_BYTES {
        builder = builder.bytes(message);
    }
    for field in BOXED {
        builder = builder.boxed(field);
    }
    builder.compile_fds(schema)
}

/// Makes the generated servers use `wire::server`.
fn share_server_path(mut code: String) -> Option<String> {
    const CODEC: &str = "tonic_prost::ProstCodec::default()";

    let mut is_changed = false;
    for kind in ["unary", "server_streaming"] {
        let call = format!("grpc.{kind}(method, req)");
        let shared = format!("grpc.{kind}(crate::wire::server::{kind}(method), req)");
        let starts = Vec::from_iter(code.rmatch_indices(&call).map(|(start, _)| start));
        for start in starts {
            code.replace_range(start..start + call.len(), &shared);
            let codec = code[..start].rfind(CODEC)?;
            code.replace_range(codec..codec + CODEC.len(), "crate::wire::server::ByteCodec");
            is_changed = true;
        }
    }
    is_changed.then_some(code)
}
