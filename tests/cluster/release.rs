//! What scripts written against a release depend on still exists.

use skep_harness::interface;

use crate::SKEP;

const RELEASED: &str = include_str!("../fixtures/08d0bc4/interface.txt");

#[test]
fn every_released_command_flag_key_and_metric_still_exists() {
    let mut present = interface::commands();
    present.extend(interface::outputs(SKEP));
    for kind in ["command", "flag", "json", "config", "metric"] {
        assert!(
            RELEASED.lines().any(|line| line.starts_with(kind)),
            "{kind}"
        );
    }
    let gone: Vec<&str> = RELEASED
        .lines()
        .filter(|line| !present.contains(*line))
        .collect();
    assert_eq!(gone, [""; 0]);
}
