//! Parses the rule of a router. Pure.

/// Longer rules are refused, which bounds the recursion.
const MAX_RULE_BYTES: usize = 2048;
/// The host and the path of each alternative of a rule.
type Alternatives<'a> = Vec<(Option<&'a str>, Option<Path<'a>>)>;

#[derive(Clone, Copy)]
enum Path<'a> {
    Prefix(&'a str),
    Exact(&'a str),
}

/// Returns the hosts and paths that a rule matches, as a route has them after its scheme.
pub(super) fn urls(mut rule: &str) -> Option<Vec<String>> {
    if rule.len() > MAX_RULE_BYTES || rule.matches('(').count() > 64 {
        return None;
    }
    let alternatives = any_of(&mut rule)
        .filter(|_| rule.trim().is_empty())?
        .into_iter();
    alternatives
        .map(|(host, path)| match path.unwrap_or(Path::Prefix("/")) {
            // Traefik's prefix need not end at a segment.
            Path::Prefix(prefix) => Some(format!("{}{prefix}*", host?)),
            Path::Exact(path) => Some(format!("{}{path},exact", host?)),
        })
        .collect()
}

fn take(rest: &mut &str, token: &str) -> bool {
    rest.trim_start()
        .strip_prefix(token)
        .map(|it| *rest = it)
        .is_some()
}

fn any_of<'a>(rest: &mut &'a str) -> Option<Alternatives<'a>> {
    let mut all = matcher(rest)?;
    while take(rest, "&&") {
        let others = matcher(rest)?;
        let pairs = all
            .iter()
            .flat_map(|one| others.iter().map(move |other| (one, other)));
        all = pairs
            .map(|(one, other)| Some((Some(one.0.xor(other.0)?), Some(one.1.xor(other.1)?))))
            .collect::<Option<_>>()?;
    }
    if take(rest, "||") {
        all.extend(any_of(rest)?);
    }
    Some(all)
}

fn matcher<'a>(rest: &mut &'a str) -> Option<Alternatives<'a>> {
    if take(rest, "(") {
        return any_of(rest).filter(|_| take(rest, ")"));
    }
    let (name, after) = rest.split_once('(')?;
    let (arguments, after) = after.split_once(')')?;
    *rest = after;
    let alternative = |argument: &'a str| {
        let value = argument
            .trim()
            .strip_prefix(['`', '"'])?
            .strip_suffix(['`', '"'])?;
        match name.trim() {
            _ if value.contains(['*', ';', '"']) => None,
            "Host" if !value.contains('/') => Some((Some(value), None)),
            "PathPrefix" if value.starts_with('/') => Some((None, Some(Path::Prefix(value)))),
            "Path" if value.starts_with('/') => Some((None, Some(Path::Exact(value)))),
            _ => None,
        }
    };
    arguments.split(',').map(alternative).collect()
}
