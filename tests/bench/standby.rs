//! Benchmarks a standby copy of PostgreSQL under `pgbench`: its cost, what a refresh sends, a planned switch and a promotion.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use skep_harness::cluster::{Cluster, pause};
use skep_harness::{packages, programs};
use skep_proto::option::StandbyOptions;

use crate::cluster;
use crate::report::{Line, shown};
use crate::start::in_node;

const MANAGER: &str = "node-1";
const VOLUMES: &str = "/run/lab/store/data/volumes";
const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";
/// pgbench makes about 15 MB for each step of its scale.
const SCALE_PER_GB: u32 = 67;
const PAGE: usize = 4096;
/// How long the load runs without refreshes, before and after the time with them.
const BASELINE: Duration = Duration::from_mins(1);
/// A first refresh of 10 GB takes minutes.
const TIMEOUT: Duration = Duration::from_mins(40);

const SERVER: &str = "export PGDATA=/rows/db
test -d $PGDATA || { initdb --auth=trust --no-locale --no-sync; echo 'host all all all trust' >>$PGDATA/pg_hba.conf; }
exec postgres -c listen_addresses='*' -c unix_socket_directories=/tmp -c jit=off";
const CLIENT: &str = "trap exit TERM; while :; do pgbench -h db -n -c 4 -T 86400 >/dev/null 2>&1 & wait $!; sleep 0.05; done";

struct Bench {
    cluster: Cluster,
    /// The file system and the size.
    case: String,
    /// Each refresh on request has another interval, because only a change starts one at once.
    requests: u32,
}

impl Bench {
    /// Starts the database on node-2 and its client on the manager. Both workers have their volumes on a loop device.
    fn new(files: &Path, file_system: &str, gigabytes: u32) -> anyhow::Result<Self> {
        let mut bench = Self {
            cluster: cluster::up(1, 2)?,
            case: format!("{gigabytes} GB on {file_system}"),
            requests: 0,
        };
        for node in ["node-2", "node-3"] {
            bench.cluster.lab.stop_daemon(node)?;
            let disk = format!("{}/{node}", files.display());
            let script = format!(
                "truncate -s 64G {disk}; mkfs.{file_system} -q {disk}; mkdir -p {VOLUMES}
                 device=$(losetup --find --show --direct-io=on {disk}); mount $device {VOLUMES}; losetup --detach $device"
            );
            bench.run(node, &["sh", "-ec", &script])?;
            bench.cluster.start(node);
        }
        bench.until(|| Ok(bench.cluster.ready() == 3))?;
        for node in [MANAGER, "node-2", "node-3"] {
            let load = format!("image load -i {}", programs::postgres().display());
            bench.cluster.skep_ok(node, &load);
        }

        bench.skep("network create net")?;
        bench.skep("node update --availability pause node-3")?;
        let flags = "--constraint node.role==worker --mount source=rows,target=/rows --stop-grace-period 5m";
        bench.create("db", flags, SERVER)?;
        bench.skep("node update --availability active node-3")?;
        let scale = gigabytes * SCALE_PER_GB;
        bench.skep(&format!(
            "task exec db pgbench -h /tmp -q -i -I dtGvp -s {scale}"
        ))?;
        bench.sql("checkpoint")?;
        bench.create(
            "client",
            "--constraint node.role==manager --stop-signal TERM",
            CLIENT,
        )?;
        // The second refresh makes the second generation.
        bench.refresh()?;
        bench.refresh()?;
        Ok(bench)
    }

    /// Runs a command for as long as it takes, and returns its output.
    fn run(&self, node: &str, command: &[&str]) -> anyhow::Result<String> {
        let output = self.cluster.lab.exec(node, command)?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{command:?}: {errors}");
        Ok(String::from_utf8(output.stdout)? + &errors)
    }

    fn skep_with(&self, line: &str, last: Option<&str>) -> anyhow::Result<String> {
        let program = self.cluster.lab.program()?.display().to_string();
        let words = [program.as_str()]
            .into_iter()
            .chain(line.split_whitespace());
        self.run(MANAGER, &Vec::from_iter(words.chain(last)))
    }

    fn skep(&self, line: &str) -> anyhow::Result<String> {
        self.skep_with(line, None)
    }

    fn create(&self, name: &str, flags: &str, script: &str) -> anyhow::Result<()> {
        let line = format!(
            "service create -q --name {name} --network net --env PATH={PROGRAMS}:/usr/bin:/bin {flags} postgres:15 sh -c"
        );
        self.skep_with(&line, Some(script)).map(drop)
    }

    fn sql(&self, query: &str) -> anyhow::Result<String> {
        self.skep_with("task exec db psql -h /tmp -Atc", Some(query))
    }

    fn number(&self, query: &str) -> anyhow::Result<f64> {
        let text = self.sql(query)?;
        text.trim()
            .parse()
            .with_context(|| format!("{query}: {text}"))
    }

    fn until(&self, holds: impl Fn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
        let deadline = Timestamp::now() + TIMEOUT;
        while !holds()? {
            ensure!(
                Timestamp::now() < deadline,
                "{}",
                self.skep("volume ls --cluster --format json")?
            );
            pause(Duration::from_secs(1));
        }
        Ok(())
    }

    /// Waits for the end of a refresh that starts from now on.
    fn until_refreshed(&self) -> anyhow::Result<()> {
        // The list has whole seconds.
        let since = Timestamp::now() - Duration::from_secs(1);
        self.until(|| {
            let copies = self
                .cluster
                .try_list(MANAGER, &["volume", "ls", "--cluster"]);
            let captured =
                |copy: &serde_json::Value| copy["captured"].as_str()?.parse::<Timestamp>().ok();
            Ok(copies
                .iter()
                .flatten()
                .filter_map(captured)
                .any(|time| time > since))
        })
    }

    /// Refreshes the copy once.
    fn refresh(&mut self) -> anyhow::Result<()> {
        self.requests += 1;
        pause(Duration::from_secs(1));
        self.skep(&format!(
            "service update -d --standby {}h db",
            self.requests
        ))?;
        self.until_refreshed()
    }

    /// Returns the transactions per second since a time.
    fn rate_since(&self, since: Timestamp) -> anyhow::Result<f64> {
        self.number(&format!(
            "select count(*) / extract(epoch from now() - '{since}') from pgbench_history where mtime > '{since}'"
        ))
    }

    /// Returns the longest time without a transaction that has ended since a time.
    fn gap_since(&self, since: Timestamp) -> anyhow::Result<Duration> {
        let query = format!(
            "select coalesce(extract(epoch from max(gap)), 0) from \
             (select mtime, mtime - lag(mtime) over (order by mtime) gap from pgbench_history) gaps where mtime > '{since}'"
        );
        Ok(Duration::from_secs_f64(self.number(&query)?))
    }

    /// Waits until the client commits again.
    fn until_served(&self) -> anyhow::Result<()> {
        let since = Timestamp::now();
        self.until(|| Ok(self.rate_since(since).is_ok_and(|rate| rate > 0.0)))
    }

    fn rate_alone(&self) -> anyhow::Result<f64> {
        let since = Timestamp::now();
        pause(BASELINE);
        self.rate_since(since)
    }

    fn line(
        &self,
        what: &str,
        measured: String,
        floor: String,
        ratio: f64,
        goal: &'static str,
    ) -> Line {
        let what = format!("{what}, {}", self.case);
        Line {
            what,
            measured,
            floor,
            ratio,
            goal,
        }
    }

    /// Compares whole intervals of `--standby on` with the time before and after them.
    fn cost(&mut self) -> anyhow::Result<Line> {
        let before = self.rate_alone()?;

        self.skep("service update -d --standby on db")?;
        self.until_refreshed()?;
        let since = Timestamp::now();
        let elapsed = || Timestamp::now().duration_since(since).unsigned_abs();
        let mut cycles = 0;
        while elapsed() < 2 * BASELINE {
            self.until_refreshed()?;
            cycles += 1;
        }
        let cycle = elapsed() / cycles;
        let with_copy = self.rate_since(since)?;
        let gap = self.gap_since(since)?;

        self.refresh()?;
        let alone = f64::midpoint(before, self.rate_alone()?);
        Ok(self.line(
            "transactions a second",
            format!(
                "{with_copy:.0}; a refresh every {}, longest pause {}",
                shown(cycle),
                shown(gap)
            ),
            format!("without refreshes {alone:.0}"),
            with_copy / alone,
            "≥ 0.9 ×",
        ))
    }

    /// Measures the transactions that one refresh costs, also in the minute after it. That needs no whole interval.
    fn one_refresh(&mut self) -> anyhow::Result<Line> {
        let before = self.rate_alone()?;
        let since = Timestamp::now();
        let elapsed = || Timestamp::now().duration_since(since).unsigned_abs();
        self.refresh()?;
        let duration = elapsed();
        let during = self.rate_since(since)?;
        pause(BASELINE);
        let window = elapsed();
        let with_recovery = self.rate_since(since)?;
        let gap = self.gap_since(since)?;
        let alone = f64::midpoint(before, self.rate_alone()?);

        let cycle = window.max(duration + StandbyOptions::ON.interval_after(duration));
        let mean = alone - (alone - with_recovery) * window.div_duration_f64(cycle);
        Ok(self.line(
            "transactions a second, from one refresh",
            format!(
                "{during:.0} during its {}, longest pause {}; {mean:.0} if spread over {}",
                shown(duration),
                shown(gap),
                shown(cycle)
            ),
            format!("without refreshes {alone:.0}"),
            mean / alone,
            "≥ 0.9 ×",
        ))
    }

    /// Reads the number after `label` in a file of a node's daemon in /proc.
    fn counter(&self, node: &str, file: &str, label: &str) -> anyhow::Result<f64> {
        let daemon = cluster::daemon(&self.cluster, node)?;
        let text = fs::read_to_string(in_node(
            &self.cluster,
            node,
            &format!("proc/{daemon}/{file}"),
        )?)?;
        let rest = text
            .lines()
            .find_map(|line| line.trim_start().strip_prefix(label));
        let number = rest.and_then(|rest| rest.split_whitespace().next());
        Ok(number
            .with_context(|| format!("{file} has no {label}"))?
            .parse()?)
    }

    /// Compares what the standby node receives with the pages in which its two generations then differ.
    fn sent(&mut self) -> anyhow::Result<Line> {
        let received = |bench: &Self| bench.counter("node-3", "net/dev", "eth0:");
        let before = received(self)?;
        self.refresh()?;
        let sent = received(self)? - before;

        let copies = in_node(
            &self.cluster,
            "node-3",
            &format!("{}/.standby", &VOLUMES[1..]),
        )?;
        let copy = fs::read_dir(copies)?
            .next()
            .context("no standby copy")??
            .path();
        let pages = changed_pages(&copy.join("received"), &copy.join("kept"))?;
        let changed = f64::from(pages) * 4096.0;
        Ok(self.line(
            "a refresh sends",
            megabytes(sent),
            format!("changed pages {}", megabytes(changed)),
            sent / changed,
            "≤ 2 ×",
        ))
    }

    fn idle(&mut self) -> anyhow::Result<Line> {
        self.skep("service scale client=0")?;
        self.sql("vacuum analyze pgbench_branches, pgbench_tellers, pgbench_history")?;
        self.sql("checkpoint")?;
        let size = self.number("select pg_database_size('postgres')")?;

        // PostgreSQL goes on writing now and then, so the quietest of some refreshes counts.
        let mut least = f64::INFINITY;
        for _ in 0..4 {
            let before = self.counter("node-2", "io", "rchar:")?;
            self.refresh()?;
            least = least.min(self.counter("node-2", "io", "rchar:")? - before);
        }
        self.skep("service scale client=1")?;
        Ok(self.line(
            "an idle refresh reads",
            megabytes(least),
            format!("the database {}", megabytes(size)),
            least / size,
            "no content",
        ))
    }

    fn interruption(&self, command: &str) -> anyhow::Result<Duration> {
        let since = Timestamp::now();
        self.skep(command)?;
        self.until_served()?;
        self.gap_since(since)
    }

    fn switch(&mut self) -> anyhow::Result<Line> {
        let restart = self.interruption("service update --force db")?;
        self.refresh()?;
        let switch = self.interruption("node drain --wait node-2")?;
        Ok(self.line(
            "a planned switch stops writes for",
            shown(switch),
            format!("a restart {}", shown(restart)),
            switch.as_secs_f64() / restart.as_secs_f64(),
            "≤ 2 s more",
        ))
    }

    fn promotion(&mut self) -> anyhow::Result<Line> {
        self.skep("node update --availability active node-2")?;
        // The old copy would take the space of a third generation.
        self.skep("volume rm rows --node node-2")?;
        self.refresh()?;
        self.cluster.lab.kill("node-3")?;
        self.until(|| {
            Ok(self
                .skep("service ps --no-trunc db")?
                .contains("until its lease expired"))
        })?;

        let promoted = Timestamp::now();
        self.until(|| Ok(self.skep("volume promote rows").is_ok()))?;
        self.until_served()?;
        let query = format!(
            "select extract(epoch from min(mtime) - '{promoted}') from pgbench_history where mtime > '{promoted}'"
        );
        let served = Duration::from_secs_f64(self.number(&query)?);

        let log = self.skep("task logs --raw --timestamps db.1")?;
        let time = |text: &str| {
            let line = log.lines().rfind(|line| line.contains(text));
            let time = line.and_then(|line| line.split_whitespace().next());
            anyhow::Ok(
                time.with_context(|| format!("no {text} in: {log}"))?
                    .parse::<Timestamp>()?,
            )
        };
        let recovery = time("ready to accept")?
            .duration_since(time("starting PostgreSQL")?)
            .unsigned_abs();
        Ok(self.line(
            "from a promotion to the first commit",
            shown(served),
            format!("PostgreSQL's recovery {}", shown(recovery)),
            served.as_secs_f64() / recovery.as_secs_f64(),
            "≤ 5 s more",
        ))
    }
}

fn megabytes(bytes: f64) -> String {
    format!("{:.1} MB", bytes / 1e6)
}

/// Counts the pages of the files in `new` that differ from those in `old`. Whatever a file lacks counts as zeros.
fn changed_pages(new: &Path, old: &Path) -> anyhow::Result<u32> {
    let about = new.symlink_metadata()?;
    let mut pages = 0;
    if about.is_dir() {
        for entry in fs::read_dir(new)? {
            let name = entry?.file_name();
            pages += changed_pages(&new.join(&name), &old.join(&name))?;
        }
    } else if about.is_file() {
        let files = [Some(File::open(new)?), File::open(old).ok()];
        for offset in (0..about.len()).step_by(PAGE) {
            let mut contents = [[0; PAGE]; 2];
            for (file, content) in files.iter().zip(&mut contents) {
                file.as_ref()
                    .map(|file| file.read_at(content, offset))
                    .transpose()?;
            }
            pages += u32::from(contents[0] != contents[1]);
        }
    }
    Ok(pages)
}

type Figure = fn(&mut Bench) -> anyhow::Result<Line>;

/// In their order, with the names for `SKEP_BENCH_FIGURES`. The promotion needs the switch.
const FIGURES: [(&str, Figure); 6] = [
    ("refresh", Bench::one_refresh),
    ("cost", Bench::cost),
    ("sent", Bench::sent),
    ("idle", Bench::idle),
    ("switch", Bench::switch),
    ("promotion", Bench::promotion),
];

/// Needs `mkfs.xfs`, and five times the size of the database on the disk.
pub fn measure(file_system: &str, lines: &mut Vec<Line>) -> anyhow::Result<()> {
    let gigabytes = cluster::size("SKEP_BENCH_GB")?.unwrap_or(1);
    let files = tempfile::tempdir_in(packages::cache())?;
    let mut bench = Bench::new(files.path(), file_system, gigabytes)?;
    let chosen = std::env::var("SKEP_BENCH_FIGURES").ok();
    let is_chosen = |name: &str| {
        chosen
            .as_ref()
            .is_none_or(|list| list.split(',').any(|item| item == name))
    };
    for (_, figure) in FIGURES.into_iter().filter(|(name, _)| is_chosen(name)) {
        let line = figure(&mut bench)?;
        eprintln!("{}: {}; {}", line.what, line.measured, line.floor);
        lines.push(line);
    }
    Ok(())
}
