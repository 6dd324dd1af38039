//! Tests of what a webhook is told, and when.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::drill::{Drill, DrillKind};
use skep_proto::ids::{DrillId, NodeId};
use skep_proto::node::NodeState;
use skep_proto::spec::FailureAction;
use skep_proto::time::WallTime;

use super::decide::MAX_LISTED;
use super::payload::{Detail, Event, render};
use crate::decision::{CallError, CallId, ErrorKind, Output};
use crate::problems::tests::add_webhook;
use crate::problems::tests::world::{START_MS, World, spec};
use crate::record::{decode_object, encode_object};
use crate::state::webhooks::{Message, WebhookFormat};
use crate::state::{Change, Problem, ProblemKey, Severity, State};

fn with_webhook() -> World {
    let mut world = World::new();
    add_webhook(&mut world, WebhookFormat::Json);
    world
}

/// Runs the cluster, and returns the message of each attempt. The receiver accepts all or none.
fn attempts(world: &mut World, seconds: u64, accepts: bool) -> Vec<Message> {
    let mut messages = Vec::new();
    for _ in 0..seconds * 2 {
        world.tick();
        let Some(message) = world.state.webhooks()["team"].queue.first() else {
            continue;
        };
        let id = CallId::Notify("team".to_owned(), message.number);
        if world.calls.remove(&id).is_some() {
            messages.push(message.clone());
            let refusal = CallError::new(ErrorKind::Refused, "503");
            let result = accepts.then_some(Output::Nothing).ok_or(refusal);
            world.decider.call_ended(&id, result, world.facts.now);
        }
    }
    messages
}

fn outline(messages: &[Message]) -> Vec<String> {
    let line = |message: &Message| {
        let started = message
            .started
            .iter()
            .map(|problem| format!("+{}", problem.key.name));
        let ended = message
            .ended
            .iter()
            .map(|problem| format!("-{}", problem.key.name));
        Vec::from_iter(started.chain(ended)).join(" ")
    };
    messages.iter().map(line).collect()
}

#[test]
fn a_crash_loop_is_one_start_and_one_end_across_elections() {
    let mut world = with_webhook();
    world.create(spec("app", "crashes"));
    assert_eq!(outline(&attempts(&mut world, 120, true)), ["+crash-loop"]);

    world.elect();
    assert_eq!(attempts(&mut world, 120, true), []);
    world.set_image("app", "works");
    world.elect();
    assert_eq!(outline(&attempts(&mut world, 120, true)), ["-crash-loop"]);
}

#[test]
fn an_outage_whose_cause_changes_is_one_alert() {
    let mut world = with_webhook();
    let mut app = spec("app", "works");
    app.task.constraints = vec!["node.hostname==none".parse().unwrap()];
    app.update.failure_action = FailureAction::Continue;
    world.create(app);
    assert_eq!(
        outline(&attempts(&mut world, 120, true)),
        ["+replicas-missing"]
    );

    world.set_image("app", "crashes");
    world.update("app", |spec| spec.task.constraints.clear());
    assert_eq!(outline(&attempts(&mut world, 300, true)), [""; 0]);
    assert_eq!(world.names(), ["crash-loop"]);

    world.set_image("app", "works");
    assert_eq!(
        outline(&attempts(&mut world, 120, true)),
        ["-replicas-missing"]
    );
}

#[test]
fn a_short_problem_sends_nothing() {
    let mut world = with_webhook();
    world.turn(3, NodeState::Down);
    assert_eq!(attempts(&mut world, 25, true), []);
    assert_eq!(world.names(), ["node-down"]);
    world.turn(3, NodeState::Up);
    assert_eq!(attempts(&mut world, 120, true), []);
}

#[test]
fn a_drill_sends_only_what_outlasts_it() {
    for (recovers, expected) in [(true, &[][..]), (false, &["+node-down"])] {
        let mut world = with_webhook();
        world.change(Change::PutDrill(Arc::new(Drill {
            id: DrillId::new(1),
            version: 0,
            kind: DrillKind::Node,
            node: NodeId::new(3),
            task: None,
            fill: None,
            target: "node-3".to_owned(),
            by: String::new(),
            begun: world.facts.wall,
            begun_at: world.facts.now,
            fuse: Duration::ZERO,
            lasts: Duration::from_secs(80),
            lease: Duration::from_secs(90),
            services: Vec::new(),
            obeyed: None,
            end: None,
        })));
        world.turn(3, NodeState::Down);
        assert_eq!(attempts(&mut world, 100, true), []);
        if recovers {
            world.turn(3, NodeState::Up);
        }
        assert_eq!(outline(&attempts(&mut world, 60, true)), expected);
    }
}

#[test]
fn a_mass_failure_is_one_message() {
    let mut world = with_webhook();
    (0..60).for_each(|number| world.create(spec(&format!("app-{number}"), "works")));
    world.run(2);
    for number in 1..=3 {
        world.turn(number, NodeState::Down);
        world.run(3);
    }

    let [message] = &attempts(&mut world, 45, true)[..] else {
        panic!("not one message");
    };
    assert_eq!(
        (message.started.len(), message.more_started),
        (MAX_LISTED, 63 - MAX_LISTED)
    );
    assert_eq!(message.started[0].key.name, "node-down");
    assert!(world.largest_entry < 64 << 10, "{}", world.largest_entry);
}

#[test]
fn messages_wait_for_the_receiver_through_a_snapshot_and_an_election() {
    let mut world = with_webhook();
    world.turn(3, NodeState::Down);
    let mut refused = attempts(&mut world, 60, false);
    world.turn(3, NodeState::Up);
    refused.extend(attempts(&mut world, 60, false));
    assert!((3..12).contains(&refused.len()), "{}", refused.len());
    assert!(refused.iter().all(|message| *message == refused[0]));

    let objects = world.state.objects();
    let objects = objects.map(|object| decode_object(&encode_object(&object)).unwrap());
    world.state = State::from_objects(Vec::from_iter(objects));
    world.elect();
    let delivered = attempts(&mut world, 60, true);
    assert_eq!(outline(&delivered), ["+node-down", "-node-down"]);
    assert_eq!(delivered[0], refused[0]);
}

#[test]
fn a_warning_that_becomes_critical_is_sent_again() {
    let mut world = with_webhook();
    let set = |world: &mut World, availability| {
        world.edit_node(3, |node| node.spec.availability = availability)
    };
    set(&mut world, skep_proto::node::Availability::Drain);
    world.turn(3, NodeState::Down);
    let mut messages = attempts(&mut world, 60, true);
    set(&mut world, skep_proto::node::Availability::Active);
    messages.extend(attempts(&mut world, 60, true));

    let severities = Vec::from_iter(messages.iter().map(|message| message.started[0].severity));
    assert_eq!(severities, [Severity::Warning, Severity::Critical]);
}

#[test]
fn a_ping_is_repeated_and_carries_no_problem() {
    let mut world = World::new();
    add_webhook(&mut world, WebhookFormat::Ping);
    world.turn(3, NodeState::Down);
    let (id, mut pings) = (CallId::Ping("team".to_owned(), Duration::from_secs(30)), 0);
    for _ in 0..200 {
        world.tick();
        if world.calls.remove(&id).is_some() {
            pings += 1;
            world
                .decider
                .call_ended(&id, Ok(Output::Nothing), world.facts.now);
        }
    }
    assert_eq!(pings, 4);
    assert_eq!(world.state.webhooks()["team"].queue, []);
}

#[test]
fn text_stays_text_and_fits_each_receiver() {
    let now = WallTime::from_unix_millis(START_MS);
    let problem = Problem {
        key: ProblemKey {
            name: "crash-loop".to_owned(),
            object_type: "service".to_owned(),
            object: "web".to_owned(),
            object_id: "1".to_owned(),
        },
        severity: Severity::Critical,
        since: now,
        cause: "@everyone ``` <!channel> \"a\" & <https://example.test|b>".repeat(8),
        advice: String::new(),
        command: String::new(),
    };
    let message = Message {
        started: vec![problem.clone(); MAX_LISTED],
        ..Message::default()
    };
    let payload =
        |format| render(format, Event::Problems(&message), "c", now, Detail::Full).unwrap();
    let json = |format| serde_json::from_str::<serde_json::Value>(&payload(format).body).unwrap();

    let plain = json(WebhookFormat::Json);
    assert_eq!(plain["started"][0]["cause"], problem.cause);
    assert_eq!(plain["started"][0]["since"], "2027-01-15T08:00:00Z");

    let slack = json(WebhookFormat::Slack);
    let text = slack["text"].as_str().unwrap();
    assert!(!text.contains(['<', '>']) && text.contains("&lt;!channel&gt;") && text.len() < 4000);
    assert_eq!(slack["mrkdwn"], false);

    let discord = json(WebhookFormat::Discord);
    let content = discord["content"].as_str().unwrap();
    assert!(
        content.len() <= 2000 && content.matches("```").count() == 2,
        "{content}"
    );
    assert_eq!(discord["allowed_mentions"].to_string(), r#"{"parse":[]}"#);
    for text in [text, content] {
        assert!(text.contains("everyone") && !text.contains("@everyone"));
    }

    let ntfy = payload(WebhookFormat::Ntfy);
    assert!(ntfy.body.len() < 4096 && ntfy.body.ends_with("more; see: skep status"));
    assert!(ntfy.headers.contains(&("priority", "high")));
}

/// Starts an update that will be rolled back.
pub(crate) fn fail_update(world: &mut World) {
    let mut app = spec("app", "works");
    app.update.failure_action = FailureAction::Rollback;
    world.create(app);
    world.run(10);
    world.set_image("app", "crashes");
}

#[test]
fn an_automatic_rollback_is_sent_at_once_and_ends_by_itself() {
    let mut world = with_webhook();
    fail_update(&mut world);
    assert_eq!(
        outline(&attempts(&mut world, 20, true)),
        ["+update-rolled-back"]
    );
    world.elect();
    assert_eq!(
        outline(&attempts(&mut world, 16 * 60, true)),
        ["-update-rolled-back"]
    );
}
