//! The firewall warning for a new node. Dropped packets cause no error: services run, and connections to their ports
//! just hang.

use std::io;

use super::finding::State;
use super::firewall::{self, Rules};
use super::incoming;

/// Returns a warning if the firewall blocks a node's traffic; `None` if it does not or cannot be read. `ports` are the
/// control and data path ports, if both are known.
pub fn of_firewall(ports: Option<(u16, u16)>) -> Option<String> {
    let asked: Vec<u16> = ports
        .into_iter()
        .flat_map(|(control, data_path)| [control, data_path])
        .collect();
    let for_nodes = firewall::read_for_nodes(&asked).ok()?;
    warning_for(for_nodes, firewall::read_for_containers().ok()?, ports)
}

fn warning_for(
    for_nodes: Rules,
    for_containers: Rules,
    ports: Option<(u16, u16)>,
) -> Option<String> {
    let rules: io::Result<Rules> = Ok(for_nodes);
    let incoming = ports.map(|(control, data_path)| incoming::judge(&rules, control, data_path));
    let forwarding = firewall::judge(Ok(for_containers));
    let lines: Vec<String> = incoming
        .into_iter()
        .chain([forwarding])
        .filter(|it| it.state != State::Ok)
        .map(|it| format!("\n    {}", it.found))
        .collect();
    (!lines.is_empty()).then(|| {
        format!(
            "\nThis machine's firewall blocks cluster traffic; for the fix, run: skep check{}",
            lines.concat()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::firewall::Chain;
    use super::*;

    #[test]
    fn a_blocking_firewall_causes_a_warning() {
        let chain = |name: &str| Chain {
            family: "ip",
            table: "filter".to_owned(),
            name: name.to_owned(),
            drops: true,
        };
        let docker = || Rules {
            chains: vec![chain("FORWARD")],
            ..Rules::default()
        };
        let text = warning_for(docker(), docker(), Some((2377, 4789))).unwrap();
        assert!(text.contains("chain FORWARD") && text.contains("skep check"));
        assert_eq!(text.lines().count(), 3, "{text}");
        assert!(warning_for(docker(), docker(), None).is_some());
        let shut = || Rules {
            incoming: vec![chain("INPUT")],
            ..Rules::default()
        };
        let text = warning_for(shut(), shut(), Some((2377, 4789))).unwrap();
        assert!(text.contains("4789/udp"), "{text}");
        assert_eq!(warning_for(shut(), shut(), None), None);
        assert_eq!(
            warning_for(Rules::default(), Rules::default(), Some((2377, 4789))),
            None
        );
    }
}
