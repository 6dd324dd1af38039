//! The JSON that commands print, where it is not that of the Docker Engine API.

use serde_json::Value;
use skep_docker::model::Table;
pub(crate) use skep_docker::model::to_json;

skep_docker::responses! {
    /// `context inspect`. The default context has only a name and an endpoint.
    struct Context {
        name: String = "Name",
        endpoints: Endpoints = "Endpoints",
        metadata: Option<Metadata> = "Metadata" omit,
        token: Option<String> = "Token" omit,
        root_digest: Option<String> = "RootDigest" omit,
    }

    /// The endpoints of a context.
    struct Endpoints {
        skep: Endpoint = "skep",
    }

    /// A socket or a list of managers.
    struct Endpoint {
        host: String = "Host",
    }

    /// The metadata of a context.
    struct Metadata {
        description: String = "Description",
    }

    /// `token inspect`
    struct Token {
        id: String = "ID",
        version: Version = "Version",
        created_at: Value = "CreatedAt",
        created_by: String = "CreatedBy",
        expires_at: Option<Value> = "ExpiresAt",
        expired: bool = "Expired",
        suspended: bool = "Suspended",
        spec: TokenSpec = "Spec",
    }

    /// The version of a token.
    struct Version {
        index: u64 = "Index",
    }

    /// What a token allows.
    struct TokenSpec {
        name: String = "Name",
        role: &'static str = "Role",
        services: Vec<String> = "Services",
        images: Vec<String> = "Images",
        replicas: Option<String> = "Replicas",
        before_update: bool = "BeforeUpdate",
        failure_logs: bool = "FailureLogs",
        stacks: Vec<String> = "Stacks",
        allowed: Vec<String> = "Allowed",
    }

    /// `volume inspect`
    struct Volume {
        created_at: String = "CreatedAt",
        driver: String = "Driver",
        labels: Table = "Labels",
        mountpoint: String = "Mountpoint",
        name: String = "Name",
        options: Table = "Options",
        scope: String = "Scope",
        node: String = "Node",
        users: Vec<String> = "Users",
    }

    /// A standalone container in `network inspect`.
    struct NetworkContainer {
        name: String = "Name",
        address: String = "IPv4Address",
        aliases: Vec<String> = "Aliases",
        node: Option<String> = "NodeID" omit,
    }

    /// A node with a task on a network.
    struct NetworkPeer {
        name: String = "Name",
        address: String = "IP",
    }

    /// The last line of a rollout, which names either a service or a stack.
    struct RolloutEnd {
        service: Option<String> = "service" omit,
        stack: Option<String> = "stack" omit,
        end: &'static str = "end",
        code: u8 = "code",
        message: String = "message",
    }
}
