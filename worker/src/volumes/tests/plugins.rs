//! Volumes of a mock plugin.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, MutexGuard};
use serde_json::{Value, json};

use super::*;
use crate::volumes::plugin::{Directories, Settings, Timeouts};

#[derive(Default)]
struct MockState {
    volumes: BTreeSet<String>,
    mounts: Vec<String>,
    /// A method that gets no response for now.
    hangs: &'static str,
}

struct Mock {
    rig: Rig,
    state: Arc<(Mutex<MockState>, Condvar)>,
}

fn serve(mut stream: UnixStream, shared: &(Mutex<MockState>, Condvar), data: &Path) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let head = (&mut reader).lines().map(Result::unwrap);
    let head: Vec<String> = head.take_while(|it| !it.is_empty()).collect();
    let length = head
        .iter()
        .find_map(|it| it.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    let request: Value = serde_json::from_slice(&body).unwrap();
    let [name, id] = ["Name", "ID"].map(|it| request[it].as_str().unwrap_or("").to_owned());
    let method = head[0].split([' ', '.']).nth(2).unwrap();
    let mut state = shared.0.lock();
    shared.1.wait_while(&mut state, |it| it.hangs == method);
    let response = match method {
        "Activate" => json!({ "Implements": ["VolumeDriver"] }),
        "Capabilities" => json!({ "Capabilities": { "Scope": "global" } }),
        "List" => {
            json!({ "Volumes": Vec::from_iter(state.volumes.iter().map(|it| json!({ "Name": it }))) })
        }
        "Create" if request["Opts"]["password"].is_string() => {
            json!({ "Err": format!("bad {}", request["Opts"]) })
        }
        "Create" => {
            state.volumes.insert(name);
            json!({})
        }
        _ if !state.volumes.contains(&name) => json!({ "Err": "no such volume" }),
        "Mount" => {
            fs::create_dir_all(data.join(&name)).unwrap();
            state.mounts.push(id);
            json!({ "Mountpoint": data.join(&name) })
        }
        "Unmount" => {
            state.mounts.retain(|it| *it != id);
            json!({ "Err": "" })
        }
        "Remove" if name == "attached" => json!({ "err": "it is attached elsewhere" }),
        "Remove" => {
            state.volumes.remove(&name);
            json!({})
        }
        _ => json!({ "Volume": { "Name": name } }),
    };
    let response = response.to_string();
    // The client may have given up.
    let _ = write!(
        stream,
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{response}",
        response.len()
    );
}

impl Mock {
    /// Registers as `mock` by its socket, and as `spec` and `json` by files.
    fn new() -> Self {
        let (rig, state) = (Rig::new(), Arc::<(Mutex<MockState>, Condvar)>::default());
        let root = rig.directory.path().to_owned();
        let url = format!("unix://{}/mock.sock", root.display());
        fs::write(root.join("spec.spec"), format!("{url}\n")).unwrap();
        fs::write(root.join("json.json"), json!({ "Addr": url }).to_string()).unwrap();
        let (listener, shared) = (
            UnixListener::bind(root.join("mock.sock")).unwrap(),
            state.clone(),
        );
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (shared, data) = (shared.clone(), root.join("data"));
                thread::spawn(move || serve(stream.unwrap(), &shared, &data));
            }
        });
        Self { rig, state }
    }

    /// Opens the volumes as a daemon does when it starts.
    fn daemon(&self) -> Volumes {
        let (volumes, root) = (self.rig.volumes(), self.rig.directory.path());
        let time = Duration::from_secs(3);
        volumes.0.plugins.configure(Settings {
            directories: Directories {
                sockets: root.into(),
                specs: vec![root.into()],
            },
            timeouts: Timeouts {
                long: time,
                short: time,
                restart: time,
                lists: time,
            },
            scopes: [("json".to_owned(), volume_plugin::Scope::Local)].into(),
        });
        volumes
    }

    fn acquire(
        &self,
        volumes: &Volumes,
        task: TaskId,
        wanted: &VolumeUse,
    ) -> Result<AcquiredVolume, VolumeError> {
        let layers = &self.rig.layers;
        volumes.acquire(&VolumeRequest {
            task,
            task_name: "web.1",
            wanted,
            target: "/srv",
            layers,
        })
    }

    fn state(&self) -> MutexGuard<'_, MockState> {
        self.state.0.lock()
    }

    fn hang(&self, method: &'static str) {
        self.state().hangs = method;
        self.state.1.notify_all();
    }

    fn wait_for_mounts(&self, count: usize) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while self.state().mounts.len() != count {
            assert!(Instant::now() < deadline, "expected {count} mounts");
            thread::park_timeout(Duration::from_millis(10));
        }
    }
}

fn of(driver: &str, name: &str) -> VolumeUse {
    VolumeUse {
        driver: Some(driver.to_owned()),
        ..named(name)
    }
}

#[test]
fn plugins_are_found_by_sockets_and_files() {
    let mock = Mock::new();
    let labels = mock.daemon().with_plugin_labels(&BTreeMap::new());
    let found = Vec::from_iter(volume_plugin::on_node(&labels).map(|it| (it.0, it.1.as_str())));
    assert_eq!(
        found,
        [("json", "local"), ("mock", "global"), ("spec", "global")]
    );
}

#[test]
fn a_damaged_record_is_not_replaced_by_a_local_one() {
    let mock = Mock::new();
    let volumes = mock.daemon();
    let none = BTreeMap::new();
    volumes
        .create(Some("rows"), Some("mock"), &none, &none)
        .unwrap();
    fs::write(volumes.place("rows").root.join("volume.json"), "").unwrap();

    volumes.create(Some("rows"), None, &none, &none).unwrap();
    assert!(volumes.plugin_name("rows").is_some());
}

#[test]
fn mounts_are_balanced_across_restarts() {
    let mock = Mock::new();
    let given = mock
        .acquire(&mock.daemon(), TASK, &of("mock:latest", "rows"))
        .unwrap();
    fs::write(given.path.join("row"), "1").unwrap();
    assert!(mock.rig.directory.path().join("data/rows/row").exists());
    let volumes = mock.daemon();
    mock.acquire(&volumes, LATER, &named("rows")).unwrap();
    volumes.release(TASK).unwrap();
    assert_eq!(mock.state().mounts.len(), 1);
    // As after a crash between `Mount` and the bind.
    driver::unmount(&given.path).unwrap();
    mock.acquire(&mock.daemon(), LATER, &named("rows")).unwrap();
    assert!(mock.state().mounts.len() == 1 && given.path.join("row").exists());
    let volumes = mock.daemon();
    volumes.mark_stopped(LATER);
    volumes.release_idle_plugin_volumes();
    mock.wait_for_mounts(0);
    volumes.release(LATER).unwrap();
    volumes.remove("rows").unwrap();
    assert!(mock.state().volumes.is_empty() && volumes.list().unwrap().is_empty());
}

#[test]
fn a_hung_plugin_blocks_only_its_volumes_and_its_late_mount_is_undone() {
    let mock = Mock::new();
    let volumes = mock.daemon();
    mock.hang("Mount");
    let error = mock
        .acquire(&volumes, TASK, &of("mock", "rows"))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("volume rows: plugin mock has not responded"),
        "{error}"
    );
    mock.acquire(&volumes, LATER, &named("plain")).unwrap();
    mock.hang("Unmount");
    mock.wait_for_mounts(1);
    volumes.release(TASK).unwrap();
    mock.hang("");
    mock.wait_for_mounts(0);
}

#[test]
fn a_listed_volume_is_used_by_name_and_an_anonymous_one_is_removed() {
    let mock = Mock::new();
    mock.state().volumes.insert("rows".to_owned());
    let volumes = mock.daemon();
    assert!(volumes.inspect("rows").unwrap().is_of_plugin());
    assert_eq!(volumes.names().unwrap(), ["rows"]);
    assert!(volumes.copy_details("rows").unwrap().plugin.is_some());
    mock.acquire(&volumes, TASK, &named("rows")).unwrap();
    mock.acquire(
        &volumes,
        TASK,
        &VolumeUse {
            name: None,
            ..of("mock", "")
        },
    )
    .unwrap();
    assert_eq!(mock.state().mounts.len(), 2);
    volumes.release(TASK).unwrap();
    mock.wait_for_mounts(0);
    assert_eq!(mock.state().volumes.len(), 1);
}

#[test]
fn a_plugin_that_does_not_answer_may_have_the_volume() {
    let mock = Mock::new();
    let volumes = mock.daemon();
    mock.state().volumes.insert("rows".to_owned());
    mock.hang("List");
    mock.acquire(&volumes, TASK, &named("rows")).unwrap();
    assert!(volumes.plugin_name("rows").is_some());
    volumes.release(TASK).unwrap();

    // One registration is enough, and each would wait for its timeout.
    for file in ["spec.spec", "json.json"] {
        fs::remove_file(mock.rig.directory.path().join(file)).unwrap();
    }
    mock.hang("Get");
    let error = mock.acquire(&volumes, LATER, &named("more")).unwrap_err();
    assert!(
        error.to_string().contains("may belong to plugin mock"),
        "{error}"
    );
    assert!(!volumes.place("more").root.exists());
    mock.acquire(&volumes, LATER, &of("local", "more")).unwrap();
    mock.hang("");
}

#[test]
fn an_error_is_read_whatever_the_case_of_its_key() {
    let mock = Mock::new();
    mock.state().volumes.insert("attached".to_owned());
    let error = mock.daemon().remove("attached").unwrap_err();
    assert!(error.to_string().contains("attached elsewhere"), "{error}");
}

#[test]
fn a_refusal_names_its_cause_and_creates_nothing() {
    let mock = Mock::new();
    let volumes = mock.daemon();
    mock.acquire(&volumes, TASK, &named("plain")).unwrap();
    let with_password = VolumeUse {
        options: options(&[("password", "hunter2")]),
        ..of("mock", "rows")
    };
    for (wanted, words) in [
        (of("other", "rows"), "plugin other is not on this node"),
        (of("mock", "plain"), "exists on this node with driver local"),
        (with_password, "plugin mock reports: bad"),
    ] {
        let error = mock
            .acquire(&volumes, TASK, &wanted)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(words) && !error.contains("hunter2"),
            "{error}"
        );
    }
    assert_eq!(volumes.names().unwrap(), ["plain"]);
}
