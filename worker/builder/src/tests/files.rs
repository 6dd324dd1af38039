//! `COPY`, `ADD` and the context.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use super::rig::Rig;
use crate::{Ignore, Options, context};

#[test]
fn copy_places_files_as_docker_does() {
    let rig = Rig::new();
    for path in [
        "a.txt",
        "b.txt",
        "dir/x",
        "dir/x.log",
        "root/bin/tool",
        "skip/1",
        "skip/2",
    ] {
        rig.write(path, path);
    }
    rig.write(".dockerignore", "**/*.log\r\nskip\r\n!skip/2\r\n");
    fs::set_permissions(rig.path("b.txt"), fs::Permissions::from_mode(0o751)).unwrap();
    symlink("/etc/passwd", rig.path("dir/link")).unwrap();
    symlink("dir/x", rig.path("short")).unwrap();
    let built = rig.build(
        "FROM box AS first\nRUN mkdir /out && cd /out && touch gone kept && chown 7:8 kept\nRUN rm /out/gone\n\
         FROM box\nARG WHO=you\nUSER web\nWORKDIR /app\n\
         COPY *.txt none* short ./\nCOPY a.txt /tmp\nCOPY a.txt renamed\nCOPY dir skip /merged/\nCOPY root /\n\
         COPY --chown=web:log --chmod=600 dir /new/deep\nCOPY --chown=5 --link a.txt /etc/\n\
         COPY --from=first /out /from\nCOPY --from=box /etc/group /group\n\
         COPY <<A <<'B' /docs/\n\"$WHO\"\nA\n$WHO\nB",
    );
    built.has(&[
        ("/app", "755 33:34 [a.txt b.txt renamed short]"),
        ("/app/b.txt", "751 0:0 b.txt"),
        ("/app/short", "644 0:0 dir/x"),
        ("/tmp", "1777 0:0 [a.txt]"),
        ("/merged", "755 0:0 [2 link x]"),
        ("/merged/link", "777 0:0 -> /etc/passwd"),
        ("/bin", "777 0:0 -> usr/bin"),
        ("/usr/bin/tool", "644 0:0 root/bin/tool"),
        ("/new", "755 33:40 [deep]"),
        ("/new/deep/x", "600 33:40 dir/x"),
        ("/etc/a.txt", "644 5:5 a.txt"),
        ("/from", "755 0:0 [kept]"),
        ("/from/kept", "644 7:8 "),
        ("/group", "644 0:0 log:x:40:web\n"),
        ("/docs/A", "644 0:0 \"you\"\n"),
        ("/docs/B", "644 0:0 $WHO\n"),
    ]);
}

#[test]
fn copy_stays_inside_the_context_and_the_image() {
    let rig = Rig::new();
    let outside = rig.root.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "").unwrap();
    symlink(&outside, rig.path("absolute")).unwrap();
    symlink("../../../outside", rig.path("relative")).unwrap();
    symlink("loop", rig.path("loop")).unwrap();
    rig.write("dir/etc", "");
    rig.write("ignored", "");
    rig.write(".dockerignore", "ignored");
    for (step, reason) in [
        ("COPY ../outside/file /", "outside the build context"),
        ("COPY absolute/file /", "not in the build context"),
        ("ADD relative /", "not in the build context"),
        (
            "RUN --mount=src=absolute,dst=/m true",
            "not in the build context",
        ),
        ("COPY ignored /", "excluded by .dockerignore"),
        ("COPY loop /", "symbolic links"),
        ("COPY --from=box /none /", "does not exist in box"),
        ("COPY dir/etc .dockerignore /one", "must end with /"),
        ("COPY dir /", "cannot replace the directory /etc"),
        ("WORKDIR /etc/passwd/x", "/etc/passwd exists and is not"),
        ("COPY --chown=nobody dir /d", "unable to find user nobody"),
    ] {
        let error = rig.build(&format!("FROM box\n{step}")).error();
        let place = format!("Dockerfile:2: {step}: ");
        assert!(
            error.starts_with(&place) && error.contains(reason),
            "{error}"
        );
    }
    let outside = outside.to_str().unwrap();
    let built = rig.build(&format!(
        "FROM box\nCOPY absolute/* /matched/\nRUN ln -s {outside} /link\nCOPY dir /link\n\
         RUN --mount=type=tmpfs,dst=/link/point true"
    ));
    built.has(&[("/matched", "missing"), (outside, "755 0:0 [etc]")]);
    assert_eq!(fs::read_dir(outside).unwrap().count(), 1);
}

#[test]
fn a_linked_copy_keeps_directories_and_its_cache() {
    let rig = Rig::new();
    rig.write("f", "x");
    let copies = "COPY --link f /tmp/\nCOPY --link --chmod=+x f /bin/\nCOPY --link f /etc/group/";
    rig.build(&format!("FROM box\n{copies}")).has(&[
        ("/tmp", "1777 0:0 [f]"),
        ("/usr/bin/f", "755 0:0 x"),
        ("/etc/group", "755 0:0 [f]"),
    ]);
    assert_eq!(
        rig.build(&format!("FROM box\nRUN touch /new\n{copies}"))
            .cached(),
        "..ccc"
    );
}

#[test]
fn unusual_forms_mean_what_they_do_in_buildkit() {
    let rig = Rig::new();
    rig.write("d/a", "a");
    rig.write("e/b", "b");
    let built = rig.build(
        "FROM box AS twice\nRUN mkdir -m 700 /data && chown 7 /data\nFROM twice AS twice\nARG TARGETSTAGE\nENTRYPOINT\n\
         COPY d e /merged\nCOPY ../d/a /clamped\nCOPY << EOF /spaced\n$TARGETSTAGE\nEOF\n\
         COPY --exclude=* --exclude=!**/a . /few/\n\
         RUN --mount=from=twice,src=/data,dst=\"/a b\" --mount=type=secret,id=s,readonly --mount=type=tmpfs,dst=/t,rw \
         --mount=type=cache,source=/,dst=/c stat -c '%a %u' '/a b'\nWORKDIR /s\nRUN --mount=type=bind ls d",
    );
    built.has(&[
        ("/merged", "755 0:0 [a b]"),
        ("/clamped", "644 0:0 a"),
        ("/spaced", "644 0:0 twice\n"),
        ("/few", "755 0:0 [d]"),
    ]);
    assert_eq!(built.output(), "700 7\na\n");
}

/// Serves `hello` at /file, and nothing else.
fn serve() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let status = if head[0].contains("/file") { 200 } else { 404 };
            let response = format!("HTTP/1.0 {status} X\r\nContent-Length: 5\r\n\r\nhello");
            client.write_all(response.as_bytes()).unwrap();
        }
    });
    format!("http://{address}")
}

#[test]
fn add_unpacks_archives_and_downloads() {
    let rig = Rig::new();
    rig.write("tmp/inner", "x");
    let script = "tar --owner=9 --group=9 -cf a.tar tmp/inner; gzip -k a.tar tmp/inner; xz -k a.tar; \
                  tar --format=v7 -cf old.tar a.tar; \
                  head -c 512 a.tar > cut.tar; tar -Pcf up.tar ../context/a.tar";
    let mut shell = Command::new("sh");
    assert!(
        shell
            .args(["-ec", script])
            .current_dir(rig.path(""))
            .status()
            .unwrap()
            .success()
    );
    let url = serve();
    let sum = "sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
    let built = rig.build(&format!(
        "FROM box\nADD a.tar /\nADD a.tar.gz /gz\nADD --chown=1:2 a.tar.xz /xz\nADD tmp/inner.gz /plain/\n\
         ADD old.tar /old\nCOPY a.tar /plain/\nADD --checksum={sum} {url}/file?v=1 /got/"
    ));
    built.has(&[
        ("/tmp", "1777 0:0 [inner]"),
        ("/gz/tmp/inner", "644 9:9 x"),
        ("/xz/tmp/inner", "644 1:2 x"),
        ("/plain", "755 0:0 [a.tar inner.gz]"),
        ("/old", "755 0:0 [a.tar]"),
        ("/got/file", "600 0:0 hello"),
    ]);
    let wrong = sum.replace('c', "d");
    for (step, reason) in [
        ("ADD cut.tar /".to_owned(), "cannot unpack cut.tar"),
        ("ADD up.tar /".to_owned(), "cannot unpack up.tar"),
        (format!("ADD {url}/none /"), "404"),
        (format!("ADD --checksum={wrong} {url}/file /"), sum),
    ] {
        let error = rig.build(&format!("FROM box\n{step}")).error();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn an_archive_brings_its_dockerfile_and_must_be_complete() {
    let rig = Rig::new();
    rig.write("sub/File", "FROM scratch\nCOPY . /c");
    rig.write(".dockerignore", "sub/File\n.dockerignore");
    let mut archive = Vec::new();
    context::pack(&rig.path(""), &Ignore::default(), None, &mut archive).unwrap();
    let build = |dockerfile: &str, chunks| {
        let options = Options {
            dockerfile: dockerfile.into(),
            ..Options::default()
        };
        rig.finish(rig.send(options, chunks))
    };
    let whole = || Ok(archive.clone().into());
    let built = build("./sub/File", vec![whole()]);
    built.has(&[("/c", "755 0:0 [sub]"), ("/c/sub", "755 0:0 []")]);
    for (dockerfile, chunks, reason) in [
        ("/etc/passwd", vec![whole()], "has no file /etc/passwd"),
        ("sub/File", vec![Ok("text".into())], "not a tar archive"),
        (
            "sub/File",
            vec![whole(), Err(std::io::Error::other("cut"))],
            "cut",
        ),
    ] {
        let error = build(dockerfile, chunks).error();
        assert!(error.contains(reason), "{error}");
    }
    rig.assert_nothing_left();
}

#[test]
fn overlapping_sources_give_each_path_once() {
    let rig = Rig::new();
    for path in [
        "p.json",
        "a/conf/mode",
        "b/conf/mode",
        "r/bin/t",
        "r/usr/bin/t",
    ] {
        rig.write(path, path);
    }
    fs::set_permissions(rig.path("b/conf"), fs::Permissions::from_mode(0o700)).unwrap();
    let built = rig.build("FROM box\nCOPY p.json p*.json /app/\nCOPY a b /srv/\nCOPY r /");
    built.has(&[
        ("/app", "755 0:0 [p.json]"),
        ("/srv/conf", "700 0:0 [mode]"),
        ("/srv/conf/mode", "644 0:0 b/conf/mode"),
    ]);
    // The blob of a built layer is not compressed, so it has the name of the unpacked layer.
    for layer in &built.image().layers[..3] {
        let blobs = rig.root.path().join("images/blobs/sha256");
        let blob = blobs.join(layer.file_name().unwrap());
        let listed = Command::new("tar").arg("-tf").arg(blob).output().unwrap();
        let listed = String::from_utf8(listed.stdout).unwrap();
        let distinct = std::collections::BTreeSet::from_iter(listed.lines());
        assert!(distinct.len() > 1, "{listed}");
        assert_eq!(distinct.len(), listed.lines().count(), "{listed}");
    }
}

#[test]
fn an_ignored_directory_with_an_exception_keeps_its_mode() {
    let rig = Rig::new();
    for path in ["keys/ssh/host", "keys/other", "logs/old"] {
        rig.write(path, "");
    }
    rig.write(".dockerignore", "*\n!keys/ssh/host\n!logs/.keep");
    for (path, mode) in [("keys", 0o700), ("keys/ssh", 0o1777)] {
        fs::set_permissions(rig.path(path), fs::Permissions::from_mode(mode)).unwrap();
    }
    rig.build("FROM box\nCOPY . /app").has(&[
        ("/app", "755 0:0 [keys]"),
        ("/app/keys", "700 0:0 [ssh]"),
        ("/app/keys/ssh", "1777 0:0 [host]"),
    ]);
}

#[test]
fn a_source_is_a_pattern_before_it_is_a_name() {
    let rig = Rig::new();
    for name in ["a?", "ab", "[id]", "[x"] {
        rig.write(name, name);
    }
    rig.build("FROM scratch\nCOPY a? [id] [x /all/\nCOPY a? /last")
        .has(&[("/all", "755 0:0 [[id] [x a? ab]"), ("/last", "644 0:0 ab")]);
}

#[test]
fn an_archive_may_replace_a_directory_and_have_an_entry_without_a_name() {
    use skep_image::layer_tar::{Content, Entry, LayerTar};

    let (rig, mut bytes) = (Rig::new(), Vec::new());
    let mut archive = LayerTar::new(&mut bytes);
    for name in ["", "etc"] {
        archive
            .append(&Entry::new(
                name.into(),
                Content::Bytes(name.into()),
                0o644,
                0,
            ))
            .unwrap();
    }
    archive.finish().unwrap();
    fs::write(rig.path("files.tar"), bytes).unwrap();
    rig.build("FROM box\nADD files.tar /")
        .has(&[("/etc", "644 0:0 etc")]);
}
