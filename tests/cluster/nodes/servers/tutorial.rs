//! Runs `docs/production.md` on bare servers, with the client-only binary.
//!
//! A directory stands in for the bucket, and images from Debian's packages for those of the registry.

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::TcpListener;

use skep_harness::cluster::node;
use skep_harness::{examples, packages};

use super::{CLIENT, Servers, bare_servers};
use crate::manual::page::follow;

const PAGE: &str = include_str!("../../../../docs/production.md");
const EXAMPLE: &str = include_str!("../../../../deploy/examples/shop/compose.yaml");

/// The step that the reader takes in the provider's console.
const POWER_OFF: &str = "# Switch off the server that has the current copy of shop_rows.";

/// Cuts the power of the database's node, and returns a node that is still on.
fn power_off_database(servers: &Servers) -> &'static str {
    let copy = "skep volume ls --cluster --format '{{.Status}} {{.Node}}'";
    let copies = servers.run(CLIENT, copy);
    let source = copies.lines().find_map(|row| row.strip_prefix("current "));
    let source = source.unwrap_or_else(|| panic!("no current copy: {copies}"));
    servers.0.lab.kill(source).unwrap();

    if source == "node-2" {
        "node-1"
    } else {
        "node-2"
    }
}

/// Starts a receiver that accepts every message, and returns its URL.
fn start_webhook(servers: &Servers) -> String {
    let lab = &servers.0.lab;
    let listener = lab.in_network(CLIENT, || TcpListener::bind("0.0.0.0:0"));
    let listener = listener.unwrap().unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            drop(stream.read(&mut [0; 8192]));
            drop(
                stream.write_all(
                    b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
                ),
            );
            drop(stream.read_to_end(&mut Vec::new()));
        }
    });
    format!("http://{}:{port}/", lab.address(CLIENT).unwrap())
}

#[test]
#[ignore = "slow tier"]
fn the_second_tutorial_works_as_it_is_written() {
    let images = examples::shop();
    let restic = packages::tree(&["restic"]).join("usr/bin/restic");
    let (servers, directory) = bare_servers(3);
    servers.use_client_only();
    for name in (1..=3).map(node) {
        servers.run(&name, &format!("cp {} /usr/local/bin", restic.display()));
    }
    let directory = directory.path();
    std::fs::create_dir(directory.join("bucket")).unwrap();
    let example = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/shop");
    for name in ["Dockerfile", ".dockerignore", "app.py"] {
        std::fs::copy(example.join(name), directory.join(name)).unwrap();
    }
    let preamble = format!(
        "exec 2>&1; cd {0}; export no_proxy='*'; A=node-1 C=node-3 REPOSITORY={0}/bucket KEY_ID=id SECRET_KEY=key WEBHOOK={1}",
        directory.display(),
        start_webhook(&servers)
    );

    let is_saved = Cell::new(false);
    let save = |file: &str| {
        std::fs::write(directory.join("compose.yaml"), file).unwrap();
        if is_saved.replace(true) {
            return;
        }
        assert_eq!(file, EXAMPLE);
        for image in &images {
            let load = format!("skep image load -q -i {}", image.display());
            servers.run("node-1", &load);
        }
    };
    let server_b = Cell::new("node-2");
    follow(PAGE, save, |line| {
        if line == POWER_OFF {
            server_b.set(power_off_database(&servers));
        }
        // A token needs no right for the registry's image, but does for its stand-in.
        let line = line.replace("--stack shop", "--stack shop --allow image=python");
        let script = format!("{preamble} B={}; {line}", server_b.get());
        servers.attempt(CLIENT, &script)
    });
    assert!(is_saved.get(), "the page has no stack file");
}
