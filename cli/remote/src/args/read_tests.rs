use std::time::Duration;

use super::*;

#[test]
fn durations_are_read_as_docker_writes_them() {
    for (text, millis) in [
        ("0", 0),
        ("0s", 0),
        ("500ms", 500),
        ("1m30s", 90_000),
        ("1.5h", 5_400_000),
    ] {
        assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
    }
    for text in ["", "5", "s", "1x", "-1s", "1s2"] {
        assert!(duration(text).is_err(), "{text}");
    }
}

#[test]
fn sizes_are_powers_of_1024() {
    for (text, size) in [
        ("1024", 1024),
        ("64m", 64 << 20),
        ("1.5G", 3 << 29),
        ("512KiB", 512 << 10),
    ] {
        assert_eq!(bytes(text), Ok(size), "{text}");
    }
    for text in ["", "m", "1x", "-1", "1..2m", "99999999999999t"] {
        assert!(bytes(text).is_err(), "{text}");
    }
}

#[test]
fn cores_are_exact() {
    assert_eq!(cpus("0.1"), Ok(100_000_000));
    assert_eq!(cpus("2"), Ok(2_000_000_000));
    assert_eq!(cpus(".5"), Ok(500_000_000));
    assert!(cpus("a").is_err());
}

#[test]
fn ports_are_read_in_both_forms() {
    let port = |text: &str| ports(text).map(|mut ports| ports.remove(0));
    let short = port("8080:80/udp").unwrap();
    assert_eq!(
        (short.published, short.target, short.protocol),
        (Some(8080), 80, Protocol::Udp)
    );
    let long = port("published=8080,target=80,mode=host").unwrap();
    assert_eq!(
        (long.published, long.target, long.mode),
        (Some(8080), 80, PublishMode::Host)
    );
    assert_eq!(port("80").unwrap().published, None);
    for text in [
        "",
        "0",
        "70000",
        "1:2:3",
        "80/icmp",
        "published=80",
        "target=80,mode=x",
        "x=1",
    ] {
        assert!(port(text).is_err(), "{text}");
    }
}

#[test]
fn a_port_range_expands_and_a_host_address_is_kept() {
    let pairs = |text: &str| -> Vec<_> {
        let ports = ports(text).unwrap();
        let pairs = ports.iter().map(|port| (port.published, port.target));
        pairs.collect()
    };
    let three = [(Some(8081), 80), (Some(8082), 81), (Some(8083), 82)];
    assert_eq!(pairs("8081-8083:80-82"), three);
    assert_eq!(pairs("80-81"), [(None, 80), (None, 81)]);
    assert_eq!(pairs("0.0.0.0:8081:80"), [(Some(8081), 80)]);
    let address = |text: &str| ports(text).unwrap()[0].address;
    assert_eq!(address("[::1]:8081:80"), "::1".parse().ok());
    for (text, reason) in [
        ("8081-8083:80-81", "both ranges must be equally long"),
        ("localhost:8081:80", "not an IP address"),
        ("published=8081-8083,target=80", "must both be ranges"),
        ("99999:80", "from 1 to 65535"),
    ] {
        let error = ports(text).expect_err(text);
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn signals_have_names_and_numbers() {
    for text in ["SIGTERM", "term", "15"] {
        assert_eq!(signal(text), Ok(15), "{text}");
    }
    for text in ["", "0", "65", "SIGNOT"] {
        assert!(signal(text).is_err(), "{text}");
    }
}

#[test]
fn the_long_form_takes_ranges() {
    let read = ports("mode=host,target=80-82,published=8000-8002,protocol=udp").unwrap();
    let read = read
        .iter()
        .map(|it| (it.target, it.published, it.mode, it.protocol));
    let expected = (0..3).map(|n| (80 + n, Some(8000 + n), PublishMode::Host, Protocol::Udp));
    assert!(read.eq(expected));
    assert!(ports("target=80-82,published=8000-8001").is_err());
}
