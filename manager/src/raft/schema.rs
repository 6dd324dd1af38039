//! The messages of `proto/schema/consensus.proto`.

tonic::include_proto!("skep.consensus");
