//! The leader's calls to nodes, CAs and webhooks: their arguments, their results, and when each is repeated. Pure.
//!
//! Any call may be repeated or cancelled at any point, by this leader or the next.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::backoff::Backoff;
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::image::Digest;
use skep_proto::option::StandbyOptions;
use skep_proto::route::Issuer;
use skep_proto::service::TaskMove;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::volume_move::VolumeMove;

use super::{BackupCall, BackupOutput};
use crate::plan::Pull;
use crate::state::{CopyReport, Issued, RecordOwner, StandbyCapture};

const SECOND: Duration = Duration::from_secs(1);
/// For calls that cost a registry's quota, or much of the leader's time.
const SLOW_RETRIES: Backoff = Backoff::new(SECOND, Duration::from_secs(30));
/// A receiver that is down for long gets a request a minute.
const WEBHOOK_RETRIES: Backoff = Backoff::new(SECOND, Duration::from_secs(60));
/// How often the nodes of an ended move are asked whether anything is left of it.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(30);
/// Attempts to clean up after a failed move that follow each other quickly: an incomplete copy may have filled a disk.
const URGENT_CLEAN_UPS: u32 = 6;
/// The pause after a refresh of a standby copy is at least this many times its freeze, which so takes under 5 % of the time.
const PAUSES_PER_FREEZE: u32 = 20;
/// A refresh that fails may have frozen the service.
const REFRESH_RETRIES: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// A node measures for half a second, so a sample is taken every 5 s.
const SAMPLE_PAUSE: Duration = Duration::from_millis(4500);
/// How often records and floating addresses are compared, in case a user or a deposed leader has changed them.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);

/// A call with its arguments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    /// Has a node pull an image before a task is stopped.
    Pull(Pull),
    /// Has a node fetch an image that only the cluster has.
    CopyImage(Digest, NodeId),
    /// Asks a node about its volumes, or has it rename one.
    Volumes(NodeId, VolumeRequest),
    /// Has a node delete these volumes of a removed stack.
    DeleteCopies(NodeId, Vec<String>),
    /// Carries out one step of a volume move.
    Move(VolumeMove, MoveStep),
    /// Carries out one step for the standby copy with this ID.
    Standby(u64, StandbyStep),
    /// Keeps the table for the proxies up to date. It never returns.
    BuildProxyTable,
    /// Sends that table to a node and collects the reports of its proxy, until the node fails to respond.
    SyncProxy(NodeId),
    /// Gets the certificate of a host. It is made once for each attempt in the log.
    Certificate(String, Issuer),
    /// Follows the CA's renewal information, until it wants certificates renewed.
    CheckRenewals,
    /// Removes the TXT records of the challenges that no order uses.
    CleanChallenges,
    /// Makes the DNS provider agree with the target that has this number.
    SyncRecords(u64, Arc<RecordTarget>),
    /// Calls the hook of the floating addresses.
    MoveAddress {
        /// The node that gets them.
        holder: NodeId,
        /// It rises with each new holder.
        generation: u64,
        /// The version of the settings.
        settings: u64,
    },
    /// Looks up the addresses of the routed names, at this interval.
    ResolveHosts(Duration),
    /// Measures the CPU use of the tasks of autoscaled services.
    SampleCpu,
    /// Finds the moves that spread all services evenly.
    PlanRebalance,
    /// Asks a node whether the tasks of a service have volumes that their image declares.
    FindImageVolumes(ServiceId),
    /// Delivers the message with this number to a webhook.
    Notify(String, u64),
    /// Tells a webhook at this interval that the cluster has a quorum.
    Ping(String, Duration),
    /// Carries out one step of a backup or a restore.
    Backup {
        /// The step.
        call: BackupCall,
        /// An earlier attempt has failed, perhaps for a lock that a killed run has left.
        is_retry: bool,
    },
}

/// Identifies a call. A running call is not cancelled when only its other arguments change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[cfg_attr(
    feature = "testing",
    expect(missing_docs, reason = "see the variants of `Call`")
)]
pub enum CallId {
    Pull(Pull),
    CopyImage(Digest, NodeId),
    Volumes(NodeId),
    DeleteCopies(NodeId, Vec<String>),
    Move(u64, MoveStep),
    Standby(u64, StandbyStep),
    BuildProxyTable,
    SyncProxy(NodeId),
    Certificate(String),
    CheckRenewals,
    CleanChallenges,
    SyncRecords(u64),
    MoveAddress(u64, u64),
    ResolveHosts(Duration),
    SampleCpu,
    PlanRebalance,
    FindImageVolumes(ServiceId),
    Notify(String, u64),
    Ping(String, Duration),
    Backup(BackupCall),
}

/// What the address records should be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordTarget {
    /// The version of the settings.
    pub settings: u64,
    /// The names that get the addresses, unless their records are somebody else's.
    pub names: BTreeSet<String>,
    /// The names whose records are removed.
    pub released: BTreeSet<String>,
    /// Never empty.
    pub addresses: BTreeSet<IpAddr>,
    /// The other addresses of nodes. No name server may have them in the end.
    pub withdrawn: BTreeSet<IpAddr>,
}

impl RecordTarget {
    /// Whether `address` is a node's or a floating one.
    pub(crate) fn concerns(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address) || self.withdrawn.contains(&address)
    }
}

/// The longest TTL of each of the cluster's addresses in some records.
pub type Ttls = BTreeMap<IpAddr, Duration>;

/// What a comparison of the address records has found in the end.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecordReport {
    /// The names whose records are as they should be.
    pub owners: BTreeMap<String, RecordOwner>,
    /// What the name servers have for those that are the cluster's.
    pub ttls: Ttls,
    /// The first error of the other names.
    pub error: Option<String>,
}

/// A request to a node about its volumes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeRequest {
    /// Report all volumes with their uses, after a restore.
    InspectAll,
    /// Report these volumes.
    Inspect(Vec<String>),
    /// Rename a volume.
    SetAside {
        /// Its name.
        name: String,
        /// The number that identifies this request.
        number: u64,
        /// Its new name.
        new_name: String,
    },
}

/// A step of a volume move that its nodes carry out.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MoveStep {
    /// Copies the volumes while they are in use.
    Copy,
    /// Seals the source, copies the rest and verifies it.
    Finish,
    /// Turns the target's copies into volumes.
    Install,
    /// Removes the target's incomplete copies while an abort waits for the source.
    Discard,
    /// Lets the source admit tasks again.
    Reopen,
    /// Marks the source's copies as old.
    Retire,
    /// Removes what a failed move left on its nodes.
    CleanUp,
}

/// A step for a standby copy that its nodes carry out.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StandbyStep {
    /// Makes the copy equal to a new capture, at this interval.
    Refresh(StandbyOptions),
    /// Turns a promoted copy into volumes.
    Install,
    /// Removes the copy if the source still has its data, and otherwise keeps it as outdated volumes.
    CleanUp,
}

/// How a [`StandbyStep`] has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StandbyOutput {
    /// The copy has this capture, for which the containers were frozen for this long.
    Refreshed(StandbyCapture, Duration),
    /// The source has other data under these names now, so nothing was sent.
    Replaced,
    /// The copy's node lacks the space, as this message says.
    Full(String),
    /// Whether the node had the copy to install.
    Installed(bool),
    /// Nothing is left on its nodes.
    CleanedUp,
}

/// What a call returns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// Nothing that a step has to look at.
    Nothing,
    /// The response to an inspection of volumes.
    Copies(CopyReports),
    /// Whether the volume was renamed. An empty one is not.
    SetAside(bool),
    /// A step that ends a phase of a move is done, or a floating address has moved.
    PhaseDone,
    /// The nodes of an ended move have cleaned up. The source still keeps these volumes as old copies.
    CleanedUp(Vec<String>),
    /// The end of a step for a standby copy.
    Standby(StandbyOutput),
    /// The end of an attempt. A failure is recorded and not retried, because the log holds the back-off.
    Certificate(Result<Issued, OrderError>),
    /// The hosts whose certificates the CA wants renewed now, each with the expiry of that certificate.
    Renewals(Vec<(String, WallTime)>),
    /// The end of a comparison of the address records.
    Records(RecordReport),
    /// No record was changed, because these names have TTLs that must be stored first: a change would erase them.
    UnknownTtls(BTreeSet<String>, Ttls),
    /// The CPU use of tasks since the last sample, in billionths of a core.
    CpuUsage(BTreeMap<TaskId, u64>),
    /// The moves of a rebalance.
    TaskMoves(BTreeMap<ServiceId, Vec<TaskMove>>),
    /// Whether tasks may have volumes of their image. That is assumed if no node responds.
    ImageVolumes(bool),
    /// The end of a step of a backup or a restore.
    Backup(BackupOutput),
}

/// What a node says about its volumes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopyReports {
    /// When it was asked.
    pub asked: ClusterTime,
    /// The volumes that it has.
    pub copies: Vec<CopyReport>,
    /// The tasks that run on them.
    pub running: Vec<TaskId>,
}

/// Why there is no certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OrderError {
    /// For users.
    pub reason: String,
    /// The pause that the CA asked for.
    pub retry_after: Duration,
    /// Whether a new order may have reached the CA. Only that counts against its limits.
    pub has_ordered: bool,
}

impl From<String> for OrderError {
    fn from(reason: String) -> Self {
        Self {
            reason,
            retry_after: Duration::ZERO,
            has_ordered: true,
        }
    }
}

/// Why a call failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CallError {
    /// What a step may act on.
    pub kind: ErrorKind,
    /// For users.
    pub message: String,
}

/// The causes of failure that steps tell apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorKind {
    /// The node will not do it, however often it is asked.
    Refused,
    /// The node lacks the object.
    NotFound,
    /// The node did not respond, or made no progress.
    TimedOut,
    /// Something is expected to be in the way for a moment, such as a task that is stopping.
    NotYet,
    /// Any other cause, such as a lost connection.
    Other,
}

impl CallError {
    /// Creates an error.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, message }
    }
}

impl Call {
    /// Returns what identifies it.
    pub fn id(&self) -> CallId {
        match self {
            Self::Pull(pull) => CallId::Pull(*pull),
            Self::CopyImage(image, node) => CallId::CopyImage(*image, *node),
            Self::Volumes(node, _) => CallId::Volumes(*node),
            Self::DeleteCopies(node, names) => CallId::DeleteCopies(*node, names.clone()),
            Self::Move(record, step) => CallId::Move(record.id, *step),
            Self::Standby(id, step) => CallId::Standby(*id, *step),
            Self::BuildProxyTable => CallId::BuildProxyTable,
            Self::SyncProxy(node) => CallId::SyncProxy(*node),
            Self::Certificate(host, _) => CallId::Certificate(host.clone()),
            Self::CheckRenewals => CallId::CheckRenewals,
            Self::CleanChallenges => CallId::CleanChallenges,
            Self::SyncRecords(number, _) => CallId::SyncRecords(*number),
            Self::MoveAddress {
                generation,
                settings,
                ..
            } => CallId::MoveAddress(*generation, *settings),
            Self::ResolveHosts(interval) => CallId::ResolveHosts(*interval),
            Self::SampleCpu => CallId::SampleCpu,
            Self::PlanRebalance => CallId::PlanRebalance,
            Self::FindImageVolumes(service) => CallId::FindImageVolumes(*service),
            Self::Notify(webhook, number) => CallId::Notify(webhook.clone(), *number),
            Self::Ping(webhook, interval) => CallId::Ping(webhook.clone(), *interval),
            Self::Backup { call, .. } => CallId::Backup(call.clone()),
        }
    }

    /// How many calls of its kind may run at a time.
    pub(super) fn max_running(&self) -> Option<usize> {
        match self {
            // The loss of a node must not fill the network.
            Self::CopyImage(..) => Some(8),
            // After a restore, all nodes send their whole lists.
            Self::Volumes(..) => Some(16),
            // Many services have the same schedule, and all nodes the same repository.
            Self::Backup {
                call: BackupCall::Save { .. },
                ..
            } => Some(8),
            _ => None,
        }
    }

    /// The pause after so many failures in a row.
    pub(super) fn retry_after(&self, failures: u32) -> Duration {
        match self {
            // Even a refused pull is repeated: a user may provide the image.
            Self::Pull(_) | Self::PlanRebalance => SLOW_RETRIES.doubled(failures.saturating_sub(1)),
            Self::Move(_, MoveStep::CleanUp) if failures > URGENT_CLEAN_UPS => CLEAN_UP_INTERVAL,
            Self::Move(_, MoveStep::Retire) => CLEAN_UP_INTERVAL,
            Self::Move(..) => SECOND * 2,
            Self::Standby(_, StandbyStep::Refresh(_)) => {
                REFRESH_RETRIES.doubled(failures.saturating_sub(1))
            }
            Self::Standby(_, StandbyStep::CleanUp) => {
                SLOW_RETRIES.doubled(failures.saturating_sub(1))
            }
            Self::SyncProxy(_) => SECOND / 2,
            Self::CleanChallenges | Self::SyncRecords(..) | Self::MoveAddress { .. } => {
                SLOW_RETRIES.doubled(failures.saturating_sub(1))
            }
            Self::Backup { call, .. } => call.retry_after(failures),
            Self::Notify(..) => WEBHOOK_RETRIES.doubled(failures.saturating_sub(1)),
            Self::Ping(_, interval) => WEBHOOK_RETRIES
                .doubled(failures.saturating_sub(1))
                .min(*interval),
            // Only a bug makes this call fail, and each repeat would count against the CA's limits.
            Self::Certificate(..) => Duration::from_secs(3600),
            _ => SECOND,
        }
    }

    /// The pause after a success, if a call that is still wanted then is made again.
    pub(super) fn repeat_after(&self, output: &Output) -> Option<Duration> {
        match self {
            Self::Pull(_) | Self::Certificate(..) | Self::PlanRebalance => None,
            Self::Move(_, MoveStep::Discard) | Self::FindImageVolumes(_) => None,
            Self::Move(_, MoveStep::Retire | MoveStep::CleanUp) => Some(CLEAN_UP_INTERVAL),
            // The node's own report of the result is on its way, and ends the need for the call.
            Self::Move(_, MoveStep::Install) | Self::CopyImage(..) => Some(SECOND * 2),
            Self::Volumes(_, VolumeRequest::Inspect(names)) => match output {
                // A volume is gone, and the node's list still has it.
                Output::Copies(reports) if reports.copies.len() != names.len() => Some(SECOND),
                _ => Some(Duration::ZERO),
            },
            Self::Volumes(..) => Some(Duration::ZERO),
            Self::Standby(_, StandbyStep::Refresh(options)) => Some(match output {
                Output::Standby(StandbyOutput::Refreshed(capture, freeze)) => {
                    let interval = options.interval_after(capture.duration);
                    freeze.saturating_mul(PAUSES_PER_FREEZE).max(interval)
                }
                _ => CLEAN_UP_INTERVAL.max(options.interval),
            }),
            Self::Standby(..) => Some(CLEAN_UP_INTERVAL),
            Self::Notify(..) | Self::Backup { .. } | Self::DeleteCopies(..) => None,
            Self::Ping(_, interval) | Self::ResolveHosts(interval) => Some(*interval),
            Self::CheckRenewals | Self::CleanChallenges => Some(SECOND),
            Self::SyncRecords(..) | Self::MoveAddress { .. } => Some(COMPARE_INTERVAL),
            Self::SampleCpu => Some(SAMPLE_PAUSE),
            Self::Move(..) | Self::BuildProxyTable | Self::SyncProxy(_) => Some(SECOND / 10),
        }
    }
}

/// Completes "cannot ...".
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pull(Pull { service, node, .. }) => {
                write!(f, "pull the image of service {service} on node {node}")
            }
            Self::CopyImage(image, node) => write!(f, "copy image {image} to node {node}"),
            Self::Volumes(node, _) => write!(f, "update the records of the volumes on node {node}"),
            Self::DeleteCopies(node, _) => {
                write!(f, "delete the volumes of a stack on node {node}")
            }
            Self::Move(record, step) => {
                let volumes = record.volumes.join(", ");
                write!(f, "carry out the step {step:?} of the move of {volumes}")
            }
            Self::Standby(id, StandbyStep::Refresh(_)) => write!(f, "refresh standby copy {id}"),
            Self::Standby(id, StandbyStep::Install) => write!(f, "install standby copy {id}"),
            Self::Standby(id, StandbyStep::CleanUp) => write!(f, "remove standby copy {id}"),
            Self::BuildProxyTable => f.write_str("build the table of the proxies"),
            Self::SyncProxy(node) => write!(f, "update the proxy on node {node}"),
            Self::Certificate(host, _) => write!(f, "get a certificate for {host}"),
            Self::CheckRenewals => f.write_str("get the CA's renewal information"),
            Self::CleanChallenges => f.write_str("clean up after DNS challenges"),
            Self::SyncRecords(..) => f.write_str("update the DNS records"),
            Self::MoveAddress { .. } => f.write_str("move the floating address"),
            Self::ResolveHosts(_) => f.write_str("resolve the routed names"),
            Self::SampleCpu => f.write_str("measure the CPU use of tasks"),
            Self::PlanRebalance => f.write_str("rebalance"),
            Self::FindImageVolumes(service) => write!(f, "list the volumes of service {service}"),
            Self::Notify(webhook, _) => write!(f, "notify webhook {webhook}"),
            Self::Ping(webhook, _) => write!(f, "ping webhook {webhook}"),
            Self::Backup { call, .. } => call.fmt(f),
        }
    }
}
