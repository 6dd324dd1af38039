//! Tests of which service decides who gets into a site, while others come and go.

use skep_proto::ids::NetworkId;
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::service::Service;

use super::*;
use crate::plan::routes::served;
use crate::problems::tests::world::{World, spec};
use crate::record::{decode_object, encode_object};
use crate::state::Change;

fn network(number: u8) -> Network {
    let gateway = [10, 9, number, 1].into();
    Network {
        id: NetworkId::new(number.into()),
        version: 0,
        created: Default::default(),
        spec: NetworkSpec {
            name: format!("net{number}"),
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
        subnet: format!("10.9.{number}.0/24").parse().unwrap(),
        gateway,
        vni: u32::from(number) << 13,
        last_given: gateway,
    }
}

/// Takes `NAME` or `STACK_NAME`, and then `@` and the number of each network.
fn service(text: &str, host: usize) -> ServiceSpec {
    let mut parts = text.split('@');
    let name = parts.next().unwrap();
    let in_stack = name.split_once('_');
    let mut service = spec(name, "works");
    service
        .labels
        .extend(in_stack.map(|(stack, _)| (STACK_LABEL.to_owned(), stack.to_owned())));
    service.task.networks.extend(parts.map(|number| NetworkUse {
        network: NetworkId::new(number.parse().unwrap()),
        aliases: Vec::from_iter(in_stack.map(|(_, alias)| alias.to_owned())),
    }));
    let route = if name.ends_with("wiki") {
        "http://wiki.test,port=80,forward-auth=http://login".to_owned()
    } else {
        format!("http://host{host}.test,port=80")
    };
    service.labels.insert("skep.route".into(), route);
    service
}

/// Each step creates a service, or removes one with `-`, or forces its update with `!`. With `=again`, it has the first one's host.
fn login_after(steps: &str) -> Option<String> {
    let mut world = World::new();
    for number in 1..=2 {
        world.change(Change::PutNetwork(Arc::new(network(number))));
    }
    for (number, step) in steps.split(' ').enumerate() {
        if let Some(name) = step.strip_prefix('-') {
            let removed = Service {
                removed: Some(world.facts.now),
                ..Service::clone(&world.service(name))
            };
            world.change(Change::PutService(Arc::new(removed)));
        } else if let Some(name) = step.strip_prefix('!') {
            world.update(name, |spec| spec.task.force = 1);
        } else if let Some(text) = step.strip_suffix("=again") {
            world.create(service(text, 0));
        } else {
            world.create(service(step, number));
        }
        world.run(2);

        let objects = world.state.objects();
        let objects = objects.map(|object| decode_object(&encode_object(&object)).unwrap());
        assert!(
            State::from_objects(Vec::from_iter(objects)) == world.state,
            "{steps}"
        );
        assert_eq!(bind(&world.state, &served(&world.state)), [], "{steps}");
        if number % 2 == 1 {
            world.elect();
        }
    }
    let login = served(&world.state)
        .logins
        .remove("http://wiki.test")
        .unwrap();
    Some(login.ok()?.service.spec.name.clone())
}

#[test]
fn a_site_keeps_its_authentication_service() {
    for (steps, expected) in [
        // As its tasks resolve the name.
        ("login b_login@2 a_login@1 a_wiki@1", Some("a_login")),
        ("b_login@1 c_login@2 wiki@2@1", Some("c_login")),
        ("b_login@1 a_wiki@1 a_login@1", Some("a_login")),
        ("b_login@1 c_login@1 a_wiki@1", None),
        ("b_login@2 a_wiki@1", Some("b_login")),
        // Later services change nothing.
        ("a_login@1 a_wiki@1 b_login@1 login@1", Some("a_login")),
        (
            "b_login@1 a_wiki@1 c_login@1 login@1 !a_wiki",
            Some("b_login"),
        ),
        ("b_login@2 a_wiki@1 login", Some("b_login")),
        // No stranger takes the place of a missing one.
        ("a_login@1 a_wiki@1 login -a_login !a_wiki", None),
        ("b_login@1 a_wiki@1 c_login@1 -b_login", None),
        ("login wiki -login login", None),
        ("a_wiki@1 login", None),
        ("a_wiki@1 b_login@2", None),
        // It is deployed late or again, or the site asks for another.
        ("wiki login", Some("login")),
        ("a_wiki@1 b_login@1", Some("b_login")),
        ("b_login@1 a_wiki@1 -b_login b_login@1", Some("b_login")),
        ("login wiki -login login=again", Some("login")),
        (
            "b_login@1 a_wiki@1 c_login@1 -b_login !a_wiki",
            Some("c_login"),
        ),
        ("a_wiki@1 login !a_wiki", Some("login")),
        ("b_login@1 wiki@1 -wiki c_login@2 wiki@2", Some("c_login")),
    ] {
        assert_eq!(login_after(steps).as_deref(), expected, "{steps}");
    }
}
