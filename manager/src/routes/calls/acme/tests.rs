//! Tests of new orders against a scripted CA.

use data_encoding::BASE64URL_NOPAD;
use http_body_util::Full;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;

#[derive(Clone)]
struct Ca {
    /// The status for an order with `replaces`; `None` without the extension.
    replacing: Option<u16>,
    /// Whether each order had that field.
    orders: Arc<Mutex<Vec<bool>>>,
}

impl Ca {
    async fn account(&self) -> Account {
        let new = NewAccount {
            contact: &[],
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let builder = Account::builder_with_http(Box::new(self.clone()));
        builder
            .create(&new, "https://ca.test/".into(), None)
            .await
            .unwrap()
            .0
    }

    fn respond(&self, path: &str, body: &[u8]) -> (u16, Value) {
        match path.strip_prefix("/open/") {
            Some("bad-nonce") => return (400, json!({"status": 400, "type": BAD_NONCE})),
            Some("busy") => return (429, json!({"status": 429})),
            Some("gone") => return (404, json!({"status": 404})),
            Some(status) => {
                return (
                    200,
                    json!({"status": status, "authorizations": [], "finalize": ""}),
                );
            }
            None => {}
        }
        if path != "/order" {
            let info = self.replacing.map(|_| "https://ca.test/info");
            let other = "https://ca.test/other";
            let directory = json!({"newNonce": other, "newAccount": other, "newOrder": "https://ca.test/order", "renewalInfo": info});
            return (200, directory);
        }
        let signed: Value = serde_json::from_slice(body).unwrap();
        let payload = BASE64URL_NOPAD.decode(signed["payload"].as_str().unwrap().as_bytes());
        let order: Value = serde_json::from_slice(&payload.unwrap()).unwrap();
        let replaces = order["replaces"] == "a.b";
        self.orders.lock().push(replaces);
        match self.replacing.filter(|_| replaces) {
            Some(400) => (400, json!({"status": 400, "type": BAD_NONCE})),
            Some(status @ 400..) => (status, json!({"status": status})),
            _ => (
                201,
                json!({"status": "pending", "authorizations": [], "finalize": "", "replaces": order["replaces"]}),
            ),
        }
    }
}

impl HttpClient for Ca {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let ca = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let (status, body) = ca.respond(head.uri.path(), &body.to_bytes());
            let response = http::Response::builder()
                .status(status)
                .header("replay-nonce", "1")
                .header("location", "https://ca.test/1");
            Ok(response
                .body(Full::new(Bytes::from(body.to_string())))
                .unwrap()
                .into())
        })
    }
}

#[tokio::test]
async fn a_renewal_names_its_certificate_unless_the_ca_refuses_that() {
    for (replacing, orders, succeeds) in [
        (Some(201), &[true][..], true),
        (Some(409), &[true, false], true),
        (Some(429), &[true], false),
        (Some(400), &[true; 3], false),
        (None, &[false], true),
    ] {
        let ca = Ca {
            replacing,
            orders: Arc::default(),
        };
        let account = ca.account().await;
        let replaced = CertificateIdentifier {
            authority_key_identifier: "a".into(),
            serial: "b".into(),
        };

        let placed = order_replacing(&account, "shop.test", Some(replaced)).await;
        assert_eq!(placed.is_ok(), succeeds, "{replacing:?}");
        assert_eq!(*ca.orders.lock(), orders);
    }
}

#[tokio::test]
async fn an_open_order_is_given_up_only_if_the_ca_says_that_it_is_over() {
    let ca = Ca {
        replacing: None,
        orders: Arc::default(),
    };
    let account = ca.account().await;
    for (response, is_resumed) in [
        ("pending", Some(true)),
        ("invalid", Some(false)),
        ("gone", Some(false)),
        ("busy", None),
        ("bad-nonce", None),
    ] {
        let found = find_order(&account, format!("https://ca.test/open/{response}")).await;
        assert_eq!(
            found.ok().map(|order| order.is_some()),
            is_resumed,
            "{response}"
        );
    }
}

#[tokio::test]
async fn every_request_names_skep_and_only_a_sent_order_counts() {
    let http = Http::new(&Settings::default()).unwrap();
    assert!(format!("{:?}", http.client).contains(r#""user-agent": "skep/"#));

    // It has the port, and refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let request = http::Request::post(format!("https://{}/order", socket.local_addr().unwrap()));
    http.is_ordering.store(true, Ordering::Relaxed);
    assert!(
        http.request(request.body(BodyWrapper::default()).unwrap())
            .await
            .is_err()
    );
    assert!(!http.has_ordered.load(Ordering::Relaxed));
}
