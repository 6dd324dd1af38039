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

#[test]
fn only_a_job_may_be_made_to_run_once() {
    for (mode, force, is_allowed) in [
        (Mode::GlobalJob, 0, true),
        (Mode::GlobalJob, 1, true),
        (Mode::Global, 0, false),
        (Mode::Global, 1, false),
    ] {
        let mut old = ServiceSpec {
            mode,
            ..spec("web", "r.io/web:2")
        };
        old.labels
            .insert(skep_proto::spec::STACK_LABEL.to_owned(), "shop".to_owned());
        let mut new = old.to_run_once();
        new.task.force = force;

        let state = State::default();
        let bearer = Bearer {
            name: "ci",
            bounds: &bounds(),
            state: &state,
        };
        let base = bearer.comparable(&crate::builders::service(WEB, old), &mut new);
        assert_eq!(
            check_update(&bounds(), &base, &new).is_ok(),
            is_allowed,
            "{mode:?} {force}"
        );
    }
}
