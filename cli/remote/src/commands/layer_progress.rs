//! The layers of a pull or a push: progress bars on a terminal, otherwise one line per layer and phase.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use skep_proto::wire;

use crate::output;

pub(super) enum LayerDisplay {
    Quiet,
    Bars(MultiProgress, BTreeMap<Vec<u8>, ProgressBar>),
    Lines(BTreeMap<Vec<u8>, String>),
}

impl LayerDisplay {
    pub(super) fn new(quiet: bool) -> Self {
        match (quiet, std::io::stderr().is_terminal()) {
            (true, _) => Self::Quiet,
            (false, true) => Self::Bars(
                MultiProgress::with_draw_target(ProgressDrawTarget::stderr()),
                BTreeMap::new(),
            ),
            (false, false) => Self::Lines(BTreeMap::new()),
        }
    }

    pub(super) fn layer(
        &mut self,
        digest: &[u8],
        (done, size): (u64, u64),
        phase: &str,
    ) -> anyhow::Result<()> {
        let short = format!("{:.12}", wire::digest(digest, "layer")?.hex());
        match self {
            Self::Quiet => {}
            Self::Bars(all, bars) => {
                let bar = bars.entry(digest.to_vec()).or_insert_with(|| {
                    let bar = ProgressBar::new(size).with_style(style());
                    all.add(bar.with_prefix(short))
                });
                bar.set_position(done);
                bar.set_message(phase.to_owned());
            }
            Self::Lines(last) => {
                if last.insert(digest.to_vec(), phase.to_owned()).as_deref() != Some(phase) {
                    output::line(&format!("{short}: {phase}"))?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn end(&self) {
        if let Self::Bars(_, bars) = self {
            for bar in bars.values() {
                bar.abandon();
            }
        }
    }
}

fn style() -> ProgressStyle {
    let template = "{prefix}: {msg:14} [{bar:30}] {bytes}/{total_bytes}";
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}
