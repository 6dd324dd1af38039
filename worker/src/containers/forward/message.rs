//! Encodes log records for a collector, with the fields that Docker's driver of the same name sends.

use std::collections::BTreeMap;
use std::io::Read;

use flate2::read::{GzEncoder, ZlibEncoder};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rmp::encode::{self, ByteBuf};
use serde_json::{Map, Value, json};
use skep_proto::log::{Address, Collector, Compression, Format, SyslogFormat};
use skep_runtime::logs::{Record, Stream};

use super::Settings;

/// The syslog severities of the standard output and the standard error.
const INFO: u8 = 6;
const ERROR: u8 = 3;
/// The largest GELF datagram, which fits an Ethernet frame also in a tunnel.
const GELF_DATAGRAM: usize = 1420;
/// Magic number, message ID, position and count.
const GELF_CHUNK_HEADER: usize = 12;
/// Fluentd's MessagePack extension type for a time: seconds and nanoseconds, with 32 bits each.
const EVENT_TIME: i8 = 0;

/// Messages that are delivered together.
#[derive(Default)]
pub(super) struct Batch {
    /// Datagrams, or framed parts of a stream.
    pub messages: Vec<Vec<u8>>,
    /// The ID with which the collector confirms them.
    pub ack: Option<String>,
}

/// A record that is one of several for a long line.
#[derive(Clone, Copy)]
struct Piece {
    /// Shared by the pieces of a line.
    id: u128,
    /// Starts at 1.
    ordinal: u64,
    last: bool,
}

struct Line<'a> {
    /// Without its newline.
    text: &'a str,
    at: Timestamp,
    source: &'static str,
    severity: u8,
    piece: Option<Piece>,
}

pub(super) struct Encoder {
    settings: Settings,
    format: Format,
    address: Address,
    zone: TimeZone,
    /// The last piece of the unfinished line of each stream.
    unfinished: [Option<Piece>; 2],
}

impl Encoder {
    pub(super) fn new(settings: Settings, collector: &Collector) -> Self {
        Self {
            settings,
            format: collector.format,
            address: collector.address.clone(),
            zone: TimeZone::system(),
            unfinished: [None; 2],
        }
    }

    pub(super) fn batch(&mut self, records: &[Record]) -> Batch {
        let mut batch = Batch::default();
        for (count, record) in (1..).zip(records) {
            let text = String::from_utf8_lossy(&record.line);
            let line = self.line(record, &text);
            match self.format {
                // Neither protocol has empty messages.
                Format::Syslog { .. } | Format::Gelf { .. } if line.text.is_empty() => {}
                Format::Syslog { facility, format } => {
                    batch.messages.push(self.syslog(&line, facility, format))
                }
                Format::Journald => batch.messages.push(self.journald(&line)),
                Format::Gelf { compression, level } => {
                    let message = self.gelf(&line);
                    match self.address {
                        Address::Udp(_) => {
                            batch
                                .messages
                                .extend(chunks(compressed(message, compression, level)))
                        }
                        _ => batch.messages.push([&message[..], b"\0"].concat()),
                    }
                }
                Format::Fluentd { sub_second, ack } => {
                    // Messages are handled in order, so confirming the last confirms all.
                    let id = || data_encoding::BASE64.encode(&rand::random::<[u8; 16]>());
                    batch.ack = (ack && count == records.len()).then(id);
                    batch
                        .messages
                        .push(self.fluentd(&line, sub_second, batch.ack.as_deref()));
                }
            }
        }
        batch
    }

    fn line<'a>(&mut self, record: &Record, text: &'a str) -> Line<'a> {
        let [output, errors] = &mut self.unfinished;
        let (unfinished, source, severity) = match record.stream {
            Stream::Output => (output, "stdout", INFO),
            Stream::Errors => (errors, "stderr", ERROR),
        };
        let last = text.ends_with('\n');
        let piece = match unfinished.take() {
            Some(before) => Some(Piece {
                ordinal: before.ordinal + 1,
                last,
                ..before
            }),
            None => (!last).then(|| Piece {
                id: rand::random(),
                ordinal: 1,
                last,
            }),
        };
        *unfinished = piece.filter(|_| !last);
        Line {
            text: text.trim_suffix('\n'),
            at: Timestamp::try_from(record.at).unwrap_or_default(),
            source,
            severity,
            piece,
        }
    }

    fn syslog(&self, line: &Line<'_>, facility: u8, format: SyslogFormat) -> Vec<u8> {
        let (host, tag) = (&self.settings.subject.hostname, &self.settings.tag);
        let (priority, pid, text) = (facility * 8 + line.severity, std::process::id(), line.text);
        let time = line.at.to_zoned_datetime(self.zone.clone());
        let time = time.strftime(match format {
            SyslogFormat::Local | SyslogFormat::Rfc3164 => "%b %e %H:%M:%S",
            SyslogFormat::Rfc5424 => "%Y-%m-%dT%H:%M:%S%:z",
            SyslogFormat::Rfc5424Micro => "%Y-%m-%dT%H:%M:%S%.6f%:z",
        });
        let message = match format {
            SyslogFormat::Local => format!("<{priority}>{time} {tag}[{pid}]: {text}\n"),
            SyslogFormat::Rfc3164 => format!("<{priority}>{time} {host} {tag}[{pid}]: {text}\n"),
            SyslogFormat::Rfc5424 | SyslogFormat::Rfc5424Micro => {
                let message = format!("<{priority}>1 {time} {host} {tag} {pid} {tag} - {text}\n");
                match self.address {
                    // RFC 5425 counts octets.
                    Address::Tls(..) => format!("{} {message}", message.len()),
                    _ => message,
                }
            }
        };
        message.into_bytes()
    }

    fn journald(&self, line: &Line<'_>) -> Vec<u8> {
        let Settings {
            subject,
            tag,
            attributes,
            ..
        } = &self.settings;
        let mut fields = texts([
            ("CONTAINER_ID", subject.short_id()),
            ("CONTAINER_ID_FULL", &subject.id),
            ("CONTAINER_NAME", &subject.name),
            ("CONTAINER_TAG", tag),
            ("IMAGE_NAME", &subject.image_name),
            ("SYSLOG_IDENTIFIER", tag),
        ]);
        fields.extend(
            attributes
                .iter()
                .map(|(name, value)| (journal_field(name), value.clone())),
        );
        fields.extend(texts([
            ("MESSAGE", line.text),
            ("PRIORITY", &line.severity.to_string()),
            ("SYSLOG_TIMESTAMP", &line.at.to_string()),
        ]));
        if let Some(Piece { id, ordinal, last }) = line.piece {
            fields.extend(texts([
                ("CONTAINER_PARTIAL_ID", &format!("{id:032x}")),
                ("CONTAINER_PARTIAL_ORDINAL", &ordinal.to_string()),
                ("CONTAINER_PARTIAL_LAST", &last.to_string()),
            ]));
            fields.extend((!last).then(|| ("CONTAINER_PARTIAL_MESSAGE".into(), "true".into())));
        }
        let mut out = Vec::new();
        for (name, value) in fields.iter().filter(|(name, _)| !name.is_empty()) {
            out.extend(name.bytes());
            if value.contains('\n') {
                out.push(b'\n');
                out.extend((value.len() as u64).to_le_bytes());
            } else {
                out.push(b'=');
            }
            out.extend(value.bytes().chain(*b"\n"));
        }
        out
    }

    fn gelf(&self, line: &Line<'_>) -> Vec<u8> {
        let Settings {
            subject,
            tag,
            attributes,
            created,
            ..
        } = &self.settings;
        let fields = texts([
            ("version", "1.1"),
            ("host", &subject.hostname),
            ("short_message", line.text),
            ("_container_id", &subject.id),
            ("_container_name", &subject.name),
            ("_image_id", &subject.image_id),
            ("_image_name", &subject.image_name),
            ("_command", &subject.command.join(" ")),
            ("_tag", tag),
            (
                "_created",
                &Timestamp::try_from(*created)
                    .unwrap_or_default()
                    .to_string(),
            ),
        ]);
        let extra = attributes
            .iter()
            .map(|(name, value)| (format!("_{}", name.trim_prefix('_')), value.clone()));
        let mut fields: Map<_, _> = fields
            .into_iter()
            .chain(extra)
            .map(|(name, value)| (name, value.into()))
            .collect();
        fields.insert("level".into(), line.severity.into());
        fields.insert(
            "timestamp".into(),
            json!(line.at.as_millisecond() as f64 / 1000.0),
        );
        Value::Object(fields).to_string().into_bytes()
    }

    /// `[tag, time, record, options]` in MessagePack.
    fn fluentd(&self, line: &Line<'_>, sub_second: bool, ack: Option<&str>) -> Vec<u8> {
        let Settings {
            subject,
            tag,
            attributes,
            ..
        } = &self.settings;
        let mut record = texts([
            ("container_id", &subject.id),
            ("container_name", &format!("/{}", subject.name)),
            ("source", line.source),
            ("log", line.text),
        ]);
        record.extend(attributes.clone());
        if let Some(Piece { id, ordinal, last }) = line.piece {
            record.extend(texts([
                ("partial_message", "true"),
                ("partial_id", &format!("{id:032x}")),
                ("partial_ordinal", &ordinal.to_string()),
                ("partial_last", &last.to_string()),
            ]));
        }
        let seconds = u32::try_from(line.at.as_second()).unwrap_or(u32::MAX);
        let options = ack.map(|id| texts([("chunk", id)])).unwrap_or_default();

        let mut out = ByteBuf::new();
        let Ok(_) = encode::write_array_len(&mut out, 4);
        let Ok(()) = encode::write_str(&mut out, tag);
        if sub_second {
            let Ok(_) = encode::write_ext_meta(&mut out, 8, EVENT_TIME);
            out.as_mut_vec().extend(seconds.to_be_bytes());
            out.as_mut_vec()
                .extend(line.at.subsec_nanosecond().to_be_bytes());
        } else {
            let Ok(()) = encode::write_u32(&mut out, seconds);
        }
        for map in [record, options] {
            let Ok(_) =
                encode::write_map_len(&mut out, u32::try_from(map.len()).unwrap_or(u32::MAX));
            for (name, value) in &map {
                let Ok(()) = encode::write_str(&mut out, name);
                let Ok(()) = encode::write_str(&mut out, value);
            }
        }
        out.into_vec()
    }
}

fn texts<const N: usize>(fields: [(&str, &str); N]) -> BTreeMap<String, String> {
    fields
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

/// A journal field has capitals, digits and underscores; one that starts with an underscore is the journal's own.
fn journal_field(name: &str) -> String {
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    name.trim_start_matches('_').to_ascii_uppercase()
}

fn compressed(message: Vec<u8>, compression: Compression, level: u32) -> Vec<u8> {
    let (level, mut out) = (flate2::Compression::new(level), Vec::new());
    let read = match compression {
        Compression::None => return message,
        Compression::Gzip => GzEncoder::new(&message[..], level).read_to_end(&mut out),
        Compression::Zlib => ZlibEncoder::new(&message[..], level).read_to_end(&mut out),
    };
    read.map_or(message, |_| out)
}

/// Splits a GELF message into datagrams. One that needs more than the protocol's 128 is dropped.
fn chunks(message: Vec<u8>) -> Vec<Vec<u8>> {
    if message.len() <= GELF_DATAGRAM {
        return vec![message];
    }
    let parts = message.chunks(GELF_DATAGRAM - GELF_CHUNK_HEADER);
    let Ok(count @ ..=128) = u8::try_from(parts.len()) else {
        return Vec::new();
    };
    let id: [u8; 8] = rand::random();
    let chunk = |(number, part)| [&[0x1e, 0x0f][..], &id, &[number, count], part].concat();
    (0..count).zip(parts).map(chunk).collect()
}
