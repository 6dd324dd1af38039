//! One property for each parser, as a function over bytes: seeded tests call them, and a fuzz target can.
//!
//! Each panics if the parser does, if its result is larger than the limits allow, or if what it prints does not read
//! back equal.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde_json::json;
use skep_cli::args::read;
use skep_deploy::stack::{Project, ProjectEnv, Request, convert};
use skep_manager::record;
use skep_manager::state::State;
use skep_proto::channel::{AccessToken, JoinToken};
use skep_proto::constraint::Constraint;
use skep_proto::image::{familiar, split_registry};
use skep_proto::limits::STACK_EXPANDED;
use skep_proto::template::{Dialect, Template};
use skep_proto::token::ImagePattern;
use skep_proto::unlock::UnlockKey;
use skep_proto::{port, unit, validate};

use crate::builders;

/// Templates of every dialect make no more text than the work that they are given.
pub fn template(bytes: &[u8]) {
    const WORK: usize = 1 << 20;
    let dot = json!({"Name": "web", "Labels": {"a": "1"}, "List": [1, -2.5, "x", null]});
    for dialect in [Dialect::Format, Dialect::Spec, Dialect::File] {
        if let Ok(template) = Template::read_as(dialect, &String::from_utf8_lossy(bytes)) {
            drop(template.check(&dot));
            let made = template.run_within(&dot, &mut { WORK });
            assert!(made.unwrap_or_default().len() <= WORK);
        }
    }
}

/// A constraint that is accepted prints as one that means the same for a node.
pub fn constraint(bytes: &[u8]) {
    let Ok(constraint) = String::from_utf8_lossy(bytes).parse::<Constraint>() else {
        return;
    };
    let node = builders::up_node(1);
    let again = constraint.to_string().parse::<Constraint>();
    assert_eq!(
        again.map(|it| it.met_by(&node)),
        Ok(constraint.met_by(&node))
    );
}

/// A text stands for as many ports as were counted before it was expanded.
pub fn ports(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(ports) = port::ports(&text) {
        assert_eq!(ports.len(), port::count(&text));
    }
    drop(read::ports(&text));
    drop(read::target_port(&text));
}

/// Mounts in both forms, and the other options of a container.
pub fn options(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut container = builders::task_spec().container;
    container.mounts.extend(read::mount::mount(&text));
    container.mounts.extend(read::mount::short(&text));
    container
        .privileges
        .devices
        .extend(read::container::device(&text));
    container.ulimits.extend(read::container::ulimit(&text));
    container.hosts.extend(read::container::host(&text));
    drop(validate::container(&container));
    drop(read::file::file_options(&text));
    drop(read::network(&text));
    drop(read::container::command(&text));
    drop((
        unit::duration(&text),
        unit::bytes(&text),
        unit::signal(&text),
    ));
    drop((unit::cpus(&text), unit::share(&text)));
}

/// Env files of `--env-file`, and `.env` files with their interpolation.
pub fn env_file(bytes: &[u8]) {
    if let Ok(entries) = read::container::env_file(&String::from_utf8_lossy(bytes)) {
        assert!(entries.len() <= bytes.len());
    }
    let compose = b"services: {web: {image: web, env_file: .env, hostname: '${A:-a}'}}";
    reads_back(compose, bytes);
}

/// Interpolation of one value of a compose file.
pub fn interpolation(bytes: &[u8]) {
    let value = String::from_utf8_lossy(bytes);
    let file = json!({"services": {"web": {"image": "web", "environment": {"V": value}}}});
    reads_back(file.to_string().as_bytes(), b"A=1\nEMPTY=");
}

/// A whole compose file.
pub fn compose(bytes: &[u8]) {
    reads_back(bytes, b"A=1");
}

/// What `stack config` prints of a project loads as the same project.
fn reads_back(compose: &[u8], dotenv: &[u8]) {
    let Ok(printed) = canonical(compose, dotenv) else {
        return;
    };
    assert!(printed.len() <= STACK_EXPANDED.max);
    assert_eq!(canonical(printed.as_bytes(), dotenv).as_ref(), Ok(&printed));
}

fn canonical(compose: &[u8], dotenv: &[u8]) -> Result<String, String> {
    let read = |path: &Path| match path.to_str() {
        Some("/stack/compose.yaml") => Ok(compose.to_vec()),
        Some("/stack/.env") => Ok(dotenv.to_vec()),
        _ => Err(io::ErrorKind::NotFound.into()),
    };
    let around = ProjectEnv {
        read: &read,
        variables: BTreeMap::new(),
        directory: "/stack".into(),
    };
    let project = Project::load(&Request::default(), &around).map_err(|it| it.to_string())?;
    drop(convert("stack", &project, &around));
    Ok(project.canonical())
}

/// Join tokens, access tokens and unlock keys print as texts that read back equal.
pub fn tokens(bytes: &[u8]) {
    fn check<T: std::str::FromStr + ToString>(text: &str) {
        if let Ok(printed) = text.parse::<T>().map(|it| it.to_string()) {
            let again = printed.parse::<T>().ok().map(|it| it.to_string());
            assert_eq!(again, Some(printed));
        }
    }
    let text = String::from_utf8_lossy(bytes);
    check::<JoinToken>(&text);
    check::<AccessToken>(&text);
    drop(text.parse::<UnlockKey>());
}

/// `PATTERN IMAGE`: a pattern for Docker Hub matches no image of another registry.
pub fn image_pattern(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (pattern, image) = text.split_once(' ').unwrap_or((&text, "r.io/web"));
    drop(pattern.parse::<ImagePattern>());
    let Ok(pattern) = format!("docker.io/{pattern}").parse::<ImagePattern>() else {
        return;
    };
    if validate::image("IMAGE", image).is_ok() && pattern.fits(image) {
        assert_eq!(split_registry(&familiar(image)).0, "docker.io");
    }
}

/// A record of the Raft log that decodes can be applied, and encodes as an equal one.
pub fn log_record(bytes: &[u8]) {
    drop(record::decode_object(bytes));
    if let Ok(entry) = record::decode_entry(bytes) {
        State::default().apply(1, &entry);
        assert_eq!(
            record::decode_entry(&record::encode_entry(&entry)),
            Ok(entry)
        );
    }
}

/// A line of a container's log holds no more than was written.
pub fn log_line(bytes: &[u8]) {
    if let Some(record) = skep_runtime::logs::parse_line(bytes) {
        assert!(record.line.len() <= bytes.len());
    }
}
