//! The return path of published ports on a kernel whose nftables has no egress hook.
//!
//! A tc filter does what the rule of `rules::ingress::frames` does: it writes a reply's mark into its destination MAC.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};
use netlink_sys::Socket;
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL};

use super::bpf::{self, Instruction};
use super::socket::{Handle, change};
use super::{link, nft};
use crate::names::{GATEWAY_MARK, TABLE};
use crate::nft::{Edit, Family, Hook, Kind, Policy, Table};
use crate::rules::expressions::{base, chain};

const PRIORITY: u32 = 1;
const ETH_P_IP: u16 = 0x0800;

/// Tries the egress hook in a transaction that leaves nothing behind.
pub(super) fn has_egress_hook(socket: &Socket) -> io::Result<bool> {
    let table = Table {
        family: Family::Netdev,
        name: "skep-egress-probe",
    };
    let device = "lo".to_owned();
    let hook = base(Kind::Filter, Hook::Egress { device }, 0, Policy::Accept);
    let edits = [
        Edit::AddTable(table),
        chain(table, "probe", hook),
        Edit::DropTable(table),
    ];
    match nft::commit(socket, &edits) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(false),
        tried => tried.map(|()| true),
    }
}

/// Loads the program, which all containers share.
pub(super) fn load() -> io::Result<OwnedFd> {
    let gateway = u16::from_ne_bytes(GATEWAY_MARK).into();
    bpf::load_classifier(&[
        Instruction(0x61, 0x12, 8, 0),       // r2 = skb->mark
        Instruction(0x63, 0x2a, -4, 0),      // store it on the stack
        Instruction(0x69, 0xa2, -4, 0),      // r2 = its first two bytes
        Instruction(0x55, 0x02, 6, gateway), // unless it names a gateway, skip the call
        Instruction(0xb7, 0x02, 0, 2),       // r2 = the offset in the frame
        Instruction(0xbf, 0xa3, 0, 0),       // r3 = the top of the stack
        Instruction(0x07, 0x03, 0, -4),      // r3 = the address of the mark
        Instruction(0xb7, 0x04, 0, 4),       // r4 = its length
        Instruction(0xb7, 0x05, 0, 0),       // r5 = no flags
        Instruction(0x85, 0x00, 0, 9),       // bpf_skb_store_bytes
        Instruction(0xb7, 0x00, 0, -1),      // r0 = TC_ACT_UNSPEC: later filters still run
        Instruction(0x95, 0x00, 0, 0),       // return
    ])
}

/// Attaches the program to a device's egress. Returns whether it was missing.
pub(super) async fn add(handle: &Handle, device: &str, program: &OwnedFd) -> io::Result<bool> {
    let index = link::index_of(handle, device).await?.cast_signed();
    let clsact = |minor| TcHandle::new(TcHandle::CLSACT.major, minor);
    let mut qdisc = TcMessage::with_index(index);
    (qdisc.header.parent, qdisc.header.handle) = (TcHandle::CLSACT, clsact(0));
    qdisc.attributes = vec![TcAttribute::Kind("clsact".to_owned())];
    create(handle, RouteNetlinkMessage::NewQdisc(qdisc)).await?;

    let options = [
        TcFilterBpfOption::ProgFd(program.as_raw_fd().cast_unsigned()),
        TcFilterBpfOption::ProgName(TABLE.to_owned()),
        TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
    ];
    let mut filter = TcMessage::with_index(index);
    (filter.header.parent, filter.header.handle) = (clsact(TcHandle::MIN_EGRESS), 1.into());
    filter.header.info = PRIORITY << 16 | u32::from(ETH_P_IP.to_be());
    filter.attributes = vec![
        TcAttribute::Kind("bpf".to_owned()),
        TcAttribute::Options(options.map(TcOption::Bpf).into()),
    ];
    create(handle, RouteNetlinkMessage::NewFilter(filter)).await
}

async fn create(handle: &Handle, message: RouteNetlinkMessage) -> io::Result<bool> {
    match change(handle, message, NLM_F_CREATE | NLM_F_EXCL).await {
        Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(false),
        created => created.map(|()| true),
    }
}
