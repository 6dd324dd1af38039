//! Generates the types of the stored records and of Raft's messages. They are generated here, not in `skep-proto`, so
//! that they are private.

const SCHEMA: &str = "../proto/schema";
const FILES: [&str; 2] = ["records.proto", "consensus.proto"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in FILES {
        println!("cargo::rerun-if-changed={SCHEMA}/{file}");
    }
    let descriptors = protox::compile(FILES, [SCHEMA])?;
    tonic_prost_build::configure()
        .build_client(false)
        .build_server(false)
        .btree_map(".")
        .extern_path(".skep.v1", "::skep_proto::wire")
        .extern_path(".skep.v2", "::skep_proto::wire")
        .bytes(".skep.consensus")
        .boxed(".skep.store.Record.content.object")
        .compile_fds(descriptors)?;
    Ok(())
}
