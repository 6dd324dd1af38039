use super::*;

const FULL: Duration = Duration::from_secs(3);

fn led() -> (LiveState, CancellationToken, Instant) {
    let (live, scope, now) = (
        LiveState::default(),
        CancellationToken::new(),
        Instant::now(),
    );
    live.begin(&State::default(), scope.clone(), now, FULL);
    (live, scope, now)
}

fn session_state(live: &LiveState, at: Instant) -> plan::SessionState {
    live.seen(at, 0).nodes[&node()].session
}

fn node() -> NodeId {
    NodeId::new(7)
}

#[test]
fn a_follower_opens_no_session() {
    let live = LiveState::default();
    assert!(live.open((node(), None), Instant::now(), FULL).is_none());
}

#[test]
fn a_node_times_out_after_its_heartbeat_deadline() {
    let (live, _, now) = led();
    let session = live.open((node(), None), now, FULL).unwrap();
    assert_ne!(
        session_state(&live, now + FULL / 2),
        plan::SessionState::Silent
    );
    assert_eq!(session_state(&live, now + FULL), plan::SessionState::Silent);
    live.heard(&session, now + FULL / 2, FULL);
    assert_ne!(session_state(&live, now + FULL), plan::SessionState::Silent);
    assert_eq!(live.next_deadline(now), Some(now + FULL / 2 + FULL));
}

#[test]
fn a_stalled_manager_does_not_mark_nodes_silent() {
    let (live, _, now) = led();
    let _session = live.open((node(), None), now, FULL).unwrap();
    // As it runs, it is late now and then.
    live.ran(now + LiveState::RUNS * 3);
    assert_eq!(live.next_deadline(now), Some(now + FULL));
    let woken = now + LiveState::RUNS * 3 + FULL * 2;
    live.ran(woken);
    assert_ne!(session_state(&live, woken), plan::SessionState::Silent);
    assert_eq!(
        session_state(&live, now + FULL * 3),
        plan::SessionState::Silent
    );
}

#[test]
fn a_closed_session_keeps_its_deadline_and_a_stopping_one_gets_more() {
    let (live, _, now) = led();
    let session = live.open((node(), None), now, FULL).unwrap();
    live.close(&session, now, None);
    assert_eq!(session_state(&live, now + FULL), plan::SessionState::Silent);
    let session = live.open((node(), None), now, FULL).unwrap();
    live.close(&session, now, Some(RESTART_GRACE));
    assert_ne!(session_state(&live, now + FULL), plan::SessionState::Silent);
    assert_eq!(
        session_state(&live, now + RESTART_GRACE),
        plan::SessionState::Silent
    );
}

#[test]
fn a_superseded_session_is_closed_and_ignored() {
    let (live, _, now) = led();
    let older = live.open((node(), None), now, FULL).unwrap();
    let newer = live.open((node(), None), now, FULL).unwrap();
    assert!(older.ended.is_cancelled() && !newer.ended.is_cancelled());
    live.images(&older, BTreeSet::from([Digest([1; 32])]));
    assert_eq!(live.holders(Digest([1; 32])), []);
    live.close(&older, now, None);
    assert_eq!(session_state(&live, now), plan::SessionState::Opening);
}

#[test]
fn sessions_end_with_the_leader() {
    let (live, scope, now) = led();
    let session = live.open((node(), None), now, FULL).unwrap();
    scope.cancel();
    assert!(session.ended.is_cancelled());
}

#[test]
fn a_session_is_open_once_its_assignment_is_acknowledged() {
    let (live, _, now) = led();
    let session = live.open((node(), None), now, FULL).unwrap();
    assert_eq!(session_state(&live, now), plan::SessionState::Opening);
    live.ready(&session);
    assert_eq!(session_state(&live, now), plan::SessionState::Open);
    live.left(&session);
    assert_eq!(session_state(&live, now), plan::SessionState::Left);
}

const HEARTBEAT: Duration = Duration::from_secs(1);

/// Two machines, and a leader that has the node's session from the first.
fn claimed() -> (LiveState, Session, [IpAddr; 2], Instant) {
    let (live, _, now) = led();
    let (here, there) = ([192, 0, 2, 1].into(), [192, 0, 2, 2].into());
    assert_eq!(
        live.is_alone((node(), there), now, HEARTBEAT),
        ClaimVerdict::Yes
    );
    let session = live.open((node(), Some(here)), now, FULL).unwrap();
    // A daemon that was restarted.
    assert_eq!(
        live.is_alone((node(), here), now, HEARTBEAT),
        ClaimVerdict::Yes
    );
    assert_eq!(
        live.is_alone((node(), there), now, HEARTBEAT),
        ClaimVerdict::Unknown
    );
    (live, session, [here, there], now)
}

#[test]
fn a_machine_is_refused_once_its_replacement_reports() {
    let (live, session, [here, there], now) = claimed();
    // It may have been under way.
    live.heard(&session, now + HEARTBEAT / 2, FULL);
    let asks = |at| live.is_alone((node(), there), at, HEARTBEAT);
    assert_eq!(asks(now + HEARTBEAT / 2), ClaimVerdict::Unknown);
    live.heard(&session, now + HEARTBEAT, FULL);
    assert_eq!(asks(now + HEARTBEAT), ClaimVerdict::No(here));
    // Also when its beats are longer than anybody waits for an answer, and its daemon starts again meanwhile.
    live.close(&session, now + HEARTBEAT, None);
    assert_eq!(asks(now + HEARTBEAT * 2), ClaimVerdict::Unknown);
    live.open((node(), Some(here)), now + HEARTBEAT * 2, FULL)
        .unwrap();
    assert_eq!(asks(now + HEARTBEAT * 2), ClaimVerdict::No(here));
}

#[test]
fn a_node_that_moved_regains_its_session() {
    let (live, session, [_, there], now) = claimed();
    let asks = |at| live.is_alone((node(), there), at, HEARTBEAT);
    assert_eq!(asks(now + HEARTBEAT * 2), ClaimVerdict::Unknown);
    assert_eq!(asks(now + HEARTBEAT * 3), ClaimVerdict::Yes);
    live.close(&session, now + HEARTBEAT * 3, None);
    assert_eq!(asks(now + HEARTBEAT * 3), ClaimVerdict::Yes);
    live.open((node(), Some(there)), now + HEARTBEAT * 3, FULL)
        .unwrap();
    assert_eq!(asks(now + HEARTBEAT * 3), ClaimVerdict::Yes);
}

#[test]
fn postponing_revives_no_silent_node() {
    let (live, _, now) = led();
    live.open((node(), None), now, FULL).unwrap();
    live.postpone(now + FULL / 2, now + FULL * 2);
    assert!(!live.is_due(node(), now + FULL));
    live.postpone(now + FULL * 2, now + FULL * 3);
    assert!(live.is_due(node(), now + FULL * 2));
}

#[test]
fn a_lasting_disk_fault_takes_a_node_down_across_its_sessions() {
    let (live, _, now) = led();
    let late = now + DISK_FAULT_GRACE;
    let first = live.open((node(), None), now, FULL).unwrap();
    live.disk(&first, true, now);
    let second = live.open((node(), None), late - FULL / 2, FULL).unwrap();
    live.disk(&second, true, late - FULL / 2);
    assert_eq!(live.next_deadline(now), Some(late));
    assert_eq!(session_state(&live, late), plan::SessionState::DiskFault);
    live.disk(&second, false, late);
    assert_eq!(session_state(&live, late), plan::SessionState::Opening);
}

#[test]
fn a_node_is_unresponsive_while_it_is_overdue_stopped_or_refusing() {
    let (live, _, now) = led();
    let session = live.open((node(), None), now, FULL).unwrap();
    let why = |at| live.why_unresponsive(node(), at);
    assert_eq!(why(now + FULL / 3), None);

    let late = now + FULL / 2;
    assert_eq!(why(late), Some(Unresponsive::Overdue));
    let changes = live.watch();
    live.heard(&session, late, FULL);
    assert_eq!(why(late), None);
    assert!(
        changes.has_changed().unwrap(),
        "a pending task would go on waiting"
    );

    live.set_refusing(&session, true);
    assert_eq!(why(late), Some(Unresponsive::Refusing));
    live.set_refusing(&session, false);

    live.close(&session, late, Some(RESTART_GRACE));
    assert_eq!(why(late), Some(Unresponsive::Stopped));
    live.open((node(), None), late, FULL).unwrap();
    assert_eq!(why(late), None);
}

#[test]
fn a_peers_report_counts_for_a_while_and_only_for_nodes_that_were_asked_about() {
    let (live, _, now) = led();
    live.ask_about(&[node()]);
    live.reached(&[node(), NodeId::new(8)], &[], now, FULL);
    assert_eq!(live.reached_nodes(now), [node()].into());
    assert_eq!(live.next_expiry(now), Some(now + FULL / 2));
    assert!(live.reached_nodes(now + FULL / 2).is_empty());
}

#[test]
fn a_reached_node_is_stalled_while_no_peer_gets_its_beacons() {
    let (live, _, start) = led();
    live.ask_about(&[node()]);
    let nodes = [node()];
    // Each second, one peer without beacons reports, and one that gets them until second 5 and from second 10.
    for second in 0..12 {
        let now = start + Duration::from_secs(second);
        let has_beacon = !(6..10).contains(&second);
        live.reached(&nodes, &nodes[..usize::from(has_beacon)], now, FULL);
        live.reached(&nodes, &[], now, FULL);
        let is_stalled = live.stalled_nodes().contains(&node());
        assert_eq!(is_stalled, (8..10).contains(&second), "{second}");
    }
}
