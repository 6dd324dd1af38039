//! Tests of deliveries to a scripted receiver on loopback.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::state::{Problem, ProblemKey, Severity};

/// Takes the number and the body of a request. Returns the response from its status on.
type Script = fn(usize, &str) -> &'static str;
const OK: &str = "200 X\r\n\r\n";

struct Receiver {
    webhook: Webhook,
    deliveries: Deliveries,
    bodies: Arc<Mutex<Vec<String>>>,
}

impl Receiver {
    async fn start(format: WebhookFormat, script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!(
            "http://{}/hook/s3cret?key=t0ken",
            listener.local_addr().unwrap()
        );
        let bodies: Arc<Mutex<Vec<String>>> = Arc::default();
        let seen = bodies.clone();
        tokio::spawn(async move {
            for number in 0..usize::MAX {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0
                {
                }
                let length = head
                    .lines()
                    .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let mut body = String::new();
                (&mut stream)
                    .take(length.unwrap())
                    .read_to_string(&mut body)
                    .await
                    .unwrap();
                let response = format!("HTTP/1.1 {}", script(number, &body));
                seen.lock().push(body);
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let webhook = Webhook {
            version: 0,
            url: Content::new(url.into()),
            format,
            period: Duration::ZERO,
            announced: BTreeMap::new(),
            queue: Vec::new(),
        };
        Self {
            webhook,
            deliveries: Deliveries::default(),
            bodies,
        }
    }

    async fn send(&self, event: Event<'_>) -> Result<(), DeliveryError> {
        self.deliveries
            .deliver("team", &self.webhook, event, "c")
            .await
    }

    /// Returns whether a message about twelve services has left the queue after so many attempts.
    async fn is_done_after(&self, attempts: usize) -> bool {
        let problem = |number| Problem {
            key: ProblemKey {
                name: "crash-loop".into(),
                object_type: "service".into(),
                object: format!("web{number}"),
                object_id: String::new(),
            },
            severity: Severity::Critical,
            since: WallTime::default(),
            cause: "DROP TABLE ".repeat(20),
            advice: String::new(),
            command: String::new(),
        };
        let message = Message {
            started: (1..=12).map(problem).collect(),
            ..Message::default()
        };
        for _ in 0..attempts {
            if self.send(Event::Problems(&message)).await.is_ok() {
                return true;
            }
        }
        false
    }
}

#[tokio::test]
async fn a_refused_message_is_shortened_or_skipped() {
    let cases: [(Script, usize, &str, &str); 5] = [
        (
            |_, body| {
                if body.len() > 2500 {
                    "400 X\r\n\r\ntoo long"
                } else {
                    OK
                }
            },
            1,
            "web12",
            "400 Bad Request: too long",
        ),
        (
            |_, body| {
                if body.contains("DROP") {
                    "403 X\r\n\r\n"
                } else {
                    OK
                }
            },
            3,
            "web1",
            "shortened",
        ),
        (
            |_, body| {
                if body.contains("web1") {
                    "500 X\r\n\r\n"
                } else {
                    OK
                }
            },
            6,
            "12 problems",
            "shortened",
        ),
        (|_, _| "422 X\r\n\r\n", 1, "12 problems", "skipped"),
        (
            |number, _| if number < 9 { "503 X\r\n\r\n" } else { OK },
            10,
            "DROP",
            "",
        ),
    ];
    for format in [
        WebhookFormat::Slack,
        WebhookFormat::Ntfy,
        WebhookFormat::Json,
    ] {
        for (script, attempts, last, note) in cases {
            let receiver = Receiver::start(format, script).await;
            assert!(receiver.is_done_after(attempts).await, "{format:?} {note}");
            let body = receiver.bodies.lock().pop().unwrap();
            assert!(body.contains(last), "{body}");
            let refusal = &receiver.deliveries.all()["team"].refusal;
            assert!(
                refusal.contains(note) && refusal.is_empty() == note.is_empty(),
                "{refusal}"
            );
        }
    }
}

#[tokio::test]
async fn a_broken_receiver_loses_no_message_and_its_reason_has_no_secret() {
    let script: Script = |_, _| "404 X\r\n\r\nUnknown Webhook\n%2fs3cret?key=t0ken";
    let receiver = Receiver::start(WebhookFormat::Slack, script).await;
    assert!(!receiver.is_done_after(5).await);
    let error = receiver.send(Event::Test).await.unwrap_err().to_string();
    assert_eq!(
        error,
        "the receiver responded with 404 Not Found: Unknown Webhook %2f***?key=***"
    );
}

#[tokio::test]
async fn no_request_is_sent_during_a_rate_limit() {
    let scripts: [Script; 4] = [
        |_, _| "429 X\r\nretry-after: 600\r\n\r\n",
        |_, _| "503 X\r\nretry-after: Fri, 01 Jan 2100 00:00:00 GMT\r\n\r\n",
        |_, _| "429 X\r\n\r\n{\"retry_after\": 600.5}",
        |_, _| "204 X\r\nx-ratelimit-remaining: 0\r\nx-ratelimit-reset-after: 600.5\r\n\r\n",
    ];
    for script in scripts {
        let receiver = Receiver::start(WebhookFormat::Discord, script).await;
        receiver.is_done_after(1).await;
        assert!(matches!(
            receiver.send(Event::Test).await,
            Err(DeliveryError::RateLimited(500..))
        ));
        assert!(
            tokio::time::timeout(Duration::from_millis(100), receiver.is_done_after(1))
                .await
                .is_err()
        );
        assert_eq!(receiver.bodies.lock().len(), 1);
    }
}

#[tokio::test]
async fn shortening_goes_on_after_a_rate_limit() {
    let script: Script = |number, body| match number % 2 {
        1 => "429 X\r\nretry-after: 0.01\r\n\r\n",
        _ if body.len() > 2500 => "413 X\r\n\r\n",
        _ => OK,
    };
    assert!(
        Receiver::start(WebhookFormat::Slack, script)
            .await
            .is_done_after(2)
            .await
    );
}
