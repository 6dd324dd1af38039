//! The events of a drill.

use std::sync::Arc;
use std::time::Duration;

use skep_harness::builders::up_node;
use skep_manager::state::Change;
use skep_proto::drill::{Drill, DrillAck, DrillEnd, DrillKind, START_DELAY, UndoReport};
use skep_proto::ids::{DrillId, NodeId};
use skep_proto::time::{ClusterTime, WallTime};

use super::{EventRecorder, put_node};

fn drill() -> Drill {
    Drill {
        id: DrillId::new(7),
        version: 0,
        kind: DrillKind::Link,
        node: NodeId::new(1),
        task: None,
        fill: None,
        target: "node-1".into(),
        by: "anna@n1".into(),
        begun: WallTime::default(),
        begun_at: ClusterTime::ZERO,
        fuse: START_DELAY,
        lasts: Duration::from_secs(15),
        lease: Duration::from_secs(60),
        services: Vec::new(),
        obeyed: None,
        end: None,
    }
}

#[test]
fn a_drill_emits_events_from_start_to_end() {
    let mut recorder = EventRecorder::default();
    recorder.apply("", vec![put_node(up_node(1))]);
    let mut put = |by: &str, change: &dyn Fn(&mut Drill)| {
        let kept = recorder.state.drill(DrillId::new(7)).cloned();
        let mut next = kept.map_or_else(drill, |kept| Drill::clone(&kept));
        change(&mut next);
        let events = recorder.apply(by, vec![Change::PutDrill(Arc::new(next))]);
        (events, recorder.last())
    };
    let ack = |undone: Option<UndoReport>| {
        Some(DrillAck {
            accepted: WallTime::default(),
            undone,
        })
    };
    let (events, event) = put("anna@n1", &|_| {});
    assert_eq!(events, ["drill start node-1"]);
    assert_eq!(
        (event.by.as_str(), &event.attributes["kind"]),
        ("anna@n1", "link")
    );
    let (events, _) = put("", &|drill| drill.obeyed = ack(None));
    assert_eq!(events, ["drill accept node-1"]);
    let end = |verdict: &str| {
        Some(DrillEnd {
            at: WallTime::default(),
            verdict: verdict.into(),
            report: "{}".into(),
        })
    };
    let (events, event) = put("anna@n1", &|drill| drill.end = end("failed"));
    assert_eq!(events, ["drill end node-1"]);
    assert_eq!(&event.attributes["verdict"], "failed");
    let undone = |after: u64, error: &str| UndoReport {
        failed_after: START_DELAY,
        undone_after: START_DELAY + Duration::from_secs(after),
        error: error.into(),
    };
    let (events, event) = put("", &|drill| {
        drill.obeyed = ack(Some(undone(15, "one rule stayed")))
    });
    assert_eq!(events, ["drill undo node-1"]);
    assert_eq!(&event.attributes["lasted"], "15s");
    // One that its node could not make.
    let (events, event) = put("", &|drill| {
        drill.id = DrillId::new(8);
        (drill.version, drill.end) = (0, None);
        drill.obeyed = ack(Some(undone(0, "no right to")));
    });
    assert_eq!(events, ["drill start node-1", "drill rejected node-1"]);
    assert_eq!(&event.attributes["error"], "no right to");
}
