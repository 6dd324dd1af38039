//! A builder in its own directory, with the base image `box`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use skep_image::layer_tar::{Content, Entry};
use skep_image::{ImagePlatform, Store, StoredImage};
use skep_proto::image::Digest;
use tokio::sync::mpsc;

use crate::view::View;
use crate::*;

/// A deadline for what takes milliseconds.
pub const SOON: Duration = Duration::from_secs(120);

const BOX: &str = r#"FROM scratch
COPY busybox /usr/bin/
RUN ["/usr/bin/busybox", "sh", "-c", "busybox --install -s /usr/bin && ln -s usr/bin /bin && mkdir -m 1777 /tmp"]
COPY <<passwd <<group /etc/
root:x:0:0::/root:/bin/sh
web:x:33:34::/srv:
passwd
log:x:40:web
group
CMD ["sh"]
"#;

pub struct Rig {
    pub runtime: tokio::runtime::Runtime,
    pub store: Store,
    pub builder: Builder,
    pub paths: BuilderPaths,
    pub root: tempfile::TempDir,
}

struct Named(Store);

impl BaseImages for Named {
    fn find<'a>(
        &'a self,
        name: &'a str,
        platform: &'a ImagePlatform,
    ) -> BoxFuture<'a, Result<Digest, String>> {
        Box::pin(async move {
            self.0
                .named_for(name, platform)
                .map(|it| it.digest)
                .ok_or(format!("no image {name}"))
        })
    }

    fn is_context(&self, name: &str) -> bool {
        name == "given"
    }
}

/// A finished build.
#[derive(Debug)]
pub struct Built {
    pub result: Result<Arc<StoredImage>, BuildError>,
    pub events: Vec<Event>,
}

pub type Running = (
    tokio::task::JoinHandle<Result<Arc<StoredImage>, BuildError>>,
    mpsc::Receiver<Event>,
);

impl Rig {
    pub fn new() -> Self {
        skep_proto::channel::install_provider();
        let root = tempfile::tempdir().unwrap();
        let paths = BuilderPaths {
            data: root.path().join("build"),
            volatile: root.path().join("run"),
            cgroup_parent: format!("skep-test-{:08x}", rand::random::<u32>()).into(),
        };
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let store = Store::open(&root.path().join("images")).unwrap();
        let rig = Self {
            builder: runtime.block_on(Builder::open(store.clone(), paths.clone())),
            runtime,
            store,
            paths,
            root,
        };
        fs::create_dir(rig.path("")).unwrap();
        // `tests/with-programs` sets the variable on a machine without busybox-static.
        let busybox = std::env::var("SKEP_BUSYBOX").unwrap_or_else(|_| "/bin/busybox".into());
        fs::copy(busybox, rig.path("busybox")).expect("install busybox-static");
        let base = rig.build(BOX).image().digest;
        rig.store.set_name("box", base).unwrap();
        fs::remove_file(rig.path("busybox")).unwrap();
        rig
    }

    /// Returns a path in the context.
    pub fn path(&self, path: &str) -> PathBuf {
        self.root.path().join("context").join(path)
    }

    pub fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), text).unwrap();
    }

    pub fn start(&self, dockerfile: &str, options: Options) -> Running {
        let rules = fs::read(self.path(".dockerignore")).unwrap_or_default();
        let (ignore, mut archive) = (Ignore::parse("rules", &rules).unwrap(), Vec::new());
        // As in the client, except that it would send all files after a refusal.
        let needed = crate::Needed::find(dockerfile.as_bytes(), &self.path(""));
        context::pack(&self.path(""), &ignore, needed.as_ref(), &mut archive).unwrap();
        let options = Options {
            dockerfile: "Dockerfile".into(),
            dockerfile_text: Some(dockerfile.into()),
            has_partial_context: needed.is_some(),
            ..options
        };
        self.send(options, vec![Ok(archive.into())])
    }

    pub fn send(&self, options: Options, chunks: Vec<std::io::Result<bytes::Bytes>>) -> Running {
        let (sender, events) = mpsc::channel(1000);
        let (context, images) = (stream::iter(chunks).boxed(), Named(self.store.clone()));
        let building = self
            .builder
            .build(options, context, Arc::new(images), sender);
        (self.runtime.spawn(building), events)
    }

    pub fn finish(&self, (task, mut receiver): Running) -> Built {
        let finished = async {
            let mut events = Vec::new();
            while let Some(event) = receiver.recv().await {
                events.push(event);
            }
            let result = task.await.unwrap_or(Err(BuildError::Cancelled));
            Built { result, events }
        };
        let built = self
            .runtime
            .block_on(async { tokio::time::timeout(SOON, finished).await });
        built.unwrap()
    }

    pub fn build_with(&self, dockerfile: &str, options: Options) -> Built {
        let built = self.finish(self.start(dockerfile, options));
        self.assert_nothing_left();
        built
    }

    pub fn build(&self, dockerfile: &str) -> Built {
        self.build_with(dockerfile, Options::default())
    }

    pub fn assert_nothing_left(&self) {
        self.runtime.block_on(self.builder.until_idle());
        for path in [
            "build/tmp",
            "run/tmp",
            "run/containers",
            "run/exec",
            "images/tmp",
        ] {
            let left = fs::read_dir(self.root.path().join(path))
                .into_iter()
                .flatten();
            assert_eq!(left.count(), 0, "{path}");
        }
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.runtime.block_on(self.builder.stop());
        let roots = fs::read_dir("/sys/fs/cgroup").unwrap().flatten();
        for root in roots.map(|it| it.path()).chain(["/sys/fs/cgroup".into()]) {
            let parent = root.join(&self.paths.cgroup_parent);
            let _ = fs::remove_dir(parent.join("_supervisors"));
            let _ = fs::remove_dir(parent);
        }
    }
}

impl Built {
    #[track_caller]
    pub fn image(&self) -> &StoredImage {
        self.result
            .as_ref()
            .unwrap_or_else(|it| panic!("{it}\n{}", self.output()))
    }

    #[track_caller]
    pub fn error(&self) -> String {
        self.result.as_ref().unwrap_err().to_string()
    }

    pub fn output(&self) -> String {
        let texts = self.events.iter().filter_map(|event| match event {
            Event::Output { text, .. } => Some(text.as_str()),
            _ => None,
        });
        texts.collect()
    }

    /// Returns a `c` for each cached step and a dot for each other one.
    #[track_caller]
    pub fn cached(&self) -> String {
        self.image();
        let marks = self.events.iter().filter_map(|event| match event {
            Event::Finished { cached, .. } => Some(if *cached { 'c' } else { '.' }),
            _ => None,
        });
        marks.collect()
    }

    /// Describes a file of the image as `MODE UID:GID CONTENT`, without following a link at its end.
    #[track_caller]
    pub fn file(&self, path: &str) -> String {
        let (view, path) = (View(self.image().layers.clone()), Path::new(path));
        let parent = view.find(path.parent().unwrap()).unwrap();
        let found = parent.and_then(|it| it.child(path.file_name().unwrap()).unwrap());
        let Some(found) = found else {
            return "missing".to_owned();
        };
        let entry: Entry = found.entry(path).unwrap().unwrap();
        let content = match entry.content {
            Content::File { source, .. } => {
                String::from_utf8_lossy(&fs::read(source).unwrap()).into()
            }
            Content::Symlink(target) => format!("-> {}", target.display()),
            _ => {
                let children = found.children().unwrap();
                let names = children.iter().map(|it| it.name().to_str().unwrap());
                format!("[{}]", names.collect::<Vec<_>>().join(" "))
            }
        };
        format!(
            "{:o} {}:{} {content}",
            entry.mode, entry.owner.0, entry.owner.1
        )
    }

    #[track_caller]
    pub fn has(&self, files: &[(&str, &str)]) {
        for (path, expected) in files {
            assert_eq!(self.file(path), *expected, "{path}");
        }
    }
}
