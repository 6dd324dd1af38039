//! The `NodeBackups` gRPC service: carries out the leader's calls for backups and restores.

use std::sync::Arc;

use skep_proto::wire;
use skep_proto::wire::node_backups_server::NodeBackups;
use tonic::{Request, Response, Status};

use super::Worker;
use super::standby_copies::read_copy;
use crate::backups::{Backups, Repository, Restore};
use crate::cluster::images::ClusterImages;
use crate::cluster::report::Outbox;
use crate::containers::health::log::HealthLog;
use crate::rpc::volume_transfer::TransferServer;

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Clone)]
struct BackupServer {
    backups: Backups,
    /// Knows who the managers are.
    transfer: TransferServer,
    outbox: Arc<Outbox>,
    healths: HealthLog,
    images: ClusterImages,
}

impl Worker {
    /// Returns the service that makes and restores backups for managers, to be served with the node's other services.
    pub fn backup_service(&self, backups: Backups) -> impl NodeBackups + Clone + use<> {
        BackupServer {
            backups,
            transfer: self.transfer.clone(),
            outbox: Arc::clone(&self.outbox),
            healths: self.agent.healths(),
            images: self.cluster_images(),
        }
    }
}

impl BackupServer {
    fn admit<T>(&self, request: Request<T>) -> Result<T, Status> {
        self.transfer.admit_manager(&request)?;
        Ok(request.into_inner())
    }

    fn repository(
        &self,
        settings: Option<wire::BackupRepository>,
    ) -> Result<Repository<'_>, Status> {
        Ok(Repository::new(&self.backups, settings)?)
    }

    async fn report_volumes(&self) -> Result<(), Status> {
        self.outbox.volumes(self.backups.volume_names().await?);
        Ok(())
    }
}

fn malformed(error: wire::WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

#[tonic::async_trait]
impl NodeBackups for BackupServer {
    async fn inspect_restic(
        &self,
        request: Request<wire::InspectResticRequest>,
    ) -> RpcResult<wire::InspectResticResponse> {
        let message = self.admit(request)?;
        Ok(Response::new(self.backups.inspect(message).await?))
    }

    async fn open_repository(
        &self,
        request: Request<wire::RepositoryRequest>,
    ) -> RpcResult<wire::OpenRepositoryResponse> {
        let repository = self.repository(self.admit(request)?.repository)?;
        let created = repository.open_or_create().await?;
        Ok(Response::new(wire::OpenRepositoryResponse { created }))
    }

    async fn add_worker_key(
        &self,
        request: Request<wire::AddWorkerKeyRequest>,
    ) -> RpcResult<wire::AddWorkerKeyResponse> {
        let message = self.admit(request)?;
        let repository = self.repository(message.repository)?;
        let password = repository.add_worker_key(message.for_restore).await?;
        Ok(Response::new(wire::AddWorkerKeyResponse {
            password: password.unwrap_or_default(),
        }))
    }

    async fn list_locks(
        &self,
        request: Request<wire::RepositoryRequest>,
    ) -> RpcResult<wire::ListLocksResponse> {
        let repository = self.repository(self.admit(request)?.repository)?;
        let locks = repository.locks().await?;
        Ok(Response::new(wire::ListLocksResponse { locks }))
    }

    async fn remove_locks(
        &self,
        request: Request<wire::RemoveLocksRequest>,
    ) -> RpcResult<wire::NodeBackupResponse> {
        let message = self.admit(request)?;
        let holder = message.node.map(|id| wire::id(&id, "node")).transpose();
        let repository = self.repository(message.repository)?;
        repository.unlock(holder.map_err(malformed)?).await?;
        Ok(Response::new(wire::NodeBackupResponse::default()))
    }

    async fn list_snapshots(
        &self,
        request: Request<wire::RepositoryRequest>,
    ) -> RpcResult<wire::ListBackupsResponse> {
        let repository = self.repository(self.admit(request)?.repository)?;
        Ok(Response::new(repository.list().await?))
    }

    async fn forget_snapshots(
        &self,
        request: Request<wire::ForgetSnapshotsRequest>,
    ) -> RpcResult<wire::NodeBackupResponse> {
        let message = self.admit(request)?;
        let repository = self.repository(message.repository)?;
        repository.forget(&message.ids, message.prune).await?;
        Ok(Response::new(wire::NodeBackupResponse::default()))
    }

    async fn save_snapshot(
        &self,
        request: Request<wire::SaveSnapshotRequest>,
    ) -> RpcResult<wire::SaveSnapshotResponse> {
        let message = self.admit(request)?;
        Ok(Response::new(
            self.backups.save(message, &self.images).await?,
        ))
    }

    async fn discard_staging(
        &self,
        request: Request<wire::DiscardStagingRequest>,
    ) -> RpcResult<wire::NodeBackupResponse> {
        let service = self.admit(request)?.service;
        self.backups.discard_staging(&service).await?;
        Ok(Response::new(wire::NodeBackupResponse::default()))
    }

    async fn fetch_snapshot(
        &self,
        request: Request<wire::FetchSnapshotRequest>,
    ) -> RpcResult<wire::FetchSnapshotResponse> {
        let message = self.admit(request)?;
        let restore = Restore::open(&self.backups, message.restore.unwrap_or_default()).await?;
        let copies = if message.standby.is_some() {
            let copy = read_copy(&self.transfer, message.standby)?;
            restore.clone_standby(copy).await?
        } else {
            let repository = self.repository(message.repository)?;
            restore.fetch(&repository, &message.snapshot).await?
        };
        self.report_volumes().await?;
        Ok(Response::new(wire::FetchSnapshotResponse { copies }))
    }

    async fn load_dump(
        &self,
        request: Request<wire::LoadDumpRequest>,
    ) -> RpcResult<wire::LoadDumpResponse> {
        let mut message = self.admit(request)?;
        let restore =
            Restore::open(&self.backups, message.restore.take().unwrap_or_default()).await?;
        let missing_bytes = restore.load(message).await?;
        Ok(Response::new(wire::LoadDumpResponse { missing_bytes }))
    }

    async fn check_repository(
        &self,
        request: Request<wire::CheckRepositoryRequest>,
    ) -> RpcResult<wire::NodeBackupResponse> {
        let message = self.admit(request)?;
        self.repository(message.repository)?
            .check(message.part, message.parts)
            .await?;
        Ok(Response::new(wire::NodeBackupResponse::default()))
    }

    async fn get_backup_progress(
        &self,
        request: Request<wire::GetBackupProgressRequest>,
    ) -> RpcResult<wire::GetBackupProgressResponse> {
        let progress = self.backups.progress(self.admit(request)?.service);
        Ok(Response::new(wire::GetBackupProgressResponse { progress }))
    }

    async fn install_restore(
        &self,
        request: Request<wire::NodeRestore>,
    ) -> RpcResult<wire::InstallRestoreResponse> {
        let restore = Restore::open(&self.backups, self.admit(request)?).await?;
        let renamed = restore.install().await?;
        self.report_volumes().await?;
        Ok(Response::new(wire::InstallRestoreResponse { renamed }))
    }

    async fn discard_restore(
        &self,
        request: Request<wire::NodeRestore>,
    ) -> RpcResult<wire::NodeBackupResponse> {
        let restore = Restore::open(&self.backups, self.admit(request)?).await?;
        restore.discard().await?;
        self.report_volumes().await?;
        Ok(Response::new(wire::NodeBackupResponse::default()))
    }

    async fn inspect_health_check(
        &self,
        request: Request<wire::InspectHealthCheckRequest>,
    ) -> RpcResult<wire::InspectHealthCheckResponse> {
        let task = wire::id(&self.admit(request)?.task, "task").map_err(malformed)?;
        let has_check = self.healths.of(task).is_some();
        Ok(Response::new(wire::InspectHealthCheckResponse {
            has_check,
        }))
    }
}
