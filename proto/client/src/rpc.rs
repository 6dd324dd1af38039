//! The methods of a daemon and of a cluster. The schema in `proto/schema` documents each.

use skep_proto::wire;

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
        CREATE_SERVICE = CreateService(wire::CreateServiceRequest) -> wire::CreateServiceAnswer, request_id;
        UPDATE_SERVICE = UpdateService(wire::UpdateServiceRequest) -> wire::UpdateServiceAnswer, request_id;
        ROLLBACK_SERVICE = RollbackService(wire::RollbackServiceRequest) -> wire::UpdateServiceAnswer, request_id;
        CHANGE_ROLLOUT = ChangeRollout(wire::ChangeRolloutRequest) -> wire::UpdateServiceAnswer, request_id;
        REMOVE_SERVICE = RemoveService(wire::RemoveServiceRequest) -> wire::RemoveServiceAnswer, request_id;
        REBALANCE_SERVICES = RebalanceServices(wire::RebalanceServicesRequest) -> wire::RebalanceServicesAnswer;
        CHECK_CHANGES = CheckChanges(Streamed<wire::PlannedChange>) -> wire::CheckChangesAnswer;
        LIST_SERVICES = ListServices(wire::ListServicesRequest) -> wire::ListServicesAnswer;
        GET_SERVICE = GetService(wire::GetRequest) -> wire::ServiceEntry;
        WATCH_SERVICE = WatchService(wire::WatchServiceRequest) -> Streamed<wire::ServiceProgress>;
        LIST_TASKS = ListTasks(wire::ListTasksRequest) -> wire::ListTasksAnswer;
        GET_TASK = GetTask(wire::GetRequest) -> wire::TaskEntry;
        WHY_TASK = WhyTask(wire::GetRequest) -> wire::WhyTaskAnswer;
        LIST_NODES = ListNodes(wire::ListNodesRequest) -> wire::ListNodesAnswer;
        GET_NODE = GetNode(wire::GetRequest) -> wire::NodeEntry;
        UPDATE_NODE = UpdateNode(wire::UpdateNodeRequest) -> wire::NodeEntry, request_id;
        DRAIN_NODE = DrainNode(wire::DrainNodeRequest) -> wire::NodeEntry, request_id;
        REMOVE_NODE = RemoveNode(wire::RemoveNodeRequest) -> wire::RemoveNodeAnswer, request_id;
        CREATE_NETWORK = CreateNetwork(wire::CreateNetworkRequest) -> wire::CreateNetworkAnswer, request_id;
        LIST_NETWORKS = ListNetworks(wire::ListNetworksRequest) -> wire::ListNetworksAnswer;
        GET_NETWORK = GetNetwork(wire::GetNetworkRequest) -> wire::NetworkEntry;
        REMOVE_NETWORK = RemoveNetwork(wire::RemoveNetworkRequest) -> wire::RemoveNetworkAnswer, request_id;
        CREATE_FILE = CreateFile(wire::CreateFileRequest) -> wire::CreateFileAnswer, request_id;
        LIST_FILES = ListFiles(wire::ListFilesRequest) -> wire::ListFilesAnswer;
        GET_FILE = GetFile(wire::GetFileRequest) -> wire::FileEntry;
        REMOVE_FILE = RemoveFile(wire::RemoveFileRequest) -> wire::RemoveFileAnswer, request_id;
        ROTATE_FILE = RotateFile(wire::RotateFileRequest) -> wire::RotateFileAnswer, request_id;
        LIST_CLUSTER_IMAGES = ListImages(wire::ListImagesRequest) -> wire::ListImagesAnswer;
        REPLICATE_IMAGE = ReplicateImage(wire::ReplicateImageRequest) -> wire::ReplicateImageAnswer;
        GET_CLUSTER = GetCluster(wire::GetClusterRequest) -> wire::ClusterEntry;
        UPDATE_CLUSTER = UpdateCluster(wire::UpdateClusterRequest) -> wire::ClusterEntry, request_id;
        JOIN_TOKENS = JoinTokens(wire::JoinTokensRequest) -> wire::JoinTokensAnswer, request_id;
        UNLOCK_KEY = UnlockKey(wire::UnlockKeyRequest) -> wire::UnlockKeyAnswer, request_id;
        SWARM_ROOT = SwarmRoot(wire::SwarmRootRequest) -> wire::SwarmRootAnswer, request_id;
        EVENTS = Events(wire::EventsRequest) -> Streamed<wire::EventsAnswer>;
    }

    Cluster "skep.v1.Streams" {
        CLUSTER_LOGS = Logs(wire::LogsRequest) -> Streamed<wire::LogsAnswer>;
        CLUSTER_EXEC = Exec(Streamed<wire::ExecInput>) -> Streamed<wire::ExecOutput>;
        PROBE = Probe(wire::ProbeRequest) -> Streamed<wire::Probed>;
        ANONYMOUS_VOLUMES = AnonymousVolumes(wire::AnonymousVolumesRequest) -> wire::AnonymousVolumesAnswer;
        DIAGNOSE_NETWORK = DiagnoseNetwork(wire::DiagnoseNetworkRequest) -> wire::DiagnoseNetworkAnswer;
    }

    Cluster "skep.v2.Runs" {
        START_RUN = StartRun(wire::StartRunRequest) -> wire::StartRunResponse, request_id;
    }

    Cluster "skep.v2.TaskAccess" {
        FIND_TASK = FindTask(wire::FindTaskRequest) -> wire::FindTaskResponse;
        ATTACH_RUN = AttachRun(Streamed<wire::ExecInput>) -> Streamed<wire::ExecOutput>;
        DEBUG_TASK = DebugTask(Streamed<wire::DebugInput>) -> Streamed<wire::ExecOutput>;
        FORWARD_PORT = ForwardPort(Streamed<wire::ForwardChunk>) -> Streamed<wire::ForwardChunk>;
        STAT_TASK_PATH = StatTaskPath(wire::ContainerPath) -> wire::PathInfo;
        COPY_FROM_TASK = CopyFromTask(wire::ReadPathRequest) -> Streamed<wire::ArchiveChunk>;
        COPY_TO_TASK = CopyToTask(Streamed<wire::WritePathRequest>) -> wire::ExecNothing;
        GET_TASK_STATS = GetTaskStats(wire::GetTaskStatsRequest) -> wire::GetTaskStatsResponse;
        LIST_LOG_GAPS = ListLogGaps(wire::LogsRequest) -> wire::ListLogGapsResponse;
    }

    Cluster "skep.v2.History" {
        LIST_AUDIT_ENTRIES = ListAuditEntries(wire::AuditQuery) -> wire::AuditPage;
        GET_USAGE_HISTORY = GetUsageHistory(wire::UsageQuery) -> wire::UsageHistory;
    }

    Cluster "skep.v1.Tokens" {
        CREATE_TOKEN = CreateToken(wire::CreateTokenRequest) -> wire::CreateTokenAnswer, request_id;
        LIST_TOKENS = ListTokens(wire::ListTokensRequest) -> wire::ListTokensAnswer;
        GET_TOKEN = GetToken(wire::GetTokenRequest) -> wire::Token;
        REMOVE_TOKEN = RemoveToken(wire::RemoveTokenRequest) -> wire::RemoveTokenAnswer, request_id;
        UPDATE_TOKEN = UpdateToken(wire::UpdateTokenRequest) -> wire::Token, request_id;
        READMIT_TOKEN = ReadmitToken(wire::ReadmitTokenRequest) -> wire::ReadmitTokenResponse, request_id;
    }

    Cluster "skep.v1.Drills" {
        PLAN_DRILL = PlanDrill(wire::DrillRequest) -> wire::DrillPlan, request_id;
        BEGIN_DRILL = BeginDrill(wire::DrillRequest) -> wire::BeginDrillAnswer, request_id;
        WATCH_DRILL = WatchDrill(wire::WatchDrillRequest) -> Streamed<wire::DrillPicture>;
        END_DRILL = EndDrill(wire::EndDrillRequest) -> wire::EndDrillAnswer, request_id;
        LIST_DRILLS = ListDrills(wire::ListDrillsRequest) -> wire::ListDrillsAnswer;
    }

    Cluster "skep.v1.VolumeMoves" {
        MOVE_VOLUME = MoveVolume(wire::MoveVolumeRequest) -> wire::MoveVolumeAnswer;
        GET_VOLUME_MOVE = GetVolumeMove(wire::GetVolumeMoveRequest) -> wire::VolumeMoveStatus;
        CANCEL_VOLUME_MOVE = CancelVolumeMove(wire::CancelVolumeMoveRequest) -> wire::GetVolumeMoveRequest;
    }

    Cluster "skep.v2.ClusterVolumes" {
        LIST_COPIES = ListCopies(wire::ListCopiesRequest) -> wire::ListCopiesResponse;
        USE_COPY = UseCopy(wire::UseCopyRequest) -> wire::UseCopyResponse, request_id;
        PROMOTE_STANDBY = PromoteStandby(wire::PromoteStandbyRequest) -> wire::PromoteStandbyResponse, request_id;
        REMOVE_COPY = RemoveCopy(wire::RemoveCopyRequest) -> wire::RemoveCopyResponse;
        SET_VOLUME_LOSS = SetVolumeLoss(wire::SetVolumeLossRequest) -> wire::SetVolumeLossResponse, request_id;
    }

    Cluster "skep.v2.Scheduling" {
        LIST_JOBS = ListJobs(wire::ListJobsRequest) -> wire::ListJobsResponse;
        RUN_JOB = RunJob(wire::RunJobRequest) -> wire::RunJobResponse, request_id;
        SUSPEND_JOB = SuspendJob(wire::SuspendJobRequest) -> wire::SuspendJobResponse, request_id;
        PREDICT_LOSSES = PredictLosses(wire::PredictLossesRequest) -> wire::PredictLossesResponse;
        LIST_UNREACHABLE_TASKS = ListUnreachableTasks(wire::ListUnreachableTasksRequest) -> wire::ListUnreachableTasksResponse;
    }

    Cluster "skep.v2.Maintenance" {
        PLAN_STOP = PlanStop(wire::PlanStopRequest) -> wire::PlanStopResponse;
        REQUEST_TURN = RequestTurn(wire::RequestTurnRequest) -> wire::RequestTurnResponse, request_id;
        ADVANCE_TURN = AdvanceTurn(wire::AdvanceTurnRequest) -> wire::AdvanceTurnResponse;
        LIST_TURNS = ListTurns(wire::ListTurnsRequest) -> wire::ListTurnsResponse;
    }

    Cluster "skep.v2.Stacks" {
        BEGIN_RELEASE = BeginRelease(wire::BeginReleaseRequest) -> wire::BeginReleaseResponse, request_id;
        SUBMIT_RELEASE = SubmitRelease(Streamed<wire::PlannedChange>) -> wire::CheckChangesAnswer;
        ADVANCE_RELEASE = AdvanceRelease(wire::AdvanceReleaseRequest) -> wire::Release;
        LIST_RELEASES = ListReleases(wire::ListReleasesRequest) -> wire::ListReleasesResponse;
    }
    Cluster "skep.v1.Builds" {
        BUILD_ANYWHERE = Build(Streamed<wire::BuildInput>) -> Streamed<wire::BuildProgress>;
    }
    Cluster "skep.v2.Routing" {
        LIST_ROUTES = ListRoutes(wire::ListRoutesRequest) -> wire::ListRoutesResponse;
        UPDATE_ROUTE_SETTINGS = UpdateRouteSettings(wire::UpdateRouteSettingsRequest) -> wire::UpdateRouteSettingsResponse, request_id;
        RENEW_CERTIFICATE = RenewCertificate(wire::RenewCertificateRequest) -> wire::RenewCertificateResponse, request_id;
        PLAN_MIGRATION = PlanMigration(wire::PlanMigrationRequest) -> wire::PlanMigrationResponse;
        READ_ACCESS_LOGS = ReadAccessLogs(wire::ReadAccessLogsRequest) -> wire::ReadAccessLogsResponse;
    }

    Cluster "skep.v2.Monitoring" {
        GET_CLUSTER_STATUS = GetStatus(wire::GetStatusRequest) -> wire::GetStatusResponse;
        GET_LOCAL_STATUS = GetLocalStatus(wire::GetStatusRequest) -> wire::GetStatusResponse;
        GET_USAGE = GetUsage(wire::GetUsageRequest) -> wire::GetUsageResponse;
    }

    Cluster "skep.v2.Encryption" {
        GET_ENCRYPTION = GetEncryption(wire::GetEncryptionRequest) -> wire::GetEncryptionResponse;
        SET_ENCRYPTION = SetEncryption(wire::SetEncryptionRequest) -> wire::SetEncryptionResponse, request_id;
    }

    Cluster "skep.v2.Notifications" {
        ADD_WEBHOOK = AddWebhook(wire::AddWebhookRequest) -> wire::AddWebhookResponse, request_id;
        LIST_WEBHOOKS = ListWebhooks(wire::ListWebhooksRequest) -> wire::ListWebhooksResponse;
        TEST_WEBHOOK = TestWebhook(wire::TestWebhookRequest) -> wire::TestWebhookResponse;
        REMOVE_WEBHOOK = RemoveWebhook(wire::RemoveWebhookRequest) -> wire::RemoveWebhookResponse, request_id;
    }

    Cluster "skep.v2.Backups" {
        CONFIGURE_BACKUPS = ConfigureBackups(wire::ConfigureBackupsRequest) -> wire::ConfigureBackupsResponse, request_id;
        START_BACKUP = StartBackup(wire::StartBackupRequest) -> wire::StartBackupResponse, request_id;
        GET_BACKUP_RUN = GetBackupRun(wire::GetBackupRunRequest) -> wire::GetBackupRunResponse;
        LIST_BACKUPS = ListBackups(wire::ListBackupsRequest) -> wire::ListBackupsResponse;
        REMOVE_BACKUPS = RemoveBackups(wire::RemoveBackupsRequest) -> wire::RemoveBackupsResponse;
        START_RESTORE = StartRestore(wire::StartRestoreRequest) -> wire::StartRestoreResponse, request_id;
        GET_RESTORE = GetRestore(wire::GetRestoreRequest) -> wire::GetRestoreResponse;
        CANCEL_RESTORE = CancelRestore(wire::CancelRestoreRequest) -> wire::CancelRestoreResponse;
        CANCEL_BACKUP = CancelBackup(wire::CancelBackupRequest) -> wire::CancelBackupResponse, request_id;
        START_REPOSITORY_CHECK = StartRepositoryCheck(wire::StartRepositoryCheckRequest) -> wire::RepositoryCheck, request_id;
        GET_REPOSITORY_CHECK = GetRepositoryCheck(wire::GetRepositoryCheckRequest) -> wire::RepositoryCheck;
    }

    Node "skep.v1.Local" {
        STATUS = Status(wire::StatusRequest) -> wire::StatusAnswer;
        DESCRIBE = Describe(wire::DescribeRequest) -> wire::DescribeAnswer;
        STORED = Stored(wire::StoredRequest) -> wire::StoredAnswer;
        INIT = Init(wire::InitRequest) -> wire::InitAnswer;
        JOIN = Join(wire::JoinClusterRequest) -> wire::JoinClusterAnswer;
        SET_DATA_PATH = SetDataPath(wire::SetDataPathRequest) -> wire::SetDataPathAnswer;
        LEAVE = Leave(wire::LeaveRequest) -> wire::LeaveAnswer;
        UNLOCK = Unlock(wire::UnlockRequest) -> wire::UnlockAnswer;
        LOAD_IMAGE = LoadImage(Streamed<wire::ImageChunk>) -> wire::LoadImageAnswer;
        IMPORT_IMAGE = ImportImage(Streamed<wire::ImageChunk>) -> wire::LoadImageAnswer;
        BACK_UP_CLUSTER = Backup(wire::BackupRequest) -> Streamed<wire::BackupChunk>;
        RESTORE_CLUSTER = Restore(Streamed<wire::RestoreChunk>) -> wire::InitAnswer;
    }

    Node "skep.v1.Builds" {
        BUILD = Build(Streamed<wire::BuildInput>) -> Streamed<wire::BuildProgress>;
        PRUNE_BUILDS = Prune(wire::PruneBuildsRequest) -> wire::PruneBuildsAnswer;
    }

    Node "skep.v1.Images" {
        PULL_IMAGE = Pull(wire::PullRequest) -> Streamed<wire::PullProgress>;
        PUSH_IMAGE = Push(wire::PushRequest) -> Streamed<wire::PushProgress>;
        LIST_IMAGES = List(wire::ListNodeImagesRequest) -> wire::ListNodeImagesAnswer;
        INSPECT_IMAGE = Inspect(wire::ImageRequest) -> wire::InspectImageAnswer;
        IMAGE_HISTORY = History(wire::ImageRequest) -> wire::HistoryAnswer;
        TAG_IMAGE = Tag(wire::TagImageRequest) -> wire::TagImageAnswer;
        REMOVE_IMAGE = Remove(wire::RemoveImageRequest) -> wire::RemoveImageAnswer;
        PRUNE_IMAGES = Prune(wire::PruneImagesRequest) -> wire::PruneImagesAnswer;
        SAVE_IMAGES = Save(wire::SaveImagesRequest) -> Streamed<wire::ArchiveChunk>;
        LOGIN = Login(wire::LoginRequest) -> wire::LoginAnswer;
    }

    Node "skep.v1.Volumes" {
        CREATE_VOLUME = CreateVolume(wire::CreateVolumeRequest) -> wire::Volume;
        LIST_VOLUMES = ListVolumes(wire::ListVolumesRequest) -> wire::ListVolumesAnswer;
        GET_VOLUME = GetVolume(wire::GetVolumeRequest) -> wire::Volume;
        REMOVE_VOLUME = RemoveVolume(wire::RemoveVolumeRequest) -> wire::RemoveVolumeAnswer;
        BACK_UP_VOLUME = BackUpVolume(wire::BackUpVolumeRequest) -> Streamed<wire::VolumeBackupChunk>;
        RESTORE_VOLUME = RestoreVolume(Streamed<wire::VolumeRestoreChunk>) -> wire::RestoreVolumeAnswer;
    }

    Node "skep.v1.Containers" {
        LIST_CONTAINERS = List(wire::ListContainersRequest) -> wire::ListContainersAnswer;
        CONTAINER_LOGS = Logs(wire::ContainerLogsRequest) -> Streamed<wire::ContainerLogs>;
        EXEC = Exec(Streamed<wire::ExecInput>) -> Streamed<wire::ExecOutput>;
        STATS = Stats(wire::ContainerStatsRequest) -> Streamed<wire::ContainerStatsAnswer>;
        TOP = Top(wire::ContainerTopRequest) -> wire::ContainerTopAnswer;
        ACT = Act(wire::ContainerActRequest) -> wire::ContainerActAnswer;
        INSPECT_CONTAINER = Inspect(wire::InspectContainerRequest) -> wire::InspectContainerAnswer;
    }

    Node "skep.v2.ContainerCounters" {
        GET_COUNTERS = GetCounters(wire::GetCountersRequest) -> wire::GetCountersResponse;
    }

    Node "skep.v1.Standalone" {
        CREATE_CONTAINER = Create(wire::CreateContainerRequest) -> wire::CreateContainerAnswer;
        START_CONTAINER = Start(wire::StartContainerRequest) -> wire::StartContainerAnswer;
        STOP_CONTAINER = Stop(wire::StopContainerRequest) -> wire::StopContainerAnswer;
        RESTART_CONTAINER = Restart(wire::StopContainerRequest) -> wire::StartContainerAnswer;
        REMOVE_CONTAINER = Remove(wire::RemoveContainerRequest) -> wire::ExecNothing;
        RENAME_CONTAINER = Rename(wire::RenameContainerRequest) -> wire::ExecNothing;
        UPDATE_CONTAINER = Update(wire::UpdateContainerRequest) -> wire::ExecNothing;
        WAIT_CONTAINER = Wait(wire::WaitContainerRequest) -> Streamed<wire::ExecExit>;
        ATTACH = Attach(Streamed<wire::ExecInput>) -> Streamed<wire::ExecOutput>;
        RESIZE_CONTAINER = Resize(wire::ResizeContainerRequest) -> wire::ExecNothing;
        COMMIT_CONTAINER = Commit(wire::CommitContainerRequest) -> wire::Image;
        CONTAINER_EVENTS = Events(wire::ContainerEventsRequest) -> Streamed<wire::ContainerEvent>;
        RECORD_EVENT = RecordEvent(wire::ContainerEvent) -> wire::ExecNothing;
        GET_LOCAL_TASK = GetTask(wire::InspectContainerRequest) -> wire::TaskEntry;
    }

    Node "skep.v1.ContainerFiles" {
        STAT_PATH = StatPath(wire::ContainerPath) -> wire::PathInfo;
        READ_PATH = ReadPath(wire::ReadPathRequest) -> Streamed<wire::ArchiveChunk>;
        WRITE_PATH = WritePath(Streamed<wire::WritePathRequest>) -> wire::ExecNothing;
        LIST_CHANGES = ListChanges(wire::InspectContainerRequest) -> Streamed<wire::FileChanges>;
    }

    Node "skep.v1.Bridges" {
        CREATE_BRIDGE = CreateBridge(wire::NetworkSpec) -> wire::CreateNetworkAnswer;
        LIST_BRIDGES = ListBridges(wire::ExecNothing) -> wire::ListNetworksAnswer;
        REMOVE_BRIDGE = RemoveBridge(wire::RemoveNetworkRequest) -> wire::ExecNothing, request_id;
        FIND_NETWORK = FindNetwork(wire::GetNetworkRequest) -> wire::NetworkEntry;
        CONNECT_NETWORK = ConnectNetwork(wire::ConnectNetworkRequest) -> wire::ExecNothing;
        DISCONNECT_NETWORK = DisconnectNetwork(wire::ConnectNetworkRequest) -> wire::ExecNothing;
    }

    Node "skep.v2.LocalBackups" {
        CAPTURE_VOLUME = CaptureVolume(wire::CaptureVolumeRequest) -> Streamed<wire::CaptureVolumeResponse>;
        READ_CLUSTER_STATE = ReadClusterState(wire::ReadClusterStateRequest) -> wire::ReadClusterStateResponse;
        GET_STAGING_USAGE = GetStagingUsage(wire::GetStagingUsageRequest) -> wire::GetStagingUsageResponse;
        INSPECT_BACKUP_SOURCE = InspectBackupSource(wire::InspectBackupSourceRequest) -> wire::InspectBackupSourceResponse;
    }
}
