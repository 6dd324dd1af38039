//! Compares hyper behind the scanners with hyper alone, on seeded connections. `SKEP_SEEDS` sets their number.
//!
//! A valid connection must read as if its client had encoded the queries. Of a damaged one, every request that hyper
//! accepts by itself must arrive unchanged.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, join, sink};

use super::*;

const WHOLE: usize = 1 << 20;
/// What a scanner must not take for a request.
const DECOYS: [&str; 4] = [
    "",
    "\r\n\r\nGET /?\"<> HTTP/1.1\r\n\r\n",
    "?<",
    "\0\0\x05\x01\x05\0\0\0\x09\x04\x03/?<",
];

struct Client {
    rng: StdRng,
    /// Whether it encodes its queries itself.
    encodes: bool,
}

impl Client {
    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        *items.choose(&mut self.rng).unwrap()
    }

    fn target(&mut self, may_be_raw: bool) -> String {
        let is_raw = self.rng.random_bool(0.6) && may_be_raw && !self.encodes;
        let mut target = self.pick(&["/?", "/a\"b?", "/%3F/??"]).to_owned();
        for _ in 0..self.pick(&[0, 3, 40, 110, 300]) {
            let last = self.pick(&['>', '~', '~', '~', '\u{7ff}', '\u{10ffff}']);
            match self.rng.random_range('!'..=last) {
                '#' | '\x7f' => {}
                refused @ ('"' | '<' | '>') if !is_raw => {
                    target += &format!("%{:X}", u32::from(refused))
                }
                other => target.push(other),
            }
        }
        target
    }

    fn http1(&mut self, requests: u8) -> Vec<u8> {
        let mut text = String::new();
        let mut is_followed = true;
        for _ in 0..requests {
            let end = self.pick(&["\r\n", "\n"]);
            let body = self.pick(&DECOYS);
            text += self.pick(&["", "\r\n", "\n\r\n"]);
            text += &format!(
                "POST {} HTTP/1.1{end}x-a: ?\"<{end}",
                self.target(is_followed)
            );
            let framing = self.pick(&["none", "length", "length", "upgrade", "chunks"]);
            text += &match framing {
                "length" => format!("content-length: {}{end}{end}{body}", body.len()),
                "upgrade" => format!("upgrade: a{end}{end}"),
                "chunks" => format!(
                    "transfer-encoding: chunked{end}{end}{:x}\r\n.{body}\r\n0\r\n\r\n",
                    body.len() + 1
                ),
                _ => end.to_owned(),
            };
            is_followed &= matches!(framing, "none" | "length");
        }
        text.into()
    }

    fn http2(&mut self, requests: u8) -> Vec<u8> {
        let mut bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &*frame(4, 0, 0, b"")].concat();
        for stream in (1..2 * requests).step_by(2) {
            // A change of the table's size, POST, http, and the host by its index or its name.
            let mut block = self.pick(&[&b""[..], b"\x3f\xe1\x1f"]).to_vec();
            block.extend(self.pick(&[
                &b"\x83\x86\x41\x01a"[..],
                b"\x00\x0a:authority\x01a\x86\x83",
            ]));
            // The last kind of path enters the table, and is left alone.
            let kind = self.pick(&[0x04, 0x05, 0x14, 0x44]);
            block.push(kind);
            block.extend(string(&self.target(kind != 0x44), self.rng.random()));

            let mut rest = [
                b"\x40\x03x-a",
                &*string("/?\"<", self.rng.random()),
                b"\xbe",
            ]
            .concat();
            let flags = self.pick(&[0, 0x04]) | self.pick(&[0, 0x08]) | self.pick(&[0, 0x20]);
            if flags & 0x04 != 0 {
                block.append(&mut rest);
            }
            if flags & 0x20 != 0 {
                block = [b"\0\0\0\0\x04", &*block].concat();
            }
            if flags & 0x08 != 0 {
                block = [b"\x02", &*block, b"\0\0"].concat();
            }
            bytes.extend(frame(1, flags, stream, &block));
            if !rest.is_empty() {
                bytes.extend(frame(9, 0x04, stream, &rest));
            }
            bytes.extend(frame(0xf0, 0, 0, self.pick(&DECOYS).as_bytes()));
            bytes.extend(frame(0, 0x01, stream, self.pick(&DECOYS).as_bytes()));
        }
        bytes
    }

    fn damage(&mut self, bytes: &mut Vec<u8>) {
        let at = self.rng.random_range(0..bytes.len());
        match self.rng.random_range(0..4) {
            0 => bytes.insert(at, self.pick(b"\r\n ?\"0")),
            1 => bytes[at] = self.pick(b"\r\n ?<\0\xff"),
            2 => bytes[at] ^= self.pick(&[1, 4, 8, 32, 128]),
            _ => drop(bytes.remove(at)),
        }
    }
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

fn string(text: &str, is_huffman: bool) -> Vec<u8> {
    let content = if is_huffman {
        compressed(text)
    } else {
        text.into()
    };
    let mut bytes = Vec::new();
    http2::write_length(&mut bytes, content.len());
    bytes[0] |= u8::from(is_huffman) << 7;
    [bytes, content].concat()
}

/// It uses the scanner's table, in which hyper's decoder would show a mistake.
fn compressed(text: &str) -> Vec<u8> {
    let mut bits = Vec::new();
    for byte in text.as_bytes() {
        let mut first = 0;
        for (last_bit, symbols) in huffman::BY_LENGTH.iter().enumerate() {
            if let Some(index) = symbols.iter().position(|symbol| symbol == byte) {
                bits.extend(
                    (0..=last_bit)
                        .rev()
                        .map(|shift| ((first + index) >> shift) & 1 == 1),
                );
                break;
            }
            first = (first + symbols.len()) << 1;
        }
    }
    bits.resize(bits.len().next_multiple_of(8), true);
    bits.chunks(8)
        .map(|bits| {
            bits.iter()
                .fold(0, |byte, bit| (byte << 1) | u8::from(*bit))
        })
        .collect()
}

/// The whole requests that hyper reads. With a size, the bytes pass a scanner in pieces of that size.
async fn read(bytes: &[u8], is_h2: bool, size: Option<usize>) -> Vec<String> {
    let length = BodyLength::default();
    let (mut writer, reader) = duplex(size.unwrap_or(WHOLE));
    let bytes = bytes.to_vec();
    tokio::spawn(async move { writer.write_all(&bytes).await });
    let mut reader: Box<dyn AsyncRead + Unpin> = Box::new(reader);
    if size.is_some() {
        reader = Box::new(Encoded::new(reader, is_h2, length.clone()));
    }
    // Which streams survive an error of an HTTP/2 connection depends on how its bytes arrive.
    let mut at_once = Vec::new();
    if is_h2 {
        reader.read_to_end(&mut at_once).await.unwrap();
    }
    let (_open, silence) = duplex(1);
    let io = TokioIo::new(join(
        AsyncReadExt::chain(&at_once[..], reader).chain(silence),
        sink(),
    ));

    let seen: Arc<Mutex<Vec<String>>> = Arc::default();
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        length.set(&request);
        let seen = seen.clone();
        async move {
            let (head, body) = request.into_parts();
            if let Ok(body) = body.collect().await {
                seen.lock().push(format!("{head:?} {:?}", body.to_bytes()));
            }
            Ok::<_, !>(Response::new(String::new()))
        }
    });
    let serve = async {
        if is_h2 {
            conn::http2::Builder::new(TokioExecutor::new())
                .serve_connection(io, service)
                .await
        } else {
            conn::http1::Builder::new()
                .serve_connection(io, service)
                .await
        }
    };
    // The clock is paused, so the time passes when nothing else is left to do.
    let _ = tokio::time::timeout(Duration::from_secs(1), serve).await;
    seen.lock().clone()
}

/// Checks that the requests which hyper accepts by itself pass a scanner, and counts them. `.ci/fuzz` calls it too.
async fn check_unchanged(bytes: &[u8], is_h2: bool, size: Option<usize>) -> u64 {
    let scanned = read(bytes, is_h2, size).await;
    let accepted = read(bytes, is_h2, None).await;
    for request in &accepted {
        assert!(
            scanned.contains(request),
            "{request} is not in {scanned:#?}: {}",
            bytes.escape_ascii()
        );
    }
    accepted.len().try_into().unwrap()
}

async fn compare(is_h2: bool) {
    let seeds = std::env::var("SKEP_SEEDS").map_or(100, |text| text.parse().unwrap());
    let mut survivors = 0;
    for seed in 0..seeds {
        let mut clients = [false, true].map(|encodes| Client {
            rng: StdRng::seed_from_u64(seed),
            encodes,
        });
        let [raw, encoded] = clients.each_mut().map(|client| {
            if is_h2 {
                client.http2(4)
            } else {
                client.http1(4)
            }
        });
        let size = Some(clients[0].pick(&[1, 2, 9, 61, WHOLE]));
        let expected = read(&encoded, is_h2, None).await;
        assert_eq!(expected.len(), 4, "seed {seed}");
        assert_eq!(read(&raw, is_h2, size).await, expected, "seed {seed}");

        for mut bytes in [raw, encoded.clone(), encoded] {
            clients[0].damage(&mut bytes);
            survivors += check_unchanged(&bytes, is_h2, size).await;
        }
    }
    assert!(survivors > seeds, "{survivors}");
}

#[tokio::test(start_paused = true)]
async fn the_scanner_of_http1_agrees_with_hyper() {
    compare(false).await;
}

#[tokio::test(start_paused = true)]
async fn the_scanner_of_http2_agrees_with_hyper() {
    compare(true).await;
}
