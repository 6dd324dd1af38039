//! Prepares merged files that keep their variables, so that they can be interpolated later. Pure.
//!
//! Only values are interpolated. So a variable that a long form has moved into a key must return to a list.

use super::tree::{Map, Node, Value};
use crate::stack::location::ComposeError;

/// Escapes the dollar signs in a file's keys, which tells them from those of variables.
pub fn escape_keys(node: &mut Node) {
    match &mut node.value {
        Value::List(list) => list.iter_mut().for_each(escape_keys),
        Value::Map(map) => {
            for (key, mut entry) in std::mem::take(map) {
                escape_keys(&mut entry.node);
                map.insert(key.replace('$', "$$"), entry);
            }
        }
        _ => {}
    }
}

/// Turns the maps with a variable in a key into lists. Nulls stay: an environment variable may have no value.
pub fn finish(mut node: Node) -> Result<Node, ComposeError> {
    match &mut node.value {
        Value::List(list) => *list = list.drain(..).map(finish).collect::<Result<_, _>>()?,
        Value::Map(map) => {
            for (key, mut entry) in std::mem::take(map) {
                entry.node = finish(entry.node)?;
                map.insert(key, entry);
            }
            if map.keys().any(|key| key.replace("$$", "").contains('$')) {
                node = Node::texts(&node.at, as_list(map)?);
            }
        }
        _ => {}
    }
    Ok(node)
}

fn as_list(map: &Map) -> Result<Vec<String>, ComposeError> {
    let mut items = Vec::new();
    for (key, entry) in map {
        match &entry.node.value {
            Value::Text { text, .. } => items.push(format!("{key}={text}")),
            Value::Null => items.push(key.clone()),
            Value::Map(options) if options.is_empty() => items.push(key.clone()),
            _ => {
                let text =
                    format!("{key}: a name in this list has a variable; omit --skip-interpolation");
                return Err(ComposeError::new(&entry.at, text));
            }
        }
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::stack::{Project, ProjectEnv, Request};

    const BASE: &str = r#"services:
  web:
    image: app:${TAG:?needed}
    command: run ${ARGS} $$HOME
    environment: [TAG, "PRICE=$$5"]
    labels: ["route.${TAG}.rule=a"]
    ports: ["${PORT:-80}:80", "53:53"]
    volumes: ["${DATA:-/srv}:/data", "./${TAG}:/src:ro", "/old:/logs"]
    dns: [10.0.0.1]
    deploy: {replicas: "${COUNT:-2}", labels: {a$$b: c}}
"#;
    const OVERRIDE: &str = r#"services:
  web:
    labels: {cost$TAG: b}
    ports: ["${TLS:-443}:443"]
    volumes: ["${LOGS:-/new}:/logs"]
    dns: !reset []
"#;

    fn with_files<T>(texts: &[&str], load: fn(&Request, &ProjectEnv<'_>) -> T) -> T {
        let files =
            Vec::from_iter((0..texts.len()).map(|index| Path::new("/p").join(index.to_string())));
        let read = |path: &Path| {
            let index = files.iter().position(|file| file == path);
            Ok(texts[index.ok_or(std::io::ErrorKind::NotFound)?].into())
        };
        let around = ProjectEnv {
            read: &read,
            variables: [("TAG".into(), "v7".into()), ("ARGS".into(), "-a -b".into())].into(),
            directory: "/p".into(),
        };
        let request = Request {
            files: files.clone(),
            ..Request::default()
        };
        load(&request, &around)
    }

    #[test]
    fn interpolating_the_merged_file_gives_the_same_project() {
        let (merged, _) = with_files(&[BASE, OVERRIDE], Project::merge_uninterpolated).unwrap();
        assert!(!merged.contains("v7"), "{merged}");
        let loaded = |texts: &[&str]| with_files(texts, Project::load).unwrap().canonical();
        assert_eq!(loaded(&[&merged]), loaded(&[BASE, OVERRIDE]), "{merged}");
    }
}
