//! Objects in the format of Docker's API, for the templates of `inspect`. skep-specific data is under skep's own keys,
//! next to these.

pub(super) use skep_docker::time;
pub(crate) use skep_docker::{
    condition, host_endpoint, image, network, node, propagation, published_ports, running, service,
    signal, state_name, task,
};
