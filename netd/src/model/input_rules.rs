//! The input rules of other programs, reduced to what they do with the ports of one protocol. Pure.
//!
//! The client is a stranger: a rule that tests anything else, such as its address or the interface, may or may not match.

use std::collections::BTreeMap;

use skep_proto::firewall::{ClosedPorts, PortSet};

/// The kernel's limit for nested jumps.
const MAX_DEPTH: usize = 16;
/// Chains may be reached on exponentially many paths. After so many rules, the rest counts as open.
const MAX_STEPS: usize = 200_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
}

/// What is known about the packets that get to some point.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Condition {
    /// It depends on nothing but the port.
    pub(crate) is_certain: bool,
    /// It depends on the port.
    pub(crate) names_port: bool,
}

impl Condition {
    pub(crate) const ALWAYS: Self = Self {
        is_certain: true,
        names_port: false,
    };
}

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) ports: PortSet,
    pub(crate) condition: Condition,
    pub(crate) verdict: Verdict,
}

/// The rules of a table, by chain.
pub(crate) type Chains = BTreeMap<String, Vec<Rule>>;

#[derive(Default)]
struct Walk {
    /// The ports that everyone gets an `accept` for.
    open: PortSet,
    /// Those, and the ports with an `accept` of their own for some clients.
    admitted: PortSet,
    /// The ports with a `drop` of their own for some clients.
    limited: PortSet,
    steps: usize,
}

impl Walk {
    fn accept(&mut self, ports: &PortSet, condition: Condition) {
        if condition.is_certain {
            self.open = self.open.union(ports);
        }
        if condition.is_certain || condition.names_port {
            self.admitted = self.admitted.union(ports);
        }
    }

    /// Follows `ports` through a chain, and returns those that come back from it.
    fn follow(
        &mut self,
        chains: &Chains,
        name: &str,
        mut ports: PortSet,
        outer: Condition,
        depth: usize,
    ) -> PortSet {
        let mut returned = PortSet::default();
        for rule in chains.get(name).into_iter().flatten() {
            self.steps += 1;
            if self.steps > MAX_STEPS || depth > MAX_DEPTH {
                self.accept(&ports, Condition::ALWAYS);
                break;
            }
            let matched = ports.intersection(&rule.ports);
            if matched.is_empty() {
                continue;
            }

            let condition = Condition {
                is_certain: outer.is_certain && rule.condition.is_certain,
                names_port: outer.names_port || rule.condition.names_port,
            };
            if rule.condition.is_certain {
                ports = ports.without(&matched);
            }
            match &rule.verdict {
                Verdict::Accept => self.accept(&matched, condition),
                Verdict::Drop if condition.names_port => {
                    self.limited = self.limited.union(&matched)
                }
                Verdict::Drop => {}
                Verdict::Return => returned = returned.union(&matched),
                Verdict::Jump(to) => {
                    ports = ports.union(&self.follow(chains, to, matched, condition, depth + 1));
                }
                Verdict::Goto(to) => {
                    let back = self.follow(chains, to, matched, condition, depth + 1);
                    returned = returned.union(&back);
                }
            }
        }
        returned.union(&ports)
    }
}

/// Returns the ports that the base chain `name` closes. `drops` is its policy.
pub(crate) fn closed(chains: &Chains, name: &str, drops: bool) -> ClosedPorts {
    let mut walk = Walk::default();
    let rest = walk.follow(chains, name, PortSet::all(), Condition::ALWAYS, 0);
    if !drops {
        walk.accept(&rest, Condition::ALWAYS);
    }
    ClosedPorts {
        blocked: walk.admitted.complement(),
        restricted: walk.open.complement().union(&walk.limited),
    }
}
