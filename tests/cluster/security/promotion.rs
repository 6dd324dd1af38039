//! A CI job with only stack tokens deploys staging, promotes it, does its daily work and removes a preview.

use super::stack_tokens::Shell;

/// Defines `as TOKEN ARGS...`, and `version STACK`, which prints what its web service runs.
const FUNCTIONS: &str = r#"as() { token=$1; shift; SKEP_HOST=tcp://$host SKEP_TOKEN=$(cat $token.token) skep-tested "$@"; }
version() { skep-tested exec $1_web sh -c 'echo version $VERSION'; }
build() { printf 'FROM localhost/box\nENV VERSION=%s\n' $1 >app/Dockerfile; as staging stack deploy -q --build -c app/app.yml staging; }
"#;

const APP: &str = "services:
  web:
    build: .
    command: [sh, -c, 'echo started; echo row >>/rows/file; sleep 999']
    init: true
    volumes: [rows:/rows]
    deploy: {update_config: {monitor: 1s}}
  report: {image: localhost/box, command: [sh, -c, 'echo reported'], x-skep: {schedule: '@yearly'}}
volumes: {rows: {}}";

struct Job(Shell);

impl Job {
    fn new() -> Self {
        let job = Self(Shell::new());
        job.succeeds(&format!(
            "mkdir app; echo \"{APP}\" >app/app.yml
for stack in staging prod; do skep-tested token create --stack $stack --allow image=localhost/box -o $stack.token $stack; done
build 1"
        ));
        job
    }

    #[track_caller]
    fn succeeds(&self, script: &str) -> String {
        self.0.succeeds(&format!("{FUNCTIONS}{script}"))
    }

    #[track_caller]
    fn prints(&self, script: &str, expected: &str) {
        let output = self.succeeds(script);
        assert!(output.contains(expected), "{script}: {output}");
    }

    #[track_caller]
    fn refuses(&self, script: &str, reason: &str) {
        self.0.refuses(&format!("{FUNCTIONS}{script}"), reason);
    }
}

#[test]
#[ignore = "slow tier"]
fn production_takes_the_images_of_staging_and_nothing_more_of_it() {
    let job = Job::new();
    let promote = "as prod stack deploy -q --images-from staging -c app/app.yml prod";
    job.refuses(promote, "skep token update prod --allow 'releases=staging'");
    job.succeeds("skep-tested token update prod --allow releases=staging");
    job.prints(&format!("{promote}; version prod"), "version 1");
    job.prints("as prod stack history prod", "images of staging, release 1");
    for command in [
        "service inspect staging_web",
        "stack rollback --plan staging",
        "service rm staging_web",
        "logs staging_web",
        "job run staging_report",
    ] {
        job.refuses(&format!("as prod {command}"), "token \"prod\"");
    }

    // A build that is not deployed takes the name from the image that staging runs.
    job.prints("build 2; version prod", "version 1");
    job.succeeds("echo 'FROM localhost/box' | as staging build -t staging_web -");
    job.prints(&format!("{promote}; version prod"), "version 2");
    job.prints("as prod stack rollback -q prod; version prod", "version 1");

    job.succeeds("skep-tested token update prod --allow-rm releases=staging --expires 1h");
    job.refuses(promote, "releases=staging");
    job.refuses(
        "skep-tested token update prod --allow-rm releases=staging",
        "no such entry",
    );
    job.refuses(
        "as prod token update prod --expires never",
        "the role stack",
    );
}

#[test]
#[ignore = "slow tier"]
fn a_stack_token_does_the_daily_work_of_its_stack_and_removes_its_volumes() {
    let job = Job::new();
    let lacking = "echo \"services:
  a: {image: skep/hello, ports: ['8080:80']}
  b: {image: skep/hello, volumes: ['/tmp:/d']}\" >more.yml; as prod stack deploy -c more.yml prod";
    job.refuses(
        lacking,
        "skep token update prod --allow 'bind=/tmp' --allow 'port=8080'",
    );
    let building = "echo \"services:
  a: {build: app, image: web, ports: ['8080:80']}
networks: {default: {ipam: {config: [{subnet: 10.77.0.0/24}]}}}\" >more.yml; as prod stack deploy --build -c more.yml prod";
    job.refuses(
        building,
        "skep token update prod --allow 'build=web:latest' --allow 'port=8080' --allow 'setting=subnet'",
    );

    let based = "echo \"services:
  a: {build: {dockerfile_inline: FROM staging_web}, ports: ['8080:80'], networks: [proxy], secrets: [key]}
networks: {proxy: {external: true}}
secrets: {key: {external: true}}\" >more.yml; as prod stack deploy --build -c more.yml prod";
    job.refuses(
        based,
        "skep token update prod --allow 'image=staging_web:latest' --allow 'network=proxy' --allow 'port=8080' --allow 'secret=key'",
    );

    job.succeeds("skep-tested service create -d --name broken --constraint node.hostname==nowhere skep/hello");
    job.0.cluster.until("status has a problem", || {
        job.succeeds("skep-tested status || :").contains("broken")
    });
    job.prints("as staging status", "2 of 2 without a problem");
    job.prints("as staging job run staging_report", "reported");
    assert!(!job.succeeds("as prod job ls").contains("staging"));

    job.prints("as staging logs staging_web", "started");
    job.prints(
        "as staging restart staging_web; as staging stack restart staging; as staging exec staging_web cat /rows/file",
        "row\nrow\nrow\n",
    );

    job.succeeds("skep-tested volume create blog_rows");
    assert!(!job.succeeds("as prod volume ls --cluster").contains("rows"));
    job.prints(
        "as staging stack rm --volumes staging",
        "This deletes volume staging_rows on node-1",
    );
    assert_eq!(job.succeeds("skep-tested volume ls -q"), "blog_rows\n");
}

#[test]
#[ignore = "slow tier"]
fn a_restart_follows_the_dependencies_and_refuses_what_it_would_not_restart() {
    let job = Job::new();
    job.succeeds(
        "echo \"services:
  api: {image: skep/hello, depends_on: [db], deploy: {replicas: 2, update_config: {monitor: 100ms}}}
  db: {image: skep/hello, deploy: {update_config: {monitor: 100ms}}}\" >more.yml; as prod stack deploy -q -c more.yml prod",
    );
    let output = job.succeeds("as prod stack restart prod 2>&1");
    assert!(
        output.rfind("prod_db") < output.find("prod_api"),
        "{output}"
    );
    assert!(output.contains("prod_db"), "{output}");

    job.prints(
        "name=$(skep-tested ps -q | head -c 4)
skep-tested service create -q --name $name --init --env WHO=service localhost/box sleep 999
skep-tested exec $name sh -c 'echo in the $WHO'",
        "in the service",
    );

    job.succeeds("as prod service update -q --env-add V=2 --canary 1 prod_api");
    for (command, advice) in [
        ("restart prod_api", "skep rollout promote prod_api"),
        ("stack restart prod", "skep rollout promote prod_api"),
        ("restart staging_report", "skep job run staging_report"),
        ("logs prod_api nosuch", "\"nosuch\""),
    ] {
        job.prints(&format!("! skep-tested {command} 2>&1"), advice);
    }
}

#[test]
#[ignore = "slow tier"]
fn a_plain_deploy_keeps_a_promoted_image_whose_name_has_been_built_again() {
    let job = Job::new();
    let deploy = "skep-tested stack deploy -q -c app/site.yml";
    let script = format!(
        "echo 'services: {{web: {{image: localhost/site, build: ., command: sleep 999, init: true, environment: [A=$A],
  deploy: {{update_config: {{monitor: 100ms}}}}}}}}' >app/site.yml
export A=1; {deploy} --build test; {deploy} --images-from test live
echo 'ENV VERSION=2' >>app/Dockerfile; {deploy} --build test
export A=2; {deploy} live; skep-tested exec live_web sh -c 'echo version $VERSION with $A'"
    );
    job.prints(&script, "version 1 with 2");

    // Each stack has a name of its own, and production's still stands for an earlier build.
    let script = format!(
        "sed -i 's|localhost/site|localhost/$COMPOSE_PROJECT_NAME/site|' app/site.yml
export A=3; {deploy} --build live
echo 'ENV VERSION=3' >>app/Dockerfile; {deploy} --build test; {deploy} --images-from test live
export A=4; {deploy} live; skep-tested exec live_web sh -c 'echo version $VERSION with $A'"
    );
    job.prints(&script, "version 3 with 4");
}

#[test]
#[ignore = "slow tier"]
fn a_stack_leaves_a_volume_that_it_has_adopted_by_name() {
    let job = Job::new();
    job.prints(
        "skep-tested volume create handmade
echo \"services: {db: {image: skep/hello, volumes: ['rows:/a', 'own:/b'], deploy: {update_config: {monitor: 100ms}}}}
volumes: {rows: {name: handmade}, own: {}}\" >more.yml
skep-tested stack deploy -q -c more.yml pr; skep-tested stack rm --volumes pr 2>&1",
        "Volume handmade stays",
    );
    let left = job.succeeds("skep-tested volume ls -q");
    assert_eq!(left, "handmade\nstaging_rows\n");
}
