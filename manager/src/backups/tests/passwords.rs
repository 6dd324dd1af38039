//! Which data of another service may be restored without a command.

use super::*;
use crate::backups::passwords::check_same;

#[test]
fn data_needs_a_command_unless_its_passwords_are_known_to_fit() {
    let own = ClusterId::new(1).to_string();
    for (theirs, ours, cluster, is_visible, expected) in [
        ("PASSWORD=a", "PASSWORD=a", &*own, true, true),
        ("PASSWORD=a", "PASSWORD=b", &own, true, false),
        ("PASSWORD=a PGDATA=/rows/a", "PASSWORD=a", &own, true, false),
        ("", "PASSWORD=b", &own, true, false),
        ("PASSWORD=a", "PASSWORD=a", "another", true, false),
        ("PASSWORD=a", "PASSWORD=a", &own, false, false),
        ("PASSWORD=a", "", "another", false, true),
    ] {
        let mut world = World::new();
        for (name, variables) in [("app", theirs), ("copy", ours)] {
            let mut spec = database(name);
            spec.task.container.env = variables.split_whitespace().map(Into::into).collect();
            world.create(spec);
        }
        let backup = Snapshot {
            cluster: cluster.to_owned(),
            ..snapshot("one", 0)
        };

        let source = world.service("app");
        let source = is_visible.then_some(&*source);
        let checked = check_same(&world.state, &backup, source, &world.service("copy"));
        assert_eq!(checked.is_ok(), expected, "{theirs} {ours} {cluster}");
    }
}
