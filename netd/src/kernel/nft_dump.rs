//! Reads netd's nftables tables back from the kernel. Constants are from `linux/netfilter/nf_tables.h`.
//!
//! Attributes are read from the raw messages, so an expression that no library knows cannot fail the read.

pub(crate) mod input;
pub(crate) mod legacy;

use std::io;

use netlink_packet_core::{
    DefaultNla, Emitable, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR,
    NetlinkBuffer, NlasIterator,
};
use netlink_sys::Socket;

use super::nft_expr::text;
use super::socket::{self, DUMP_TRIES};
use crate::names::{CONTACTED_TABLE, TABLE};
use crate::nft::{Datum, Family, Policy};
use crate::ruleset::{ChainContent, Ruleset};

const GET_TABLE: u16 = 0xa01;
const GET_CHAIN: u16 = 0xa04;
const GET_RULE: u16 = 0xa07;
const GET_SET: u16 = 0xa0a;
const GET_ELEMENTS: u16 = 0xa0d;
/// NFPROTO_UNSPEC, which selects all families.
const ANY_FAMILY: u8 = 0;
const IPV4: u8 = 2;
const FAMILIES: [(u8, Family); 5] = [
    (1, Family::Inet),
    (IPV4, Family::Ip),
    (5, Family::Netdev),
    (7, Family::Bridge),
    (10, Family::Ip6),
];
/// NF_INET_FORWARD and NF_INET_POST_ROUTING.
const FORWARDING_HOOKS: [u32; 2] = [2, 4];
/// NFT_TABLE_F_DORMANT.
const DORMANT: u32 = 1;
/// NFT_GOTO.
const GOTO: u32 = (-4i32).cast_unsigned();
/// The netlink header and the netfilter header.
const HEADERS: usize = 20;

/// One dumped object.
struct Object {
    family: (u8, Family),
    attributes: Vec<u8>,
}

impl Object {
    fn get(&self, path: &[u16]) -> Option<&[u8]> {
        find(&self.attributes, path)
    }

    fn text(&self, kind: u16) -> String {
        text_of(self.get(&[kind]))
    }

    /// The first attribute of every object is the name of its table.
    fn is_ours(&self) -> bool {
        self.text(1) == TABLE
    }
}

/// Returns the content of netd's tables.
pub(super) fn read(socket: &Socket) -> io::Result<Ruleset> {
    let mut ruleset = Ruleset {
        foreign_input: legacy::has_filter(),
        ..Ruleset::default()
    };
    let tables = dump(socket, GET_TABLE, ANY_FAMILY, &[])?;
    for table in tables.iter().filter(|it| it.is_ours()) {
        let flags = number(table.get(&[2])).unwrap_or(0);
        ruleset.tables.entry(table.family.1).or_default().dormant = flags & DORMANT != 0;
    }
    for chain in dump(socket, GET_CHAIN, ANY_FAMILY, &[])? {
        add_chain(&mut ruleset, &chain);
    }
    let mut rules = Vec::new();
    // A dump by table name ends after the first family that has such a table.
    for table in tables.iter().filter(|it| it.is_ours()) {
        rules.append(&mut dump(
            socket,
            GET_RULE,
            table.family.0,
            &[text(1, TABLE)],
        )?);
    }
    for rule in rules {
        let table = ruleset
            .tables
            .get_mut(&rule.family.1)
            .filter(|_| rule.is_ours());
        if let Some(chain) = table.and_then(|table| table.chains.get_mut(&rule.text(2))) {
            chain
                .rules
                .push(rule.get(&[7]).unwrap_or_default().to_vec());
        }
    }
    for set in dump(socket, GET_SET, ANY_FAMILY, &[])? {
        let Some(table) = ruleset
            .tables
            .get_mut(&set.family.1)
            .filter(|_| set.is_ours())
        else {
            continue;
        };
        let name = set.text(2);
        for part in dump(
            socket,
            GET_ELEMENTS,
            set.family.0,
            &[text(1, TABLE), text(2, &name)],
        )? {
            for (_, element) in attributes(part.get(&[3]).unwrap_or_default()) {
                let key = find(element, &[1, 1]).unwrap_or_default().to_vec();
                table.elements.insert((name.clone(), key), datum(element));
            }
        }
    }
    Ok(ruleset)
}

/// Returns the keys of a map in an IPv4 table; none if it does not exist.
pub(super) fn keys(socket: &Socket, table: &str, map: &str) -> io::Result<Vec<Vec<u8>>> {
    let parts = dump(socket, GET_ELEMENTS, IPV4, &[text(1, table), text(2, map)])?;
    let elements = parts
        .iter()
        .flat_map(|part| attributes(part.get(&[3]).unwrap_or_default()));
    let keys = elements.filter_map(|(_, element)| find(element, &[1, 1]));
    Ok(keys.map(<[u8]>::to_vec).collect())
}

fn add_chain(ruleset: &mut Ruleset, chain: &Object) {
    if chain.text(1) == CONTACTED_TABLE {
        return;
    }
    if !chain.is_ours() {
        let routes = matches!(chain.family.1, Family::Ip | Family::Inet);
        let hook = number(chain.get(&[4, 1]));
        // Debian's default configuration has an empty forward chain. NFTA_CHAIN_USE counts the rules.
        let is_used = number(chain.get(&[6])).is_some_and(|rules| rules > 0);
        ruleset.foreign_input |= input::is_filter(chain, Family::Ip);
        ruleset.foreign_forwarding |=
            routes && is_used && hook.is_some_and(|hook| FORWARDING_HOOKS.contains(&hook));
    } else if let Some(table) = ruleset.tables.get_mut(&chain.family.1) {
        let policy = match number(chain.get(&[5])) {
            Some(0) => Policy::Drop,
            _ => Policy::Accept,
        };
        let base = number(chain.get(&[4, 2])).map(|priority| (priority.cast_signed(), policy));
        table.chains.insert(
            chain.text(3),
            ChainContent {
                base,
                rules: Vec::new(),
            },
        );
    }
}

fn datum(element: &[u8]) -> Datum {
    match number(find(element, &[2, 2, 1])) {
        Some(0) => Datum::Drop,
        Some(1) => Datum::Accept,
        Some(GOTO) => Datum::Goto(text_of(find(element, &[2, 2, 2]))),
        _ => Datum::Bytes(find(element, &[2, 1]).unwrap_or_default().to_vec()),
    }
}

fn attributes(bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    NlasIterator::new(bytes)
        .map_while(Result::ok)
        .filter_map(|it| {
            let (kind, length) = (it.kind(), usize::from(it.length()));
            Some((kind, it.into_inner().get(4..length)?))
        })
}

/// Returns the value of the attribute at a nested path.
fn find<'a>(bytes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(bytes, |bytes, wanted| {
        attributes(bytes).find_map(|(kind, value)| (kind == *wanted).then_some(value))
    })
}

fn number(value: Option<&[u8]>) -> Option<u32> {
    value?.try_into().ok().map(u32::from_be_bytes)
}

fn text_of(value: Option<&[u8]>) -> String {
    let text = String::from_utf8_lossy(value.unwrap_or_default());
    text.trim_end_matches('\0').to_owned()
}

/// Dumps all objects of a kind, and starts again if a transaction interrupts the dump.
fn dump(socket: &Socket, kind: u16, family: u8, filter: &[DefaultNla]) -> io::Result<Vec<Object>> {
    let mut request = vec![0; HEADERS + filter.buffer_len()];
    request[16] = family;
    filter.emit(&mut request[HEADERS..]);
    let length = u32::try_from(request.len()).map_err(io::Error::other)?;
    let mut header = NetlinkBuffer::new(&mut request);
    header.set_length(length);
    header.set_message_type(kind);
    header.set_flags(NLM_F_REQUEST | NLM_F_DUMP);
    for _ in 0..DUMP_TRIES {
        socket.send(&request, 0)?;
        if let Some(objects) = receive(socket)? {
            return Ok(objects);
        }
    }
    Err(io::ErrorKind::Interrupted.into())
}

/// Reads a dump to its end. Returns `None` if it is inconsistent.
fn receive(socket: &Socket) -> io::Result<Option<Vec<Object>>> {
    let (mut objects, mut consistent) = (Vec::new(), true);
    let mut buffer = Vec::new();
    loop {
        socket::receive(socket, &mut buffer)?;
        let mut rest: &[u8] = &buffer;
        while let Ok(message) = NetlinkBuffer::new_checked(rest) {
            consistent &= message.flags() & NLM_F_DUMP_INTR == 0;
            let payload = message.payload();
            if matches!(message.message_type(), NLMSG_DONE | NLMSG_ERROR) {
                return match payload
                    .first_chunk()
                    .map_or(0, |code| -i32::from_ne_bytes(*code))
                {
                    // The table or map was deleted meanwhile.
                    0 | libc::ENOENT => Ok(consistent.then_some(objects)),
                    code => Err(io::Error::from_raw_os_error(code)),
                };
            }
            let family = FAMILIES
                .into_iter()
                .find(|(number, _)| payload.first() == Some(number));
            objects.extend(
                family
                    .zip(payload.get(4..))
                    .map(|(family, attributes)| Object {
                        family,
                        attributes: attributes.to_vec(),
                    }),
            );
            let length = usize::try_from(message.length()).map_err(io::Error::other)?;
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
