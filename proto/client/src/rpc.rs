//! The methods of a daemon and of a cluster. The schema in `proto/schema` documents each.

use skep_proto::wire::{successor, v1, v2};

use crate::method::{Method, Route, Scope, Streamed};

/// A test compares each line with the schema.
macro_rules! methods {
    ($($scope:ident $service:literal {
        $($name:ident = $method:ident($request:ty) -> $response:ty $(, $option:ident)*;)+
    })+) => {
        $($(
            #[doc = concat!("`", $service, "/", stringify!($method), "`")]
            pub const $name: Method<$request, $response> = Method::new(Route {
                path: concat!("/", $service, "/", stringify!($method)),
                scope: Scope::$scope,
                has_request_id: false,
            })$(.$option())*;
        )+)+

        /// Each method with the names of its request and response types.
        #[cfg(test)]
        pub(crate) const ALL: &[(Route, &str, &str)] =
            &[$($(($name.route, stringify!($request), stringify!($response)),)+)+];
    };
}

methods! {
    Cluster "skep.v1.Control" {
        CREATE_SERVICE = CreateService(v1::CreateServiceRequest) -> v1::CreateServiceAnswer, request_id;
        UPDATE_SERVICE = UpdateService(v1::UpdateServiceRequest) -> v1::UpdateServiceAnswer, request_id;
        ROLLBACK_SERVICE = RollbackService(v1::RollbackServiceRequest) -> v1::UpdateServiceAnswer, request_id;
        CHANGE_ROLLOUT = ChangeRollout(v1::ChangeRolloutRequest) -> v1::UpdateServiceAnswer, request_id;
        REMOVE_SERVICE = RemoveService(v1::RemoveServiceRequest) -> v1::RemoveServiceAnswer, request_id;
        REBALANCE_SERVICES = RebalanceServices(v1::RebalanceServicesRequest) -> v1::RebalanceServicesAnswer;
        CHECK_CHANGES = CheckChanges(Streamed<v1::PlannedChange>) -> v1::CheckChangesAnswer;
        LIST_SERVICES = ListServices(v1::ListServicesRequest) -> v1::ListServicesAnswer;
        GET_SERVICE = GetService(v1::GetRequest) -> v1::ServiceEntry;
        WATCH_SERVICE = WatchService(v1::WatchServiceRequest) -> Streamed<v1::ServiceProgress>;
        LIST_TASKS = ListTasks(v1::ListTasksRequest) -> v1::ListTasksAnswer;
        GET_TASK = GetTask(v1::GetRequest) -> v1::TaskEntry;
        WHY_TASK = WhyTask(v1::GetRequest) -> v1::WhyTaskAnswer;
        LIST_NODES = ListNodes(v1::ListNodesRequest) -> v1::ListNodesAnswer;
        GET_NODE = GetNode(v1::GetRequest) -> v1::NodeEntry;
        UPDATE_NODE = UpdateNode(v1::UpdateNodeRequest) -> v1::NodeEntry, request_id;
        DRAIN_NODE = DrainNode(v1::DrainNodeRequest) -> v1::NodeEntry, request_id;
        REMOVE_NODE = RemoveNode(v1::RemoveNodeRequest) -> v1::RemoveNodeAnswer, request_id;
        CREATE_NETWORK = CreateNetwork(v1::CreateNetworkRequest) -> v1::CreateNetworkAnswer, request_id;
        LIST_NETWORKS = ListNetworks(v1::ListNetworksRequest) -> v1::ListNetworksAnswer;
        GET_NETWORK = GetNetwork(v1::GetNetworkRequest) -> v1::NetworkEntry;
        REMOVE_NETWORK = RemoveNetwork(v1::RemoveNetworkRequest) -> v1::RemoveNetworkAnswer, request_id;
        CREATE_FILE = CreateFile(v1::CreateFileRequest) -> v1::CreateFileAnswer, request_id;
        LIST_FILES = ListFiles(v1::ListFilesRequest) -> v1::ListFilesAnswer;
        GET_FILE = GetFile(v1::GetFileRequest) -> v1::FileEntry;
        REMOVE_FILE = RemoveFile(v1::RemoveFileRequest) -> v1::RemoveFileAnswer, request_id;
        ROTATE_FILE = RotateFile(v1::RotateFileRequest) -> v1::RotateFileAnswer, request_id;
        LIST_CLUSTER_IMAGES = ListImages(v1::ListImagesRequest) -> v1::ListImagesAnswer;
        REPLICATE_IMAGE = ReplicateImage(v1::ReplicateImageRequest) -> v1::ReplicateImageAnswer;
        GET_CLUSTER = GetCluster(v1::GetClusterRequest) -> v1::ClusterEntry;
        UPDATE_CLUSTER = UpdateCluster(v1::UpdateClusterRequest) -> v1::ClusterEntry, request_id;
        JOIN_TOKENS = JoinTokens(v1::JoinTokensRequest) -> v1::JoinTokensAnswer, request_id;
        UNLOCK_KEY = UnlockKey(v1::UnlockKeyRequest) -> v1::UnlockKeyAnswer, request_id;
        SWARM_ROOT = SwarmRoot(v1::SwarmRootRequest) -> v1::SwarmRootAnswer, request_id;
        EVENTS = Events(v1::EventsRequest) -> Streamed<v1::EventsAnswer>;
    }

    Cluster "skep.v1.Streams" {
        CLUSTER_LOGS = Logs(v1::LogsRequest) -> Streamed<v1::LogsAnswer>;
        CLUSTER_EXEC = Exec(Streamed<v1::ExecInput>) -> Streamed<v1::ExecOutput>;
        PROBE = Probe(v1::ProbeRequest) -> Streamed<v1::Probed>;
        ANONYMOUS_VOLUMES = AnonymousVolumes(v1::AnonymousVolumesRequest) -> v1::AnonymousVolumesAnswer;
        NODE_USAGE = Usage(v1::UsageRequest) -> v1::UsageAnswer;
        DIAGNOSE_NETWORK = DiagnoseNetwork(v1::DiagnoseNetworkRequest) -> v1::DiagnoseNetworkAnswer;
    }

    Cluster "skep.v2.Runs" {
        START_RUN = StartRun(v2::StartRunRequest) -> v2::StartRunResponse, request_id;
    }

    Cluster "skep.v2.TaskAccess" {
        FIND_TASK = FindTask(v2::FindTaskRequest) -> v2::FindTaskResponse;
        ATTACH_RUN = AttachRun(Streamed<v1::ExecInput>) -> Streamed<v1::ExecOutput>;
        DEBUG_TASK = DebugTask(Streamed<v2::DebugInput>) -> Streamed<v1::ExecOutput>;
        FORWARD_PORT = ForwardPort(Streamed<v2::ForwardChunk>) -> Streamed<v2::ForwardChunk>;
        STAT_TASK_PATH = StatTaskPath(v1::ContainerPath) -> v1::PathInfo;
        COPY_FROM_TASK = CopyFromTask(v1::ReadPathRequest) -> Streamed<v1::ArchiveChunk>;
        COPY_TO_TASK = CopyToTask(Streamed<v1::WritePathRequest>) -> v1::ExecNothing;
        GET_TASK_STATS = GetTaskStats(v2::GetTaskStatsRequest) -> v2::GetTaskStatsResponse;
        LIST_LOG_GAPS = ListLogGaps(v1::LogsRequest) -> v2::ListLogGapsResponse;
    }

    Cluster "skep.v2.History" {
        LIST_AUDIT_ENTRIES = ListAuditEntries(v2::AuditQuery) -> v2::AuditPage;
        GET_USAGE_HISTORY = GetUsageHistory(v2::UsageQuery) -> v2::UsageHistory;
    }

    Cluster "skep.v1.Tokens" {
        CREATE_TOKEN = CreateToken(successor::CreateTokenRequest) -> v1::CreateTokenAnswer, request_id;
        LIST_TOKENS = ListTokens(v1::ListTokensRequest) -> successor::ListTokensAnswer;
        GET_TOKEN = GetToken(v1::GetTokenRequest) -> v1::Token;
        REMOVE_TOKEN = RemoveToken(v1::RemoveTokenRequest) -> v1::RemoveTokenAnswer, request_id;
    }

    Cluster "skep.v1.Drills" {
        PLAN_DRILL = PlanDrill(v1::DrillRequest) -> v1::DrillPlan, request_id;
        BEGIN_DRILL = BeginDrill(v1::DrillRequest) -> v1::BeginDrillAnswer, request_id;
        WATCH_DRILL = WatchDrill(v1::WatchDrillRequest) -> Streamed<v1::DrillPicture>;
        END_DRILL = EndDrill(v1::EndDrillRequest) -> v1::EndDrillAnswer, request_id;
        LIST_DRILLS = ListDrills(v1::ListDrillsRequest) -> v1::ListDrillsAnswer;
    }

    Cluster "skep.v1.VolumeMoves" {
        MOVE_VOLUME = MoveVolume(v1::MoveVolumeRequest) -> v1::MoveVolumeAnswer;
        GET_VOLUME_MOVE = GetVolumeMove(v1::GetVolumeMoveRequest) -> v1::VolumeMoveStatus;
        CANCEL_VOLUME_MOVE = CancelVolumeMove(v1::CancelVolumeMoveRequest) -> v1::GetVolumeMoveRequest;
    }

    Cluster "skep.v2.ClusterVolumes" {
        LIST_COPIES = ListCopies(v2::ListCopiesRequest) -> v2::ListCopiesResponse;
        USE_COPY = UseCopy(v2::UseCopyRequest) -> v2::UseCopyResponse, request_id;
        REMOVE_COPY = RemoveCopy(v2::RemoveCopyRequest) -> v2::RemoveCopyResponse;
        SET_VOLUME_LOSS = SetVolumeLoss(v2::SetVolumeLossRequest) -> v2::SetVolumeLossResponse, request_id;
    }

    Cluster "skep.v2.Scheduling" {
        LIST_JOBS = ListJobs(v2::ListJobsRequest) -> v2::ListJobsResponse;
        RUN_JOB = RunJob(v2::RunJobRequest) -> v2::RunJobResponse, request_id;
        SUSPEND_JOB = SuspendJob(v2::SuspendJobRequest) -> v2::SuspendJobResponse, request_id;
        PREDICT_LOSSES = PredictLosses(v2::PredictLossesRequest) -> v2::PredictLossesResponse;
        MOVE_TASK = MoveTask(v2::MoveTaskRequest) -> v2::MoveTaskResponse;
        LIST_UNREACHABLE_TASKS = ListUnreachableTasks(v2::ListUnreachableTasksRequest) -> v2::ListUnreachableTasksResponse;
    }

    Cluster "skep.v2.Maintenance" {
        PLAN_STOP = PlanStop(v2::PlanStopRequest) -> v2::PlanStopResponse;
        REQUEST_TURN = RequestTurn(v2::RequestTurnRequest) -> v2::RequestTurnResponse, request_id;
        ADVANCE_TURN = AdvanceTurn(v2::AdvanceTurnRequest) -> v2::AdvanceTurnResponse;
        LIST_TURNS = ListTurns(v2::ListTurnsRequest) -> v2::ListTurnsResponse;
    }

    Cluster "skep.v2.Stacks" {
        BEGIN_RELEASE = BeginRelease(v2::BeginReleaseRequest) -> v2::BeginReleaseResponse, request_id;
        ADVANCE_RELEASE = AdvanceRelease(v2::AdvanceReleaseRequest) -> v2::Release;
        LIST_RELEASES = ListReleases(v2::ListReleasesRequest) -> v2::ListReleasesResponse;
    }
    Cluster "skep.v1.Builds" {
        BUILD_ANYWHERE = Build(Streamed<successor::BuildInput>) -> Streamed<v1::BuildProgress>;
    }
    Cluster "skep.v2.Routing" {
        LIST_ROUTES = ListRoutes(v2::ListRoutesRequest) -> v2::ListRoutesResponse;
        UPDATE_ROUTE_SETTINGS = UpdateRouteSettings(v2::UpdateRouteSettingsRequest) -> v2::UpdateRouteSettingsResponse, request_id;
        RENEW_CERTIFICATE = RenewCertificate(v2::RenewCertificateRequest) -> v2::RenewCertificateResponse, request_id;
        PLAN_MIGRATION = PlanMigration(v2::PlanMigrationRequest) -> v2::PlanMigrationResponse;
        READ_ACCESS_LOGS = ReadAccessLogs(v2::ReadAccessLogsRequest) -> v2::ReadAccessLogsResponse;
    }

    Cluster "skep.v2.Monitoring" {
        GET_CLUSTER_STATUS = GetStatus(v2::GetStatusRequest) -> v2::GetStatusResponse;
        GET_LOCAL_STATUS = GetLocalStatus(v2::GetStatusRequest) -> v2::GetStatusResponse;
        GET_USAGE = GetUsage(v2::GetUsageRequest) -> v2::GetUsageResponse;
    }

    Cluster "skep.v2.Encryption" {
        GET_ENCRYPTION = GetEncryption(v2::GetEncryptionRequest) -> v2::GetEncryptionResponse;
        SET_ENCRYPTION = SetEncryption(v2::SetEncryptionRequest) -> v2::SetEncryptionResponse, request_id;
    }

    Cluster "skep.v2.Notifications" {
        ADD_WEBHOOK = AddWebhook(v2::AddWebhookRequest) -> v2::AddWebhookResponse, request_id;
        LIST_WEBHOOKS = ListWebhooks(v2::ListWebhooksRequest) -> v2::ListWebhooksResponse;
        TEST_WEBHOOK = TestWebhook(v2::TestWebhookRequest) -> v2::TestWebhookResponse;
        REMOVE_WEBHOOK = RemoveWebhook(v2::RemoveWebhookRequest) -> v2::RemoveWebhookResponse, request_id;
    }

    Cluster "skep.v2.Backups" {
        CONFIGURE_BACKUPS = ConfigureBackups(v2::ConfigureBackupsRequest) -> v2::ConfigureBackupsResponse, request_id;
        START_BACKUP = StartBackup(v2::StartBackupRequest) -> v2::StartBackupResponse, request_id;
        GET_BACKUP_RUN = GetBackupRun(v2::GetBackupRunRequest) -> v2::GetBackupRunResponse;
        LIST_BACKUPS = ListBackups(v2::ListBackupsRequest) -> v2::ListBackupsResponse;
        REMOVE_BACKUPS = RemoveBackups(v2::RemoveBackupsRequest) -> v2::RemoveBackupsResponse;
        START_RESTORE = StartRestore(v2::StartRestoreRequest) -> v2::StartRestoreResponse, request_id;
        GET_RESTORE = GetRestore(v2::GetRestoreRequest) -> v2::GetRestoreResponse;
        CANCEL_RESTORE = CancelRestore(v2::CancelRestoreRequest) -> v2::CancelRestoreResponse;
        CANCEL_BACKUP = CancelBackup(v2::CancelBackupRequest) -> v2::CancelBackupResponse, request_id;
        START_REPOSITORY_CHECK = StartRepositoryCheck(v2::StartRepositoryCheckRequest) -> v2::RepositoryCheck, request_id;
        GET_REPOSITORY_CHECK = GetRepositoryCheck(v2::GetRepositoryCheckRequest) -> v2::RepositoryCheck;
    }

    Node "skep.v1.Local" {
        STATUS = Status(v1::StatusRequest) -> v1::StatusAnswer;
        DESCRIBE = Describe(v1::DescribeRequest) -> successor::DescribeAnswer, warnings;
        STORED = Stored(v1::StoredRequest) -> v1::StoredAnswer;
        INIT = Init(v1::InitRequest) -> v1::InitAnswer;
        JOIN = Join(v1::JoinClusterRequest) -> v1::JoinClusterAnswer;
        SET_DATA_PATH = SetDataPath(v1::SetDataPathRequest) -> v1::SetDataPathAnswer;
        LEAVE = Leave(v1::LeaveRequest) -> v1::LeaveAnswer;
        UNLOCK = Unlock(v1::UnlockRequest) -> v1::UnlockAnswer;
        LOAD_IMAGE = LoadImage(Streamed<v1::ImageChunk>) -> successor::LoadImageAnswer, warnings;
        IMPORT_IMAGE = ImportImage(Streamed<v1::ImageChunk>) -> successor::LoadImageAnswer, warnings;
        BACK_UP_CLUSTER = Backup(v1::BackupRequest) -> Streamed<v1::BackupChunk>;
        RESTORE_CLUSTER = Restore(Streamed<v1::RestoreChunk>) -> v1::InitAnswer;
    }

    Node "skep.v1.Builds" {
        BUILD = Build(Streamed<v1::BuildInput>) -> Streamed<v1::BuildProgress>;
        PRUNE_BUILDS = Prune(v1::PruneBuildsRequest) -> v1::PruneBuildsAnswer;
    }

    Node "skep.v1.Images" {
        PULL_IMAGE = Pull(v1::PullRequest) -> Streamed<v1::PullProgress>;
        PUSH_IMAGE = Push(v1::PushRequest) -> Streamed<v1::PushProgress>;
        LIST_IMAGES = List(v1::ListNodeImagesRequest) -> successor::ListNodeImagesAnswer, warnings;
        INSPECT_IMAGE = Inspect(v1::ImageRequest) -> v1::InspectImageAnswer;
        IMAGE_HISTORY = History(v1::ImageRequest) -> v1::HistoryAnswer;
        TAG_IMAGE = Tag(v1::TagImageRequest) -> successor::TagImageAnswer, warnings;
        REMOVE_IMAGE = Remove(v1::RemoveImageRequest) -> successor::RemoveImageAnswer, warnings;
        PRUNE_IMAGES = Prune(v1::PruneImagesRequest) -> successor::PruneImagesAnswer, warnings;
        IMAGE_DISK_USE = DiskUse(v1::DiskUseRequest) -> v1::DiskUseAnswer;
        SAVE_IMAGES = Save(v1::SaveImagesRequest) -> Streamed<v1::ArchiveChunk>;
        LOGIN = Login(v1::LoginRequest) -> v1::LoginAnswer;
    }

    Node "skep.v1.Volumes" {
        CREATE_VOLUME = CreateVolume(successor::CreateVolumeRequest) -> successor::Volume;
        LIST_VOLUMES = ListVolumes(v1::ListVolumesRequest) -> successor::ListVolumesAnswer, warnings;
        GET_VOLUME = GetVolume(v1::GetVolumeRequest) -> successor::Volume;
        REMOVE_VOLUME = RemoveVolume(v1::RemoveVolumeRequest) -> v1::RemoveVolumeAnswer;
        BACK_UP_VOLUME = BackUpVolume(v1::BackUpVolumeRequest) -> Streamed<v1::VolumeBackupChunk>;
        RESTORE_VOLUME = RestoreVolume(Streamed<v1::VolumeRestoreChunk>) -> v1::RestoreVolumeAnswer;
    }

    Node "skep.v1.Containers" {
        LIST_CONTAINERS = List(v1::ListContainersRequest) -> v1::ListContainersAnswer;
        CONTAINER_LOGS = Logs(v1::ContainerLogsRequest) -> Streamed<v1::ContainerLogs>;
        EXEC = Exec(Streamed<v1::ExecInput>) -> Streamed<v1::ExecOutput>;
        STATS = Stats(v1::ContainerStatsRequest) -> Streamed<v1::ContainerStatsAnswer>;
        TOP = Top(v1::ContainerTopRequest) -> v1::ContainerTopAnswer;
        ACT = Act(v1::ContainerActRequest) -> v1::ContainerActAnswer;
        INSPECT_CONTAINER = Inspect(v1::InspectContainerRequest) -> v1::InspectContainerAnswer;
    }

    Node "skep.v2.ContainerCounters" {
        GET_COUNTERS = GetCounters(v2::GetCountersRequest) -> v2::GetCountersResponse;
    }

    Node "skep.v1.Standalone" {
        CREATE_CONTAINER = Create(v1::CreateContainerRequest) -> v1::CreateContainerAnswer;
        START_CONTAINER = Start(v1::StartContainerRequest) -> v1::StartContainerAnswer;
        STOP_CONTAINER = Stop(v1::StopContainerRequest) -> v1::StopContainerAnswer;
        RESTART_CONTAINER = Restart(v1::StopContainerRequest) -> v1::StartContainerAnswer;
        REMOVE_CONTAINER = Remove(v1::RemoveContainerRequest) -> v1::ExecNothing;
        RENAME_CONTAINER = Rename(v1::RenameContainerRequest) -> v1::ExecNothing;
        UPDATE_CONTAINER = Update(v1::UpdateContainerRequest) -> v1::ExecNothing;
        WAIT_CONTAINER = Wait(v1::WaitContainerRequest) -> Streamed<v1::ExecExit>;
        ATTACH = Attach(Streamed<v1::ExecInput>) -> Streamed<v1::ExecOutput>;
        RESIZE_CONTAINER = Resize(v1::ResizeContainerRequest) -> v1::ExecNothing;
        COMMIT_CONTAINER = Commit(v1::CommitContainerRequest) -> v1::Image;
        CONTAINER_EVENTS = Events(v1::ContainerEventsRequest) -> Streamed<v1::ContainerEvent>;
        RECORD_EVENT = RecordEvent(v1::ContainerEvent) -> v1::ExecNothing;
        GET_LOCAL_TASK = GetTask(v1::InspectContainerRequest) -> v1::TaskEntry;
    }

    Node "skep.v1.ContainerFiles" {
        STAT_PATH = StatPath(v1::ContainerPath) -> v1::PathInfo;
        READ_PATH = ReadPath(v1::ReadPathRequest) -> Streamed<v1::ArchiveChunk>;
        WRITE_PATH = WritePath(Streamed<v1::WritePathRequest>) -> v1::ExecNothing;
        LIST_CHANGES = ListChanges(v1::InspectContainerRequest) -> Streamed<v1::FileChanges>;
    }

    Node "skep.v1.Bridges" {
        CREATE_BRIDGE = CreateBridge(v1::NetworkSpec) -> v1::CreateNetworkAnswer;
        LIST_BRIDGES = ListBridges(v1::ExecNothing) -> v1::ListNetworksAnswer;
        REMOVE_BRIDGE = RemoveBridge(v1::RemoveNetworkRequest) -> v1::ExecNothing, request_id;
        FIND_NETWORK = FindNetwork(v1::GetNetworkRequest) -> v1::NetworkEntry;
        CONNECT_NETWORK = ConnectNetwork(v1::ConnectNetworkRequest) -> v1::ExecNothing;
        DISCONNECT_NETWORK = DisconnectNetwork(v1::ConnectNetworkRequest) -> v1::ExecNothing;
    }

    Node "skep.v2.LocalBackups" {
        CAPTURE_VOLUME = CaptureVolume(v2::CaptureVolumeRequest) -> Streamed<v2::CaptureVolumeResponse>;
        READ_CLUSTER_STATE = ReadClusterState(v2::ReadClusterStateRequest) -> v2::ReadClusterStateResponse;
        GET_STAGING_USAGE = GetStagingUsage(v2::GetStagingUsageRequest) -> v2::GetStagingUsageResponse;
        INSPECT_BACKUP_SOURCE = InspectBackupSource(v2::InspectBackupSourceRequest) -> v2::InspectBackupSourceResponse;
    }
}
