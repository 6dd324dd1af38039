//! Git sources, from a plain web server on the loopback address.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use super::rig::Rig;
use crate::git::Repository;
use crate::{Network, Options};

const REPOSITORIES: &str = r#"
export HOME=$PWD; git config --global user.name a; git config --global user.email a@localhost
git init -q lib; cd lib; printf l >l; git add .; git commit -qm 1; git clone -q --bare . ../lib.git; cd ..
git init -q app; cd app; mkdir d; printf 1 >d/f; printf x >run; chmod +x run; ln -s /etc out
git add .; git commit -qm 1; git tag -am 1 v1; git rev-parse HEAD >../first
printf 2 >d/f; git -c protocol.file.allow=always submodule -q add ../lib.git lib; git commit -qam 2
git checkout -qb local; git config -f .gitmodules submodule.lib.url "$HOME/lib.git"; git commit -qam 3; git checkout -q -
git clone -q --bare . ../app.git; git -C ../app.git update-server-info; git -C ../lib.git update-server-info
"#;

fn is_in_a_command_line(text: &str) -> bool {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let mut lines = processes.filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok());
    lines.any(|line| String::from_utf8_lossy(&line).contains(text))
}

/// Creates the repositories in `root`, and returns the URL of the main one.
fn serve(root: &Path) -> String {
    let mut script = Command::new("sh");
    assert!(
        script
            .args(["-ec", REPOSITORIES])
            .current_dir(root)
            .status()
            .unwrap()
            .success()
    );
    let (listener, root) = (TcpListener::bind("127.0.0.1:0").unwrap(), root.to_owned());
    let login = format!("me:%73ecret@{}", listener.local_addr().unwrap());
    let url = format!("http://{login}/app.git");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|it| !it.is_empty())).join(" ");
            // Git is running now. A failure here closes the server, and so fails the build.
            assert!(!is_in_a_command_line(&login));
            let path = head.split([' ', '?']).nth(1).unwrap_or_default();
            let (status, body) = match std::fs::read(root.join(path.trim_start_matches('/'))) {
                _ if !head.contains("Basic bWU6c2VjcmV0") => {
                    ("401 No\r\nWWW-Authenticate: Basic", Vec::new())
                }
                Ok(body) => ("200 OK", body),
                Err(_) => ("404 No", Vec::new()),
            };
            let head = format!(
                "HTTP/1.0 {status}\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            drop(stream.write_all(&[head.as_bytes(), &body].concat()));
        }
    });
    url
}

#[test]
fn add_clones_a_repository() {
    let (rig, root) = (Rig::new(), tempfile::tempdir().unwrap());
    let url = serve(root.path());
    let first = std::fs::read_to_string(root.path().join("first")).unwrap();
    let short = first.get(..8).unwrap();
    let text = format!(
        "FROM scratch\nADD {url} /head\nADD --checksum={short} {url}#v1:d /tag\nADD {url}#{short} /old"
    );
    rig.build(&text).has(&[
        ("/head", "755 0:0 [.gitmodules d lib out run]"),
        ("/head/d/f", "644 0:0 2"),
        ("/head/run", "755 0:0 x"),
        ("/head/lib", "755 0:0 [l]"),
        ("/tag/f", "644 0:0 1"),
        ("/old/d/f", "644 0:0 1"),
    ]);
    assert_eq!(rig.build(&text).cached(), ".ccc");
    let kept = rig.build(&format!("FROM scratch\nADD --keep-git-dir {url}?tag=v1 /"));
    assert_eq!(kept.file("/.git/refs/tags"), "755 0:0 [v1]");
    assert!(kept.file("/.git/config").contains("http://127.0.0.1"));
    for (source, reason) in [
        (format!("{url}#none"), "none"),
        (format!("{url}#v1:out"), "has no directory out"),
        (format!("{url}#v1:.."), "has no directory .."),
        (format!("{url}?checksum={short}"), "the commit is"),
        (format!("{url}#local"), "not allowed"),
    ] {
        let error = rig
            .build(&format!("FROM scratch\nARG U={source}\nADD $U /"))
            .error();
        assert!(
            error.contains(reason) && !error.contains("ecret"),
            "{error}"
        );
    }
    let offline = Options {
        network: Network::None,
        ..Options::default()
    };
    assert!(
        rig.build_with(&text, offline)
            .error()
            .contains("needs the network")
    );

    let repository = Repository::parse(&format!("{url}#v1:d")).unwrap().unwrap();
    let checkout = repository.check_out(root.path()).unwrap();
    let file = checkout.path().join("f");
    assert_eq!(std::fs::read(&file).unwrap(), b"1");
    drop(checkout);
    assert!(!file.exists());
}
