//! Examines this machine before it is installed or upgraded.

use skep_daemon::address;
use skep_daemon::check::{Finding, State, findings, fix};
use skep_daemon::config::Settings;
use skep_daemon::listen_addr::CONTROL_PORT;
use skep_daemon::membership::Membership;
use skep_proto::cluster::ClusterSpec;
use skep_remote::node::STAGED;
use skep_remote::node::report::{BlockedForwarding, Member, Report, Verdict};

use super::service::{self, Service};

pub(super) fn of_machine(ports: Option<(u16, u16)>) -> anyhow::Result<Report> {
    let service = Service::find()?;
    let config = &service.settings;
    let member = Membership::load(&config.data_root)?.map(|it| Member {
        cluster: it.cluster.to_string(),
        node: it.node.to_string(),
        advertise: it.advertise,
    });
    anyhow::ensure!(
        member.is_none() || service.is_running(),
        "it is in a cluster, but its daemon is not running; run there: systemctl start skep"
    );
    let package = service
        .is_packaged
        .then(|| service::run(&service.program.to_string_lossy(), &["--version"]));
    let candidates = address::candidates()?;
    let addresses = address::preferred(&candidates).into_iter();
    let machine_id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    Ok(Report {
        version: skep_proto::version::full().to_owned(),
        level: skep_proto::level::KNOWN,
        is_current: service.is_current(),
        package: package
            .transpose()?
            .map(|it| it.trim().trim_start_matches("skep ").to_owned()),
        socket: config.socket.clone(),
        member,
        addresses: addresses
            .map(|it| (it.interface.clone(), it.address))
            .collect(),
        time: jiff::Timestamp::now().as_second(),
        verdict: verdict(config, ports),
        can_fix_firewall: fix::steps().is_ok_and(|it| !it.is_empty()),
        can_encrypt: skep_worker::identity::can_encrypt(),
        hostname: nix::unistd::gethostname()?.to_string_lossy().into_owned(),
        machine_id: machine_id.trim().to_owned(),
    })
}

/// `ports` are those of control traffic and of the overlay, once they are chosen.
pub(super) fn verdict(config: &Settings, ports: Option<(u16, u16)>) -> Verdict {
    let (control, data_path) =
        ports.unwrap_or((CONTROL_PORT, ClusterSpec::default().data_path_port));
    classify(
        findings(&config.data_root, control, data_path),
        ports.is_some(),
    )
}

fn classify(findings: Vec<Finding>, has_ports: bool) -> Verdict {
    let mut verdict = Verdict::default();
    for Finding {
        check,
        state,
        found,
        fix,
    } in findings
    {
        let fix = fix.unwrap_or_default().replace(STAGED, "skep");
        let can_wait = !has_ports && (check == "forwarding" || check.starts_with("port "));
        let list = match state {
            State::Ok => continue,
            State::Missing if has_ports && check == "forwarding" => {
                verdict.forwarding = Some(BlockedForwarding { found, fix });
                continue;
            }
            State::Missing if !can_wait => &mut verdict.problems,
            _ => &mut verdict.warnings,
        };
        list.push(format!("{check}: {found}; {fix}"));
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_be_fixed_later_is_a_warning() {
        for (check, has_ports, problems) in [
            ("vxlan", false, 1),
            ("forwarding", false, 0),
            ("port 2377/tcp", false, 0),
            ("port 2377/tcp", true, 1),
        ] {
            let finding = Finding {
                check: check.into(),
                state: State::Missing,
                found: String::new(),
                fix: None,
            };
            let verdict = classify(vec![finding], has_ports);
            assert_eq!(
                (verdict.problems.len(), verdict.warnings.len()),
                (problems, 1 - problems),
                "{check}"
            );
        }
    }
}
