//! Compares how skep reads generated stack files with `docker stack config` and `docker compose config`, both from
//! conda-forge. None of them talks to a daemon.
//!
//! `SKEP_SEED` and `SKEP_CASES` choose other input. `SKEP_PROGRAM` names another build of skep for the whole projects.

mod generate;
mod projects;
mod values;

use std::path::PathBuf;
use std::sync::LazyLock;

use skep_harness::packages;

const SKEP: &str = env!("CARGO_BIN_EXE_skep-tested");

static DOCKER: LazyLock<PathBuf> =
    LazyLock::new(|| packages::conda("docker-cli", "docker").join("docker"));
static COMPOSE: LazyLock<PathBuf> =
    LazyLock::new(|| packages::conda("docker-compose", "docker-compose").join("docker-compose"));

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}
