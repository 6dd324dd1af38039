use super::*;

fn holder(name: &str, state: wire::HolderState) -> wire::Holder {
    wire::Holder {
        name: name.into(),
        door: Some(wire::Address::from(SocketAddr::from((
            [192, 168, 0, 3],
            2377,
        )))),
        state: state.into(),
    }
}

fn check(holders: &[(&str, wire::HolderState)], expected: &str) {
    let holders = holders.iter().map(|(name, state)| holder(name, *state));
    let holders = holders.collect();
    let read = Holders::read(wire::HoldersAnswer {
        holders,
        named: None,
    })
    .unwrap();
    assert!(read.reason().contains(expected), "{}", read.reason());
    assert_eq!(read.addrs, []);
}

#[test]
fn unavailable_holders_are_named() {
    use wire::HolderState::{Down, Unheard};
    check(&[], "no node of the cluster holds it");
    let down = "it is held only by node-3, which is down";
    check(&[("node-3", Down)], down);
    check(&[("node-3", Down), ("node-4", Unheard)], down);
    check(
        &[("node-3", Down), ("node-4", Down)],
        "node-3, node-4, which are down",
    );
    check(&[("node-4", Unheard)], "node-4, which is down, may hold it");
}

#[test]
fn only_ready_nodes_have_addresses() {
    let holders = vec![
        holder("node-3", wire::HolderState::Up),
        wire::Holder {
            door: None,
            ..holder("node-4", wire::HolderState::Up)
        },
    ];
    let read = Holders::read(wire::HoldersAnswer {
        holders,
        named: None,
    })
    .unwrap();
    assert_eq!(read.addrs, [SocketAddr::from(([192, 168, 0, 3], 2377))]);
}
