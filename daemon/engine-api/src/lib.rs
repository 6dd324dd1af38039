//! The Docker Engine API: translates HTTP requests into calls of the gRPC services that the CLI uses.
