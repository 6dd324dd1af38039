//! Compiles the protobuf schema with a compiler written in Rust, so protoc is not needed.

mod build {
    pub mod subjects;
}

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use protox::prost_reflect::prost_types::field_descriptor_proto::Type;
use protox::prost_reflect::prost_types::{DescriptorProto, FileDescriptorSet};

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

/// What was added to `skep.v1` after its Rust types were released: `Message.field`, `Enum.VALUE`, or a whole message. Only
/// the types of `wire::successor` have it. A field comes last in its message, and is not `optional`.
const GROWN: &[&str] = &[
    "BeatAck.silent_nodes",
    "BuildInput.contexts",
    "BuildInput.node_platform",
    "CreateTokenRequest.allowed",
    "CreateTokenRequest.failure_logs",
    "CreateTokenRequest.stacks",
    "CreateVolumeRequest.driver",
    "DescribeAnswer.warnings",
    "DrillKind.DRILL_KIND_PAUSE",
    "DrillKind.DRILL_KIND_REBOOT",
    "DrillOrder.freeze",
    "EncryptionPolicy",
    "EncryptionReport",
    "Hello.boot_id",
    "Hello.first_volume_list",
    "Hello.host",
    "Hello.shutting_down",
    "HostReport",
    "JoinRequest.wireguard",
    "ListNodeImagesAnswer.warnings",
    "ListTokensAnswer.failure_log_tokens",
    "ListTokensAnswer.stack_tokens",
    "ListVolumesAnswer.warnings",
    "LoadImageAnswer.warnings",
    "ManagerMessage.encryption",
    "ProbeReport",
    "MemoryPressure",
    "PruneImagesAnswer.warnings",
    "ReachedNodes",
    "RemoveImageAnswer.warnings",
    "SilentTasks",
    "StackToken",
    "TagImageAnswer.warnings",
    "TaskConditions",
    "Volume.driver",
    "Volume.scope",
    "Welcome.shutdown_accepted",
    "WorkerMessage.conditions",
    "WorkerMessage.encryption",
    "WorkerMessage.probes",
    "WorkerMessage.reached",
    "WorkerMessage.silent_tasks",
];
const V1: &str = "skep.v1";

/// The services whose clients get [`GRPC_ACCESSOR`]. A released struct of generated clients cannot gain a field, so
/// `skep-client` takes its connection from these two: one of the cluster and one of the node.
const SHARED_CONNECTIONS: [&str; 2] = ["Control", "Local"];
const GRPC_ACCESSOR: &str =
    "#[doc(hidden)] pub fn grpc(&self) -> &tonic::client::Grpc<T> { &self.inner }";

/// Gives a method of a generated server trait a body that returns `UNIMPLEMENTED`.
fn add_default_body(code: &mut String, service: &str, method: &str) -> Option<()> {
    let find = |from: usize, text: &str| Some(from + code[from..].find(text)?);
    let start = find(0, &format!("pub trait {service}:"))?;
    let end = find(find(start, &format!("async fn {method}("))?, ";")?;
    let body = format!("{{ drop(request); Err(tonic::Status::unimplemented({method:?})) }}");
    code.replace_range(end..=end, &body);
    Some(())
}

/// Returns the schema without the fields and values of [`GROWN`].
fn as_released(mut schema: FileDescriptorSet) -> FileDescriptorSet {
    let is_released = |owner: &str, name: &str| !GROWN.contains(&&*format!("{owner}.{name}"));
    for file in schema.file.iter_mut().filter(|file| file.package() == V1) {
        for message in &mut file.message_type {
            let owner = message.name().to_owned();
            message
                .field
                .retain(|field| is_released(&owner, field.name()));
        }
        for values in &mut file.enum_type {
            let owner = values.name().to_owned();
            values
                .value
                .retain(|value| is_released(&owner, value.name()));
        }
    }
    schema
}

/// Returns the full names of the types that have grown, and of the messages that contain one.
fn successors(schema: &FileDescriptorSet) -> BTreeSet<String> {
    let owners = GROWN.iter().filter_map(|item| item.split('.').next());
    let mut names: BTreeSet<String> = owners.map(|owner| format!(".{V1}.{owner}")).collect();
    loop {
        // A field of an enum holds any number, so its message stays as it is.
        let contains_one = |message: &&DescriptorProto| {
            let mut fields = message.field.iter();
            fields.any(|field| field.r#type() == Type::Message && names.contains(field.type_name()))
        };
        let messages = schema.file.iter().flat_map(|file| &file.message_type);
        let containers = messages.filter(contains_one);
        let containers =
            Vec::from_iter(containers.map(|message| format!(".{V1}.{}", message.name())));

        let known = names.len();
        names.extend(containers);
        if names.len() == known {
            return names;
        }
    }
}

/// Generates the successors, and the services that use one. They refer to the released types for everything else.
fn generate_successors(mut schema: FileDescriptorSet, out: &Path) -> std::io::Result<()> {
    schema.file.retain(|file| file.package() == V1);
    let names = successors(&schema);
    std::fs::create_dir_all(out)?;
    let mut builder = tonic_prost_build::configure()
        .out_dir(out)
        .btree_map(".")
        .bytes(".skep.v1.BuildInput")
        .skip_debug([".skep.v1.JoinRequest"])
        .type_attribute(".", "#[non_exhaustive]")
        .generate_default_stubs(true);

    for file in &mut schema.file {
        let messages = file.message_type.iter().map(|message| message.name());
        for name in messages.chain(file.enum_type.iter().map(|values| values.name())) {
            let path = format!(".{V1}.{name}");
            if !names.contains(&path) {
                builder = builder.extern_path(path, format!("crate::wire::v1::{name}"));
            }
        }

        file.service.retain(|service| {
            let mut methods = service.method.iter();
            methods.any(|rpc| names.contains(rpc.input_type()) || names.contains(rpc.output_type()))
        });
        // It finds a comment by the position of its service.
        file.source_code_info = None;
    }
    builder.compile_fds(schema)
}

/// Returns the files of the package `skep.v2`, whose types can grow.
fn files_v2(schema: &Path) -> std::io::Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for entry in std::fs::read_dir(schema)? {
        let path = entry?.path();
        let is_schema = path
            .extension()
            .is_some_and(|extension| extension == "proto");
        if is_schema && std::fs::read_to_string(&path)?.contains("\npackage skep.v2;") {
            files.insert(path);
        }
    }
    Ok(files)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let schema = Path::new("schema");
    println!("cargo::rerun-if-changed=schema");
    let files = FILES.iter().map(|file| schema.join(file));
    let descriptors = protox::compile(files, [schema])?;
    let mut descriptors_v2 = protox::compile(files_v2(schema)?, [schema])?;
    // Of the released files that it imports, it needs only the messages.
    for file in descriptors_v2
        .file
        .iter_mut()
        .filter(|file| file.package() == V1)
    {
        file.service.clear();
    }
    let all_files = Vec::from_iter(descriptors.file.iter().chain(&descriptors_v2.file));
    // List all RPC methods, so that authorization code can cover every one of them.
    let mut calls = Vec::new();
    for file in &all_files {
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
    std::fs::write(out.join("subjects.rs"), build::subjects::table(&all_files))?;
    tonic_prost_build::configure()
        .extern_path(".skep.v1", "crate::wire::v1")
        .bytes(".skep.v2.ForwardChunk")
        .btree_map(".")
        .type_attribute(".", "#[non_exhaustive]")
        .generate_default_stubs(true)
        .compile_fds(descriptors_v2)?;
    generate_successors(descriptors.clone(), &out.join("successor"))?;
    generate_released(as_released(descriptors), &out)?;

    for name in ["skep.v1.rs", "skep.v2.rs", "successor/skep.v1.rs"] {
        let path = out.join(name);
        let code = share_server_path(std::fs::read_to_string(&path)?);
        std::fs::write(
            &path,
            code.ok_or("tonic generates its servers in an unknown form")?,
        )?;
    }
    Ok(())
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

fn generate_released(
    schema: FileDescriptorSet,
    out: &Path,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut builder = tonic_prost_build::configure();
    for name in GROWN.iter().filter(|item| !item.contains('.')) {
        builder = builder.extern_path(
            format!(".{V1}.{name}"),
            format!("crate::wire::successor::{name}"),
        );
    }
    builder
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
        .compile_fds(schema)?;
    let generated = out.join("skep.v1.rs");
    let mut code = std::fs::read_to_string(&generated)?;
    for (service, method) in ADDED {
        add_default_body(&mut code, service, method)
            .ok_or_else(|| format!("the server trait {service} has no method {method}"))?;
    }
    for service in SHARED_CONNECTIONS {
        let client = format!("impl<T> {service}Client<T>");
        code = code.replacen(
            &client,
            &format!("{client} {{ {GRPC_ACCESSOR} }}\n{client}"),
            1,
        );
    }
    std::fs::write(generated, code)?;
    Ok(())
}
