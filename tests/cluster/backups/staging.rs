//! A CI job with only the client and stack tokens works on staging, production and a preview of one application, with real
//! PostgreSQL and under requests to production.

use std::fs;
use std::io::{Read, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use skep_harness::cluster::{Cluster, CommandOutput};
use skep_harness::{packages, programs};

use super::site::{ON, Site, debian_restic};
use crate::SKEP;
use crate::networks::routes::client::connect;

const CLIENT: &str = env!("CARGO_BIN_EXE_skep-remote-tested");
const REQUEST_INTERVAL: Duration = Duration::from_millis(150);

const STACK: &str = r#"x-app: &app
  build: .
  secrets: [database_url]
  init: true
  deploy: {update_config: {monitor: 1s, order: start-first}}
services:
  db:
    image: postgres:15
    command: [sh, /start.sh]
    configs: [{source: start, target: /start.sh}]
    secrets: [db_password]
    volumes: [rows:/rows]
    healthcheck: {test: [CMD, /usr/lib/postgresql/15/bin/pg_isready, -h, 127.0.0.1], interval: 1s, start_period: 60s, start_interval: 500ms}
    deploy: {update_config: {monitor: 1s}}
  migrate:
    <<: *app
    command: [sh, -c, 'psql "$$(cat /run/secrets/database_url)" -v ON_ERROR_STOP=1 -f /app/migrate.sql']
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *app
    command: [sh, -c, 'export URL=$$(cat /run/secrets/database_url); exec /app/busybox httpd -f -p 8000 -h /app']
    depends_on: {migrate: {condition: service_completed_successfully}}
    x-skep: {routes: ['http://${COMPOSE_PROJECT_NAME}.test']}
configs:
  start: {file: start.sh}
secrets:
  db_password: {content: '${COMPOSE_PROJECT_NAME}-secret'}
  database_url: {file: '${COMPOSE_PROJECT_NAME}.url'}
volumes:
  rows:
"#;

/// The application has two logins, which both act as the owner of its tables.
const START: &str = r#"set -e
export PATH=/usr/lib/postgresql/15/bin:$PATH PGDATA=/rows
if ! test -s /rows/PG_VERSION; then
  initdb --auth=trust --no-locale --no-sync --wal-segsize=1
  echo 'host all all all scram-sha-256' >>/rows/pg_hba.conf
  postgres --single postgres <<SQL
create role app
grant all on schema public to app
create role app_a in role app login password '$(cat /run/secrets/db_password)'
create role app_b in role app
alter role app_a set role app
alter role app_b set role app
SQL
fi
exec postgres -c listen_addresses='*' -c unix_socket_directories=/tmp -c jit=off -c shared_buffers=8MB -c max_wal_size=16MB
"#;

const DOCKERFILE: &str = "FROM postgres:15
ENV PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin
STOPSIGNAL SIGTERM
COPY busybox migrate.sql page.sql /app/
COPY --chmod=755 index.cgi /app/cgi-bin/
EXPOSE 8000
";

const PAGE: &str = r#"#!/bin/sh
page=$(psql "$URL" -At -v ON_ERROR_STOP=1 -f /app/page.sql 2>&1) || printf 'Status: 500 Error\r\n'
printf 'Content-Type: text/plain\r\n\r\n%s' "$page"
"#;

const SCRUB: &str = r#"/usr/lib/postgresql/15/bin/psql -h /tmp -v ON_ERROR_STOP=1 -c \"alter role app_a login password '\$(cat /run/secrets/db_password)'; update users set mail = 'nobody'\""#;

/// The rest of the manual's script.
const OVERWRITE: &str = r#"-c analyze -c 'vacuum full' -c 'select pg_switch_wal()' -c checkpoint -c \"select pg_logical_emit_message(false, '', ''), pg_switch_wal() from pg_ls_waldir()\""#;

struct Job(Site);

impl Job {
    fn new() -> Self {
        let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
        let postgres = programs::postgres().display().to_string();
        site.ok(&format!("image load -q -i {postgres}"));
        site.configure("");

        fs::create_dir(site.path("app")).unwrap();
        let busybox = packages::tree(&["busybox-static"]).join("bin/busybox");
        fs::copy(busybox, site.path("app/busybox")).unwrap();
        for (name, content) in [
            ("compose.yaml", STACK),
            ("start.sh", START),
            ("Dockerfile", DOCKERFILE),
            ("index.cgi", PAGE),
        ] {
            site.write(&format!("app/{name}"), content);
        }
        for (stack, rights) in [
            ("staging", ""),
            ("prod", "--allow releases=staging"),
            ("pr-1", ""),
        ] {
            let url = format!("postgres://app_a:{stack}-secret@db/postgres");
            site.write(&format!("app/{stack}.url"), url);
            let token = site.ok(&format!(
                "token create --stack {stack} --allow image=postgres --allow host={stack}.test {rights} {stack}"
            ));
            site.write(&format!("{stack}.token"), token);
        }
        Self(site)
    }

    /// Runs a script outside the cluster, in which `skep` is the client with the token of `stack`.
    fn run(&self, stack: &str, script: &str) -> CommandOutput {
        let site = &self.0;
        let script = format!(
            "exec 2>&1; cd {}; export HOME=/tmp SKEP_HOST=tcp://{} SKEP_TOKEN=$(cat ../{stack}.token)
skep() {{ {CLIENT} \"$@\"; }}
sql() {{ skep exec -i {stack}_db /usr/lib/postgresql/15/bin/psql -h /tmp -v ON_ERROR_STOP=1; }}
{script}",
            site.path("app"),
            site.cluster.lab.address(ON).unwrap()
        );
        site.cluster.run("outside", &["sh", "-ec", &script])
    }

    #[track_caller]
    fn ends(&self, stack: &str, script: &str, code: i32, expected: &str) {
        let output = self.run(stack, script);
        assert!(
            output.code == code && output.out.contains(expected),
            "{script}: exit code {}\n{}",
            output.code,
            output.out
        );
    }

    #[track_caller]
    fn succeeds(&self, stack: &str, script: &str) {
        self.ends(stack, script, 0, "");
    }

    /// Deploys a version whose page shows these columns, and whose migration adds them.
    fn deploy(&self, stack: &str, version: u32, columns: &[&str]) {
        let added = columns
            .iter()
            .map(|name| format!("alter table users add if not exists {name} text default '-';"));
        let migration = format!(
            "create table if not exists users ();{}",
            String::from_iter(added)
        );
        self.0.write("app/migrate.sql", migration);
        let page = format!("select 'v{version}', {} from users", columns.join(", "));
        self.0.write("app/page.sql", page);
        self.succeeds(stack, &format!("skep stack deploy -q --build {stack}"));
    }

    fn promote(&self) {
        self.succeeds("prod", "skep stack deploy -q --images-from staging prod");
    }

    /// Returns the page of a stack, or the whole response if that is no success.
    fn page(&self, stack: &str) -> String {
        let exchange = || {
            let mut stream = connect(&self.0.cluster, ON, 80)?;
            write!(stream, "GET / HTTP/1.0\r\nHost: {stack}.test\r\n\r\n")?;
            let mut response = String::new();
            stream.read_to_string(&mut response).map(|_| response)
        };
        let response = exchange().unwrap_or_else(|error| error.to_string());
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.contains(" 200 ") => body.to_owned(),
            _ => response,
        }
    }

    /// Returns the different pages that production has served during `work`.
    fn pages_during(&self, work: impl FnOnce()) -> Vec<String> {
        let (stop, stopped) = mpsc::channel::<()>();
        let mut pages = std::thread::scope(|scope| {
            let visitor = scope.spawn(move || {
                let mut pages = vec![self.page("prod")];
                while stopped.recv_timeout(REQUEST_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    pages.push(self.page("prod"));
                }
                pages.push(self.page("prod"));
                pages
            });
            let stop = stop;
            work();
            drop(stop);
            visitor.join().unwrap()
        });
        assert!(pages.len() > 10, "{pages:?}");
        pages.sort();
        pages.dedup();
        pages
    }

    /// Starts staging and production with the first version, and backs production up with one user.
    fn launch() -> Self {
        let job = Self::new();
        job.deploy("staging", 1, &["mail"]);
        job.promote();
        job.succeeds("prod", "echo \"insert into users values ('anna')\" | sql");
        job.ends(
            "prod",
            "skep backup now prod_db",
            0,
            "saved prod_db on node-1",
        );
        job
    }
}

const REFRESH: &str = "skep backup restore staging_db --from prod_db";

#[test]
#[ignore = "slow tier"]
fn a_ci_job_refreshes_staging_promotes_it_and_removes_a_preview() {
    let job = Job::launch();
    let pages = job.pages_during(|| {
        job.deploy("staging", 2, &["mail", "phone"]);
        job.0.ok("token update staging --allow backups=prod_db");
        job.succeeds(
            "staging",
            &format!("{REFRESH} -- sh -c \"{SCRUB} {OVERWRITE}\""),
        );
        assert_eq!(job.page("staging"), "v2|nobody|-");
        for (stack, has_it) in [("prod", true), ("staging", false)] {
            let search = format!("grep -rlw anna /run/lab/store/data/volumes/{stack}_rows || true");
            let files = job.0.cluster.shell(ON, &search);
            assert_eq!(!files.is_empty(), has_it, "{stack}: {files}");
        }
        let former = "$(skep volume ls --cluster -q | grep outdated)";
        let removal = format!("skep volume rm --node node-1 {former}");
        job.ends("staging", &removal, 0, "staging_rows.outdated-");
        job.ends("staging", "skep stack history staging", 0, "in staging_db");
        job.ends(
            "staging",
            "skep stack deploy --build staging",
            0,
            "nothing to do",
        );
        job.promote();

        job.deploy("pr-1", 3, &["mail"]);
        job.0
            .write("app/idle.yaml", "services: {idle: {image: skep/hello}}");
        job.succeeds("pr-1", "skep stack deploy -q --prune -c idle.yaml pr-1");
        job.ends("pr-1", "skep stack rm --volumes pr-1", 0, "pr-1_rows");
    });
    assert_eq!(pages, ["v1|anna", "v2|anna|-"]);

    job.succeeds("staging", "skep stack rm --volumes staging");
    assert_eq!(job.0.ok("volume ls --cluster -q"), "prod_rows\n");
}

#[test]
#[ignore = "slow tier"]
fn a_refresh_needs_its_right_and_fails_unless_staging_works() {
    let job = Job::launch();
    job.ends("staging", REFRESH, 15, "--allow 'backups=prod_db'");
    job.0.ok("token update staging --allow backups=prod_db");
    for (command, reason) in [
        ("backup restore prod_db", "not for"),
        ("backup restore prod_db --from prod_db", "not for"),
        ("backup restore staging_db", "backups=staging_db"),
        (
            "backup restore staging_db --from prod_web",
            "backups=prod_web",
        ),
        ("drill restore staging_db --from prod_db", "the role admin"),
        ("backup restore --cancel prod_db", "the role stack"),
        ("backup ls", "the role stack"),
        ("backup now prod_db", "not for"),
    ] {
        job.ends("staging", &format!("skep {command}"), 15, reason);
    }

    job.succeeds(
        "staging",
        "echo \"insert into users values ('tester')\" | sql",
    );
    let failing = format!("{REFRESH} --start-timeout 5s -- sh -c 'echo no luck; false'");
    job.ends("staging", &failing, 1, "no luck");
    job.ends("staging", REFRESH, 1, "may hold the passwords of prod_db");
    let as_admin = REFRESH.trim_start_matches("skep ");
    let refused = job.0.cluster.skep_output(ON, as_admin);
    assert!(refused.err.contains("--as-is"), "{refused:?}");
    assert_eq!(job.page("staging"), "v1|tester");

    // Without a command, the database has the password of production.
    job.ends(
        "staging",
        &format!("{REFRESH} --as-is"),
        11,
        "staging_migrate",
    );

    // A dump is loaded first, and the command then finds its data.
    let bin = "/usr/lib/postgresql/15/bin";
    let dump = format!("{bin}/pg_dump -h /tmp");
    let load = format!("{bin}/psql -h /tmp -v ON_ERROR_STOP=1");
    for stack in ["prod", "staging"] {
        let flags = format!("--backup-dump '{dump}' --backup-load '{load}'");
        job.succeeds(stack, &format!("skep service update -q {flags} {stack}_db"));
    }
    job.succeeds("prod", "skep backup now prod_db");
    job.succeeds("staging", &format!("{REFRESH} -- sh -c \"{SCRUB}\""));
    assert_eq!(job.page("staging"), "v1|nobody");
    assert_eq!(job.page("prod"), "v1|anna");
}

#[test]
#[ignore = "slow tier"]
fn a_refresh_fails_if_only_the_route_shows_the_wrong_password() {
    let job = Job::launch();
    job.0.ok("token update staging --allow backups=prod_db");

    // Neither the migration nor the health check uses the database.
    job.0.write(
        "app/blind.yaml",
        "services: {migrate: {command: [sh, -c, ':']}, web: {healthcheck: {test: ':', interval: 1s}}}",
    );
    let deploy = "skep stack deploy -q -c compose.yaml -c blind.yaml staging";
    job.succeeds("staging", deploy);

    // The second time, the tasks before it have failed too.
    for _ in 0..2 {
        let forgetful = format!("{REFRESH} -- sh -c :");
        job.ends("staging", &forgetful, 11, "on the restored data");
        assert!(
            job.page("staging")
                .contains("password authentication failed")
        );
    }
    job.succeeds("staging", &format!("{REFRESH} -- sh -c \"{SCRUB}\""));
    assert_eq!(job.page("staging"), "v1|nobody");
}

#[test]
#[ignore = "slow tier"]
fn a_refresh_judges_the_route_of_a_service_that_has_its_own_data() {
    let job = Job::new();
    job.0.write("app/page.sql", "");
    job.0.write("app/migrate.sql", "");
    job.0.write(
        "app/index.cgi",
        r"#!/bin/sh
test $(cat /rows/owner) = $OWNER || printf 'Status: 500 Error\r\n'
printf 'Content-Type: text/plain\r\n\r\n%s' $(cat /rows/owner)
",
    );
    job.0.write(
        "app/compose.yaml",
        "services:
  db:
    build: .
    user: '0'
    init: true
    command: [sh, -c, 'test -e /rows/owner || echo $$OWNER >/rows/owner; exec /app/busybox httpd -f -p 8000 -h /app']
    environment: ['OWNER=${COMPOSE_PROJECT_NAME}']
    volumes: [rows:/rows]
    deploy: {update_config: {monitor: 1s}}
    x-skep: {routes: ['http://${COMPOSE_PROJECT_NAME}.test']}
volumes:
  rows:
",
    );
    for stack in ["prod", "staging"] {
        job.succeeds(stack, &format!("skep stack deploy -q --build {stack}"));
    }
    job.succeeds("prod", "skep backup now prod_db");
    job.0.ok("token update staging --allow backups=prod_db");

    let forgetful = format!("{REFRESH} -- sh -c :");
    job.ends("staging", &forgetful, 11, "on the restored data");
    assert!(job.page("staging").starts_with("HTTP/1.0 500"));

    let adapting = format!("{REFRESH} -- sh -c 'echo staging >/rows/owner'");
    job.succeeds("staging", &adapting);
    assert_eq!(job.page("staging"), "staging");
}

#[test]
#[ignore = "slow tier"]
fn neither_a_promotion_nor_a_refresh_runs_a_migration_that_staging_has_rolled_back() {
    let job = Job::launch();
    job.0.ok("token update staging --allow backups=prod_db");
    job.deploy("staging", 2, &["mail", "undone"]);
    job.succeeds("staging", "skep stack rollback -q staging");

    job.promote();
    job.succeeds("staging", &format!("{REFRESH} -- sh -c \"{SCRUB}\""));
    for stack in ["prod", "staging"] {
        let query = "echo 'select undone from users' | sql";
        job.ends(stack, query, 3, "does not exist");
    }

    // Production changes a variable while staging is ahead, and keeps its images.
    job.deploy("staging", 3, &["mail"]);
    job.0.write(
        "app/prod.yaml",
        "services: {web: {environment: [A=1], build: {context: ., args: {B: '2'}}}}",
    );
    let deploy = "skep stack deploy -q -c compose.yaml -c prod.yaml prod";
    job.ends("prod", &format!("{deploy} --plan"), 2, "~ service prod_web");
    job.succeeds("prod", deploy);
    job.ends("prod", &format!("{deploy} --plan"), 0, "");
    assert_eq!(job.page("prod"), "v1|anna");
    let deploy = &format!("{deploy} --images-from staging");
    job.ends("prod", deploy, 15, "was built with another build.args.B");
    assert_eq!(job.page("prod"), "v1|anna");
    job.succeeds(
        "staging",
        "skep stack deploy -q -c compose.yaml -c prod.yaml staging",
    );
    let without = "skep stack deploy -q --images-from staging prod";
    job.ends("prod", without, 15, "was built with another build.args.B");
    job.succeeds("prod", deploy);
    assert_eq!(job.page("prod"), "v3|anna");
}

/// The recipe of the manual.
#[test]
#[ignore = "slow tier"]
fn a_database_password_is_rotated_without_a_failed_request() {
    let job = Job::launch();
    job.succeeds("prod", "skep service scale -q prod_web=2");
    let database = job.0.task("prod_db");

    let pages = job.pages_during(|| {
        for (new, old) in [("app_b", "app_a"), ("app_a", "app_b")] {
            let script = format!(
                "password=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')
echo \"alter role {new} login password '$password'\" | sql
printf 'postgres://{new}:%s@db/postgres' $password >prod.url
skep secret rotate --rolling prod_database_url prod.url
echo 'alter role {old} nologin password null' | sql"
            );
            job.succeeds("prod", &script);
        }
        job.promote();
    });
    assert_eq!(pages, ["v1|anna"]);
    assert_eq!(job.0.task("prod_db")["id"], database["id"]);

    // A rotation runs no migration, so a refresh has to give that the new login.
    job.0.ok("token update staging --allow backups=prod_db");
    let script = format!(
        "echo \"alter role app_b login password 'new'\" | sql
printf 'postgres://app_b:new@db/postgres' >staging.url
skep secret rotate --rolling staging_database_url staging.url
{REFRESH} -- /usr/lib/postgresql/15/bin/psql -h /tmp -c \"alter role app_b login password 'new'; alter role app_a nologin\""
    );
    job.succeeds("staging", &script);

    let old = "skep exec prod_web psql postgres://app_a:prod-secret@db/postgres -c ''";
    job.ends("prod", old, 2, "password authentication failed");
}

#[test]
#[ignore = "slow tier"]
fn a_rotation_to_a_wrong_password_is_undone_despite_a_health_check_and_in_scheduled_jobs() {
    let job = Job::launch();
    job.0.write(
        "app/more.yaml",
        r#"services:
  web: {healthcheck: {test: ':', interval: 1s}}
  report:
    build: .
    secrets: [database_url]
    command: [sh, -c, 'psql "$$(cat /run/secrets/database_url)" -c ""']
    restart: 'no'
    x-skep: {schedule: '@yearly'}
"#,
    );
    let deploy = "skep stack deploy -q --build -c compose.yaml -c more.yaml staging";
    job.succeeds("staging", deploy);

    let rotation = "printf 'postgres://app_a:typo@db/postgres' | skep secret rotate --rolling staging_database_url -";
    job.ends("staging", rotation, 10, "with 500");
    assert_eq!(job.page("staging"), "");
    job.succeeds("staging", "skep job run staging_report");
}
