//! The stored forms of suspended tokens, and of the ports that pass the firewalls of the nodes.

use skep_proto::ids::TokenId;
use skep_proto::spec::Protocol;
use skep_proto::wire::{self, WireError, WireId};

use super::stored;
use crate::state::ServicePort;

pub(super) fn write_suspension(token: TokenId, suspended: bool) -> stored::TokenSuspension {
    stored::TokenSuspension {
        token: token.to_bytes(),
        suspended,
    }
}

pub(super) fn write_port(port: ServicePort) -> stored::UnfilteredPort {
    stored::UnfilteredPort {
        service: port.service.to_bytes(),
        udp: port.protocol == Protocol::Udp,
        port: port.published.into(),
    }
}

pub(super) fn read_port(record: &stored::UnfilteredPort) -> Result<ServicePort, WireError> {
    Ok(ServicePort {
        service: wire::id(&record.service, "service")?,
        protocol: if record.udp {
            Protocol::Udp
        } else {
            Protocol::Tcp
        },
        published: wire::number(record.port, "port")?,
    })
}
