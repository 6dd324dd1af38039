//! Creates an image from a container.

use skep_docker::DockerFields;
use skep_docker::read::finish_body;
use skep_proto::wire;

use crate::error::Error;
use crate::models::Created;
use crate::request::Call;
use crate::response::{Reply, created};
use crate::standalone::{conflict, id};
use crate::{images, rpc};

pub async fn commit(mut call: Call) -> Reply {
    let container = call.param("container");
    call.name = (container.ok_or_else(|| Error::invalid("container is required"))?).to_owned();
    let name = call.param("repo").map(|_| images::with_tag(&call, "repo"));
    let name = name.transpose()?;
    let config = Some(call.json().await?).filter(|it| !it.is_null());
    finish_body(
        DockerFields::new(config.clone().unwrap_or_default()),
        &["OnBuild", "Shell"],
    )?;
    let request = wire::CommitContainerRequest {
        reference: id(&call).await?,
        author: call.text("author"),
        message: call.text("comment"),
        changes: call.params("changes").map(str::to_owned).collect(),
        config: config.map(|it| it.to_string()).unwrap_or_default(),
        without_pause: call.param("pause").is_some() && !call.flag("pause"),
        name: name.clone().unwrap_or_default(),
    };
    let image = call.backend.call(rpc::COMMIT_CONTAINER, &request).await;
    let reference = wire::digest(&image.map_err(conflict)?.digest, "digest")?.to_string();
    let mut response = created(&Created::new(&reference))?;
    if let Some(name) = name {
        let request = wire::TagImageRequest { reference, name };
        let warnings = crate::images::add_name(&call, &request).await?;
        crate::response::add_warnings(&mut response, &warnings);
    }
    Ok(response)
}
