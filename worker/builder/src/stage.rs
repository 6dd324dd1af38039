//! Builds the stages of a Dockerfile, each on its own thread, and assembles the image.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use skep_image::{ImagePlatform, Layer, StoredImage};
use skep_proto::image::Digest;
use skep_proto::limits::{Limit, Unit};

use crate::budget::json_size;
use crate::cache_from::KEY_FIELD;
use crate::copy::{self, Files};
use crate::dockerfile::{self, Instruction};
use crate::error::BuildError;
use crate::graph::{Graph, Origin};
use crate::job::{Job, Outcome};
use crate::needed;
use crate::options::{Event, Network};
use crate::plan::{Action, Arguments, Settings};
use crate::view::View;
use crate::{run, squash};

/// A stage may build all those that it needs on its own thread.
const STACK_BYTES: usize = 16 << 20;
/// The characters of an instruction that an error repeats.
const QUOTED_CHARS: usize = 100;
/// About the memory of a step and its history entry, besides its text.
const STEP_BYTES: usize = 700;
/// The image store reads no larger document.
const CONFIGURATION: Limit = Limit {
    what: "the size of the image's settings and history",
    max: 8 << 20,
    unit: Unit::Bytes,
};

/// An image under construction.
#[derive(Clone, Default)]
struct State {
    settings: Settings,
    /// The lowest first.
    layers: Vec<Layer>,
    history: Vec<Value>,
    /// When its files last changed. No clock is read for a cached step, so a repeated build gives the same digest.
    created: Option<Timestamp>,
    /// The fields that it keeps from its base image.
    inherited: Map<String, Value>,
    /// How many of the layers, and of the history entries, are those of its base image.
    base: (usize, usize),
    /// The cache key of its latest `RUN`.
    last_run: Option<Digest>,
}

impl State {
    fn empty(platform: &ImagePlatform) -> Self {
        let fields = [
            ("architecture", platform.architecture()),
            ("variant", platform.variant()),
        ];
        let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
        let mut settings = Settings::default();
        "/".clone_into(&mut settings.config.working_dir);
        Self {
            settings,
            inherited: fields
                .map(|(name, value)| (name.to_owned(), value.into()))
                .collect(),
            ..Self::default()
        }
    }

    /// Returns about the memory that a copy takes.
    fn size(&self) -> usize {
        let text = json_size(&(&self.history, &self.inherited));
        let history = text.saturating_add(self.history.len() * STEP_BYTES);
        history.saturating_add(self.settings.size())
    }

    fn platform(&self) -> ImagePlatform {
        let field = |name| {
            self.inherited
                .get(name)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        ImagePlatform::of_image(field("architecture"), field("variant"))
    }

    /// Identifies what its steps have done, for the key of the next: its layers, and its latest `RUN`, whose result may be
    /// in a cache mount.
    fn results(&self) -> Vec<Digest> {
        let layers = self.layers.iter().map(Layer::diff_id);
        layers.chain(self.last_run).collect()
    }

    /// Replaces the layers above those of the base image by one.
    fn squash(&mut self, job: &Job<'_>) -> Result<(), skep_image::ImageError> {
        let (store, (layers, entries)) = (job.store(), self.base);
        if self.layers.len() <= layers + 1 {
            return Ok(());
        }
        let base = View(store.directories(&self.layers[..layers]));
        let result = View(store.directories(&self.layers));
        let layer = store.write_layer(&mut |it| squash::write(it, &base, &result, &job.waiter))?;
        self.layers.splice(layers.., [layer]);
        for entry in self.history[entries..]
            .iter_mut()
            .filter_map(Value::as_object_mut)
        {
            entry.remove(KEY_FIELD);
            entry.insert("empty_layer".to_owned(), true.into());
        }
        let created = self.created.map(|it| it.to_string());
        self.history
            .push(json!({ "comment": "the steps above, squashed", "created": created }));
        Ok(())
    }

    fn of_image(mut document: Map<String, Value>, layers: Vec<Layer>) -> Result<Self, String> {
        let mut take = |name: &str| document.remove(name).unwrap_or_default();
        let settings = serde_json::from_value::<Option<Settings>>(take("config"));
        let settings = settings.map_err(|it| format!("its configuration is invalid: {it}"))?;
        let mut history = take("history").as_array().cloned().unwrap_or_default();
        let described = history
            .iter()
            .filter(|it| it["empty_layer"] != true)
            .count();
        history.extend((described..layers.len()).map(|_| json!({})));
        let created = take("created").as_str().and_then(|it| it.parse().ok());
        document.retain(|name, _| ["architecture", "os", "variant", "author"].contains(&&**name));
        Ok(Self {
            settings: settings.unwrap_or_default(),
            base: (layers.len(), history.len()),
            layers,
            history,
            created,
            inherited: document,
            last_run: None,
        })
    }

    fn record(&mut self, step: &Instruction, outcome: Outcome) {
        let result = outcome.result.as_ref();
        let created = result.and_then(|it| Timestamp::from_second(it.created).ok());
        self.created = self.created.max(created);
        let mut entry = json!({ "created_by": step.text });
        if let Some(created) = self.created {
            entry["created"] = created.to_string().into();
        }
        if let Some(key) = outcome.key {
            entry[KEY_FIELD] = key.to_string().into();
        }
        match outcome.result.and_then(|it| it.layer) {
            Some(layer) => self.layers.push(layer),
            None => entry["empty_layer"] = true.into(),
        }
        self.history.push(entry);
    }

    fn document(&self) -> Map<String, Value> {
        let mut document = self.inherited.clone();
        let fields = [
            ("config", json!(self.settings)),
            ("history", json!(self.history)),
            ("author", json!(self.settings.author)),
            ("created", json!(self.created.map(|it| it.to_string()))),
        ];
        let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
        document.extend(fields.map(|(name, value)| (name.to_owned(), value)));
        document
    }
}

type Loaded = Arc<OnceLock<Result<Arc<State>, String>>>;

struct Stages<'a> {
    job: &'a Job<'a>,
    graph: &'a Graph,
    /// `None` in a stage that failed.
    built: Vec<OnceLock<Option<Arc<State>>>>,
    /// A name means one image during the whole build.
    images: Mutex<BTreeMap<(String, ImagePlatform), Loaded>>,
    /// The first one. It cancels the other stages.
    failure: OnceLock<BuildError>,
    steps: AtomicU32,
}

/// Builds the target of `graph`, and stores the image without a name.
pub fn build(job: &Job<'_>, graph: &Graph) -> Result<Arc<StoredImage>, BuildError> {
    let stages = &Stages {
        job,
        graph,
        built: graph.file.stages.iter().map(|_| OnceLock::new()).collect(),
        images: Mutex::default(),
        failure: OnceLock::new(),
        steps: AtomicU32::new(1),
    };
    let needs = graph.needs();
    let (needed, _) = needs.map_err(|it| it.in_file(&job.options.dockerfile))?;
    std::thread::scope(|scope| {
        for index in needed {
            let thread = std::thread::Builder::new().name("skep-build".into());
            let thread = thread.stack_size(STACK_BYTES);
            if let Err(error) = thread.spawn_scoped(scope, move || stages.stage(index)) {
                stages.fail(format!("cannot start a thread: {error}"));
            }
        }
    });
    let built = stages.built[graph.target].get().cloned().flatten();
    let failure = || {
        stages
            .failure
            .get()
            .cloned()
            .unwrap_or(BuildError::Cancelled)
    };
    let built = built.ok_or_else(failure)?;
    if json_size(&(&built.settings, &built.history)) > CONFIGURATION.max {
        return Err(BuildError::Failed(CONFIGURATION.exceeded()));
    }
    let mut state = Arc::unwrap_or_clone(built);
    let labels = job.options.labels.clone();
    state.settings.config.labels.extend(labels);
    let squashed = job.options.squash.then(|| state.squash(job)).transpose();
    let image = squashed.and_then(|_| job.output.create_image(state.document(), &state.layers));
    image.map_err(|error| BuildError::Failed(format!("cannot store the image: {error}")))
}

impl Stages<'_> {
    fn fail(&self, reason: String) {
        if self.job.waiter.check().is_ok() {
            self.failure.get_or_init(|| BuildError::Failed(reason));
        }
        self.job.waiter.cancel.cancel();
    }

    fn charge(&self, bytes: usize) -> io::Result<()> {
        self.graph.budget.charge(bytes).map_err(io::Error::other)
    }

    /// Returns the result of a stage, and builds it unless another thread does.
    fn stage(&self, index: usize) -> Option<Arc<State>> {
        let built = self.built[index].get_or_init(|| self.build_stage(index).map(Arc::new));
        built.clone()
    }

    fn build_stage(&self, index: usize) -> Option<State> {
        let stage = &self.graph.file.stages[index];
        let base = self.graph.base(index);
        if let Ok(Origin::Stage(earlier)) = base {
            self.stage(earlier)?;
        }
        let (mut state, mut steps) = (State::default(), Vec::new());
        let position = (index, 1, stage.instructions.len() + 1);
        self.step(&stage.from, position, &mut |_| {
            let base = base.clone().map_err(io::Error::other)?;
            let platform = self.graph.platform(index).map_err(io::Error::other)?;
            let platform = platform.as_ref().unwrap_or(&self.job.options.platform);
            let base = self.state_of(base, platform)?;
            self.charge(base.size())?;
            state = Arc::unwrap_or_clone(base);
            for text in state.settings.start_stage() {
                self.charge(STEP_BYTES)?;
                let trigger = dockerfile::trigger(&text, stage.from.line);
                steps
                    .push(trigger.map_err(|it| io::Error::other(format!("ONBUILD {text}: {it}")))?);
            }
            Ok(false)
        })?;
        if self.job.options.has_partial_context && steps.iter().any(needed::reads_context) {
            self.failure.get_or_init(|| BuildError::NeedsWholeContext);
            self.job.waiter.cancel.cancel();
            return None;
        }
        steps.extend(stage.instructions.iter().cloned());
        for (number, step) in (2..).zip(&steps) {
            self.step(step, (index, number, steps.len() + 1), &mut |id| {
                let outcome = self.execute(id, step, index, &mut state)?;
                let cached = outcome.cached;
                state.record(step, outcome);
                Ok(cached || self.job.imported.has(&state.history))
            })?;
        }
        Some(state)
    }

    /// Runs a step and reports it. `execute` gets its ID, and returns whether the result was cached.
    fn step(
        &self,
        instruction: &Instruction,
        (index, number, total): (usize, usize, usize),
        execute: &mut dyn FnMut(u32) -> io::Result<bool>,
    ) -> Option<()> {
        self.job.waiter.check().ok()?;
        let step = self.steps.fetch_add(1, Ordering::Relaxed);
        let stages = &self.graph.file.stages;
        let name = stages[index].base.name.clone();
        let name = (stages.len() > 1).then(|| name.unwrap_or_else(|| format!("stage-{index}")));
        self.job.tell(Event::Started {
            step,
            stage: name.unwrap_or_default(),
            number: u32::try_from(number).unwrap_or(u32::MAX),
            total: u32::try_from(total).unwrap_or(u32::MAX),
            instruction: instruction.text.clone(),
        });
        match execute(step) {
            Ok(cached) => self.job.tell(Event::Finished { step, cached }),
            Err(error) => {
                let (file, line) = (&self.job.options.dockerfile, instruction.line);
                let mut chars = instruction.text.chars();
                let mut text: String = chars.by_ref().take(QUOTED_CHARS).collect();
                text.extend(chars.next().map(|_| '…'));
                self.fail(format!("{file}:{line}: {text}: {error}"));
                return None;
            }
        }
        Some(())
    }

    fn execute(
        &self,
        id: u32,
        step: &Instruction,
        index: usize,
        state: &mut State,
    ) -> io::Result<Outcome> {
        let job = self.job;
        self.charge(STEP_BYTES + step.text.len())?;
        let arguments = Arguments {
            given: &job.options.args,
            globals: &self.graph.globals,
            budget: &self.graph.budget,
        };
        let action = state.settings.apply(step, arguments);
        let files = |from: Option<&str>| self.files(from, index);
        let onto = || View(job.store().directories(&state.layers));
        let action = action.map_err(io::Error::other)?;
        if job.options.network == Network::None && action.as_ref().is_some_and(Action::is_online) {
            return Err(io::Error::other(
                "it needs the network, but the build has none",
            ));
        }
        match action {
            None => Ok(Outcome::default()),
            Some(Action::Workdir(path)) => copy::workdir(
                job,
                &path,
                &state.settings.config.user,
                onto(),
                &state.results(),
            ),
            Some(Action::Copy(it)) => copy::copy(
                job,
                &it,
                &files(it.from.as_deref())?,
                onto(),
                &state.results(),
            ),
            Some(Action::Run(it)) => {
                let base = run::Base {
                    layers: &state.layers,
                    results: state.results(),
                    platform: state.platform(),
                };
                let outcome = run::run(job, id, &it, &base, &files)?;
                state.last_run = outcome.key;
                Ok(outcome)
            }
        }
    }

    /// Returns the files that `--from` names in a stage. Their layers are held until the build ends.
    fn files(&self, from: Option<&str>, index: usize) -> io::Result<Files> {
        let directories = match from {
            None => vec![self.job.context.to_owned()],
            Some(name) => {
                let origin = self.graph.origin(name, index).map_err(io::Error::other)?;
                let state = self.state_of(origin, &self.job.options.platform)?;
                self.job.store().directories(&state.layers)
            }
        };
        Ok(Files {
            view: View(directories),
            from: from.map(str::to_owned),
        })
    }

    fn state_of(&self, origin: Origin, platform: &ImagePlatform) -> io::Result<Arc<State>> {
        let name = match origin {
            Origin::Scratch => return Ok(Arc::new(State::empty(platform))),
            Origin::Stage(index) => {
                let failed = || io::Error::other("an earlier stage failed");
                return self.stage(index).ok_or_else(failed);
            }
            Origin::Image(name) => name,
        };
        let mut images = self.images.lock();
        let loaded = images
            .entry((name.clone(), platform.clone()))
            .or_default()
            .clone();
        drop(images);
        let loaded = loaded.get_or_init(|| {
            let found = self.job.waiter.wait(self.job.images.find(&name, platform));
            let digest = found.map_err(|error| error.to_string())??;
            let opened = self.job.store().open_image(&digest);
            let (document, layers) = opened.map_err(|error| error.to_string())?;
            State::of_image(document, layers).map(Arc::new)
        });
        loaded.clone().map_err(io::Error::other)
    }
}
