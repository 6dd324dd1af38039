use super::*;

fn chain(name: &str, table: &str, policy: Policy, rule: Option<Vec<Expr>>) -> Vec<Edit> {
    chain_at(Hook::Forward, name, table, policy, rule)
}

fn chain_at(
    hook: Hook,
    name: &str,
    table: &str,
    policy: Policy,
    rule: Option<Vec<Expr>>,
) -> Vec<Edit> {
    let table = Table {
        family: Family::Ip,
        name: if table == "filter" { "filter" } else { "other" },
    };
    let mut edits = vec![
        Edit::AddTable(table),
        Edit::AddChain {
            table,
            name: name.to_owned(),
            base: Some(Base {
                kind: Kind::Filter,
                hook,
                priority: 0,
                policy,
            }),
        },
    ];
    edits.extend(rule.map(|rule| Edit::AddRule {
        table,
        chain: name.to_owned(),
        rule,
    }));
    edits
}

#[test]
fn a_rule_for_whole_hosts_is_told_from_one_for_a_port() {
    use skep_netd::nft::{Header, Meta, Reg, Test};
    let equals = |with: &[u8]| Expr::Compare {
        reg: Reg(0),
        test: Test::Equal,
        with: with.to_vec(),
    };
    let load = |header, offset, len| Expr::Load {
        header,
        offset,
        len,
        to: Reg(0),
    };
    let (what, to) = (Meta::InterfaceIn, Reg(0));
    let source = vec![load(Header::Network, 12, 4), equals(&[10, 0, 0, 2])];
    let port = vec![load(Header::Transport, 2, 2), equals(&[0, 22])];
    for (tests, verdict, expected) in [
        (source.clone(), Expr::Accept, true),
        (source.clone(), Expr::Drop, false),
        ([source, port].concat(), Expr::Accept, false),
        (
            vec![Expr::Meta { what, to }, equals(b"eth1\0")],
            Expr::Accept,
            true,
        ),
        (
            vec![Expr::Meta { what, to }, equals(b"lo\0")],
            Expr::Accept,
            false,
        ),
    ] {
        let rule = [tests, vec![verdict]].concat();
        let edits = chain_at(
            Hook::Input,
            "INPUT",
            "filter",
            Policy::Drop,
            Some(rule.clone()),
        );
        let found = with_rules(vec![edits], || {
            firewall::accepts_whole_hosts(&firewall::read(&[])?)
        });
        assert_eq!(found, expected, "{rule:?}");
    }
}

fn forwarding(batches: Vec<Vec<Edit>>) -> Finding {
    found_with(batches).swap_remove(0)
}

/// What is found in a network where these rules are: of what is forwarded, and of what other nodes send.
fn found_with(batches: Vec<Vec<Edit>>) -> Vec<Finding> {
    with_rules(batches, || {
        let rules = firewall::read(&[2377, 4789]);
        let incoming = incoming::judge(&rules, 2377, 4789);
        Ok(vec![firewall::judge(rules), incoming])
    })
}

fn with_rules<T: Send>(batches: Vec<Vec<Edit>>, read: impl FnOnce() -> io::Result<T> + Send) -> T {
    let found = in_namespaces(CloneFlags::CLONE_NEWNET, || {
        let directory = tempfile::tempdir()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let kernel = LinuxKernel::open(directory.path()).map_err(io::Error::other)?;
        let steps = batches.into_iter().map(Step::Rules).collect();
        runtime
            .block_on(kernel.run(&Ns::Host, steps))
            .map_err(io::Error::other)?;
        read()
    });
    found.unwrap()
}

/// A rule that compares something with a port, as each that lets it in does.
fn names(port: u16) -> Vec<Expr> {
    vec![
        Expr::Meta {
            what: skep_netd::nft::Meta::InterfaceIn,
            to: skep_netd::nft::Reg(0),
        },
        Expr::Compare {
            reg: skep_netd::nft::Reg(0),
            test: skep_netd::nft::Test::Equal,
            with: port.to_be_bytes().to_vec(),
        },
        Expr::Accept,
    ]
}

#[test]
fn a_chain_that_drops_cluster_traffic_is_detected() {
    let incoming = |batches| found_with(batches).swap_remove(1);
    let drops = |rule| chain_at(Hook::Input, "INPUT", "filter", Policy::Drop, rule);
    let open = chain_at(Hook::Input, "INPUT", "filter", Policy::Accept, None);
    assert_eq!(incoming(vec![open]).state, State::Ok);
    assert_eq!(found_with(vec![drops(None)])[0].state, State::Ok);

    let last = |rule| chain_at(Hook::Input, "INPUT", "filter", Policy::Accept, Some(rule));
    assert_eq!(incoming(vec![last(names(22))]).state, State::Ok);
    let found = incoming(vec![last(vec![Expr::Drop])]);
    assert_eq!(found.state, State::Degraded, "its last rule drops all");

    let found = incoming(vec![drops(None)]);
    assert_eq!(found.state, State::Degraded);
    assert!(found.found.contains("2377/tcp and 4789/udp"), "{found:?}");
    let fix = found.fix.unwrap();
    assert!(
        fix.starts_with("iptables -I INPUT -s RANGE -p tcp --dport 2377"),
        "{fix}"
    );

    let more = |port| {
        let add = drops(Some(names(port))).pop();
        add.into_iter().collect::<Vec<_>>()
    };
    let half = incoming(vec![drops(None), more(2377)]);
    assert!(!half.found.contains("2377") && half.found.contains("4789/udp"));
    let both = incoming(vec![drops(None), more(2377), more(4789)]);
    assert_eq!(both.state, State::Ok, "{both:?}");
}

#[test]
fn ufw_and_firewalld_get_their_own_fix_commands() {
    let rules = |family, table: &str, name: &str, drops| firewall::Rules {
        incoming: vec![firewall::Chain {
            family,
            table: table.into(),
            name: name.into(),
            drops,
        }],
        names: vec![("filter".into(), "ufw-user-input".into())],
        ..Default::default()
    };
    let judge = |rules| incoming::judge(&Ok(rules), 2377, 4789);
    let fix = |rules| judge(rules).fix.unwrap();
    let ufw = fix(rules("ip", "filter", "INPUT", true));
    let allow = "ufw allow from RANGE to any port 2377 proto tcp && \
                 ufw allow from RANGE to any port 4789 proto udp (RANGE: ";
    assert!(ufw.starts_with(allow), "{ufw}");
    let firewalld = fix(rules("inet", "firewalld", "filter_INPUT", false));
    let rule = "'rule family=ipv4 source address=RANGE port port=4789 protocol=udp accept' && \
                firewall-cmd --reload";
    assert!(firewalld.contains(rule), "{firewalld}");
    assert!(fix(rules("inet", "own", "input", true)).starts_with("nft insert rule inet own"));
    let mut sets = rules("inet", "own", "input", true);
    sets.with_sets.push("own".into());
    assert!(judge(sets).found.contains("a set holds the ports"));
}

#[test]
fn a_chain_that_drops_forwarded_traffic_is_detected() {
    assert_eq!(forwarding(Vec::new()).state, State::Ok);
    let open = chain("FORWARD", "filter", Policy::Accept, None);
    assert_eq!(forwarding(vec![open]).state, State::Ok);

    let found = forwarding(vec![chain("FORWARD", "filter", Policy::Drop, None)]);
    assert_eq!(found.state, State::Missing);
    assert!(
        found.found.contains("chain FORWARD of table ip filter"),
        "{found:?}"
    );
    assert!(
        found
            .fix
            .unwrap()
            .starts_with("iptables -I FORWARD -i skep+")
    );

    let found = forwarding(vec![chain("gate", "other", Policy::Drop, None)]);
    assert!(
        found
            .fix
            .unwrap()
            .starts_with("nft insert rule ip other gate")
    );

    // A rule for interfaces that start with `skep`, as the suggested fix adds it.
    let ours = vec![
        Expr::Meta {
            what: skep_netd::nft::Meta::InterfaceIn,
            to: skep_netd::nft::Reg(0),
        },
        Expr::Compare {
            reg: skep_netd::nft::Reg(0),
            test: skep_netd::nft::Test::Equal,
            with: b"skep".to_vec(),
        },
        Expr::Accept,
    ];
    let found = forwarding(vec![chain("FORWARD", "filter", Policy::Drop, Some(ours))]);
    assert_eq!(found.state, State::Ok, "{found:?}");
}

#[test]
fn other_firewalls_are_recognised() {
    let rules = |table: &str, name: &str, drops| firewall::Rules {
        chains: vec![firewall::Chain {
            family: "inet",
            table: table.into(),
            name: name.into(),
            drops,
        }],
        ..Default::default()
    };
    for drops in [false, true] {
        let rules = rules("firewalld", "filter_FORWARD", drops);
        let found = firewall::judge(Ok(rules));
        assert!(found.fix.unwrap().starts_with("firewall-cmd"));
    }
    let mut docker = rules("filter", "FORWARD", true);
    docker.names.push(("filter".into(), "DOCKER-USER".into()));
    let found = firewall::judge(Ok(docker));
    assert!(found.found.contains("(Docker)") && found.fix.unwrap().ends_with(" check --fix"));
    let found = firewall::judge(Err(io::Error::from_raw_os_error(libc::EPERM)));
    assert_eq!(found.state, State::Degraded);
}

#[test]
fn an_ipv6_chain_is_judged_apart_from_the_ipv4_ones() {
    use connectivity::Connectivity::{DualStack, Ipv6Only, NoIpv6};
    let table = Table {
        family: Family::Ip6,
        name: "filter",
    };
    let add_chain = |name: &str, base| Edit::AddChain {
        table,
        name: name.to_owned(),
        base,
    };
    let hook = Base {
        kind: Kind::Filter,
        hook: Hook::Forward,
        priority: 0,
        policy: Policy::Drop,
    };
    let drops = vec![Edit::AddTable(table), add_chain("FORWARD", Some(hook))];
    assert_eq!(forwarding(vec![drops.clone()]).state, State::Ok);

    let rules = with_rules(vec![drops.clone()], || firewall::read_ipv6(&[]));
    assert_eq!(ipv6::judge(NoIpv6, &rules, || false), None);
    let found = ipv6::judge(DualStack, &rules, || true).unwrap();
    assert_eq!(found.state, State::Degraded);
    assert!(found.fix.unwrap().starts_with("ip6tables -I FORWARD"));

    let ufw = vec![add_chain("ufw6-user-input", None)];
    let rules = with_rules(vec![drops, ufw], || firewall::read_ipv6(&[]));
    let found = ipv6::judge(DualStack, &rules, || true).unwrap();
    assert!(found.fix.unwrap().ends_with(" check --fix"));

    let ipv4 = chain("FORWARD", "filter", Policy::Drop, None);
    let rules = with_rules(vec![ipv4], || firewall::read_ipv6(&[]));
    for (connectivity, has_dns64, state) in [
        (DualStack, false, State::Ok),
        (Ipv6Only, true, State::Ok),
        (Ipv6Only, false, State::Degraded),
    ] {
        let found = ipv6::judge(connectivity, &rules, || has_dns64).unwrap();
        assert_eq!(found.state, state, "{found:?}");
    }
}
