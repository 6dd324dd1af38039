use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::time::Instant;

use super::*;

const TASK: TaskId = TaskId::new(1);
const TIMEOUT: Duration = Duration::from_secs(60);

/// A container's directory, with a log that the test writes.
struct Rig {
    directory: tempfile::TempDir,
    lines: u32,
}

impl Rig {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            lines: 0,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Saves the settings `DRIVER NAME=VALUE…`.
    fn configure(&self, text: &str) -> Settings {
        let mut words = text.split(' ');
        let settings = Settings {
            driver: words.next().unwrap().into(),
            options: words
                .map(|it| skep_proto::pair::label(it).unwrap())
                .collect(),
            subject: LogSubject {
                id: "0123456789abcdef".into(),
                name: "web.1".into(),
                hostname: "node".into(),
                ..LogSubject::default()
            },
            created: SystemTime::UNIX_EPOCH,
            tag: "shop".into(),
            attributes: [("app.tier".into(), "a\nb".into())].into(),
        };
        settings.save(self.directory.path()).unwrap();
        settings
    }

    fn write(&mut self, stream: &str, text: &str) {
        self.lines += 1;
        let time = format!("2026-03-01T12:00:00.{:09}Z", self.lines);
        let line = serde_json::json!({"log": text, "stream": stream, "time": time});
        let file = OpenOptions::new()
            .append(true)
            .create(true)
            .open(self.path("log"));
        file.unwrap()
            .write_all(format!("{line}\n").as_bytes())
            .unwrap();
    }

    fn start(&self) -> Forwarders {
        let all = Forwarders::default();
        all.start(
            TASK,
            self.directory.path(),
            self.path("log"),
            Box::new(|| false),
        )
        .unwrap();
        all
    }

    /// Forwards what is in the log, as one daemon would.
    async fn forward(&self) {
        let all = self.start();
        let mut handle = all.lock().remove(&TASK).unwrap();
        handle.signals.drain.store(true, Ordering::Relaxed);
        tokio::time::timeout(TIMEOUT, &mut handle.done)
            .await
            .unwrap()
            .unwrap_err();
    }

    fn encode(&self, text: &str) -> Batch {
        let settings = self.configure(text);
        let mut reader = Reader::open(self.path("log"), Range::default()).unwrap();
        let Next::Records(records) = reader.read_on().unwrap() else {
            panic!("the log is empty");
        };
        Encoder::new(settings.clone(), &settings.collector().unwrap()).batch(&records)
    }
}

fn accept(listener: &TcpListener) -> std::net::TcpStream {
    listener.set_nonblocking(true).unwrap();
    let start = Instant::now();
    loop {
        if let Ok((stream, _)) = listener.accept() {
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            return stream;
        }
        assert!(start.elapsed() < TIMEOUT, "no connection");
        thread::park_timeout(Duration::from_millis(10));
    }
}

fn first_line(stream: impl Read) -> String {
    BufReader::new(stream).lines().next().unwrap().unwrap()
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|it| it == part)
}

#[test]
fn syslog_has_dockers_formats() {
    let mut rig = Rig::new();
    rig.write("stdout", "out\n");
    rig.write("stdout", "\n");
    rig.write("stderr", "err\n");
    let pid = std::process::id();
    for (options, start, end) in [
        ("syslog", "<27>Mar  ", format!(":00 shop[{pid}]: err\n")),
        (
            "syslog syslog-format=rfc3164 syslog-facility=local0",
            "<131>Mar  ",
            format!(":00 node shop[{pid}]: err\n"),
        ),
        (
            "syslog syslog-format=rfc5424micro",
            "<27>1 2026-03-0",
            format!(" node shop {pid} shop - err\n"),
        ),
    ] {
        let messages = rig.encode(options).messages;
        assert_eq!(messages.len(), 2, "an empty line is skipped");
        let text = String::from_utf8_lossy(&messages[1]);
        assert!(text.starts_with(start) && text.ends_with(&end), "{text}");
    }
}

#[test]
fn the_journal_gets_fields_and_the_pieces_of_a_long_line() {
    let mut rig = Rig::new();
    rig.write("stdout", "first");
    rig.write("stderr", "between\n");
    rig.write("stdout", "last\n");
    let messages = rig.encode("journald").messages;
    for (number, field) in [
        (
            0,
            &b"APP_TIER\n\x03\0\0\0\0\0\0\0a\nb\nCONTAINER_ID=0123456789ab\n"[..],
        ),
        (0, b"\nCONTAINER_PARTIAL_MESSAGE=true\n"),
        (
            1,
            b"\nMESSAGE=between\nPRIORITY=3\nSYSLOG_IDENTIFIER=shop\n",
        ),
        (
            2,
            b"\nCONTAINER_PARTIAL_LAST=true\nCONTAINER_PARTIAL_ORDINAL=2\n",
        ),
    ] {
        assert!(
            contains(&messages[number], field),
            "{}",
            messages[number].escape_ascii()
        );
    }
    assert!(!contains(&messages[1], b"PARTIAL"));
}

#[tokio::test]
async fn a_long_gelf_message_arrives_in_compressed_chunks() {
    let (mut rig, socket) = (Rig::new(), UdpSocket::bind("127.0.0.1:0").unwrap());
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    rig.configure(&format!(
        "gelf gelf-address=udp://{}",
        socket.local_addr().unwrap()
    ));
    let text: String = (0..400)
        .map(|_| rand::random::<u64>().to_string())
        .collect();
    rig.write("stderr", &format!("{text}\n"));
    rig.forward().await;
    let (mut whole, mut buffer) = (Vec::new(), [0; 2000]);
    for number in 0.. {
        let length = socket.recv(&mut buffer).unwrap();
        assert_eq!((&buffer[..2], buffer[10]), (&[0x1e, 0x0f][..], number));
        whole.extend(&buffer[12..length]);
        if number + 1 == buffer[11] {
            break;
        }
    }
    let message: serde_json::Value =
        serde_json::from_reader(flate2::read::GzDecoder::new(&whole[..])).unwrap();
    assert_eq!(message["short_message"], text);
    assert_eq!(message["level"], 3);
    assert_eq!(message["timestamp"], 1_772_366_400.0);
    assert_eq!(message["_app.tier"], "a\nb");
}

#[test]
fn fluentd_gets_a_line_again_until_it_acknowledges_it() {
    let (mut rig, listener) = (Rig::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = listener.local_addr().unwrap();
    rig.configure(&format!(
        "fluentd fluentd-address={address} fluentd-request-ack=true fluentd-retry-wait=0s"
    ));
    rig.write("stdout", "one\n");
    let _running = rig.start();
    let receive = |mut stream: &std::net::TcpStream| {
        let mut message = Vec::new();
        while !message.ends_with(b"==") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            message.extend(byte);
        }
        message
    };
    let first = receive(&accept(&listener));
    assert!(
        first.starts_with(b"\x94\xa4shop\xce\x69\xa4\x2a\x40\x85"),
        "{}",
        first.escape_ascii()
    );
    assert!(contains(
        &first,
        b"\xa3log\xa3one\xa6source\xa6stdout\x81\xa5chunk\xb8"
    ));
    let mut stream = accept(&listener);
    assert_eq!(receive(&stream), first);
    stream
        .write_all(&[b"\x81\xa3ack\xb8", &first[first.len() - 24..]].concat())
        .unwrap();
    rig.write("stdout", "two\n");
    assert!(contains(&receive(&stream), b"\xa3log\xa3two"));
}

#[tokio::test]
async fn each_line_is_sent_once_across_restarts_rotation_and_an_outage() {
    let mut rig = Rig::new();
    let path = rig.path("socket");
    rig.configure(&format!(
        "syslog syslog-address=unixgram://{}",
        path.display()
    ));
    rig.write("stdout", "1\n");
    // Nothing listens yet.
    rig.forward().await;
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_nonblocking(true).unwrap();
    let received = || {
        let mut buffer = [0; 200];
        let next = || {
            socket
                .recv(&mut buffer)
                .ok()
                .map(|length| char::from(buffer[length - 2]))
        };
        std::iter::from_fn(next).collect::<String>()
    };
    rig.write("stdout", "2\n");
    rig.forward().await;
    assert_eq!(received(), "12");
    rig.write("stdout", "3\n");
    std::fs::rename(rig.path("log"), rig.path("log.1")).unwrap();
    rig.write("stdout", "4\n");
    rig.forward().await;
    assert_eq!(received(), "34");
    rig.forward().await;
    assert_eq!(received(), "");
    File::create(rig.path("log")).unwrap();
    rig.write("stdout", "5\n");
    rig.forward().await;
    assert_eq!(received(), "5", "the file with the position was truncated");
}

#[test]
fn no_line_goes_into_a_connection_that_the_collector_closed() {
    let (mut rig, listener) = (Rig::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    rig.configure(&format!(
        "syslog syslog-address=tcp://{}",
        listener.local_addr().unwrap()
    ));
    let _running = rig.start();
    for text in ["one", "two"] {
        rig.write("stdout", &format!("{text}\n"));
        assert!(first_line(accept(&listener)).ends_with(text));
    }
}

#[test]
fn lines_that_only_reached_a_proxy_are_sent_again() {
    let (mut rig, listener) = (Rig::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    rig.configure(&format!(
        "syslog syslog-address=tcp://{}",
        listener.local_addr().unwrap()
    ));
    let _running = rig.start();
    rig.write("stdout", "one\n");
    // It closes the connection with the line unread.
    accept(&listener).peek(&mut [0]).unwrap();
    assert!(first_line(accept(&listener)).ends_with("one"));
}

#[tokio::test]
async fn a_collector_that_does_not_read_does_not_hold_up_a_removal() {
    let mut rig = Rig::new();
    let _listener = UnixListener::bind(rig.path("socket")).unwrap();
    rig.configure(&format!(
        "fluentd fluentd-address=unix://{}",
        rig.path("socket").display()
    ));
    (0..100).for_each(|_| rig.write("stdout", &"x".repeat(16_000)));
    let all = rig.start();
    tokio::time::timeout(TIMEOUT, all.finish(TASK))
        .await
        .unwrap();
    assert!(all.lock().is_empty());
}

#[test]
fn tls_checks_the_collector_unless_told_not_to() {
    // As from `openssl req -x509`.
    let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let signing_key = rcgen::KeyPair::generate().unwrap();
    let cert = params.self_signed(&signing_key).unwrap();
    let issued = rcgen::CertifiedKey { cert, signing_key };
    let key =
        rustls::pki_types::PrivateKeyDer::try_from(issued.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let config = config
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key);
    let config = Arc::new(config.unwrap());
    for (host, option, trusted) in [
        ("localhost", "syslog-tls-ca-cert=CA", true),
        ("127.0.0.1", "syslog-tls-ca-cert=CA", false),
        ("localhost", "syslog-tls-skip-verify=false", false),
        ("127.0.0.1", "syslog-tls-skip-verify=true", true),
    ] {
        let (mut rig, listener) = (Rig::new(), TcpListener::bind("127.0.0.1:0").unwrap());
        std::fs::write(rig.path("ca"), issued.cert.pem()).unwrap();
        let option = option.replace("CA", rig.path("ca").to_str().unwrap());
        let port = listener.local_addr().unwrap().port();
        rig.configure(&format!(
            "syslog syslog-format=rfc5424 syslog-address=tcp+tls://{host}:{port} {option}"
        ));
        rig.write("stdout", "one\n");
        let _running = rig.start();
        let server = rustls::ServerConnection::new(config.clone()).unwrap();
        let mut line = String::new();
        let read = BufReader::new(rustls::StreamOwned::new(server, accept(&listener)))
            .read_line(&mut line);
        assert_eq!(read.is_ok(), trusted, "{host} {option}: {read:?}");
        if let Some((length, message)) = line.split_once(' ') {
            assert_eq!(length.parse(), Ok(message.len()));
        }
        assert_eq!(line.ends_with(" - one\n"), trusted);
    }
}

#[test]
fn datagrams_are_sent_at_twice_the_rate_of_writing_or_the_minimum() {
    for (written_ms, count, micros) in [
        (100, 1000, 50),
        (60_000, 10, 1000),
        (0, 500, 0),
        (1, 0, 500),
    ] {
        let found = interval(Duration::from_millis(written_ms), count);
        assert_eq!(found, Duration::from_micros(micros));
    }
}

#[test]
fn the_log_of_a_stopped_container_waits_for_its_collector() {
    let mut rig = Rig::new();
    let path = rig.path("socket");
    rig.configure(&format!(
        "syslog syslog-address=unixgram://{}",
        path.display()
    ));
    rig.write("stdout", "1\n");
    let all = rig.start();
    all.complete(TASK);
    // A second run, which stops too.
    rig.write("stdout", "2\n");
    all.start(
        TASK,
        rig.directory.path(),
        rig.path("log"),
        Box::new(|| false),
    )
    .unwrap();
    all.complete(TASK);
    let socket = UnixDatagram::bind(&path).unwrap();
    let mut handle = all.lock().remove(&TASK).unwrap();
    let start = Instant::now();
    while handle.done.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        assert!(start.elapsed() < TIMEOUT, "the forwarder does not end");
        thread::park_timeout(Duration::from_millis(10));
    }
    socket.set_nonblocking(true).unwrap();
    let mut buffer = [0; 200];
    let next = || {
        socket
            .recv(&mut buffer)
            .ok()
            .map(|length| char::from(buffer[length - 2]))
    };
    assert_eq!(String::from_iter(std::iter::from_fn(next)), "12");
}
