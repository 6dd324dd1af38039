use super::*;

#[derive(Serialize)]
struct Row {
    id: String,
    error: String,
}

fn rows() -> Vec<Row> {
    vec![Row {
        id: "0123456789abcdef".into(),
        error: "x".repeat(70),
    }]
}

const COLUMNS: &[Column<Row>] = &[
    ("ID", |row, width| width.id(&row.id)),
    ("ERROR", |row, width| width.text(&row.error)),
];

#[test]
fn a_table_is_truncated_and_has_no_borders() {
    let text = table(&rows(), COLUMNS, Width::Short);
    let mut lines = text.lines();
    assert_eq!(lines.next(), Some("ID             ERROR"));
    assert_eq!(
        lines.next(),
        Some(format!("0123456789ab   {}…", "x".repeat(59)).as_str())
    );
}

#[test]
fn no_trunc_disables_truncation() {
    let text = table(&rows(), COLUMNS, Width::Whole);
    assert!(text.contains(&"x".repeat(70)) && text.contains("0123456789abcdef"));
    let image = "nginx:1.27@sha256:0123";
    assert_eq!(Width::Whole.image(image), image);
    assert_eq!(Width::Short.image(image), "nginx:1.27");
}

#[test]
fn a_reason_is_truncated_to_fit_its_row() {
    let shown = |width: Width| width.reason(&"x".repeat(200)).chars().count();
    let widths = [80, 200, 500].map(Width::Terminal).map(shown);
    assert_eq!(widths, [40, 100, 160]);
    assert_eq!([Width::Short, Width::Whole].map(shown), [160, 200]);
}

#[test]
fn an_outline_shows_present_fields() {
    let value = serde_json::json!({"name": "web", "empty": null, "silent": "", "spec": {"ports": [80], "none": []}});
    let mut text = String::new();
    outline(&value, 0, &mut text);
    assert_eq!(text, "name: web\nspec:\n  ports:\n    80\n");
}

fn list_args(format: &str, filter: &[&str]) -> ListArgs {
    ListArgs {
        format: format.parse().expect("a format"),
        filter: filter.iter().map(ToString::to_string).collect(),
        quiet: false,
        no_trunc: true,
    }
}

#[derive(Serialize)]
struct Node {
    id: String,
    name: String,
    desired: String,
    slot: u32,
    labels: std::collections::BTreeMap<String, String>,
}

fn nodes() -> Vec<Node> {
    let node = |id: &str, name: &str, desired: &str, tier: &str| Node {
        id: id.into(),
        name: name.into(),
        desired: desired.into(),
        slot: 1,
        labels: [("tier".to_owned(), tier.to_owned())].into(),
    };
    vec![
        node("aaa", "web-1", "running", "front"),
        node("bbb", "web-2", "shutdown", "front"),
        node("abc", "db", "running", ""),
    ]
}

const NODES: &[Column<Node>] = &[
    ("ID", |row, width| width.id(&row.id)),
    ("HOST NAME", |row, _| row.name.clone()),
];

#[track_caller]
fn passes(filter: &[&str], expected: &[&str]) {
    let texts: Vec<String> = filter.iter().map(ToString::to_string).collect();
    let nodes = nodes();
    let passed = filter::pass(&nodes, &texts).expect("a filter");
    let names: Vec<&str> = passed.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(names, expected, "{filter:?}");
}

#[test]
fn filters_are_ored_within_a_key_and_anded_across_keys() {
    passes(&[], &["web-1", "web-2", "db"]);
    passes(&["name=web"], &["web-1", "web-2"]);
    passes(&["name=web-1", "name=db"], &["web-1", "db"]);
    passes(&["id=a", "name=web"], &["web-1"]);
    passes(&["desired-state=Running", "label=tier=front"], &["web-1"]);
    passes(&["label=tier"], &["web-1", "web-2", "db"]);
    passes(&["label=none"], &[]);
}

#[test]
fn name_and_dangling_filters_match_docker() {
    let volume = |name: &str, dangling: bool| {
        let (scope, node) = ("local", "abcdef");
        serde_json::json!({"name": name, "scope": scope, "dangling": dangling, "node_id": node})
    };
    let volumes = [volume("shop_db", false), volume("db", true)];
    let check = |filter: &str, expected: &[&str]| {
        let passed = filter::pass(&volumes, &[filter.to_owned()]).expect(filter);
        let names: Vec<&str> = passed.iter().filter_map(|it| it["name"].as_str()).collect();
        assert_eq!(names, expected, "{filter}");
    };
    check("name=db", &["shop_db", "db"]);
    check("name=^db$", &["db"]);
    check("name=^/db$", &["db"]);
    check("name=^shop", &["shop_db"]);
    check("dangling=true", &["db"]);
    check("dangling=0", &["shop_db"]);
    check("node=abc", &["shop_db", "db"]);
    let error = filter::pass(&volumes, &["name=.*db".to_owned()]).expect_err("a pattern");
    assert!(error.to_string().contains("a part of the name"), "{error}");
}

#[test]
fn image_filters_match_repository_and_tag_not_prefixes() {
    let names = ["app:1", "app:2", "apple:1", "host:5000/app:1", "<none>"];
    let images = names.map(|name| serde_json::json!({ "name": name, "here": true }));
    for (filter, expected) in [
        ("reference=app", &["app:1", "app:2"][..]),
        ("reference=app:2", &["app:2"]),
        ("reference=app*:1", &["app:1", "apple:1"]),
        ("reference=host:5000/app", &["host:5000/app:1"]),
    ] {
        let passed = filter::pass(&images, &[filter.to_owned()]).expect(filter);
        let found: Vec<&str> = passed.iter().filter_map(|it| it["name"].as_str()).collect();
        assert_eq!(found, expected, "{filter}");
    }
    assert!(filter::pass(&images, &["reference=App".to_owned()]).is_err());
}

#[test]
fn an_unknown_filter_is_refused_with_the_valid_ones() {
    for (text, words) in [
        (
            "driver=overlay",
            "filtered by id, name, label, desired-state",
        ),
        ("name", "expected KEY=VALUE"),
    ] {
        let error = filter::pass(&nodes(), &[text.into()]).err().expect(text);
        assert!(error.to_string().contains(words), "{error}");
    }
    let none: [Node; 0] = [];
    for (text, known) in [("id=a", true), ("colour=red", false)] {
        let passed = filter::pass(&none, &[text.into()]);
        assert_eq!(passed.is_ok(), known, "{text}");
    }
}

#[test]
fn filter_keys_are_specific_to_their_list() {
    let labels = serde_json::json!({"x": "y"});
    let service =
        serde_json::json!({"name": "web", "mode": "global", "desired": 3, "labels": labels});
    for text in [
        "desired-state=running",
        "node.label=x",
        "reference=web",
        "ancestor=web",
    ] {
        let error = filter::pass(&[&service], &[text.into()]).expect_err(text);
        let words = "this list can be filtered by name, label, mode";
        assert!(error.to_string().ends_with(words), "{error}");
    }
    let nodes = [serde_json::json!({"labels": labels, "engine_labels": {}})];
    let passed = filter::pass(&nodes, &["node.label=x=y".into()]);
    assert_eq!(passed.expect("a key of nodes").len(), 1);
}

#[test]
fn containers_are_found_by_image_volume_network_and_exit_code() {
    let digest = "0123456789abcdef".repeat(4);
    let container = serde_json::json!({
        "image": format!("nginx:latest@sha256:{digest}"),
        "mounts": ["rows", "/srv"],
        "networks": ["front"],
        "exit_code": 3,
    });
    for (text, passes) in [
        ("ancestor=nginx", true),
        ("ancestor=docker.io/library/nginx:latest", true),
        ("ancestor=nginx:1.27", false),
        ("ancestor=ngin", false),
        ("ancestor=0123456789ab", true),
        ("ancestor=sha256:0123", true),
        ("ancestor=sha256:", false),
        ("volume=rows", true),
        ("volume=row", false),
        ("network=front", true),
        ("exited=3", true),
        ("exited=0", false),
    ] {
        let passed = filter::pass(std::slice::from_ref(&container), &[text.into()]);
        assert_eq!(passed.expect(text).len(), usize::from(passes), "{text}");
    }
}

#[test]
fn a_table_of_a_template_has_headings_and_columns() {
    let Format::TableOf(template) =
        list_args(r"table {{.HostName}}\t{{.ID}}\t{{.Labels}}", &[]).format
    else {
        panic!("no table");
    };
    let nodes = nodes();
    let nodes: Vec<&Node> = nodes.iter().collect();
    let lines = lines_of(&nodes, &NODES.into(), &template, Width::Short).expect("lines");
    assert_eq!(
        aligned::aligned(&lines),
        "HOST NAME   ID        LABELS\nweb-1       aaa       tier=front\n\
         web-2       bbb       tier=front\ndb          abc       tier="
    );
    let none = lines_of(&[], &NODES.into(), &template, Width::Short).expect("lines");
    assert_eq!(none, [""]);
}

#[test]
fn templates_read_labels_by_name_and_fields_as_columns() {
    let layout = ListLayout {
        columns: NODES,
        fields: &[
            ("ID", |row, _| format!("<{}>", row.id)),
            ("CREATED AT", |_, _| "now".into()),
        ],
    };
    let template = r#"{{.ID}}\t{{.CreatedAt}}\t{{.Label "tier"}}{{.Label "none"}}"#;
    let Format::TableOf(template) = list_args(&format!("table {template}"), &[]).format else {
        panic!("no table");
    };
    let nodes = nodes();
    let lines = lines_of(&[&nodes[0]], &layout, &template, Width::Short).expect("lines");
    assert_eq!(lines, ["ID\tCREATED AT\ttiernone", "<aaa>\tnow\tfront"]);
    let table = table(&nodes[..1], layout.columns, Width::Short);
    assert!(table.ends_with("aaa   web-1"), "{table}");
}

#[test]
fn json_prints_docker_fields_per_line_and_skep_keys_in_an_array() {
    let nodes = nodes();
    let nodes: Vec<&Node> = nodes.iter().take(2).collect();
    let printed = |form: &str| {
        let format = list_args(form, &[]).format;
        texts(&nodes, &NODES.into(), &format, Width::Short).expect(form)
    };
    let read = |text: &String| serde_json::from_str::<Value>(text).expect("JSON");
    let lines = printed("json");
    assert_eq!(lines, printed("{{json .}}"));
    let names: Vec<Value> = lines
        .iter()
        .map(|line| read(line)["HostName"].clone())
        .collect();
    assert_eq!(names, ["web-1", "web-2"]);
    let whole = printed("array");
    assert_eq!(
        (whole.len(), &read(&whole[0])[1]["name"]),
        (1, &"web-2".into())
    );
}

#[test]
fn a_format_is_read() {
    assert_eq!("json".parse(), Ok(Format::Json));
    assert_eq!("array".parse(), Ok(Format::Array));
    assert_eq!("table".parse(), Ok(Format::Table));
    let error = "jsn".parse::<Format>().expect_err("jsn");
    assert!(
        error.to_string().contains("a template such as {{.ID}}"),
        "{error}"
    );
    let error = "{{.ID".parse::<Format>().expect_err("open");
    assert_eq!((error.line, error.column), (1, 3));
}

#[test]
fn docker_fields_are_available_beside_native_ones() {
    #[derive(Serialize)]
    struct Details {
        id: &'static str,
        limit_memory: u64,
    }
    let detail = Details {
        id: "x",
        limit_memory: 5,
    };
    let docker = serde_json::json!({"ID": "x", "Spec": {"Name": "web"}});
    let fields = fields::with(&docker, &detail).expect("fields");
    assert_eq!(
        fields,
        serde_json::json!({"ID": "x", "LimitMemory": 5, "Spec": {"Name": "web"}})
    );
}
