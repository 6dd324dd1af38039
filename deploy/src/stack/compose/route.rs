//! Reads a route of `x-skep`, which is a string in the syntax of `--route` or a map of its options. Pure.

use skep_proto::route::field;

use super::tree::{Node, Value};

/// The keys that hold several values, each with its option.
const PLURALS: [(&str, &str); 10] = [
    ("cors_origins", "cors-origin"),
    ("error_rewrites", "error-rewrite"),
    ("error_statuses", "error-status"),
    ("forward_auth_cookies", "forward-auth-cookie"),
    ("forward_auth_headers", "forward-auth-header"),
    ("permanent_redirects", "permanent-redirect"),
    ("redirects", "redirect"),
    ("request_headers", "request-header"),
    ("response_headers", "response-header"),
    ("strip_prefixes", "strip-prefix"),
];
/// The options whose one value is a list.
const JOINED: [&str; 2] = ["cors-headers", "cors-methods"];

/// Returns the route in the syntax of `--route`.
pub(crate) fn route_text(node: &Node) -> Result<String, String> {
    let Some(map) = node.as_map() else {
        return scalar(node).map(str::to_owned);
    };
    let url = node.get("url").and_then(Node::as_text);
    let url = url.filter(|url| !url.contains([',', ';', '"']));
    let mut fields = vec![
        url.ok_or("a route needs the key url, such as https://shop.example.com")?
            .to_owned(),
    ];

    for (key, entry) in map.iter().filter(|(key, _)| *key != "url") {
        if !key
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
        {
            return Err(format!("unknown key {key:?}"));
        }
        let plural = PLURALS.iter().find(|(plural, _)| plural == key);
        let option =
            plural.map_or_else(|| key.replace('_', "-"), |(_, option)| (*option).to_owned());
        let mut values = values(&entry.node).map_err(|why| format!("{key}: {why}"))?;
        if JOINED.contains(&option.as_str()) {
            values = vec![values.join(",")];
        }
        fields.extend(values.iter().map(|value| field(&option, value)));
    }
    Ok(fields.join(","))
}

fn values(node: &Node) -> Result<Vec<String>, String> {
    match &node.value {
        // An empty `allow` must not admit everybody.
        Value::List(items) if items.is_empty() => Err("the list is empty".to_owned()),
        Value::List(items) => items
            .iter()
            .map(|item| scalar(item).map(str::to_owned))
            .collect(),
        Value::Map(headers) if !headers.is_empty() => {
            let mut values = Vec::new();
            for (name, entry) in headers {
                let value = if entry.node.is_null() {
                    ""
                } else {
                    scalar(&entry.node)?
                };
                values.push(format!("{name}:{}", value.trim_end()));
            }
            Ok(values)
        }
        Value::Text {
            text,
            quoted: false,
        } if ["true", "false"].contains(&&*text.to_ascii_lowercase()) => {
            Ok(vec![text.to_ascii_lowercase()])
        }
        _ => Ok(vec![scalar(node)?.to_owned()]),
    }
}

fn scalar(node: &Node) -> Result<&str, String> {
    node.as_text()
        .ok_or_else(|| format!("expected a string, found {}", node.kind()))
}

#[cfg(test)]
mod tests {
    use skep_proto::route::Route;

    use super::*;
    use crate::stack::location::SourceLocation;

    #[test]
    fn a_map_becomes_the_text_of_a_route() {
        let at = SourceLocation::whole("stack.yaml");
        let route = |key, node| {
            let base = [
                ("url", Node::text(&at, "http://a.test")),
                ("port", Node::plain(&at, 80)),
            ];
            let text = route_text(&Node::map(&at, base.into_iter().chain([(key, node)])))?;
            text.parse::<Route>().map(|route| route.to_string())
        };
        let texts = |texts: &[&str]| Node::texts(&at, texts.iter().map(ToString::to_string));
        let headers = [
            ("X-A", Node::text(&at, "b; c, \"d\"\n")),
            ("Server", Node::new(&at, Value::Null)),
        ];
        for (key, node, expected) in [
            ("compress", Node::plain(&at, "True"), "compress"),
            (
                "allow",
                texts(&["10.0.0.0/8", "::1"]),
                "allow=10.0.0.0/8,allow=::1/128",
            ),
            (
                "forward_auth",
                Node::text(&at, "http://auth/a"),
                "forward-auth=http://auth:80/a",
            ),
            (
                "response_headers",
                Node::map(&at, headers),
                r#"response-header=server:,response-header="x-a:b; c, ""d""""#,
            ),
        ] {
            assert_eq!(
                route(key, node),
                Ok(format!("http://a.test,port=80,{expected}"))
            );
        }
        for (key, node) in [
            ("allow", texts(&[])),
            ("allow", Node::new(&at, Value::Null)),
            ("auht", Node::text(&at, "staff")),
            ("auth", texts(&["a", "b"])),
        ] {
            assert!(route(key, node).is_err(), "{key}");
        }
    }
}
