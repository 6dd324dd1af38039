//! An index of the addresses that a container or the node has connected to, which mostly spares it the conntrack scan when a
//! backend goes.
//!
//! A rule records the destination of each new connection after NAT. The index is created by a container's first scan,
//! which also fills in the connections from before. It is in a table of its own, so rewriting the VIP rules keeps it.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use netlink_sys::Socket;

use super::conntrack::{self, Forgotten};
use super::{nft, nft_dump};
use crate::names::CONTACTED_TABLE;
use crate::nft::{Datum, Edit, Expr, Family, Header, Hook, Key, Kind, Policy, Reg, Table, Value};
use crate::rules::expressions::{base, chain, load, recreate, rule};
use crate::step::ConntrackFilter;

const TABLE: Table = Table {
    family: Family::Ip,
    name: CONTACTED_TABLE,
};
const MAP: &str = "addresses";
/// Only these bits of an address are recorded, which bounds the index. A false match costs a scan.
const MASK: Ipv4Addr = Ipv4Addr::new(0, 0, 0x0f, 0xff);
/// The key that is present while the index covers all open connections.
const COMPLETE: Ipv4Addr = Ipv4Addr::BROADCAST;
/// Before any chain that translates the source, after which no other NAT chain runs.
const PRIORITY: i32 = -150;

/// Like [`conntrack::forget`], but scans only if the container has connected to one of the addresses.
pub(super) fn forget(socket: &Socket, which: &[ConntrackFilter]) -> io::Result<Forgotten> {
    let Some(wanted) = keys_of(which) else {
        return conntrack::forget(socket, which);
    };
    if conntrack::is_empty(socket)? {
        return Ok(Forgotten::default());
    }
    // If the index fails, it is not marked as complete, and every call scans.
    let mut known = read(socket).unwrap_or_default();
    let prepare = if known.remove(&COMPLETE) {
        if known.is_disjoint(&wanted) {
            return Ok(Forgotten::default());
        }
        // The scan shows which of these are still in use.
        let stale = known.extract_if(.., |key| wanted.contains(key));
        stale.chain([COMPLETE]).map(drop_key).collect()
    } else {
        known.clear();
        create()
    };
    let prepared = nft::commit(socket, &prepare);
    let (gone, remaining) = conntrack::scan(socket, which)?;
    let mut keys: BTreeSet<Ipv4Addr> = remaining.iter().map(|address| address & MASK).collect();
    keys.insert(COMPLETE);
    let missing: Vec<Edit> = keys.difference(&known).copied().map(put_key).collect();
    if let Err(error) = prepared.and_then(|()| nft::commit(socket, &missing)) {
        tracing::debug!(%error, "cannot index the connections of a container");
    }
    Ok(gone)
}

/// Returns the keys of the destinations that the filters select, unless one selects by something else.
fn keys_of(which: &[ConntrackFilter]) -> Option<BTreeSet<Ipv4Addr>> {
    let mut keys = BTreeSet::new();
    for filter in which {
        match filter {
            ConntrackFilter::Led { from, .. } => keys.extend([from & MASK]),
            ConntrackFilter::Unanswered { backends } => {
                keys.extend(backends.iter().map(|address| address & MASK));
            }
            _ => return None,
        }
    }
    Some(keys)
}

fn read(socket: &Socket) -> io::Result<BTreeSet<Ipv4Addr>> {
    let keys = nft_dump::keys(socket, TABLE.name, MAP)?.into_iter();
    let octets = keys.filter_map(|key| <[u8; 4]>::try_from(key).ok());
    Ok(octets.map(Ipv4Addr::from).collect())
}

/// Deletes the index, if there is one.
pub(crate) fn remove_index() -> Vec<Edit> {
    let mut edits = recreate(TABLE);
    edits.push(Edit::DropTable(TABLE));
    edits
}

fn create() -> Vec<Edit> {
    let reg = Reg(0);
    let record = vec![
        load(Header::Network, 16, 4, reg),
        Expr::Mask {
            reg,
            mask: MASK.octets().to_vec(),
        },
        Expr::Insert {
            map: MAP,
            key: reg,
            value: reg,
        },
    ];
    let hook = base(Kind::Nat, Hook::Postrouting, PRIORITY, Policy::Accept);
    let mut edits = recreate(TABLE);
    edits.extend([
        Edit::AddMap {
            table: TABLE,
            name: MAP,
            key: Key::Address,
            value: Value::Address,
        },
        chain(TABLE, "record", hook),
        rule(TABLE, "record", record),
    ]);
    edits
}

fn put_key(key: Ipv4Addr) -> Edit {
    Edit::PutElement {
        table: TABLE,
        map: MAP,
        key: key.octets().to_vec(),
        value: Datum::Bytes(key.octets().to_vec()),
    }
}

fn drop_key(key: Ipv4Addr) -> Edit {
    Edit::DropElement {
        table: TABLE,
        map: MAP,
        key: key.octets().to_vec(),
    }
}
