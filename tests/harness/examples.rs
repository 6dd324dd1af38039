//! The images that `deploy/examples` uses, built from Debian packages. Where Debian lacks the server, a shell script
//! stands in and serves a page once it has found everything that its stack should provide.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::images::OciImage;
use crate::packages;
use crate::programs::{Layout, write};

const PATH: [&str; 2] = [
    "--config.env",
    "PATH=/usr/local/bin:/usr/lib/postgresql/15/bin:/usr/bin:/usr/sbin:/bin",
];
const ROOT: &str = "root:x:0:0::/:/bin/sh\n";
/// The UID of `nobody` on most distributions; the example runs Prometheus as this user.
const NOBODY: u32 = 65_534;
const POSTGRES: u32 = 100;

const DATABASE: &str = "#!/bin/sh
set -e
data=/var/lib/postgresql/data
test -s $data/PG_VERSION || initdb -N -D $data --pwfile=$POSTGRES_PASSWORD_FILE --auth=scram-sha-256 --no-locale -E UTF8
echo 'host all all all scram-sha-256' >>$data/pg_hba.conf
exec postgres -D $data -c listen_addresses='*' -c unix_socket_directories=/var/run/postgresql
";

/// A stand-in for the blog's database: it responds to any connection, and is healthy once it has its password.
const TABLES: &str = "#!/bin/sh
set -e
test \"$MARIADB_DATABASE/$MARIADB_USER\" = blog/blog
test -s $MARIADB_PASSWORD_FILE
touch /var/lib/mysql/there /tmp/well
exec busybox nc -ll -p 3306 -e /bin/busybox echo tables
";

/// Serves a page on port 80 once all words after the first, its text, are commands that succeed.
const PAGE: &str = "#!/bin/sh
text=$1
shift
for needed; do
  until sh -c \"$needed\"; do busybox sleep 0.2; done
done
mkdir -p /tmp/page
echo \"$text\" > /tmp/page/index.html
echo OK > /tmp/page/healthcheck
exec busybox httpd -f -p ${PORT:-80} -h /tmp/page
";

/// A page that is served when all of `needed` succeed.
pub(crate) fn page(layout: &Layout, name: &str, text: &str, needed: &[&str]) -> PathBuf {
    let tag = name.replace(['/', ':'], "-");
    layout.add(&tag, |tree| {
        write(tree, "usr/local/bin/page", PAGE);
        write(tree, "etc/passwd", ROOT);
        open(&tree.join("tmp"));
        for place in ["var/www/html", "usr/bin"] {
            fs::create_dir_all(tree.join(place)).expect("a directory");
        }
        for applet in ["mkdir", "test", "touch", "grep", "sleep"] {
            let link = tree.join("usr/bin").join(applet);
            std::os::unix::fs::symlink("/bin/busybox", link).expect("a link");
        }
    });
    let words = [&["/usr/local/bin/page", text], needed].concat();
    run_as(layout, &tag, &words, &[]);
    layout.archive(&tag, name)
}

fn run_as(layout: &Layout, tag: &str, words: &[&str], options: &[&str]) {
    let words = words.iter().flat_map(|word| ["--config.cmd", word]);
    let all: Vec<&str> = words.chain(PATH).chain(options.iter().copied()).collect();
    layout.config(tag, &all);
}

fn open(path: &Path) {
    fs::create_dir_all(path).expect("a directory");
    fs::set_permissions(path, fs::Permissions::from_mode(0o1777)).expect("a mode");
}

fn owned(path: &Path, by: u32) {
    fs::create_dir_all(path).expect("a directory");
    chown(path, Some(by), Some(by)).expect("an owner");
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).expect("a mode");
}

pub(crate) fn shell() -> Layout {
    Layout::new(&["dash", "busybox-static"])
}

/// Of `voting`: Debian's redis and PostgreSQL; the pages and the worker look whether they reach them.
///
/// # Panics
/// When packages cannot be had, as everything here.
pub fn voting() -> Vec<PathBuf> {
    let queue = "echo PING | busybox nc -w 2 redis 6379 | grep PONG";
    let db = "busybox nc -w 2 db 5432 < /dev/null";
    let apart = "! busybox nc -w 1 db 5432 < /dev/null";
    let shell = shell();
    let image = |part: &str| format!("dockersamples/examplevotingapp_{part}:latest");
    let mut made = vec![
        page(&shell, &image("vote"), "vote", &[queue, apart]),
        page(&shell, &image("result"), "result", &[db]),
        page(&shell, &image("worker"), "worker", &[queue, db]),
    ];
    let redis = Layout::new(&["redis-server", "redis-tools"]);
    redis.add("7", |tree| write(tree, "etc/passwd", ROOT));
    let server = ["redis-server", "--protected-mode", "no", "--save", ""];
    run_as(&redis, "7", &server, &[]);
    made.push(redis.archive("7", "redis:7-alpine"));
    made.push(postgres());
    made
}

/// Of `shop`: Debian's PostgreSQL and Python. The libraries are installed already, so `pip` has nothing to do.
///
/// # Panics
/// As all here.
pub fn shop() -> Vec<PathBuf> {
    let python = Layout::new(&[
        "python3-gunicorn",
        "python3-psycopg2",
        "python3-pkg-resources",
        "python3.11-minimal",
        "libpython3.11-stdlib",
        "dash",
    ]);
    python.add("3", |tree| {
// Without its bytecode, each task would spend seconds on compiling.
let imports = "gunicorn.app.wsgiapp, gunicorn.glogging, gunicorn.workers.gthread, psycopg2, urllib.request";
write(tree, "usr/local/bin/pip", &format!("#!/usr/bin/python3.11\nimport {imports}\n"));
write(tree, "usr/local/bin/python", "#!/bin/sh\nexec python3.11 \"$@\"\n");
write(tree, "etc/passwd", ROOT);
open(&tree.join("tmp"));
});
    run_as(&python, "3", &["python"], &[]);
    vec![postgres(), python.archive("3", "python:3.11-slim")]
}

/// Of `backup`: Debian's PostgreSQL and restic.
///
/// # Panics
/// As all here.
pub fn backup() -> Vec<PathBuf> {
    let tools = Layout::new(&["postgresql-client-15", "restic", "dash", "coreutils"]);
    tools.add("1", |tree| {
        write(tree, "etc/passwd", ROOT);
        open(&tree.join("tmp"));
    });
    run_as(&tools, "1", &["sh"], &[]);
    vec![
        postgres(),
        tools.archive("1", "localhost/backup-tools:latest"),
    ]
}

pub(crate) fn postgres() -> PathBuf {
    let packages = ["postgresql-15", "postgresql-client-15", "dash", "coreutils"];
    let postgres = Layout::new(&packages);
    postgres.add("16", |tree| {
        write(tree, "usr/local/bin/database", DATABASE);
        write(tree, "etc/passwd", "postgres:x:100:100::/tmp:/bin/sh\n");
        write(tree, "etc/group", "postgres:x:100:\n");
        owned(&tree.join("var/lib/postgresql/data"), POSTGRES);
        owned(&tree.join("var/run/postgresql"), POSTGRES);
        open(&tree.join("tmp"));
    });
    let user = ["--config.user", "postgres", "--config.stopsignal", "SIGINT"];
    run_as(&postgres, "16", &["/usr/local/bin/database"], &user);
    postgres.archive("16", "postgres:16-alpine")
}

/// Of `postgres-ha`: the packages that its Dockerfile installs, and what their installation scripts would create.
///
/// # Panics
/// As all here.
pub fn postgres_ha() -> PathBuf {
    let programs = "curl etcd-client etcd-server haproxy patroni postgresql-15 postgresql-client-15 python3-etcd";
    let system = "coreutils dash grep libc-bin tzdata python3-minimal python3.11-minimal libpython3.11-stdlib";
    let modules = "cdiff click dateutil dnspython pkg-resources prettytable psutil psycopg2 six urllib3 wcwidth yaml";
    let modules = Vec::from_iter(modules.split(' ').map(|name| format!("python3-{name}")));

    // A directory is named after its packages, and all of these would not fit into one name.
    let tree = tempfile::tempdir_in(packages::cache()).expect("a directory for the image");
    let root = tree.path();
    for names in [programs, system, &modules.join(" ")] {
        let part = packages::tree(&Vec::from_iter(names.split(' ')));
        succeed(Command::new("cp").arg("-alf").arg(part.join(".")).arg(root));
    }
    write(root, "etc/passwd", "postgres:x:100:100::/tmp:/bin/sh\n");
    write(root, "etc/group", "postgres:x:100:\n");
    open(&root.join("tmp"));
    // The packages come without LLVM, and pg_rewind's query would fail on loading it.
    fs::remove_file(root.join("usr/lib/postgresql/15/lib/llvmjit.so")).expect("the JIT provider");

    // Without its bytecode, each task would spend seconds on compiling.
    let imports =
        "import patroni.api, patroni.ctl, patroni.dcs.etcd3, patroni.ha, patroni.validator";
    let python = ["/usr/bin/python3", "-E", "-c", imports];
    succeed(Command::new("chroot").arg(root).args(python));

    let owned_by_user = tempfile::tempdir_in(packages::cache()).expect("a directory for a layer");
    let mut tar = Command::new("tar");
    tar.args(["-cf", "-", "--numeric-owner", "-C"]);
    tar.arg(owned_by_user.path());
    for path in ["data", "var/run/postgresql"] {
        owned(&owned_by_user.path().join(path), POSTGRES);
        tar.arg(path);
    }

    let layers = vec![packages::layer(root), succeed(&mut tar)];
    let config = json!({"User": "postgres", "Env": ["PATH=/usr/sbin:/usr/bin:/bin"]});
    let image = OciImage::new(layers, config).archive("localhost/postgres-ha:latest");
    let archive = packages::cache().join("postgres-ha.tar");
    fs::write(&archive, image).expect("an archive");
    archive
}

/// Returns the output of a command.
fn succeed(command: &mut Command) -> Vec<u8> {
    let output = command.output().expect("a program starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    output.stdout
}

/// Of `blog`: both are a shell's, which look whether the settings and the secret came and the database is reached.
///
/// # Panics
/// As all here.
pub fn blog(version: &str) -> Vec<PathBuf> {
    let shell = shell();
    let settings = "test $WORDPRESS_DB_NAME/$WORDPRESS_DB_USER = blog/blog";
    let secret = "test -s $WORDPRESS_DB_PASSWORD_FILE";
    let tables = "busybox nc -w 2 $WORDPRESS_DB_HOST 3306 < /dev/null | grep tables";
    let kept = "touch /var/www/html/kept";
    let needed = [settings, secret, tables, kept];
    let blog = page(&shell, &format!("wordpress:{version}"), "blog", &needed);
    shell.add("tables", |tree| {
        write(tree, "usr/local/bin/tables", TABLES);
        write(
            tree,
            "usr/local/bin/healthcheck.sh",
            "#!/bin/sh\ntest -e /tmp/well\n",
        );
        write(tree, "etc/passwd", ROOT);
        fs::create_dir_all(tree.join("var/lib/mysql")).expect("a directory");
        fs::create_dir_all(tree.join("usr/bin")).expect("a directory");
        std::os::unix::fs::symlink("/bin/busybox", tree.join("usr/bin/touch")).expect("a link");
        open(&tree.join("tmp"));
    });
    run_as(&shell, "tables", &["/usr/local/bin/tables"], &[]);
    vec![blog, shell.archive("tables", "mariadb:11")]
}

/// Of `monitoring`: Debian's Prometheus and its exporter; the page looks for its secret and the store.
///
/// # Panics
/// As all here.
pub fn monitoring() -> Vec<PathBuf> {
    let exporter = Layout::new(&["prometheus-node-exporter"]);
    let entry = "--config.entrypoint";
    exporter.add("1", |tree| write(tree, "etc/passwd", ROOT));
    exporter.config("1", &[entry, "/usr/bin/prometheus-node-exporter"]);
    let store = Layout::new(&["prometheus", "busybox-static"]);
    store.add("2", |tree| {
        write(tree, "etc/passwd", "nobody:x:65534:65534::/:/bin/sh\n");
        owned(&tree.join("prometheus"), NOBODY);
    });
    let data = "--storage.tsdb.path=/prometheus";
    store.config("2", &[entry, "/usr/bin/prometheus", entry, data]);
    let shell = shell();
    let secret = "test -r $GF_SECURITY_ADMIN_PASSWORD__FILE";
    let found = "busybox wget -q -O - http://store:9090/-/ready | grep -i ready";
    let name = "grafana/grafana:11.2.0";
    let tag = name.replace(['/', ':'], "-");
    let drawn = page(&shell, name, "figures", &[secret, found]);
    drop(drawn);
    let own = ["--config.user", "472:472", "--config.env", "PORT=3000"];
    shell.config(&tag, &own);
    vec![
        exporter.archive("1", "prom/node-exporter:v1.8.2"),
        store.archive("2", "prom/prometheus:v2.54.1"),
        shell.archive(&tag, name),
    ]
}

/// Of `proxy`: Debian's HAProxy.
///
/// # Panics
/// As all here.
pub fn proxy() -> Vec<PathBuf> {
    let proxy = Layout::new(&["haproxy"]);
    proxy.add("3", |tree| write(tree, "etc/passwd", ROOT));
    let file = "/usr/local/etc/haproxy/haproxy.cfg";
    run_as(
        &proxy,
        "3",
        &["/usr/sbin/haproxy", "-W", "-db", "-f", file],
        &[],
    );
    vec![proxy.archive("3", "haproxy:3.0")]
}
