use std::net::Ipv4Addr;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::view::{EndpointState, EndpointView, NetworkView, ServiceView, View};

use super::{Directory, Transport, Verdict, judge};

const NET: NetworkId = NetworkId::new(7);

fn endpoint(task: u128, state: EndpointState) -> EndpointView {
    let last = u8::try_from(task).unwrap();
    // The last that drains has the host name of the first that is live.
    let hostname = match task {
        3 | 200 => Some("Host-1".to_owned()),
        4 => Some("web".to_owned()),
        _ => None,
    };
    EndpointView {
        task: TaskId::new(task),
        service: ServiceId::new(1),
        name: format!("web.{task}.abc"),
        address: Ipv4Addr::new(10, 0, 1, last),
        node: NodeId::new(1),
        state,
        hostname,
        targets: Vec::new(),
    }
}

fn directory(tasks: u128) -> Directory {
    let mut endpoints: Vec<EndpointView> = (3..3 + tasks)
        .map(|task| endpoint(task, EndpointState::Live))
        .collect();
    endpoints.push(endpoint(200, EndpointState::Draining));
    endpoints.push(endpoint(201, EndpointState::Starting));
    let service = ServiceView {
        id: ServiceId::new(1),
        name: "Web".to_owned(),
        aliases: vec!["www".to_owned()],
        vip: Some(Ipv4Addr::new(10, 0, 1, 2)),
        stack: String::new(),
        reserved_names: Vec::new(),
    };
    let network = NetworkView {
        id: NET,
        name: "front".to_owned(),
        revision: 1,
        vni: 4096,
        subnet: "10.0.1.0/24".parse().unwrap(),
        gateway: Ipv4Addr::new(10, 0, 1, 1),
        mtu: 1450,
        internal: false,
        ingress: false,
        encrypted: false,
        endpoints,
        services: vec![service],
    };
    Directory::of(&View {
        networks: vec![network],
        ..View::default()
    })
}

fn dns_query(name: &str, kind: RecordType) -> Vec<u8> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query.to_vec().unwrap()
}

fn answer(directory: &Directory, name: &str, kind: RecordType) -> Option<Message> {
    match judge(&dns_query(name, kind), Transport::Udp, directory, &[NET]) {
        Verdict::Reply(bytes) => Some(Message::from_vec(&bytes).unwrap()),
        _ => None,
    }
}

fn addresses(directory: &Directory, name: &str) -> Option<Vec<String>> {
    let response = answer(directory, name, RecordType::A)?;
    let all = response
        .answers
        .iter()
        .map(|record| record.data.to_string());
    let mut all: Vec<String> = all.collect();
    all.sort();
    Some(all)
}

#[test]
fn names_resolve_to_addresses() {
    let directory = directory(2);
    let check = |name: &str, expected: &[&str]| {
        assert_eq!(addresses(&directory, name).unwrap(), expected, "{name}");
    };
    check("web.", &["10.0.1.2"]);
    check("WEB.", &["10.0.1.2"]);
    check("www.", &["10.0.1.2"]);
    check("web.front.", &["10.0.1.2"]);
    check("tasks.web.", &["10.0.1.3", "10.0.1.4"]);
    check("web.3.abc.", &["10.0.1.3"]);
    check("web.200.abc.", &["10.0.1.200"]);
    check("web.201.abc.", &["10.0.1.201"]);
    assert_eq!(addresses(&directory, "example.org."), None);
}

#[test]
fn container_host_names_resolve() {
    let directory = directory(3);
    let check = |name: &str, expected: &str| {
        assert_eq!(addresses(&directory, name).unwrap(), [expected], "{name}");
    };
    check("host-1.", "10.0.1.3");
    check("host-1.front.", "10.0.1.3");
    // As for any container without a name of its own: the first digits of its task.
    check("000000000000.", "10.0.1.5");
    // The service is called so.
    check("web.", "10.0.1.2");
}

#[test]
fn multiple_addresses_are_rotated() {
    let directory = directory(3);
    let first = |number| {
        let mut query = Message::query();
        query.metadata.id = number;
        let name = Name::from_ascii("tasks.web.").unwrap();
        query.add_query(Query::query(name, RecordType::A));
        let bytes = query.to_vec().unwrap();
        let Verdict::Reply(bytes) = judge(&bytes, Transport::Udp, &directory, &[NET]) else {
            panic!("no reply")
        };
        let response = Message::from_vec(&bytes).unwrap();
        assert_eq!(response.answers.len(), 3);
        response.answers[0].data.to_string()
    };
    assert_eq!([3, 4, 5].map(first), ["10.0.1.3", "10.0.1.4", "10.0.1.5"]);
}

#[test]
fn a_known_name_has_an_empty_ipv6_response() {
    let response = answer(&directory(1), "web.", RecordType::AAAA).unwrap();
    assert_eq!(response.metadata.response_code, ResponseCode::NoError);
    assert!(response.answers.is_empty());
}

#[test]
fn reverse_lookup_returns_the_name() {
    let directory = directory(1);
    let check = |name: &str, expected: &str| {
        let response = answer(&directory, name, RecordType::PTR).unwrap();
        let RData::PTR(found) = &response.answers[0].data else {
            panic!("no PTR")
        };
        assert_eq!(found.to_string(), expected);
    };
    check("2.1.0.10.in-addr.arpa.", "Web.front.");
    check("3.1.0.10.in-addr.arpa.", "web.3.abc.front.");
}

#[test]
fn a_name_does_not_resolve_on_another_network() {
    let verdict = judge(
        &dns_query("web.", RecordType::A),
        Transport::Udp,
        &directory(1),
        &[],
    );
    assert_eq!(verdict, Verdict::Forward);
}

#[test]
fn a_response_too_long_for_udp_is_truncated_and_flagged() {
    let directory = directory(60);
    let cut = answer(&directory, "tasks.web.", RecordType::A).unwrap();
    assert!(cut.metadata.truncation);
    // 512 bytes hold 12 of a header, 15 of the question, and 16 for each address.
    assert_eq!(cut.answers.len(), 30);
    let whole = judge(
        &dns_query("tasks.web.", RecordType::A),
        Transport::Tcp,
        &directory,
        &[NET],
    );
    let Verdict::Reply(bytes) = whole else {
        panic!("no reply")
    };
    assert_eq!(Message::from_vec(&bytes).unwrap().answers.len(), 60);
}

#[test]
fn a_non_query_gets_no_response() {
    let directory = directory(1);
    for bytes in [&b""[..], &[0; 5], &[0xff; 40]] {
        let verdict = judge(bytes, Transport::Udp, &directory, &[NET]);
        assert_eq!(verdict, Verdict::Ignore);
    }
}

/// Also for each query with one byte changed.
#[test]
fn quick_answers_equal_the_decoded_ones() {
    let mut answered = 0;
    for tasks in [0, 3, 40] {
        let directory = directory(tasks);
        for name in ["WEB.", "tasks.web.front.", "web.3.abc.", "other."] {
            let plain = dns_query(name, RecordType::A);
            let mut extended = [&plain[..], &[0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 0]].concat();
            extended[11] = 1;
            for query in [plain, extended] {
                let values = [0, 1, 12, 28, b'.', b'-', 0x80, 0xc0];
                let changes = (0..query.len()).flat_map(|at| values.map(|value| (at, value)));
                for (at, value) in changes {
                    let mut query = query.clone();
                    query[at] = value;
                    let Some(quick) = crate::dns::quick::answer(&query, &directory, &[NET]) else {
                        continue;
                    };
                    let Verdict::Reply(full) = judge(&query, Transport::Udp, &directory, &[NET])
                    else {
                        panic!("no reply to {query:?}");
                    };
                    let [quick, full] = [quick, full].map(|it| Message::from_vec(&it).unwrap());
                    assert_eq!(quick, full, "{query:?}");
                    answered += 1;
                }
            }
        }
    }
    assert!(answered > 500, "{answered}");
}
