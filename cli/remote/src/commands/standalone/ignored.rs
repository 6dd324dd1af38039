//! Warns about options that the node accepts and cannot apply.

use skep_client::rpc;

use crate::commands::client::Client;
use crate::output;

/// Warns about each given option that only cgroup v1 has, if the node has v2.
pub(super) async fn warn(client: &Client, has_swappiness: bool, disables_oom_kill: bool) {
    if !has_swappiness && !disables_oom_kill {
        return;
    }
    // If this fails, so does the request that has the options.
    let machine = client.query(rpc::DESCRIBE).await;
    let layout = machine.map(|it| it.cgroups).unwrap_or_default();
    for option in ignored(&layout, has_swappiness, disables_oom_kill) {
        output::notice(&format!(
            "Warning: {option} is ignored: this node has cgroup v2"
        ));
    }
}

fn ignored(layout: &str, has_swappiness: bool, disables_oom_kill: bool) -> Vec<&'static str> {
    let options = [
        ("--memory-swappiness", has_swappiness),
        ("--oom-kill-disable", disables_oom_kill),
    ];
    let ignored = options
        .into_iter()
        .filter(|(_, is_given)| *is_given && layout == "unified");
    ignored.map(|(option, _)| option).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_given_options_on_version_2_are_named() {
        assert_eq!(ignored("unified", true, false), ["--memory-swappiness"]);
        assert_eq!(ignored("unified", false, true), ["--oom-kill-disable"]);
        assert!(ignored("hybrid", true, true).is_empty());
    }
}
