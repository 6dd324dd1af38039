//! One table of filters and prunes, for each kind of object, through `skep` and through `docker`.

use super::Swarm;

/// The objects that each case starts with, and their flags.
const OBJECTS: [(&str, &str); 3] = [
    ("t-0", ""),
    ("t-a", "--label a=1"),
    ("t-ab", "--label a=2 --label b"),
];

/// A command, the objects that it lists or removes with `skep`, and those with `docker` if they differ.
const CASES: [(&str, &str, Option<&str>); 14] = [
    ("ls --filter label=a", "t-a t-ab", None),
    ("ls --filter label=a=1", "t-a", None),
    ("ls --filter name=-a", "t-a t-ab", None),
    ("ls --filter 'name=^t-a$' --filter name=0", "t-0 t-a", None),
    ("ls --filter name=-a --filter label=b", "t-ab", None),
    (
        "ls --filter label=a --filter label=b",
        "t-a t-ab",
        Some("t-ab"),
    ),
    ("ls --filter name=t.0", "", Some("t-0")),
    ("prune --filter label=a=3", "", None),
    ("prune --filter until=1h", "", None),
    ("prune --filter label=a=1", "t-a", None),
    ("prune --filter label=a --filter label=b", "t-ab", None),
    ("prune --filter 'label!=b'", "t-0 t-a", None),
    (
        "prune --filter 'label!=a' --filter 'label!=b'",
        "t-0",
        Some("t-0 t-a"),
    ),
    ("prune", "t-0 t-a t-ab", None),
];

struct Kind {
    name: &'static str,
    create: &'static str,
    list_flags: &'static str,
}

const KINDS: [Kind; 4] = [
    Kind {
        name: "container",
        create: "--name NAME skep/hello",
        list_flags: "-a --format '{{.Names}}'",
    },
    Kind {
        name: "network",
        create: "-d bridge NAME",
        list_flags: "--format '{{.Name}}'",
    },
    Kind {
        name: "network",
        create: "-d overlay NAME",
        list_flags: "--format '{{.Name}}'",
    },
    // Docker's clients differ in how they ask for named volumes.
    Kind {
        name: "volume",
        create: "--label com.docker.volume.anonymous NAME",
        list_flags: "-q",
    },
];

impl Kind {
    fn list(&self, swarm: &Swarm, client: &str, command: &str) -> Vec<&'static str> {
        let listed = swarm.run(&format!(
            "{client} {} {command} {}",
            self.name, self.list_flags
        ));
        let names = OBJECTS.into_iter().map(|(name, _)| name);
        names
            .filter(|name| listed.lines().any(|line| line == *name))
            .collect()
    }

    /// Creates the missing objects, and returns those that `command` lists or removes.
    fn selected(&self, swarm: &Swarm, client: &str, command: &str) -> Vec<&'static str> {
        let present = self.list(swarm, "skep", "ls");
        for (name, flags) in OBJECTS.iter().filter(|(name, _)| !present.contains(name)) {
            let rest = self.create.replace("NAME", name);
            swarm.run(&format!("skep {} create {flags} {rest}", self.name));
        }
        if command.starts_with("ls") {
            return self.list(swarm, client, command);
        }

        swarm.run(&format!("{client} {} {command} -f", self.name));
        let kept = self.list(swarm, "skep", "ls");
        let names = OBJECTS.into_iter().map(|(name, _)| name);
        names.filter(|name| !kept.contains(name)).collect()
    }
}

#[test]
#[ignore = "slow tier"]
fn filters_and_prunes_select_the_same_through_both_front_ends() {
    let swarm = Swarm::with_nodes(1);
    swarm.run("skep swarm init");

    for kind in &KINDS {
        for (command, by_skep, by_docker) in CASES {
            for (client, expected) in [("skep", by_skep), ("docker", by_docker.unwrap_or(by_skep))]
            {
                if client == "docker" && kind.name == "volume" && command.contains("until") {
                    swarm.refuses(&format!("docker volume {command} -f"), "invalid filter");
                    continue;
                }
                let selected = kind.selected(&swarm, client, command).join(" ");
                assert_eq!(
                    selected, expected,
                    "{client} {} {command} ({})",
                    kind.name, kind.create
                );
            }
        }
    }
}

#[test]
#[ignore = "slow tier"]
fn a_volume_prune_keeps_mounts_and_fails_if_a_removal_does() {
    let swarm = Swarm::with_nodes(1);
    let create = "skep volume create --label com.docker.volume.anonymous";
    swarm.run(&format!("{create} -o type=tmpfs -o device=tmpfs mounted"));
    let directory = "d=$(dirname $(skep volume inspect -f '{{.Mountpoint}}' busy))";

    for client in ["skep", "docker"] {
        // A mount point cannot be removed.
        swarm.run(&format!(
            "{create} busy; {create} plain; {directory}; mount --bind $d $d"
        ));
        swarm.refuses(
            &format!("{client} volume prune -f"),
            "cannot remove 1 of the unused volumes",
        );
        swarm.is("skep volume ls -q", "busy\nmounted");

        swarm.run(&format!("{directory}; umount $d; {client} volume prune -f"));
        swarm.is("skep volume ls -q", "mounted");
    }
}
