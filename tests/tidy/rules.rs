//! The style rules. Each takes a path relative to the workspace root and the file's text, and returns the violations.

/// A rule.
pub type Rule = fn(&str, &str) -> Vec<String>;

/// All of them.
pub const ALL: [Rule; 13] = [
    is_short,
    opens_with_its_purpose,
    pure_stays_pure,
    uses_our_words,
    wire_types_stay_at_the_boundary,
    front_ends_use_the_client,
    crates_depend_one_way,
    worker_imports_go_down,
    manager_imports_go_down,
    crates_take_the_lints,
    nothing_is_silenced,
    only_the_slow_tier_is_ignored,
    unsafe_is_named,
];

const MAX_LINES: usize = 800;

/// The mark of a test in the slow tier.
pub const SLOW_TIER: &str = "#[ignore = \"slow tier\"]";

/// The test targets that have a slow tier, and the seeded tests that need private items of the manager.
const WITH_SLOW_TIER: [&str; 5] = [
    "manager/src/backups/tests.rs",
    "tests/cluster/",
    "tests/scenarios/",
    "tests/simulation/",
    "manager/src/raft/tests/chaos/partitions.rs",
];

/// Modules that must be pure whether or not they say so. Any other file must be pure if its module comment has the
/// sentence "Pure."
const PURE: [&str; 9] = [
    "manager/src/state/",
    "manager/src/plan/",
    "manager/src/dispatch/assign",
    "worker/src/agent/step.rs",
    "proto/src/validate",
    "proto/src/constraint.rs",
    "netd/src/plan.rs",
    "netd/src/rules",
    "netd/src/model/names.rs",
];

/// What asks the outside world, or gives another order in each run.
const IMPURE: [&str; 15] = [
    "tokio",
    "Instant",
    "rand",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "UnixStream",
    "UnixListener",
    "thread",
    "Mutex",
    "RwLock",
    "HashMap",
    "HashSet",
    "RandomState",
    "OnceLock",
];

/// It fills the types of oci-spec, some of which are hash maps and sets.
const OCI_TYPES: &str = "worker/runtime/src/bundle.rs";

/// It keeps what it has parsed, which no caller can observe.
const MEMO: &str = "proto/src/option/labels.rs";

/// Words that name no job.
const FORBIDDEN: [&str; 5] = ["util", "utils", "helper", "helpers", "common"];

/// The API boundary, where generated types are converted.
const API_BOUNDARY: [&str; 31] = [
    "manager/src/testing/stacks.rs",
    "netd/proxy/src/control.rs",
    "netd/proxy/tests/",
    "deploy/dashboard/src/",
    "daemon/src/",
    "daemon/engine-api/src/",
    "proto/",
    "manager/src/api",
    "manager/src/backups/calls",
    "manager/src/rpc/",
    "manager/src/images/calls",
    "manager/src/routes/calls",
    "manager/src/volumes/calls",
    "manager/src/volumes/moves/calls",
    "manager/src/leader/connect_back.rs",
    "manager/src/manager.rs",
    "manager/src/remote/",
    "manager/src/dispatch/",
    "manager/src/streams/",
    "manager/src/raft/",
    "manager/src/record/",
    "manager/src/ca/",
    "worker/src/",
    "deploy/src/query.rs",
    "deploy/src/rollout/explain.rs",
    "deploy/src/rollout/follow.rs",
    "deploy/src/rollout/image_volumes.rs",
    "deploy/src/stack/apply/",
    "deploy/src/drill/driver/",
    "cli/",
    "tests/",
];

/// Files that may hold `unsafe`: they speak to the kernel.
const KERNEL: [&str; 17] = [
    "daemon/src/allocator/glibc.rs",
    "tests/soak/heap.rs",
    "worker/runtime/src/cgroup/guard/resident.rs",
    "daemon/engine-api/src/kernel.rs",
    "daemon/src/check/kernel.rs",
    "netd/src/kernel/bpf.rs",
    "worker/src/unpack_tests.rs",
    "worker/src/volumes/transfer/lease.rs",
    "worker/src/volumes/transfer/mirror/fanotify.rs",
    "tests/bench/floor.rs",
    "worker/hello/src/",
    "worker/init/src/kernel.rs",
    "worker/shim/src/kernel/",
    "worker/runtime/src/cgroup/kernel.rs",
    "worker/image/src/unpack/confine.rs",
    "worker/image/src/unpack/tests.rs",
    "netd/src/kernel/",
];

fn starts_with_any(path: &str, places: &[&str]) -> bool {
    places.iter().any(|place| path.starts_with(place))
}

fn is_rust(path: &str) -> bool {
    path.ends_with(".rs")
}

pub fn is_test(path: &str) -> bool {
    path.ends_with("tests.rs") || path.contains("/tests/") || path.starts_with("tests/")
}

/// The code of a line: without what stands in quotes or behind `//`.
pub fn code(line: &str) -> String {
    let mut out = String::new();
    let mut quoted = false;
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' if quoted => {
                chars.next();
            }
            '"' => quoted = !quoted,
            '/' if !quoted && chars.peek() == Some(&'/') => break,
            _ if !quoted => out.push(c),
            _ => {}
        }
    }
    out
}

fn numbered(text: &str) -> impl Iterator<Item = (usize, String)> + '_ {
    text.lines()
        .enumerate()
        .map(|(index, line)| (index + 1, code(line)))
}

pub fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
}

fn is_short(path: &str, text: &str) -> Vec<String> {
    let lines = text.lines().count();
    let long = is_rust(path) && lines > MAX_LINES;
    long.then(|| format!("{lines} lines; split it, {MAX_LINES} is the most"))
        .into_iter()
        .collect()
}

fn opens_with_its_purpose(path: &str, text: &str) -> Vec<String> {
    let first = text
        .lines()
        .find(|line| !line.starts_with("#![") && !line.trim().is_empty());
    let says = first.is_some_and(|line| line.starts_with("//!"));
    let silent = is_rust(path) && !is_test(path) && !says && !text.starts_with("#![");
    let message = "it does not open with what it does (//!)";
    silent.then(|| message.to_owned()).into_iter().collect()
}

fn is_pure(path: &str, text: &str) -> bool {
    let opening = text.lines().take_while(|line| line.starts_with("//!"));
    let mut sentences = opening.flat_map(|line| line.split_inclusive('.'));
    let says = sentences.any(|sentence| sentence.trim_start_matches("//!").trim() == "Pure.");
    says || starts_with_any(path, &PURE)
}

fn pure_stays_pure(path: &str, text: &str) -> Vec<String> {
    if !is_rust(path) || is_test(path) || !is_pure(path, text) {
        return Vec::new();
    }
    let mut wrong = Vec::new();
    for (number, line) in numbered(text) {
        let reaches = [
            "std::fs",
            "std::env",
            "std::process",
            "std::os",
            "SystemTime::now",
            "WallTime::now",
        ];
        let reaches = reaches.into_iter().find(|what| line.contains(what));
        let given = |word: &str| {
            (path == OCI_TYPES && word.starts_with("Hash")) || (path == MEMO && word == "OnceLock")
        };
        let named = words(&line)
            .find(|word| IMPURE.contains(word) && !given(word))
            .or(reaches);
        wrong.extend(named.map(|word| format!("line {number}: a pure file names {word}")));
    }
    wrong
}

fn uses_our_words(path: &str, text: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    let stem = path
        .rsplit('/')
        .next()
        .unwrap_or(path)
        .split('.')
        .next()
        .unwrap_or(path);
    if is_rust(path) && forbidden(stem) {
        wrong.push("its name says nothing".to_owned());
    }
    if !is_rust(path) {
        return wrong;
    }
    for (number, line) in numbered(text) {
        let words: Vec<&str> = words(&line).collect();
        for pair in words.windows(2) {
            let [keyword, name] = pair else { continue };
            let defines = [
                "fn", "struct", "enum", "mod", "trait", "type", "const", "static",
            ];
            if defines.contains(keyword) && forbidden(name) {
                wrong.push(format!(
                    "line {number}: \"{name}\" does not say what it does"
                ));
            }
        }
    }
    wrong
}

/// Whether one of the words that `name` is made of is forbidden.
fn forbidden(name: &str) -> bool {
    let constant = name.chars().all(|c| !c.is_lowercase());
    let name = if constant {
        name.to_lowercase()
    } else {
        name.to_owned()
    };
    let mut split = String::new();
    let mut before = '_';
    for c in name.chars() {
        if c.is_uppercase() && before.is_lowercase() {
            split.push('_');
        }
        split.extend(c.to_lowercase());
        before = c;
    }
    // Docker's term for a program that stores registry logins.
    let split = split.replace("credential_helper", "");
    split.split('_').any(|word| FORBIDDEN.contains(&word))
}

fn wire_types_stay_at_the_boundary(path: &str, text: &str) -> Vec<String> {
    if !is_rust(path) || (starts_with_any(path, &API_BOUNDARY) && !is_pure(path, text)) {
        return Vec::new();
    }
    let named = numbered(text).filter(|(_, line)| line.contains("wire::"));
    named
        .map(|(number, _)| format!("line {number}: a generated type outside the API boundary"))
        .collect()
}

const FRONT_ENDS: [&str; 5] = [
    "cli/remote/src/",
    "cli/src/",
    "daemon/engine-api/src/",
    "deploy/src/",
    "deploy/dashboard/src/",
];

fn front_ends_use_the_client(path: &str, text: &str) -> Vec<String> {
    if !starts_with_any(path, &FRONT_ENDS) || is_test(path) {
        return Vec::new();
    }

    let lines = Vec::from_iter(numbered(text).map(|(_, line)| line));
    let joined = lines.join("\n");

    let found = Vec::from_iter(words(&joined).filter(|word| {
        let is_generated = word.ends_with("_client") && *word != "skep_client";
        *word == "with_retries" || (is_generated && joined.contains(&format!("{word}::")))
    }));
    let advice = |name| {
        format!("{name}: a generated client in a front end; use client.call(rpc::METHOD, ..)")
    };
    found.into_iter().map(advice).collect()
}

fn crates_depend_one_way(path: &str, text: &str) -> Vec<String> {
    let barred: &[&str] = match path.split('/').next() {
        Some("cli") if path.starts_with("cli/remote/") => &[
            "manager", "worker", "runtime", "netd", "proxy", "daemon", "lab", "cli",
        ],
        Some("daemon") => &["deploy", "cli"],
        Some("manager") => &[
            "worker", "image", "runtime", "netd", "deploy", "daemon", "cli",
        ],
        Some("worker")
            if starts_with_any(
                path,
                &["worker/image/", "worker/runtime/", "worker/builder/"],
            ) =>
        {
            &["manager", "worker", "netd", "deploy", "daemon", "cli"]
        }
        Some("worker") => &["manager", "deploy", "daemon", "cli"],
        Some("netd") => &["manager", "worker", "deploy", "cli"],
        Some("deploy") => &["manager", "worker", "daemon", "cli"],
        Some("proto") => &["manager", "worker", "netd", "deploy", "cli"],
        _ => &[],
    };
    let mut wrong = Vec::new();
    for member in barred {
        let (krate, package) = (format!("skep_{member}"), format!("skep-{member}"));
        let known = if is_rust(path) {
            numbered(text).any(|(_, line)| words(&line).any(|word| word == krate))
        } else {
            text.lines()
                .any(|line| line.split(['.', ' ']).next() == Some(&*package))
        };
        if known {
            wrong.push(format!("it knows {member}"));
        }
    }
    if is_rust(path) && !path.starts_with("manager/src/raft") {
        let known = numbered(text).any(|(_, line)| words(&line).any(|word| word == "openraft"));
        if known {
            wrong.push("openraft is known to manager/raft alone".to_owned());
        }
    }
    wrong
}

/// The modules of `worker/src` with their layers. Each imports only itself and lower layers.
const WORKER_LAYERS: [(&str, u8); 10] = [
    ("worker", 6),
    ("standby", 5),
    ("backups", 5),
    ("rpc", 5),
    ("agent", 4),
    ("standalone", 4),
    ("cluster", 3),
    ("containers", CONTAINER_LAYER),
    ("volumes", 1),
    ("node", 0),
];
/// From here down, nothing knows of assignments.
const CONTAINER_LAYER: u8 = 2;

fn worker_imports_go_down(path: &str, text: &str) -> Vec<String> {
    let layer_of = |name: &str| WORKER_LAYERS.iter().find(|it| it.0 == name).map(|it| it.1);
    let module = path.strip_prefix("worker/src/");
    let module = module.and_then(|rest| words(rest).next());
    let Some(module) = module.filter(|it| !is_test(path) && *it != "lib") else {
        return Vec::new();
    };
    let Some(layer) = layer_of(module) else {
        return vec![format!("{module} belongs into one of the worker's layers")];
    };
    let is_allowed = |name: &str| name == module || layer_of(name).is_some_and(|it| it < layer);
    let mut wrong = Vec::new();
    for (number, line) in numbered(text) {
        let imported = line.split("crate::").skip(1);
        // A group may continue on the next line, so it is never accepted.
        let mut imported = imported.map(|rest| match rest.starts_with('{') {
            true => "a group of modules",
            false => words(rest).next().unwrap_or_default(),
        });
        let above = imported.find(|name| !is_allowed(name));
        let is_agent_type = |word: &&str| layer <= CONTAINER_LAYER && word.starts_with("Assigned");
        let named = above.or_else(|| words(&line).find(is_agent_type));
        wrong.extend(named.map(|name| format!("line {number}: the {module} layer names {name}")));
    }
    wrong
}

/// The modules of `manager/src`, from the lowest layer to the highest. Each imports only itself and lower layers, so no
/// feature imports another.
const MANAGER_LAYERS: [&[&str]; 16] = [
    &[
        "actor",
        "builders",
        "leader_state",
        "memo",
        "metrics",
        "peers",
        "web",
    ],
    &["state"],
    &["record"],
    &["plan", "raft"],
    &["decision", "problems", "raft_store"],
    &["admit", "jobs", "recovery", "rpc"],
    &["access", "ca"],
    &["streams"],
    &[
        "backups",
        "cron",
        "drills",
        "images",
        "maintenance",
        "notify",
        "routes",
        "scaling",
        "volumes",
    ],
    &["stacks"],
    &["leader"],
    &["dispatch"],
    &["api"],
    &["remote"],
    &["manager"],
    &["testing"],
];

fn manager_imports_go_down(path: &str, text: &str) -> Vec<String> {
    let layer_of = |name: &str| {
        MANAGER_LAYERS
            .iter()
            .position(|layer| layer.contains(&name))
    };
    let module = path.strip_prefix("manager/src/");
    let module = module.and_then(|rest| words(rest).next());
    let Some(module) = module.filter(|module| !is_test(path) && *module != "lib") else {
        return Vec::new();
    };
    let Some(layer) = layer_of(module) else {
        return vec![format!("{module} belongs into one of the manager's layers")];
    };
    // What `lib.rs` re-exports has no layer, so it is refused too.
    let is_allowed =
        |name: &str| name == module || layer_of(name).is_some_and(|other| other < layer);

    let mut wrong = Vec::new();
    let product = text
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or(text);
    for (number, line) in numbered(product) {
        for rest in line.split("crate::").skip(1) {
            let names = match rest.trim_end() {
                // The modules are on the next lines, which this rule would not see.
                "{" => vec!["a group of modules"],
                group if group.starts_with('{') => words(group).collect(),
                path => words(path).take(1).collect(),
            };
            let above = names.into_iter().filter(|name| !is_allowed(name));
            wrong.extend(
                above.map(|name| format!("line {number}: the {module} layer names {name}")),
            );
        }
    }
    wrong
}

fn crates_take_the_lints(path: &str, text: &str) -> Vec<String> {
    let takes = text.contains("[lints]\nworkspace = true");
    let message = "it does not take the workspace's lints";
    (!is_rust(path) && !takes)
        .then(|| message.to_owned())
        .into_iter()
        .collect()
}

fn nothing_is_silenced(path: &str, text: &str) -> Vec<String> {
    let silences = ["#[allow(", "#![allow("];
    let mut wrong = Vec::new();
    for (number, line) in numbered(text).filter(|_| is_rust(path)) {
        let found = silences.iter().find(|silence| line.contains(**silence));
        wrong.extend(found.map(|what| format!("line {number}: {what} hides what is wrong")));
    }
    wrong
}

/// Other unit tests are always in the quick tier, and no test is switched off.
fn only_the_slow_tier_is_ignored(path: &str, text: &str) -> Vec<String> {
    let has_slow_tier = starts_with_any(path, &WITH_SLOW_TIER);
    let mut wrong = Vec::new();
    for (number, line) in (1..).zip(text.lines()).filter(|_| is_rust(path)) {
        if code(line).contains("#[ignore") && !(has_slow_tier && line.trim() == SLOW_TIER) {
            wrong.push(format!(
                "line {number}: only lab tests, scenarios and the simulation may be ignored, with {SLOW_TIER}"
            ));
        }
    }
    wrong
}

fn unsafe_is_named(path: &str, text: &str) -> Vec<String> {
    if !is_rust(path) || starts_with_any(path, &KERNEL) {
        return Vec::new();
    }
    let uses = numbered(text).filter(|(_, line)| words(line).any(|word| word == "unsafe"));
    uses.map(|(number, _)| format!("line {number}: unsafe outside the named kernel files"))
        .collect()
}
