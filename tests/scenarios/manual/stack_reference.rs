//! Generates the references of the `x-skep` keys and of the Compose keys, and checks that of the `skep.*` labels.

use skep_proto::spec::{PLATFORM_LABEL, profiles};
use skep_proto::{engine_api, option, secret_env, standalone, volume_plugin};

use super::{check_generated, read};

const OPTIONS_PAGE: &str = "docs/options.md";

/// The schema of a Compose file. It is private to its crate, so it is read as text.
const SCHEMA: &str = "deploy/src/stack/compose/keys/table.rs";

/// Returns the source text of a constant of the schema.
fn definition<'a>(schema: &'a str, name: &str) -> &'a str {
    let start = format!("const {name}: MapSchema");
    let (_, rest) = schema.split_once(&start).expect(name);
    rest.split_once("\n};").expect(name).0
}

/// Returns the string literals in a piece of source text.
fn literals(source: &str) -> Vec<&str> {
    let quoted = source.split('"').skip(1).step_by(2);
    quoted.filter(|text| !text.is_empty()).collect()
}

fn code_list(mut keys: Vec<&str>) -> String {
    keys.sort_unstable();
    Vec::from_iter(keys.iter().map(|key| format!("`{key}`"))).join(", ")
}

/// Adds a row for the map that the constant `name` describes, and rows for the maps below it.
fn add_rows(schema: &str, name: &str, path: &str, rows: &mut Vec<String>) {
    let source = definition(schema, name);
    let (supported, ignored) = source.split_once("ignored:").expect(name);
    let place = match path {
        "" => "The top level".to_owned(),
        path => format!("`{}`", path.trim_start_matches('.')),
    };
    rows.push(format!(
        "| {place} | {} | {} |",
        code_list(literals(supported)),
        code_list(literals(ignored))
    ));

    // An entry with a map below it looks like `("ports", Listed(&PORT))`.
    for entry in supported.split("(\"").skip(1) {
        let (key, value) = entry.split_once("\", ").expect(entry);
        let Some((kind, rest)) = value.split_once("(&") else {
            continue;
        };
        let suffix = match kind {
            "Named" => ".NAME",
            "Listed" => "[]",
            _ => "",
        };
        // These keys have a page of their own.
        if key != "x-skep" {
            let (child, _) = rest.split_once(')').expect(entry);
            add_rows(schema, child, &format!("{path}.{key}{suffix}"), rows);
        }
    }
}

#[test]
fn the_compose_reference_is_current() {
    let mut rows = vec!["| In | Supported | Ignored, with a warning |\n|---|---|---|".to_owned()];

    add_rows(&read(SCHEMA), "FILE", "", &mut rows);

    assert!(rows.len() > 30, "only {} maps were found", rows.len());
    check_generated("docs/compose-keys.md", &rows.join("\n"));
}

#[test]
fn the_option_reference_is_current() {
    let mut table =
        "| Key of `x-skep` | Flag | Service label | Value | Meaning |\n|---|---|---|---|---|\n"
            .to_owned();
    for option in option::ALL {
        let mut value = match option.values {
            [] => format!("`{}`", option.value_name),
            values => code_list(values.to_vec()),
        };
        if option.is_list {
            value += ", or a list";
        }
        table += &format!(
            "| `{}` | `--{}` | `{}` | {value} | {} |\n",
            option.key,
            option.flag,
            option.label,
            option.help.replace('|', "\\|").replace('*', "\\*")
        );
    }
    check_generated(OPTIONS_PAGE, &table);

    // The other keys and labels have no help text in the source, so the page describes them itself.
    let (page, schema) = (read(OPTIONS_PAGE), read(SCHEMA));
    let mut names = literals(definition(&schema, "EXTENSION"));
    names.extend([
        secret_env::LABEL,
        PLATFORM_LABEL,
        profiles::APPARMOR_LABEL,
        profiles::APPLIED_LABEL,
        engine_api::AUX_ADDRESS_LABELS,
        standalone::CGROUPNS_LABEL,
        volume_plugin::NODE_LABEL_PREFIX,
    ]);
    for name in names {
        let is_described = page.contains(&format!("`{name}"));
        assert!(is_described, "describe {name} in {OPTIONS_PAGE}");
    }
}
