//! The `Runs` gRPC service.

use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::run::RunClient;
use skep_proto::spec::ContainerSpec;
use skep_proto::time::WallTime;
use skep_proto::wire;
use skep_proto::wire::runs_server::Runs;
use tonic::{Request, Response, Status};

use super::Control;
use super::rpc::request_id;
use super::services::{answered, validate_spec};
use crate::access::Access;
use crate::actor;
use crate::jobs::runs;
use crate::plan::{Author, new_service};
use crate::state::{Answer, Change};

#[tonic::async_trait]
impl Runs for Control {
    async fn start_run(
        &self,
        request: Request<wire::StartRunRequest>,
    ) -> Result<Response<wire::StartRunResponse>, Status> {
        let message = request.into_inner();
        let request = request_id(&message.request)?;
        let start = message.start.unwrap_or_default();
        if start.privileged {
            return Err(Status::invalid_argument(
                "a run has the privileges of its service",
            ));
        }
        let state = self.read().await?;
        let access = Access::current(&state)?;
        let (service, task) = match access.service(&start.reference) {
            Ok(service) => (service, None),
            Err(unknown) => {
                let task = access.task(&start.reference).map_err(|_| unknown)?;
                (access.service(&task.service.to_string())?, Some(task))
            }
        };
        if task
            .as_ref()
            .is_some_and(|task| runs::has_other_data(&service.spec, task.slot))
        {
            return Err(Status::failed_precondition(format!(
                "a run gets the data of the first slot, not that of {0}; use: skep task debug --image IMAGE {0}",
                start.reference
            )));
        }
        let (service, version_warning) = runs::version(&state, &service, task.as_ref());

        let client = if start.interactive {
            RunClient::Interactive
        } else {
            RunClient::Output
        };
        let client = (!start.detach).then_some(client);
        // A repeated request gets the same name.
        let [.., a, b, c, d] = request.bits().to_be_bytes();
        let (mut spec, mut warnings) =
            runs::job(&state, &service, client, u32::from_be_bytes([a, b, c, d]));
        warnings.extend(version_warning);
        let name = spec.name.clone();

        if answered(&state, request)?.is_none() {
            set_command(&mut spec.task.container, start, message.entrypoint);
            validate_spec(&state, &spec, Some(&service.spec))?;
            let author = Author {
                by: actor::current_actor(),
                why: String::new(),
                at: WallTime::now(),
            };
            let id = ServiceId::new(rand::random());
            let job = new_service(id, Arc::new(spec), service.logins.clone(), author);
            self.commit(
                request,
                Answer::Service(id),
                vec![Change::PutService(Arc::new(job))],
            )
            .await?;
        }
        Ok(Response::new(wire::StartRunResponse { name, warnings }))
    }
}

fn set_command(container: &mut ContainerSpec, start: wire::ExecStart, entrypoint: Option<String>) {
    // As in Docker, another entrypoint does not get the arguments of the first.
    if entrypoint.is_some() || !start.args.is_empty() {
        container.args = start.args;
    }
    if let Some(entrypoint) = entrypoint {
        container.entrypoint = vec![entrypoint];
    }
    for variable in start.env {
        container
            .env
            .retain(|known| known.split('=').next() != variable.split('=').next());
        container.env.push(variable);
    }
    container.user = start.user.or(container.user.take());
    container.workdir = start.workdir.or(container.workdir.take());
    container.tty = start.terminal.is_some();
}
