//! What is kept of a converted service between requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, ServiceSpec};

/// What a task's JSON and the filters need of its service.
pub struct Summary {
    pub id: ServiceId,
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub mode: Mode,
    pub template: u64,
    pub revision: u64,
    /// Its spec, if one of Docker's clients has written it.
    pub written: Option<Arc<ServiceSpec>>,
}

impl From<&Service> for Summary {
    fn from(service: &Service) -> Self {
        Self {
            id: service.id,
            name: service.spec.name.clone(),
            labels: service.spec.labels.to_map(),
            mode: service.spec.mode,
            template: service.template,
            revision: service.revision,
            written: Some(service.spec.clone()).filter(|it| !it.echoes.is_empty()),
        }
    }
}

/// A service of a list.
pub struct Listed {
    pub summary: Arc<Summary>,
    pub json: Vec<u8>,
}
