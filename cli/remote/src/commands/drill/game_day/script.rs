//! Parses and validates a game day file before any drill runs.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::ValueEnum;
use serde::Deserialize;
use skep_deploy::drill::driver::{DrillOptions, MeasureOptions, Probe, Script, Step};
use skep_proto::drill::{DrillKind, Fill, MAX_DURATION, PAUSE as PAUSE_DRILL, REBOOT};
use skep_proto::limits::INPUT_FILE;

use crate::args::read;
use crate::commands::drill::args::KindArg;
use crate::commands::drill::probe;
use skep_fs::input;

/// The maximum number of steps.
const MAX_STEPS: usize = 64;
/// The maximum pause or wait.
const MAX_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);
/// The defaults, which match those of a single drill.
const FAULT_DURATION: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(10);
const WAIT: Duration = Duration::from_secs(60);
const MAX_RECOVERY: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const RATE: u32 = 20;
/// The allowed requests per second.
const RATES: std::ops::RangeInclusive<u32> = 1..=200;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawScript {
    #[serde(default)]
    name: String,
    pause: Option<DurationValue>,
    wait: Option<DurationValue>,
    #[serde(rename = "for")]
    lasts: Option<DurationValue>,
    max_recovery: Option<DurationValue>,
    max_lost: Option<u64>,
    probe: Option<Vec<ProbeUrl>>,
    no_probe: Option<bool>,
    rate: Option<u32>,
    probe_timeout: Option<DurationValue>,
    #[serde(default, rename = "step")]
    steps: Vec<RawStep>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawStep {
    drill: Kind,
    target: Option<String>,
    pause: Option<DurationValue>,
    wait: Option<DurationValue>,
    #[serde(rename = "for")]
    lasts: Option<DurationValue>,
    max_recovery: Option<DurationValue>,
    max_lost: Option<u64>,
    probe: Option<Vec<ProbeUrl>>,
    no_probe: Option<bool>,
    rate: Option<u32>,
    probe_timeout: Option<DurationValue>,
    reserve: Option<Size>,
    allow_shared: Option<bool>,
}

/// A duration in flag syntax.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
struct DurationValue(Duration);

impl TryFrom<String> for DurationValue {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        read::duration(&text).map(Self)
    }
}

/// A size in flag syntax.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
struct Size(u64);

impl TryFrom<String> for Size {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        read::bytes(&text).map(Self)
    }
}

/// A probe URL in the syntax of `--probe`.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
struct ProbeUrl(Probe);

impl TryFrom<String> for ProbeUrl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        probe::read(&text).map(Self)
    }
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
struct Kind {
    kind: DrillKind,
    has_duration: bool,
}

impl Kind {
    fn name(self) -> String {
        self.kind
            .name(FAULT_DURATION * u32::from(self.has_duration))
    }
}

impl TryFrom<String> for Kind {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let with_duration = [
            (REBOOT, DrillKind::RestartDaemon),
            (PAUSE_DRILL, DrillKind::Task),
        ];
        if let Some((_, kind)) = with_duration.iter().find(|(name, _)| *name == text) {
            return Ok(Self {
                kind: *kind,
                has_duration: true,
            });
        }
        let found = KindArg::from_str(&text, false).map(DrillKind::from);
        found
            .map(|kind| Self {
                kind,
                has_duration: kind.lasts(),
            })
            .map_err(|_| {
                let mut all: Vec<String> = DrillKind::ALL.iter().map(ToString::to_string).collect();
                all.extend(with_duration.map(|(name, _)| name.to_owned()));
                format!(
                    "unknown drill \"{text}\"; expected one of {}",
                    all.join(", ")
                )
            })
    }
}

/// Loads a game day file.
///
/// # Errors
/// Fails with the location of the problem and what is expected.
pub(crate) fn load(file: &Path) -> anyhow::Result<Script> {
    let named = || format!("game day file {}", file.display());
    let text = input::text_file(file, INPUT_FILE).with_context(named)?;
    parse(&text).with_context(|| format!("{} is invalid", named()))
}

/// Parses the content of a game day file.
///
/// # Errors
/// Fails with the location of the problem and what is expected.
pub(crate) fn parse(text: &str) -> anyhow::Result<Script> {
    let form: RawScript = toml::from_str(text)?;
    match form.steps.len() {
        0 => bail!("it has no steps; write each as [[step]] with drill = \"KIND\""),
        count if count > MAX_STEPS => bail!("it has {count} steps; the maximum is {MAX_STEPS}"),
        _ => {}
    }
    let steps = form.steps.iter().enumerate().map(|(place, step)| {
        let number = place.saturating_add(1);
        build_step(&form, step).with_context(|| format!("step {number} ({})", step.drill.name()))
    });
    Ok(Script {
        steps: steps.collect::<Result<_, _>>()?,
        name: form.name,
    })
}

fn build_step(all: &RawScript, step: &RawStep) -> anyhow::Result<Step> {
    let Kind { kind, has_duration } = step.drill;
    if kind == DrillKind::Leader && step.target.is_some() {
        bail!("target: a leader drill always targets the current leader; remove it");
    }
    if kind != DrillKind::Disk && (step.reserve.is_some() || step.allow_shared.is_some()) {
        bail!(
            "reserve, allow-shared: a drill of kind {} fills no disk; remove them",
            step.drill.name()
        );
    }
    if !has_duration && step.lasts.is_some() {
        bail!("for: a drill of kind {kind} has no duration; remove it");
    }
    let or = |own: Option<DurationValue>, of_all: Option<DurationValue>, default: Duration| {
        own.or(of_all).map_or(default, |span| span.0)
    };
    let duration = if has_duration {
        or(step.lasts, all.lasts, FAULT_DURATION)
    } else {
        Duration::ZERO
    };
    if has_duration && !(Duration::from_secs(1)..=MAX_DURATION).contains(&duration) {
        bail!(
            "for: the duration must be between 1 s and {} s",
            MAX_DURATION.as_secs()
        );
    }
    let (pause, wait) = (
        or(step.pause, all.pause, PAUSE),
        or(step.wait, all.wait, WAIT),
    );
    if pause.max(wait) > MAX_PAUSE {
        bail!("pause, wait: at most {} h", MAX_PAUSE.as_secs() / 60 / 60);
    }
    Ok(Step {
        wanted: DrillOptions {
            kind,
            target: step.target.clone(),
            lasts: duration,
            fill: (kind == DrillKind::Disk).then(|| Fill {
                reserve: step.reserve.map_or(0, |size| size.0),
                shared: step.allow_shared.unwrap_or_default(),
            }),
            measure: measured(all, step)?,
        },
        pause,
        wait,
    })
}

fn measured(all: &RawScript, step: &RawStep) -> anyhow::Result<MeasureOptions> {
    let or = |own: Option<DurationValue>, of_all: Option<DurationValue>, default: Duration| {
        own.or(of_all).map_or(default, |span| span.0)
    };
    // A step's own settings override the file's defaults.
    let asks = step.probe.is_some() || step.max_lost.is_some();
    let no_probe = step.no_probe.unwrap_or(!asks && all.no_probe == Some(true));
    if no_probe && asks {
        bail!("no-probe: no requests are sent; leave out probe and max-lost");
    }
    let places = step.probe.as_ref().or(all.probe.as_ref());
    let places = places.filter(|_| !no_probe);
    let rate = step.rate.or(all.rate).unwrap_or(RATE);
    if !RATES.contains(&rate) {
        bail!(
            "rate: {rate} requests a second; expected between {} and {}",
            RATES.start(),
            RATES.end()
        );
    }
    Ok(MeasureOptions {
        max_recovery: or(step.max_recovery, all.max_recovery, MAX_RECOVERY),
        max_lost: step.max_lost.or(all.max_lost).filter(|_| !no_probe),
        probe: places.map_or_else(Vec::new, |places| {
            places.iter().map(|place| place.0.clone()).collect()
        }),
        no_probe,
        rate,
        probe_timeout: or(step.probe_timeout, all.probe_timeout, PROBE_TIMEOUT),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: &str = r#"
        name = "May"
        max-recovery = "20s"
        max-lost = 0
        pause = "1m"

        [[step]]
        drill = "task"
        target = "web"
        pause = "0s"

        [[step]]
        drill = "link"
        for = "30s"
        max-recovery = "10s"
        probe = ["http://:8080/"]

        [[step]]
        drill = "leader"
        no-probe = true

        [[step]]
        drill = "disk"
        reserve = "1m"
    "#;

    #[test]
    fn defaults_apply_where_a_step_sets_nothing() {
        let script = parse(WHOLE).unwrap();
        assert_eq!(script.name, "May");
        let steps = script.steps.iter().map(|step| {
            let wanted = &step.wanted;
            let secs = |it: Duration| it.as_secs();
            (
                wanted.kind,
                secs(wanted.lasts),
                secs(wanted.measure.max_recovery),
                wanted.measure.max_lost,
                secs(step.pause),
                wanted.measure.probe.len(),
            )
        });
        assert_eq!(
            steps.collect::<Vec<_>>(),
            [
                (DrillKind::Task, 0, 20, Some(0), 0, 0),
                (DrillKind::Link, 30, 10, Some(0), 60, 1),
                (DrillKind::Leader, 15, 20, None, 60, 0),
                (DrillKind::Disk, 15, 20, Some(0), 60, 0),
            ]
        );
        assert!(script.steps[2].wanted.measure.no_probe);
        let fill = script.steps[3].wanted.fill.unwrap();
        assert_eq!((fill.reserve, fill.shared), (1 << 20, false));
        assert_eq!(script.steps[0].wanted.target.as_deref(), Some("web"));
    }

    #[test]
    fn the_example_is_read() {
        let script = parse(include_str!(
            "../../../../../../deploy/examples/game-day.toml"
        ))
        .unwrap();
        assert_eq!(script.steps.len(), 4);
        assert_eq!(script.steps[1].wanted.measure.max_lost, Some(0));
    }

    #[test]
    fn errors_give_the_location_and_the_expected_value() {
        let step = "[[step]]\ndrill = \"link\"\n";
        for (text, why) in [
            ("", "it has no steps"),
            ("[[step]]\ntarget = \"web\"", "missing field `drill`"),
            (
                "[[step]]\ndrill = \"disc\"",
                "unknown drill \"disc\"; expected one of task",
            ),
            (&format!("{step}fro = \"3s\""), "unknown field `fro`"),
            (&format!("{step}for = \"soon\""), "soon"),
            (&format!("{step}for = \"2h\""), "step 1 (link)"),
            (&format!("{step}rate = 0"), "between 1 and 200"),
            (
                &format!("{step}probe = [\"ftp://a/\"]"),
                "http://HOST:PORT/PATH",
            ),
            (
                &format!("{step}no-probe = true\nmax-lost = 1"),
                "leave out probe",
            ),
            (&format!("{step}pause = \"90h\""), "at most 24 h"),
            (
                "[[step]]\ndrill = \"leader\"\ntarget = \"n1\"",
                "the current leader",
            ),
            (
                "[[step]]\ndrill = \"task\"\nfor = \"3s\"",
                "has no duration",
            ),
            (&format!("{step}reserve = \"1m\""), "fills no disk"),
            (&step.repeat(MAX_STEPS + 1), "the maximum is 64"),
        ] {
            let error = format!("{:#}", parse(text).unwrap_err());
            assert!(error.contains(why), "{text}: no \"{why}\" in {error}");
        }
    }
}
