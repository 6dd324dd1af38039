//! Generates the types of the stored records. They are generated here, not in `skep-proto`, so that they are private.

const SCHEMA: &str = "../proto/schema";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed={SCHEMA}/records.proto");
    let descriptors = protox::compile(["records.proto"], [SCHEMA])?;
    tonic_prost_build::configure()
        .build_client(false)
        .build_server(false)
        .btree_map(".")
        .extern_path(".skep.v1", "::skep_proto::wire::v1")
        .extern_path(".skep.v2", "::skep_proto::wire::v2")
        .boxed(".skep.store.Record.content.object")
        .compile_fds(descriptors)?;
    Ok(())
}
