//! Tests against a command, and against a mock of Cloudflare's API that follows its documentation.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use hickory_proto::op::Message;
use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::{NS, TXT};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, UdpSocket};

use super::*;
use crate::routes::Settings;
use crate::routes::calls::dns::lookup::fqdn;

const TOKEN: &str = "t0ken-s3cret";
/// Smaller than any page that is requested.
const PAGE: usize = 2;

#[derive(Default)]
struct Api {
    records: Vec<Value>,
    requests: Vec<String>,
    /// So many further requests get 429, with this `Retry-After`.
    limited: (u32, u32),
}

fn failure(status: u16, code: u32, message: &str) -> (u16, Value) {
    let errors = json!([{"code": code, "message": message}]);
    (
        status,
        json!({"success": false, "errors": errors, "messages": [], "result": null}),
    )
}

fn page_of(all: &[Value], query: &BTreeMap<String, String>) -> (u16, Value) {
    let page: usize = query["page"].parse().unwrap();
    let result = all.chunks(PAGE).nth(page - 1).unwrap_or_default();
    let info = json!({"page": page, "per_page": PAGE, "total_pages": all.len().div_ceil(PAGE)});
    (
        200,
        json!({"success": true, "errors": [], "result": result, "result_info": info}),
    )
}

impl Api {
    fn respond(&mut self, head: &str, body: &str) -> (u16, Value) {
        let [method, target] = [0, 1].map(|word| head.split(' ').nth(word).unwrap());
        self.requests.push(format!("{method} {target} {body}"));
        if target.starts_with("/hook") {
            return (
                if head.contains("Basic YW5uOnB3") {
                    200
                } else {
                    401
                },
                json!(target),
            );
        }
        if self.limited.0 > 0 {
            self.limited.0 -= 1;
            return failure(
                429,
                971,
                "Please wait and consider throttling your request speed",
            );
        }
        if !head.contains(&format!("Bearer {TOKEN}\r\n")) {
            return failure(403, 9109, &format!("Invalid access token: {head}"));
        }

        let url = reqwest::Url::parse(&format!("http://api{target}")).unwrap();
        let query = BTreeMap::from_iter(url.query_pairs().into_owned());
        let id = url.path().strip_prefix("/zones/z3/dns_records/");
        let position = self
            .records
            .iter()
            .position(|record| record["id"].as_str() == id);
        let body: Value = serde_json::from_str(body).unwrap_or_default();
        let is_same = |old: &Value| {
            ["name", "type", "content"]
                .iter()
                .all(|key| old[key] == body[key])
        };
        match (method, url.path(), position) {
            ("GET", "/zones", _) => {
                let names = (1..).zip(["a.test", "com", "example.com"]);
                let zones = names.map(|(id, name)| json!({"id": format!("z{id}"), "name": name}));
                return page_of(&Vec::from_iter(zones), &query);
            }
            ("GET", "/zones/z3/dns_records", _) => {
                let mut found = self.records.clone();
                found.retain(|record| {
                    query
                        .get("name")
                        .is_none_or(|name| record["name"] == **name)
                });
                return page_of(&found, &query);
            }
            ("POST", ..) if self.records.iter().any(is_same) => {
                return failure(400, 81058, "An identical record already exists.");
            }
            ("POST", "/zones/z3/dns_records", _) => self.add(body),
            ("PATCH", _, Some(position)) => self.records[position]["ttl"] = body["ttl"].clone(),
            ("DELETE", _, Some(position)) => drop(self.records.remove(position)),
            _ => return failure(404, 81044, "Record does not exist."),
        }
        (
            200,
            json!({"success": true, "errors": [], "result": {"id": "new"}}),
        )
    }

    fn add(&mut self, mut record: Value) {
        record["id"] = json!(format!("r{}", rand::random::<u64>()));
        self.records.push(record);
    }

    fn lines(&self) -> Vec<String> {
        let fields = ["name", "content", "ttl", "proxied"];
        let line = |record: &Value| {
            fields
                .map(|key| record[key].to_string())
                .join(" ")
                .replace(['"', '\\'], "")
        };
        self.records.iter().map(line).collect()
    }
}

/// Returns the state of a new mock, and its URL.
async fn start_api() -> (Arc<Mutex<Api>>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let api = Arc::new(Mutex::new(Api::default()));
    let shared = api.clone();
    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            let mut body = String::new();
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            (&mut stream)
                .take(length.unwrap_or(0))
                .read_to_string(&mut body)
                .await
                .unwrap();

            let (status, body) = shared.lock().respond(&head, &body);
            let pause = shared.lock().limited.1;
            let response = format!(
                "HTTP/1.1 {status} X\r\nretry-after: {pause}\r\nconnection: close\r\n\r\n{body}"
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (api, url)
}

async fn provider(kind: &str, credentials: &str) -> Result<Provider, DnsError> {
    let texts = [
        ("dns-provider", kind),
        ("dns-domain", "example.com"),
        ("dns-resolver", "127.0.0.1:9"),
    ];
    let texts = texts.map(|(name, text)| (name.to_owned(), text.to_owned()));
    Provider::new(
        &Settings::default().with(&texts.into()).unwrap().dns,
        credentials.as_bytes(),
    )
    .await
}

async fn cloudflare(url: &str, token: &str) -> Provider {
    let credentials = format!(
        "\u{feff}# From Traefik\r\nexport CF_DNS_API_TOKEN=\"{token}\" \r\nCLOUDFLARE_BASE_URL={url}\r\n"
    );
    provider("cloudflare", &credentials).await.unwrap()
}

fn text(value: &str) -> Text {
    Text::new("_acme-challenge.example.com".into(), value.into())
}

fn addresses(lasts: &[u8]) -> BTreeSet<IpAddr> {
    lasts
        .iter()
        .map(|last| IpAddr::from([192, 0, 2, *last]))
        .collect()
}

#[tokio::test]
async fn cloudflare_keeps_the_other_values_of_a_name_and_accepts_repeats() {
    let (api, url) = start_api().await;
    let provider = cloudflare(&url, TOKEN).await;
    provider.verify().await.unwrap();
    for value in ["a", "b", "c", "c"] {
        provider.add_text(&text(value)).await.unwrap();
    }
    for value in ["a", "c", "c"] {
        provider.remove_text(&text(value)).await.unwrap();
    }
    assert_eq!(
        api.lock().lines(),
        ["_acme-challenge.example.com b 60 false"]
    );
}

#[tokio::test]
async fn cloudflare_adds_an_address_before_it_removes_one_and_keeps_its_proxy() {
    let (api, url) = start_api().await;
    for (name, kind, content, proxied) in [
        ("a.example.com", "A", "192.0.2.1", false),
        ("a.example.com", "A", "192.0.2.2", false),
        ("a.example.com", "MX", "mail.example.com", false),
        ("a._skep.example.com", "TXT", "\"mark\"", false),
        ("*.example.com", "A", "192.0.2.1", true),
    ] {
        let ttl = if proxied { 1 } else { 3600 };
        api.lock().add(
            json!({"name": name, "type": kind, "content": content, "ttl": ttl, "proxied": proxied}),
        );
    }
    let provider = cloudflare(&url, TOKEN).await;
    let names = ["a.example.com", "b.example.com", "c.a.example.com"].map(str::to_owned);
    let found = Vec::from_iter(
        provider
            .read(names.into())
            .await
            .into_values()
            .map(Result::unwrap),
    );
    assert_eq!(
        (&found[0].marks, found[0].ttl),
        (&vec!["mark".to_owned()], Some(3600))
    );
    let resolved = Vec::from_iter(found.into_iter().map(|existing| existing.addresses));
    assert_eq!(
        resolved,
        [addresses(&[1, 2]), addresses(&[1]), addresses(&[])]
    );

    provider
        .set_addresses("a.example.com", &addresses(&[2, 3]))
        .await
        .unwrap();
    provider
        .set_addresses("*.example.com", &addresses(&[3]))
        .await
        .unwrap();
    let api = api.lock();
    let expected = [
        "a.example.com 192.0.2.2 60 false",
        "a.example.com mail.example.com 3600 false",
        "a._skep.example.com mark 3600 false",
        "a.example.com 192.0.2.3 60 false",
        "*.example.com 192.0.2.3 1 true",
    ];
    assert_eq!(api.lines(), expected);
    let methods = api
        .requests
        .iter()
        .map(|request| request.split(' ').next().unwrap());
    assert_eq!(
        Vec::from_iter(methods).join(" "),
        "GET GET GET GET GET POST DELETE PATCH POST DELETE"
    );
}

#[tokio::test]
async fn cloudflare_waits_for_a_short_rate_limit_and_reports_a_long_one() {
    let (api, url) = start_api().await;
    let provider = cloudflare(&url, TOKEN).await;
    api.lock().limited = (2, 0);
    provider.add_text(&text("a")).await.unwrap();

    api.lock().limited = (5, 300);
    let error = provider.add_text(&text("b")).await.unwrap_err().to_string();
    assert!(
        error.contains("429") && error.contains("throttling"),
        "{error}"
    );
    assert_eq!(api.lock().limited.0, 4);
}

#[tokio::test]
async fn wrong_credentials_are_refused_and_never_repeated() {
    let (_api, url) = start_api().await;
    let error = cloudflare(&url, "wr0ng-s3cret")
        .await
        .verify()
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("Invalid access token") && !error.contains("s3cret"),
        "{error}"
    );

    for (kind, credentials, words) in [
        ("cloudflare", "s3cret-alone", "line 1: write NAME=VALUE"),
        (
            "cloudflare",
            "A=b\ns3cret/+ x=1",
            "line 2: write NAME=VALUE",
        ),
        ("cloudflare", "", "must set CF_DNS_API_TOKEN"),
        ("exec", "EXEC_PATH=s3cret.sh", "absolute"),
        (
            "httpreq",
            "HTTPREQ_ENDPOINT=ftp://s3cret",
            "not an HTTP URL",
        ),
        (
            "rfc2136",
            "RFC2136_NAMESERVER=::1\nRFC2136_TSIG_KEY=k\nRFC2136_TSIG_SECRET=s3cret!",
            "base64",
        ),
    ] {
        let error = provider(kind, credentials).await.err().unwrap().to_string();
        assert!(
            error.contains(words) && !error.contains("s3cret"),
            "{error}"
        );
    }
}

fn challenge() -> Text {
    Text {
        host: "*.example.com".into(),
        authorization: "token.key".into(),
        ..text("-value")
    }
}

#[tokio::test]
async fn a_webhook_gets_the_requests_of_lego() {
    let (api, url) = start_api().await;
    let credentials =
        format!("HTTPREQ_ENDPOINT={url}/hook/\nHTTPREQ_USERNAME=ann\nHTTPREQ_PASSWORD=pw\n");
    let plain = provider("httpreq", &credentials).await.unwrap();
    let raw = provider("httpreq", &format!("{credentials}HTTPREQ_MODE=RAW"))
        .await
        .unwrap();
    plain.add_text(&challenge()).await.unwrap();
    raw.remove_text(&challenge()).await.unwrap();
    plain
        .set_addresses("a.example.com", &addresses(&[1]))
        .await
        .unwrap();
    let expected = [
        r#"POST /hook/present {"fqdn":"_acme-challenge.example.com.","value":"-value"}"#,
        r#"POST /hook/cleanup {"domain":"example.com","token":"token","keyAuth":"token.key"}"#,
        r#"POST /hook/set {"fqdn":"a.example.com.","ttl":60,"addresses":["192.0.2.1"]}"#,
    ];
    assert_eq!(api.lock().requests, expected);

    let refused = provider("httpreq", &credentials.replace("=pw", "=no"))
        .await
        .unwrap();
    assert!(
        refused
            .verify()
            .await
            .unwrap_err()
            .to_string()
            .contains("401")
    );
}

#[tokio::test]
async fn a_command_gets_the_arguments_of_lego_and_its_variables() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("dns");
    // Another process writes it: a file that this one has open while a test forks cannot be executed.
    let script = "#!/bin/sh\necho \"$*, key $API_KEY\" >&2; exit 3";
    let mut write = std::process::Command::new("sh");
    assert!(
        write
            .args(["-c", "echo \"$0\" >\"$1\"", script])
            .arg(&path)
            .status()
            .unwrap()
            .success()
    );
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o700)).unwrap();

    for (mode, arguments) in [
        ("", "present _acme-challenge.example.com. -value"),
        ("RAW", "present -- example.com token token.key"),
    ] {
        let credentials = format!(
            "EXEC_PATH={}\nEXEC_MODE={mode}\nAPI_KEY={TOKEN}",
            path.display()
        );
        let provider = provider("exec", &credentials).await.unwrap();
        let error = provider
            .add_text(&challenge())
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.ends_with(&format!("(exit status: 3): {arguments}, key (hidden)")),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_command_has_ended_although_its_child_goes_on() {
    let mut command = tokio::process::Command::new("sh");
    // The child ends with the pipe that this test holds.
    let (reader, writer) = std::io::pipe().unwrap();
    let path = format!(
        "/proc/{}/fd/{}",
        std::process::id(),
        std::os::fd::AsRawFd::as_raw_fd(&reader)
    );
    script::run(command.args(["-c", &format!("cat {path} & echo started")]))
        .await
        .unwrap();
    drop(writer);
}

/// Returns a script that does nothing, on a manager that can ask no name server. Its resolver has `records`.
async fn script_without_name_servers(variables: &str, records: &[(&str, RData)]) -> Provider {
    let server = RData::NS(NS(fqdn("no-address.example.com").unwrap()));
    let all = records.iter().cloned().chain([("example.com", server)]);
    let all =
        Vec::from_iter(all.map(|(name, data)| Record::from_rdata(fqdn(name).unwrap(), 60, data)));
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let resolver = Resolver::new(Some(socket.local_addr().unwrap())).unwrap();
    tokio::spawn(async move {
        let mut bytes = [0; 4096];
        while let Ok((length, client)) = socket.recv_from(&mut bytes).await {
            let request = Message::from_vec(&bytes[..length]).unwrap();
            let query = &request.queries[0];
            let mut response = Message::response(request.metadata.id, request.metadata.op_code);
            response.metadata.recursion_available = true;
            response.add_query(query.clone());
            let found = all.iter().filter(|record| {
                record.name == *query.name() && record.record_type() == query.query_type()
            });
            response.add_answers(found.cloned());
            socket
                .send_to(&response.to_vec().unwrap(), client)
                .await
                .unwrap();
        }
    });

    let credentials = format!("EXEC_PATH=/bin/true\n{variables}");
    Provider {
        resolver,
        ..provider("exec", &credentials).await.unwrap()
    }
}

#[tokio::test]
async fn without_name_servers_a_script_is_accepted_only_if_the_resolver_has_its_record() {
    let value = TXT::try_new(std::iter::once(&b"a"[..])).unwrap();
    let records = [("_acme-challenge.example.com", RData::TXT(value))];
    let provider = script_without_name_servers("", &records).await;
    let check = async |value| {
        let timeout = Duration::from_millis(300);
        provider
            .check_arrival("example.com", &text(value), timeout)
            .await
    };

    check("a").await.unwrap();
    let error = check("b").await.unwrap_err().to_string();
    assert!(error.contains("responds on port 53/tcp"), "{error}");
}

#[tokio::test]
async fn without_name_servers_only_the_addresses_that_the_resolver_has_are_confirmed() {
    let address = |last: u8| RData::from(IpAddr::from([192, 0, 2, last]));
    let records = [
        ("new.example.com", address(2)),
        ("old.example.com", address(1)),
    ];
    let provider = script_without_name_servers("EXEC_PROPAGATION_TIMEOUT=0", &records).await;
    let names = records.map(|(name, _)| name.to_owned());

    let is_met = |records: &[Record]| addresses_in(records) == addresses(&[2]);
    let late = provider
        .await_addresses("example.com", names.into(), &is_met)
        .await;
    assert_eq!(Vec::from_iter(late.keys()), ["old.example.com"]);
    let error = late["old.example.com"].to_string();
    assert!(error.contains("responds on port 53/tcp"), "{error}");
}
