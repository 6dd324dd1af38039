//! Chooses an encoding for a response, and compresses its body.

use std::io::{self, Write};

use bytes::Bytes;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE,
    ETAG, VARY,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::headers::items;

/// An encoder takes up to 1 MiB. Further responses are sent as they are.
static ENCODERS: Semaphore = Semaphore::const_new(256);
/// A smaller body fits into one packet anyway.
const MIN_BYTES: u64 = 1024;
/// Fast levels: the thread that compresses serves other connections too.
const GZIP_LEVEL: u32 = 3;
const ZSTD_LEVEL: i32 = 1;
const ZSTD_WINDOW_LOG: u32 = 17;

#[derive(Clone, Copy)]
pub(crate) enum Encoding {
    Gzip,
    Zstd,
}

impl Encoding {
    /// The one that a request prefers; zstd if it likes both as much.
    pub fn accepted(headers: &HeaderMap) -> Option<Self> {
        let weight_of = |wanted: &str| {
            items(headers, ACCEPT_ENCODING).find_map(|item| {
                let (name, weight) = item.split_once(';').unwrap_or((item, "q=1"));
                let weight = weight
                    .rsplit('=')
                    .next()?
                    .trim()
                    .parse::<f32>()
                    .unwrap_or(0.0);
                name.trim().eq_ignore_ascii_case(wanted).then_some(weight)
            })
        };
        let gzip = weight_of("gzip").or_else(|| weight_of("*")).unwrap_or(0.0);
        let zstd = weight_of("zstd").unwrap_or(0.0);
        if zstd > 0.0 && zstd >= gzip {
            return Some(Self::Zstd);
        }
        (gzip > 0.0).then_some(Self::Gzip)
    }
}

/// Whether compression is allowed for a response, and likely to gain something.
pub(crate) fn suits(
    status: StatusCode,
    headers: &HeaderMap,
    length: Option<u64>,
    except: &[String],
) -> bool {
    let media = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let media = media
        .unwrap_or_default()
        .split(';')
        .next()
        .unwrap_or_default();
    let media = media.trim().to_ascii_lowercase();
    // An event stream would hold its encoder for hours.
    let is_text = media.starts_with("text/") && media != "text/event-stream"
        || ["json", "xml", "javascript", "yaml", "/wasm", "/ttf", "/otf"]
            .iter()
            .any(|end| media.ends_with(end));
    is_text
        && !media.starts_with("application/grpc")
        && !except.contains(&media)
        && !matches!(status.as_u16(), 100..=199 | 204..=206 | 304)
        && length.is_none_or(|length| length >= MIN_BYTES)
        && !headers.contains_key(CONTENT_ENCODING)
        && !items(headers, CACHE_CONTROL).any(|item| item.eq_ignore_ascii_case("no-transform"))
}

/// Tells caches that the response depends on a header of the request.
pub(crate) fn vary(headers: &mut HeaderMap, name: &'static str) {
    if !items(headers, VARY).any(|item| item == "*" || item.eq_ignore_ascii_case(name)) {
        headers.append(VARY, HeaderValue::from_static(name));
    }
}

pub(crate) struct Encoder {
    writer: Writer,
    /// Whether it holds input that the client cannot decode yet.
    pub is_holding: bool,
    _permit: SemaphorePermit<'static>,
}

enum Writer {
    Gzip(Box<flate2::write::GzEncoder<Vec<u8>>>),
    Zstd(Box<zstd::stream::write::Encoder<'static, Vec<u8>>>),
}

impl Encoder {
    /// Creates one, and changes the headers of the response to fit. Returns `None` if too many are in use.
    pub fn start(encoding: Encoding, headers: &mut HeaderMap) -> Option<Self> {
        let permit = ENCODERS.try_acquire().ok()?;
        let (writer, name) = match encoding {
            Encoding::Gzip => {
                let encoder =
                    flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL));
                (Writer::Gzip(Box::new(encoder)), "gzip")
            }
            Encoding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL).ok()?;
                encoder.window_log(ZSTD_WINDOW_LOG).ok()?;
                (Writer::Zstd(Box::new(encoder)), "zstd")
            }
        };

        headers.insert(CONTENT_ENCODING, HeaderValue::from_static(name));
        headers.remove(CONTENT_LENGTH);
        headers.remove(ACCEPT_RANGES);
        // A strong tag promises the same bytes.
        if let Some(tag) = headers
            .get_mut(ETAG)
            .filter(|tag| tag.as_bytes().starts_with(b"\""))
            && let Ok(weak) = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())
        {
            *tag = weak;
        }
        Some(Self {
            writer,
            is_holding: false,
            _permit: permit,
        })
    }

    /// Takes input, and returns the output that is ready, which may be none.
    pub fn write(&mut self, input: &[u8]) -> io::Result<Bytes> {
        self.is_holding |= !input.is_empty();
        match &mut self.writer {
            Writer::Gzip(writer) => writer.write_all(input)?,
            Writer::Zstd(writer) => writer.write_all(input)?,
        }
        Ok(self.output())
    }

    /// Returns what the client needs to decode all input so far.
    pub fn flush(&mut self) -> io::Result<Bytes> {
        self.is_holding = false;
        match &mut self.writer {
            Writer::Gzip(writer) => writer.flush()?,
            Writer::Zstd(writer) => writer.flush()?,
        }
        Ok(self.output())
    }

    pub fn finish(self) -> io::Result<Bytes> {
        let rest = match self.writer {
            Writer::Gzip(writer) => writer.finish(),
            Writer::Zstd(writer) => writer.finish(),
        };
        rest.map(Bytes::from)
    }

    fn output(&mut self) -> Bytes {
        let buffer = match &mut self.writer {
            Writer::Gzip(writer) => writer.get_mut(),
            Writer::Zstd(writer) => writer.get_mut(),
        };
        std::mem::take(buffer).into()
    }
}
