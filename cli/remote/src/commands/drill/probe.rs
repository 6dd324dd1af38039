//! Parses the `--probe` URL of a drill.

use skep_deploy::drill::driver;
use skep_machine::probe::ProbeKind;

/// Parses `http://HOST:PORT/PATH`, the same with `https`, or `tcp://HOST:PORT`.
///
/// # Errors
/// Fails with the problem and the expected syntax.
pub(crate) fn read(text: &str) -> Result<driver::Probe, String> {
    let wrong = |why: &str| {
        Err(format!(
            "{why}; use http://HOST:PORT/PATH, https://HOST/PATH or tcp://HOST:PORT, or omit HOST to probe every node"
        ))
    };
    let (place, path) = match text.split_once("://") {
        Some(("tcp", place)) => (place.trim_end_matches('/'), None),
        Some(("http" | "https", rest)) => match rest.find('/') {
            Some(at) => {
                let (place, path) = rest.split_at(at);
                (place, Some(path.to_owned()))
            }
            None => (rest, Some("/".to_owned())),
        },
        _ => return wrong("it begins with none of http://, https:// and tcp://"),
    };
    let is_tls = text.starts_with("https://");
    let (host, port) = match place.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().ok()),
        None => (place, path.as_ref().map(|_| if is_tls { 443 } else { 80 })),
    };
    let Some(port) = port.filter(|port| *port != 0) else {
        return wrong("it has no port");
    };
    if path
        .iter()
        .any(|path| path.chars().any(|c| c.is_control() || c == ' '))
    {
        return wrong("its path contains a space or control character");
    }
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if is_tls && host.is_empty() {
        return wrong("https needs the host of a certificate");
    }
    Ok(driver::Probe {
        is_tls,
        how: path.map_or(ProbeKind::Tcp, ProbeKind::Http),
        host: (!host.is_empty()).then(|| host.to_owned()),
        port,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_targets_parse_and_errors_show_the_syntax() {
        let named = |text: &str| {
            let probe = read(text).unwrap();
            (probe.how, probe.host, probe.port)
        };
        let http = |path: &str| ProbeKind::Http(path.to_owned());
        let host = |host: &str| Some(host.to_owned());
        assert_eq!(named("http://a:8080/x?y"), (http("/x?y"), host("a"), 8080));
        assert_eq!(named("http://a"), (http("/"), host("a"), 80));
        assert_eq!(named("https://a"), (http("/"), host("a"), 443));
        assert_eq!(named("http://:8080"), (http("/"), None, 8080));
        assert_eq!(named("tcp://:53"), (ProbeKind::Tcp, None, 53));
        assert_eq!(named("tcp://[::1]:53"), (ProbeKind::Tcp, host("::1"), 53));
        for text in [
            "",
            "a:80",
            "tcp://a",
            "tcp://a:0",
            "tcp://a:99999",
            "https://:443/",
            "http://a:80/b c",
        ] {
            assert!(
                read(text).unwrap_err().contains("http://HOST:PORT/PATH"),
                "{text}"
            );
        }
    }
}
