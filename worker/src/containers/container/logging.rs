//! Applies a container's log driver: the attributes of its lines, and its collector.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

use skep_proto::image::Digest;
use skep_proto::log::{LogConfig, LogSubject};
use skep_runtime::bundle::ContainerPlan;

use crate::containers::forward::Settings;
use crate::containers::labels::with_docker_labels;
use crate::containers::{ContainerRequest, ExecError};

/// Returns the attributes that the supervisor writes with each line. If there is a collector, they are saved for the
/// forwarder instead, in the container's directory below `files`.
pub(super) fn configure(
    plan: &ContainerPlan,
    request: &ContainerRequest,
    image: Digest,
    files: &Path,
) -> Result<BTreeMap<String, String>, ExecError> {
    let config = LogConfig::of(request.log.as_ref()).map_err(ExecError::new)?;
    let Some(driver) = &request.log else {
        return Ok(BTreeMap::new());
    };
    let subject = LogSubject {
        id: plan.id.clone(),
        name: request.name.clone(),
        image_id: image.to_string(),
        image_name: request.spec.image.to_string(),
        command: plan.args.clone(),
        hostname: rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned(),
    };
    let labels = with_docker_labels(&plan.labels);
    let resolved = config.attributes.resolve(&subject, &labels, &plan.env);
    let (tag, mut attributes) = resolved.map_err(ExecError::new)?;
    if config.collector.is_none() {
        attributes.extend(tag.map(|tag| ("tag".to_owned(), tag)));
        return Ok(attributes);
    }
    let settings = Settings {
        driver: driver.name.clone(),
        options: driver.options.clone(),
        created: SystemTime::now(),
        tag: tag.unwrap_or_else(|| subject.short_id().to_owned()),
        subject,
        attributes,
    };
    let saved = settings.save(&files.join(&plan.id));
    saved.map_err(|error| ExecError::new(format!("cannot save the log settings: {error}")))?;
    Ok(BTreeMap::new())
}

/// Whether the supervisor compresses rotated files.
pub(super) fn compresses(request: &ContainerRequest) -> bool {
    LogConfig::of(request.log.as_ref()).is_ok_and(|config| config.compress)
}
