use super::*;

/// Parses `DRIVER NAME=VALUE…`.
fn config(text: &str) -> Result<LogConfig, String> {
    let mut words = text.split(' ');
    LogConfig::of(Some(&LogDriver {
        name: words.next().unwrap().into(),
        options: words.map(|it| crate::pair::label(it).unwrap()).collect(),
    }))
}

#[test]
fn drivers_have_dockers_retention() {
    for (text, max_bytes, max_files) in [
        ("json-file", u64::MAX, 1),
        ("json-file max-size=10m", 10 << 20, 1),
        ("json-file max-size=1.5m", 3 << 19, 1),
        ("json-file max-size=64k max-file=3", 64 << 10, 3),
        ("local", 20 << 20, 5),
        ("local max-file=2", 20 << 20, 2),
        ("journald", 20 << 20, 5),
        ("syslog cache-max-size=1m cache-max-file=2", 1 << 20, 2),
    ] {
        let expected = LogRetention::Files {
            max_bytes,
            max_files,
        };
        assert_eq!(config(text).unwrap().retention, expected, "{text}");
    }
}

#[test]
fn addresses_have_dockers_defaults() {
    for (text, expected) in [
        ("syslog", Address::Unix("/dev/log".into())),
        (
            "syslog syslog-address=udp://logs",
            Address::Udp("logs:514".into()),
        ),
        (
            "syslog syslog-address=tcp://[::1]",
            Address::Tcp("[::1]:514".into()),
        ),
        (
            "syslog syslog-address=unixgram:///s",
            Address::Unix("/s".into()),
        ),
        (
            "gelf gelf-address=udp://:12201",
            Address::Udp("127.0.0.1:12201".into()),
        ),
        ("fluentd", Address::Tcp("127.0.0.1:24224".into())),
        (
            "fluentd fluentd-address=logs:1",
            Address::Tcp("logs:1".into()),
        ),
    ] {
        assert_eq!(config(text).unwrap().collector.unwrap().address, expected);
    }
}

#[test]
fn unsupported_options_are_refused_by_name() {
    for (text, words) in [
        ("awslogs", "\"awslogs\" is not supported"),
        (
            "local colour=red",
            "option colour; it takes max-size, max-file",
        ),
        ("local max-size=tiny", "max-size=10m"),
        ("local max-size=12", "max-size"),
        ("local max-file=0", "max-file=3"),
        ("local compress=perhaps", "compress=true"),
        ("local tag={{.Nmae}}", "Nmae"),
        ("local env-regex=(", "env-regex"),
        ("syslog syslog-address=logs:514", "udp://"),
        ("syslog syslog-facility=24", "local0"),
        ("syslog syslog-tls-cert=/c", "need each other"),
        ("gelf", "needs the option gelf-address"),
        ("gelf gelf-address=udp://logs", "12201"),
        (
            "gelf gelf-address=tcp://a:1 gelf-compression-type=zlib",
            "does not support",
        ),
    ] {
        let error = config(text).unwrap_err();
        assert!(error.contains(words), "{text}: {error}");
    }
}

#[test]
fn an_option_without_effect_gives_a_warning() {
    for (text, count) in [
        ("local compress=true", 0),
        ("json-file compress=true", 1),
        ("local compress=false mode=non-blocking", 0),
        ("none max-file=3", 1),
        ("fluentd fluentd-async=true", 0),
        (
            "fluentd fluentd-async=false fluentd-max-retries=3 mode=blocking",
            3,
        ),
    ] {
        assert_eq!(config(text).unwrap().warnings.len(), count, "{text}");
    }
}

#[test]
fn attributes_come_from_the_container() {
    let text = "local tag={{.ImageName}}/{{.Name}}/{{.ID}} labels=tier,gone env-regex=^APP_";
    let attributes = config(text).unwrap().attributes;
    let subject = LogSubject {
        id: "0123456789abcdef".into(),
        name: "web.1".into(),
        image_name: "nginx".into(),
        ..LogSubject::default()
    };
    let pairs = |pairs: [(&str, &str); 2]| pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    let labels = pairs([("tier", "front"), ("other", "x")]);
    let found = attributes.resolve(&subject, &labels, &["APP_A=1".into(), "B=2".into()]);
    let tag = Some("nginx/web.1/0123456789ab".to_owned());
    assert_eq!(found, Ok((tag, pairs([("tier", "front"), ("APP_A", "1")]))));
    let long = [format!("APP_A={}", "x".repeat(9000))];
    let error = attributes.resolve(&subject, &labels, &long).unwrap_err();
    assert!(error.contains("limit is 8192"), "{error}");
}

#[test]
fn a_number_of_files_without_a_size_is_a_warning() {
    assert!(config("json-file max-file=3").unwrap().warnings[0].contains("max-size"));
}
