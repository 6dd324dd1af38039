//! Tests of what a deploy token may read and change in a stack's services.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_proto::ids::NetworkId;
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::spec::NetworkUse;

use super::*;

#[test]
fn the_stack_image_label_changes_with_the_image() {
    let labelled = |image: &str, label: &str| {
        let mut spec = spec("web", image);
        let label = ("com.docker.stack.image".to_owned(), label.to_owned());
        spec.labels = BTreeMap::from([label]).into();
        spec
    };
    let old = labelled("r.io/web:2", "r.io/web:2");
    let keeps = |new: &ServiceSpec| check_update(&bounds(), &old, new);
    assert_eq!(keeps(&labelled("r.io/web:3", "r.io/web:3")), Ok(()));
    for wrong in ["r.io/other:3", "anything else"] {
        let beyond = keeps(&labelled("r.io/web:3", wrong)).expect_err("refused");
        assert!(beyond.to_string().contains("--label"), "{beyond}");
    }
    let bare = check_update(
        &bounds(),
        &spec("web", "r.io/web:2"),
        &labelled("r.io/web:3", "r.io/web:3"),
    );
    assert!(bare.is_err(), "a label that was not there is another field");
}

#[test]
fn a_token_sees_only_the_networks_of_its_services() {
    let network = |id: u8, name: &str| {
        let gateway = Ipv4Addr::new(10, 0, id, 1);
        Change::PutNetwork(Arc::new(Network {
            id: NetworkId::new(u128::from(id)),
            version: 0,
            created: WallTime::default(),
            spec: NetworkSpec {
                name: name.into(),
                labels: BTreeMap::new(),
                internal: false,
                attachable: false,
                ingress: false,
                subnet: None,
                gateway: None,
                mtu: None,
                ip_range: None,
                encrypted: false,
            },
            subnet: Ipv4Net::new(gateway, 24).expect("a subnet").trunc(),
            gateway,
            vni: 4096 + u32::from(id),
            last_given: gateway,
        }))
    };
    let mut web = spec("web", "r.io/web:2");
    web.task.networks = vec![NetworkUse {
        network: NetworkId::new(1),
        aliases: Vec::new(),
    }];
    let mut state = State::default();
    let changes = vec![
        network(1, "front"),
        network(2, "back"),
        service(WEB, &[web]),
    ];
    let entry = Entry {
        changes,
        ..Entry::default()
    };
    assert!(state.apply(1, &entry).is_fully_applied());
    let bounds = bounds();
    let bearer = Bearer {
        name: "ci",
        bounds: &bounds,
        state: &state,
    };
    let asked = |reference: &str| {
        bearer.get_network(wire::GetNetworkRequest {
            reference: reference.into(),
            ..Default::default()
        })
    };
    let shown = asked("front").expect("its own");
    assert_eq!(shown.reference, NetworkId::new(1).to_string());
    assert!(shown.alone, "other services on it are not its to know");
    for foreign in ["back", "none"] {
        let refused = asked(foreign).expect_err("not its own");
        assert!(refused.message().contains(foreign), "{refused:?}");
    }
}

/// Returns what is passed on of a submission with one change, by a token for the service `old`.
fn submitted(
    old: &ServiceSpec,
    change: wire::planned_change::Change,
) -> Result<wire::PlannedChange, Status> {
    let mut state = State::default();
    let entry = Entry {
        changes: vec![Change::PutService(Arc::new(crate::builders::service(
            WEB,
            old.clone(),
        )))],
        ..Entry::default()
    };
    assert!(state.apply(1, &entry).is_fully_applied());
    let bearer = Bearer {
        name: "ci",
        bounds: &bounds(),
        state: &state,
    };
    message(&bearer.submission(&framed(&wire::PlannedChange {
        change: Some(change),
    }))?)
}

#[test]
fn a_submission_changes_only_what_the_token_may_and_makes_only_a_job_run_once() {
    use wire::planned_change::Change::{File, Network, RemoveService, Service};

    for (mode, is_job) in [(Mode::GlobalJob, true), (Mode::Global, false)] {
        let mut old = ServiceSpec {
            mode,
            ..spec("web", "r.io/web:2")
        };
        old.labels
            .insert(skep_proto::spec::STACK_LABEL.to_owned(), "shop".to_owned());
        let migration = |spec: &ServiceSpec| {
            Service(Box::new(wire::PlannedService {
                spec: Some(spec.into()),
                migration: Some(Default::default()),
                ..Default::default()
            }))
        };

        assert_eq!(
            submitted(&old, migration(&old.to_run_once())).is_ok(),
            is_job
        );
        let Some(Service(passed)) = submitted(&old, migration(&old)).unwrap().change else {
            panic!("no service");
        };
        assert_eq!(
            (
                passed.migration.is_some(),
                passed.keeps_files,
                passed.revision
            ),
            (is_job, true, Some(1))
        );

        let mut edited = old.clone();
        edited.task.container.env.push("A=1".to_owned());
        let others = [
            File(Default::default()),
            Network(Default::default()),
            RemoveService(Vec::new()),
        ];
        for refused in others
            .into_iter()
            .chain([migration(&edited), migration(&spec("db", "r.io/web:2"))])
        {
            assert_eq!(
                submitted(&old, refused).unwrap_err().code(),
                tonic::Code::PermissionDenied
            );
        }
    }
}
