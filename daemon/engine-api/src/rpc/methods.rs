//! The gRPC methods that the API calls.

use std::marker::PhantomData;

use skep_proto::wire::v2;

/// A method with its request and response messages.
pub struct Method<Request, Response> {
    pub(super) path: &'static str,
    messages: PhantomData<fn(Request) -> Response>,
}

impl<Request, Response> Method<Request, Response> {
    /// The same method, with its response decoded as another message that has the same field numbers.
    pub const fn decoded_as<Other>(self) -> Method<Request, Other> {
        Method {
            path: self.path,
            messages: PhantomData,
        }
    }
}

pub const GET_COUNTERS: Method<v2::GetCountersRequest, v2::GetCountersResponse> = Method {
    path: "/skep.v2.ContainerCounters/GetCounters",
    messages: PhantomData,
};

/// The messages of `skep.v1`, with their successors in place of those that have one.
mod newest {
    pub use skep_proto::wire::successor::{
        CreateVolumeRequest, ListVolumesAnswer, LoadImageAnswer, PruneImagesAnswer,
        RemoveImageAnswer, TagImageAnswer, Volume,
    };
    pub use skep_proto::wire::v1::*;
}

macro_rules! methods {
    ($($name:ident = $service:ident.$method:ident($request:ident) -> $response:ident;)+) => {
        $(pub const $name: Method<newest::$request, newest::$response> = Method {
            path: concat!("/skep.v1.", stringify!($service), "/", stringify!($method)),
            messages: PhantomData,
        };)+

        #[test]
        fn every_method_is_declared_as_in_the_schema() {
            let schema = [
                include_str!("../../../../proto/schema/build.proto"),
                include_str!("../../../../proto/schema/control.proto"),
                include_str!("../../../../proto/schema/images.proto"),
                include_str!("../../../../proto/schema/local.proto"),
                include_str!("../../../../proto/schema/standalone.proto"),
                include_str!("../../../../proto/schema/streams.proto"),
                include_str!("../../../../proto/schema/volume.proto"),
            ];
            let schema = schema.concat().replace("(stream ", "(");
            let declared = [$((
                $name.path,
                concat!("rpc ", stringify!($method), "(", stringify!($request), ") returns (", stringify!($response), ")"),
            )),+];
            for (path, signature) in declared {
                assert!(skep_proto::wire::CALLS.contains(&path), "{path}");
                assert!(schema.contains(signature), "{signature}");
            }
        }
    };
}

methods! {
    BUILD = Builds.Build(BuildInput) -> BuildProgress;
    PRUNE_BUILDS = Builds.Prune(PruneBuildsRequest) -> PruneBuildsAnswer;
    CREATE_SERVICE = Control.CreateService(CreateServiceRequest) -> CreateServiceAnswer;
    UPDATE_SERVICE = Control.UpdateService(UpdateServiceRequest) -> UpdateServiceAnswer;
    CHANGE_ROLLOUT = Control.ChangeRollout(ChangeRolloutRequest) -> UpdateServiceAnswer;
    ROLLBACK_SERVICE = Control.RollbackService(RollbackServiceRequest) -> UpdateServiceAnswer;
    REMOVE_SERVICE = Control.RemoveService(RemoveServiceRequest) -> RemoveServiceAnswer;
    LIST_SERVICES = Control.ListServices(ListServicesRequest) -> ListServicesAnswer;
    GET_SERVICE = Control.GetService(GetRequest) -> ServiceEntry;
    LIST_TASKS = Control.ListTasks(ListTasksRequest) -> ListTasksAnswer;
    GET_TASK = Control.GetTask(GetRequest) -> TaskEntry;
    LIST_NODES = Control.ListNodes(ListNodesRequest) -> ListNodesAnswer;
    GET_NODE = Control.GetNode(GetRequest) -> NodeEntry;
    UPDATE_NODE = Control.UpdateNode(UpdateNodeRequest) -> NodeEntry;
    REMOVE_NODE = Control.RemoveNode(RemoveNodeRequest) -> RemoveNodeAnswer;
    CREATE_NETWORK = Control.CreateNetwork(CreateNetworkRequest) -> CreateNetworkAnswer;
    LIST_NETWORKS = Control.ListNetworks(ListNetworksRequest) -> ListNetworksAnswer;
    GET_NETWORK = Control.GetNetwork(GetNetworkRequest) -> NetworkEntry;
    REMOVE_NETWORK = Control.RemoveNetwork(RemoveNetworkRequest) -> RemoveNetworkAnswer;
    CREATE_FILE = Control.CreateFile(CreateFileRequest) -> CreateFileAnswer;
    LIST_FILES = Control.ListFiles(ListFilesRequest) -> ListFilesAnswer;
    GET_FILE = Control.GetFile(GetFileRequest) -> FileEntry;
    REMOVE_FILE = Control.RemoveFile(RemoveFileRequest) -> RemoveFileAnswer;
    ROTATE_FILE = Control.RotateFile(RotateFileRequest) -> RotateFileAnswer;
    LIST_CLUSTER_IMAGES = Control.ListImages(ListImagesRequest) -> ListImagesAnswer;
    GET_CLUSTER = Control.GetCluster(GetClusterRequest) -> ClusterEntry;
    UPDATE_CLUSTER = Control.UpdateCluster(UpdateClusterRequest) -> ClusterEntry;
    JOIN_TOKENS = Control.JoinTokens(JoinTokensRequest) -> JoinTokensAnswer;
    UNLOCK_KEY = Control.UnlockKey(UnlockKeyRequest) -> UnlockKeyAnswer;
    SWARM_ROOT = Control.SwarmRoot(SwarmRootRequest) -> SwarmRootAnswer;
    EVENTS = Control.Events(EventsRequest) -> EventsAnswer;
    CLUSTER_LOGS = Streams.Logs(LogsRequest) -> LogsAnswer;
    STATUS = Local.Status(StatusRequest) -> StatusAnswer;
    DESCRIBE = Local.Describe(DescribeRequest) -> DescribeAnswer;
    STORED = Local.Stored(StoredRequest) -> StoredAnswer;
    INIT = Local.Init(InitRequest) -> InitAnswer;
    SET_DATA_PATH = Local.SetDataPath(SetDataPathRequest) -> SetDataPathAnswer;
    JOIN = Local.Join(JoinClusterRequest) -> JoinClusterAnswer;
    LEAVE = Local.Leave(LeaveRequest) -> LeaveAnswer;
    UNLOCK = Local.Unlock(UnlockRequest) -> UnlockAnswer;
    LOAD_IMAGE = Local.LoadImage(ImageChunk) -> LoadImageAnswer;
    IMPORT_IMAGE = Local.ImportImage(ImageChunk) -> LoadImageAnswer;
    LIST_CONTAINERS = Containers.List(ListContainersRequest) -> ListContainersAnswer;
    INSPECT_CONTAINER = Containers.Inspect(InspectContainerRequest) -> InspectContainerAnswer;
    CONTAINER_LOGS = Containers.Logs(ContainerLogsRequest) -> ContainerLogs;
    EXEC = Containers.Exec(ExecInput) -> ExecOutput;
    STATS = Containers.Stats(ContainerStatsRequest) -> ContainerStatsAnswer;
    TOP = Containers.Top(ContainerTopRequest) -> ContainerTopAnswer;
    ACT = Containers.Act(ContainerActRequest) -> ContainerActAnswer;

    CREATE_CONTAINER = Standalone.Create(CreateContainerRequest) -> CreateContainerAnswer;
    START_CONTAINER = Standalone.Start(StartContainerRequest) -> StartContainerAnswer;
    STOP_CONTAINER = Standalone.Stop(StopContainerRequest) -> StopContainerAnswer;
    RESTART_CONTAINER = Standalone.Restart(StopContainerRequest) -> StartContainerAnswer;
    REMOVE_CONTAINER = Standalone.Remove(RemoveContainerRequest) -> ExecNothing;
    RENAME_CONTAINER = Standalone.Rename(RenameContainerRequest) -> ExecNothing;
    UPDATE_CONTAINER = Standalone.Update(UpdateContainerRequest) -> ExecNothing;
    RESIZE_CONTAINER = Standalone.Resize(ResizeContainerRequest) -> ExecNothing;
    WAIT_CONTAINER = Standalone.Wait(WaitContainerRequest) -> ExecExit;
    COMMIT_CONTAINER = Standalone.Commit(CommitContainerRequest) -> Image;
    CONTAINER_EVENTS = Standalone.Events(ContainerEventsRequest) -> ContainerEvent;
    RECORD_EVENT = Standalone.RecordEvent(ContainerEvent) -> ExecNothing;
    GET_LOCAL_TASK = Standalone.GetTask(InspectContainerRequest) -> TaskEntry;
    ATTACH = Standalone.Attach(ExecInput) -> ExecOutput;
    CREATE_BRIDGE = Bridges.CreateBridge(NetworkSpec) -> CreateNetworkAnswer;
    LIST_BRIDGES = Bridges.ListBridges(ExecNothing) -> ListNetworksAnswer;
    REMOVE_BRIDGE = Bridges.RemoveBridge(RemoveNetworkRequest) -> ExecNothing;
    FIND_NETWORK = Bridges.FindNetwork(GetNetworkRequest) -> NetworkEntry;
    CONNECT_NETWORK = Bridges.ConnectNetwork(ConnectNetworkRequest) -> ExecNothing;
    DISCONNECT_NETWORK = Bridges.DisconnectNetwork(ConnectNetworkRequest) -> ExecNothing;
    STAT_PATH = ContainerFiles.StatPath(ContainerPath) -> PathInfo;
    READ_PATH = ContainerFiles.ReadPath(ReadPathRequest) -> ArchiveChunk;
    WRITE_PATH = ContainerFiles.WritePath(WritePathRequest) -> ExecNothing;
    LIST_CHANGES = ContainerFiles.ListChanges(InspectContainerRequest) -> FileChanges;
    PULL_IMAGE = Images.Pull(PullRequest) -> PullProgress;
    PUSH_IMAGE = Images.Push(PushRequest) -> PushProgress;
    LIST_IMAGES = Images.List(ListNodeImagesRequest) -> ListNodeImagesAnswer;
    INSPECT_IMAGE = Images.Inspect(ImageRequest) -> InspectImageAnswer;
    IMAGE_HISTORY = Images.History(ImageRequest) -> HistoryAnswer;
    TAG_IMAGE = Images.Tag(TagImageRequest) -> TagImageAnswer;
    REMOVE_IMAGE = Images.Remove(RemoveImageRequest) -> RemoveImageAnswer;
    PRUNE_IMAGES = Images.Prune(PruneImagesRequest) -> PruneImagesAnswer;
    SAVE_IMAGES = Images.Save(SaveImagesRequest) -> ArchiveChunk;
    LOGIN = Images.Login(LoginRequest) -> LoginAnswer;
    CREATE_VOLUME = Volumes.CreateVolume(CreateVolumeRequest) -> Volume;
    LIST_VOLUMES = Volumes.ListVolumes(ListVolumesRequest) -> ListVolumesAnswer;
    GET_VOLUME = Volumes.GetVolume(GetVolumeRequest) -> Volume;
    REMOVE_VOLUME = Volumes.RemoveVolume(RemoveVolumeRequest) -> RemoveVolumeAnswer;
}
