//! Wire conversions for drills and the faults sent to workers.

use std::time::Duration;

use super::field::{enumeration, id, message, millis, optional};
use super::{WireError, WireId};
use crate::drill::{
    Drill, DrillAck, DrillEnd, Fault, FaultTarget, Fill, PartitionPorts, UndoReport,
};
use crate::ids::ServiceId;
use crate::time::{ClusterTime, WallTime};
use crate::wire;

impl From<&Drill> for wire::Drill {
    fn from(drill: &Drill) -> Self {
        Self {
            id: drill.id.to_bytes(),
            version: drill.version,
            kind: wire::DrillKind::from(drill.kind).into(),
            node: drill.node.to_bytes(),
            task: drill.task.map(WireId::to_bytes),
            fill: drill.fill.map(Into::into),
            target: drill.target.clone(),
            by: drill.by.clone(),
            begun_ms: drill.begun.unix_millis(),
            begun_at_ms: drill.begun_at.millis(),
            fuse_ms: millis(drill.fuse),
            lasts_ms: millis(drill.lasts),
            lease_ms: millis(drill.lease),
            services: drill.services.iter().map(|id| id.to_bytes()).collect(),
            obeyed: drill.obeyed.as_ref().map(Into::into),
            end: drill.end.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<wire::Drill> for Drill {
    type Error = WireError;

    fn try_from(from: wire::Drill) -> Result<Self, WireError> {
        let services = from.services.iter();
        let services = services.map(|bytes| id::<ServiceId>(bytes, "services"));
        Ok(Self {
            id: id(&from.id, "id")?,
            version: from.version,
            kind: enumeration::<wire::DrillKind, _>(from.kind, "kind")?,
            node: id(&from.node, "node")?,
            task: from.task.map(|task| id(&task, "task")).transpose()?,
            fill: from.fill.map(Into::into),
            target: from.target,
            by: from.by,
            begun: WallTime::from_unix_millis(from.begun_ms),
            begun_at: ClusterTime::from_millis(from.begun_at_ms),
            fuse: Duration::from_millis(from.fuse_ms),
            lasts: Duration::from_millis(from.lasts_ms),
            lease: Duration::from_millis(from.lease_ms),
            services: services.collect::<Result<_, _>>()?,
            obeyed: optional(from.obeyed, "obeyed")?,
            end: optional(from.end, "end")?,
        })
    }
}

impl From<&DrillAck> for wire::DrillObeyed {
    fn from(ack: &DrillAck) -> Self {
        Self {
            accepted_ms: ack.accepted.unix_millis(),
            undone: ack.undone.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<wire::DrillObeyed> for DrillAck {
    type Error = WireError;

    fn try_from(from: wire::DrillObeyed) -> Result<Self, WireError> {
        Ok(Self {
            accepted: WallTime::from_unix_millis(from.accepted_ms),
            undone: optional(from.undone, "undone")?,
        })
    }
}

impl From<&UndoReport> for wire::DrillUndone {
    fn from(undone: &UndoReport) -> Self {
        Self {
            failed_after_ms: millis(undone.failed_after),
            undone_after_ms: millis(undone.undone_after),
            error: undone.error.clone(),
        }
    }
}

impl TryFrom<wire::DrillUndone> for UndoReport {
    type Error = WireError;

    fn try_from(from: wire::DrillUndone) -> Result<Self, WireError> {
        Ok(Self {
            failed_after: Duration::from_millis(from.failed_after_ms),
            undone_after: Duration::from_millis(from.undone_after_ms),
            error: from.error,
        })
    }
}

impl From<&DrillEnd> for wire::DrillEnd {
    fn from(end: &DrillEnd) -> Self {
        Self {
            at_ms: end.at.unix_millis(),
            verdict: end.verdict.clone(),
            report: end.report.clone(),
        }
    }
}

impl TryFrom<wire::DrillEnd> for DrillEnd {
    type Error = WireError;

    fn try_from(from: wire::DrillEnd) -> Result<Self, WireError> {
        Ok(Self {
            at: WallTime::from_unix_millis(from.at_ms),
            verdict: from.verdict,
            report: from.report,
        })
    }
}

impl From<&Fault> for wire::DrillFault {
    fn from(fault: &Fault) -> Self {
        use wire::drill_fault::What;
        Self {
            id: fault.id.to_bytes(),
            fuse_ms: millis(fault.fuse),
            lasts_ms: millis(fault.lasts),
            what: Some(match &fault.what {
                FaultTarget::Task(task) => What::Kill(task.to_bytes()),
                FaultTarget::Daemon => What::Restart(wire::DrillRestart {}),
                FaultTarget::Link(ports) => What::Cut(ports.into()),
                FaultTarget::Node(ports) => What::Down(ports.into()),
                FaultTarget::Disk(fill) => What::Fill((*fill).into()),
            }),
        }
    }
}

impl TryFrom<wire::DrillFault> for Fault {
    type Error = WireError;

    fn try_from(from: wire::DrillFault) -> Result<Self, WireError> {
        use wire::drill_fault::What;
        let what = from.what.ok_or_else(|| {
            WireError::new(
                "what",
                "has a kind that this release does not support; upgrade this node",
            )
        })?;
        Ok(Self {
            id: id(&from.id, "id")?,
            fuse: Duration::from_millis(from.fuse_ms),
            lasts: Duration::from_millis(from.lasts_ms),
            what: match what {
                What::Kill(task) => FaultTarget::Task(id(&task, "kill")?),
                What::Restart(wire::DrillRestart {}) => FaultTarget::Daemon,
                What::Cut(ports) => FaultTarget::Link(message(Some(ports), "cut")?),
                What::Down(ports) => FaultTarget::Node(message(Some(ports), "down")?),
                What::Fill(fill) => FaultTarget::Disk(fill.into()),
            },
        })
    }
}

impl From<&PartitionPorts> for wire::DrillCut {
    fn from(ports: &PartitionPorts) -> Self {
        Self {
            tcp: ports.tcp.iter().copied().map(u32::from).collect(),
            udp: ports.udp.iter().copied().map(u32::from).collect(),
        }
    }
}

impl TryFrom<wire::DrillCut> for PartitionPorts {
    type Error = WireError;

    fn try_from(from: wire::DrillCut) -> Result<Self, WireError> {
        let read = |ports: Vec<u32>, field| {
            let ports = ports.into_iter();
            ports
                .map(|port| super::number(port, field))
                .collect::<Result<Vec<u16>, _>>()
        };
        Ok(Self {
            tcp: read(from.tcp, "tcp")?,
            udp: read(from.udp, "udp")?,
        })
    }
}

impl From<Fill> for wire::DrillFill {
    fn from(fill: Fill) -> Self {
        Self {
            reserve_bytes: fill.reserve,
            shared: fill.shared,
        }
    }
}

impl From<wire::DrillFill> for Fill {
    fn from(from: wire::DrillFill) -> Self {
        Self {
            reserve: from.reserve_bytes,
            shared: from.shared,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::DrillKind;
    use crate::ids::{DrillId, NodeId, TaskId};

    fn fill() -> Fill {
        Fill {
            reserve: 1 << 40,
            shared: true,
        }
    }

    fn drill() -> Drill {
        Drill {
            id: DrillId::new(1),
            version: 2,
            kind: DrillKind::Task,
            node: NodeId::new(3),
            task: Some(TaskId::new(4)),
            fill: Some(fill()),
            target: "web.1 on n2".into(),
            by: "anna@n1".into(),
            begun: WallTime::from_unix_millis(5),
            begun_at: ClusterTime::from_millis(6),
            fuse: Duration::from_millis(7),
            lasts: Duration::from_millis(8),
            lease: Duration::from_millis(9),
            services: vec![ServiceId::new(10)],
            obeyed: Some(DrillAck {
                accepted: WallTime::from_unix_millis(11),
                undone: Some(UndoReport {
                    failed_after: Duration::from_millis(12),
                    undone_after: Duration::from_millis(13),
                    error: "no".into(),
                }),
            }),
            end: Some(DrillEnd {
                at: WallTime::from_unix_millis(14),
                verdict: "passed".into(),
                report: "{}".into(),
            }),
        }
    }

    #[test]
    fn a_drill_reads_back() {
        let bare = Drill {
            kind: DrillKind::Leader,
            task: None,
            fill: None,
            obeyed: None,
            end: None,
            ..drill()
        };
        for drill in [drill(), bare] {
            assert_eq!(Drill::try_from(wire::Drill::from(&drill)), Ok(drill));
        }
    }

    #[test]
    fn a_fault_reads_back_and_an_unknown_one_does_not() {
        let ports = || PartitionPorts {
            tcp: vec![2377, 65_535],
            udp: vec![4789],
        };
        for what in [
            FaultTarget::Task(TaskId::new(1)),
            FaultTarget::Daemon,
            FaultTarget::Link(ports()),
            FaultTarget::Node(ports()),
            FaultTarget::Disk(fill()),
        ] {
            let fault = Fault {
                id: DrillId::new(2),
                fuse: Duration::from_millis(500),
                lasts: Duration::from_secs(15),
                what,
            };
            assert_eq!(Fault::try_from(wire::DrillFault::from(&fault)), Ok(fault));
        }
        let unknown = wire::DrillFault {
            id: vec![0; 16],
            ..wire::DrillFault::default()
        };
        assert!(Fault::try_from(unknown).is_err());
        let wide = wire::DrillCut {
            tcp: vec![65_536],
            udp: Vec::new(),
        };
        assert!(PartitionPorts::try_from(wide).is_err());
    }
}
