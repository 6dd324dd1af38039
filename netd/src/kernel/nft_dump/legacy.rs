//! Reads the filter table of legacy iptables, which netlink does not show. The layouts are from `linux/netfilter/x_tables.h`,
//! `linux/netfilter_ipv4/ip_tables.h` and `linux/netfilter_ipv6/ip6_tables.h`.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use crate::model::input_rules::Verdict;

/// IPT_SO_GET_INFO and IPT_SO_GET_ENTRIES, which IP6T shares.
const GET_INFO: libc::c_int = 64;
const GET_ENTRIES: libc::c_int = 65;
const TABLE: &[u8] = b"filter";
/// The size of `ipt_getinfo`, and its offsets of `hook_entry`, `underflow` and `size`.
const INFO_SIZE: usize = 84;
const FIRST_ENTRIES: usize = 36;
const POLICIES: usize = 56;
const TABLE_SIZE: usize = 80;
/// The offsets of `size` and `entrytable` in `ipt_get_entries`.
const REQUESTED_SIZE: usize = 32;
const ENTRIES: usize = 40;
/// What precedes the data of a match or a target: its size, name and revision.
const HEADER: usize = 32;
/// NF_INET_LOCAL_IN and NF_INET_FORWARD.
const HOOKS: [usize; 2] = [1, 2];
/// XT_INV_PROTO.
const INVERTED_PROTOCOL: u8 = 0x40;

/// Where an IP version has the fields of an entry.
struct Layout {
    /// The file that lists the tables.
    names: &'static str,
    family: AddressFamily,
    level: libc::c_int,
    /// Before it are the addresses and the interfaces, with their masks.
    protocol: usize,
    /// After it are the inverted tests.
    flags: usize,
    goto_flag: u8,
    /// After it is the size of the entry.
    target_offset: usize,
    matches: usize,
}

const IPV4: Layout = Layout {
    names: "/proc/thread-self/net/ip_tables_names",
    family: AddressFamily::Inet,
    level: libc::IPPROTO_IP,
    protocol: 80,
    flags: 82,
    goto_flag: 2,
    target_offset: 88,
    matches: 112,
};
const IPV6: Layout = Layout {
    names: "/proc/thread-self/net/ip6_tables_names",
    family: AddressFamily::Inet6,
    level: libc::IPPROTO_IPV6,
    protocol: 128,
    flags: 131,
    goto_flag: 4,
    target_offset: 140,
    matches: 168,
};

impl Layout {
    fn has_filter(&self) -> bool {
        let tables = std::fs::read(self.names).unwrap_or_default();
        tables
            .split(|byte| *byte == b'\n')
            .any(|name| name == TABLE)
    }
}

/// Returns whether legacy iptables has a filter table for IPv4.
pub(super) fn has_filter() -> bool {
    IPV4.has_filter()
}

/// A rule.
pub(crate) struct Entry {
    /// Its chain, which is named by the offset of its first entry.
    pub(crate) chain: String,
    /// Its tests of addresses and interfaces; all zeros if it has none.
    pub(crate) selectors: Vec<u8>,
    /// The number of the protocol that it tests, and whether the test is inverted.
    pub(crate) protocol: Option<(u16, bool)>,
    /// The name and the data of each match.
    pub(crate) matches: Vec<(String, Vec<u8>)>,
    /// `None` if the next rule follows.
    pub(crate) verdict: Option<Verdict>,
}

impl Entry {
    pub(crate) fn tests_address_or_interface(&self) -> bool {
        self.selectors.iter().any(|byte| *byte != 0)
    }
}

/// The chain of a hook. Its policy is not among the entries.
pub(crate) struct BaseChain {
    pub(crate) chain: String,
    pub(crate) drops_by_policy: bool,
}

pub(crate) struct Table {
    pub(crate) entries: Vec<Entry>,
    /// The names that the user has given to chains.
    pub(crate) names: Vec<String>,
    pub(crate) input: BaseChain,
    pub(crate) forward: BaseChain,
}

/// Returns `None` without such a table, which a request would create.
pub(crate) fn read(is_ipv6: bool) -> io::Result<Option<Table>> {
    let layout = if is_ipv6 { &IPV6 } else { &IPV4 };
    if !layout.has_filter() {
        return Ok(None);
    }
    let flags = SockFlag::SOCK_CLOEXEC;
    let socket = socket(layout.family, SockType::Datagram, flags, None)?;

    let mut info = request(INFO_SIZE);
    get(&socket, layout.level, GET_INFO, &mut info)?;
    let size = field(&info, TABLE_SIZE).ok_or(io::ErrorKind::InvalidData)?;
    let mut response = request(ENTRIES + u32::from_ne_bytes(size) as usize);
    response[REQUESTED_SIZE..][..size.len()].copy_from_slice(&size);
    get(&socket, layout.level, GET_ENTRIES, &mut response)?;

    let table = parse(layout, &info, &response[ENTRIES..]);
    Ok(Some(table.ok_or(io::ErrorKind::InvalidData)?))
}

fn request(size: usize) -> Vec<u8> {
    let mut bytes = TABLE.to_vec();
    bytes.resize(size, 0);
    bytes
}

#[expect(unsafe_code, reason = "nix has no socket option that also takes input")]
fn get(socket: &OwnedFd, level: i32, option: i32, bytes: &mut [u8]) -> io::Result<()> {
    let mut length = libc::socklen_t::try_from(bytes.len()).map_err(io::Error::other)?;
    let socket = socket.as_raw_fd();
    let pointer = bytes.as_mut_ptr().cast();
    // SAFETY: the kernel accesses at most `length` bytes of the buffer, and both outlive the call.
    let result = unsafe { libc::getsockopt(socket, level, option, pointer, &raw mut length) };
    Ok(nix::errno::Errno::result(result).map(drop)?)
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn short(bytes: &[u8], offset: usize) -> Option<u16> {
    field(bytes, offset).map(u16::from_ne_bytes)
}

fn name(bytes: &[u8]) -> String {
    let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(text).into_owned()
}

/// Splits a match or a target into its name, its data and what follows it.
fn extension(bytes: &[u8]) -> Option<(String, &[u8], &[u8])> {
    let (own, rest) = bytes.split_at_checked(short(bytes, 0)?.into())?;
    let (header, data) = own.split_at_checked(HEADER)?;
    Some((name(&header[2..HEADER - 1]), data, rest))
}

fn parse(layout: &Layout, info: &[u8], bytes: &[u8]) -> Option<Table> {
    let of_hook = |list, hook| Some(u32::from_ne_bytes(field(info, list + 4 * hook)?) as usize);
    let policies = HOOKS.map(|hook| of_hook(POLICIES, hook));
    let mut entries = Vec::new();
    let mut names = Vec::new();
    let mut dropping = Vec::new();

    let mut offset = 0;
    let mut chain = 0;
    while let Some(rest) = bytes.get(offset..).filter(|rest| !rest.is_empty()) {
        let own = rest.get(..short(rest, layout.target_offset + 2)?.into())?;
        let (tests, target) = own.split_at_checked(short(own, layout.target_offset)?.into())?;
        let (target, data, _) = extension(target)?;
        let next = offset + own.len();

        let mut entry = parse_tests(layout, tests, chain)?;
        let is_goto = tests[layout.flags] & layout.goto_flag != 0;
        entry.verdict = match target.as_str() {
            "" => standard_verdict(i32::from_ne_bytes(field(data, 0)?), next, is_goto),
            "REJECT" => Some(Verdict::Drop),
            _ => None,
        };
        if target == "ERROR" {
            // It stands before each chain of the user, and has its name.
            names.push(name(data));
            chain = next;
        } else if policies.contains(&Some(offset)) {
            dropping.extend((entry.verdict == Some(Verdict::Drop)).then_some(chain));
            chain = next;
        } else {
            entries.push(entry);
        }
        offset = next;
    }

    let [input, forward] = HOOKS.map(|hook| {
        of_hook(FIRST_ENTRIES, hook).map(|first| BaseChain {
            chain: first.to_string(),
            drops_by_policy: dropping.contains(&first),
        })
    });
    Some(Table {
        entries,
        names,
        input: input?,
        forward: forward?,
    })
}

fn parse_tests(layout: &Layout, bytes: &[u8], chain: usize) -> Option<Entry> {
    let mut rest = bytes.get(layout.matches..)?;
    let mut matches = Vec::new();
    while !rest.is_empty() {
        let (name, data, others) = extension(rest)?;
        matches.push((name, data.to_vec()));
        rest = others;
    }
    let protocol = short(bytes, layout.protocol)?;
    let is_inverted = bytes[layout.flags + 1] & INVERTED_PROTOCOL != 0;
    Some(Entry {
        chain: chain.to_string(),
        selectors: bytes[..layout.protocol].to_vec(),
        protocol: (protocol != 0).then_some((protocol, is_inverted)),
        matches,
        verdict: None,
    })
}

/// A negative code is a verdict of netfilter, negated and less one. Any other is the offset to go on at.
fn standard_verdict(code: i32, next: usize, is_goto: bool) -> Option<Verdict> {
    match usize::try_from(code) {
        Ok(offset) if offset == next => None,
        Ok(offset) if is_goto => Some(Verdict::Goto(offset.to_string())),
        Ok(offset) => Some(Verdict::Jump(offset.to_string())),
        Err(_) if code == -libc::NF_DROP - 1 => Some(Verdict::Drop),
        Err(_) if code == -libc::NF_REPEAT - 1 => Some(Verdict::Return),
        Err(_) => Some(Verdict::Accept),
    }
}
