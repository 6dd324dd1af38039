//! Configures and reads WireGuard devices over generic netlink.
//!
//! Each function blocks briefly, and works in the calling thread's namespace. Messages contain private keys, so no
//! error quotes one.

use std::fmt::Debug;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use libc::NETLINK_GENERIC;
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
    ParseableParametrized,
};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute,
    WireguardCmd, WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};
use netlink_sys::{Socket, SocketAddr};

use crate::step::{LinkKind, NamespaceSnapshot, Step};
use crate::wireguard::{DeviceState, PeerConfig, PeerState, PublicKey};

/// How long the protocol accepts the keys of a handshake. Peers in use repeat it after two minutes.
const SESSION_LIFETIME: Duration = Duration::from_secs(180);

/// Returns the number of WireGuard's netlink family. The kernel loads the module for this request.
pub(super) fn family() -> io::Result<u16> {
    let query = GenlCtrl {
        cmd: GenlCtrlCmd::GetFamily,
        nlas: vec![GenlCtrlAttrs::FamilyName(
            WireguardMessage::family_name().to_owned(),
        )],
    };
    let responses = request(GenlMessage::from_payload(query), NLM_F_ACK)?;
    let mut attributes = responses.into_iter().flat_map(|response| response.nlas);
    let found = attributes.find_map(|attribute| match attribute {
        GenlCtrlAttrs::FamilyId(id) => Some(id),
        _ => None,
    });
    found.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Runs the part of a step that configures a device.
pub(super) fn configure(step: &Step) -> io::Result<()> {
    match step {
        Step::AddWireguard {
            name, key, port, ..
        } => set(
            name,
            vec![
                WireguardAttribute::PrivateKey(key.private),
                WireguardAttribute::ListenPort(*port),
            ],
        ),
        Step::PutWireguardPeer { dev, key, config } => put_peer(dev, *key, config),
        Step::DropWireguardPeer { dev, key } => drop_peer(dev, *key),
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Adds the state of its WireGuard devices to a snapshot.
pub(super) fn add_devices(mut seen: NamespaceSnapshot) -> io::Result<NamespaceSnapshot> {
    for (name, link) in &seen.links {
        if link.kind == LinkKind::Wireguard {
            seen.wireguard.insert(name.clone(), read(name)?);
        }
    }
    Ok(seen)
}

fn put_peer(dev: &str, key: PublicKey, config: &PeerConfig) -> io::Result<()> {
    let allowed = config.allowed.iter().map(|range| {
        WireguardAllowedIp(vec![
            WireguardAllowedIpAttr::Family(match range.addr() {
                IpAddr::V4(_) => WireguardAddressFamily::Ipv4,
                IpAddr::V6(_) => WireguardAddressFamily::Ipv6,
            }),
            WireguardAllowedIpAttr::IpAddr(range.addr()),
            WireguardAllowedIpAttr::Cidr(range.prefix_len()),
        ])
    });
    let mut peer = vec![
        WireguardPeerAttribute::PublicKey(key),
        WireguardPeerAttribute::PersistentKeepalive(config.keepalive),
        WireguardPeerAttribute::AllowedIps(allowed.collect()),
    ];
    peer.extend(config.endpoint.map(WireguardPeerAttribute::Endpoint));
    set(
        dev,
        vec![WireguardAttribute::Peers(vec![WireguardPeer(peer)])],
    )
}

/// Removes a peer and its session keys. Succeeds if it does not exist.
fn drop_peer(dev: &str, key: PublicKey) -> io::Result<()> {
    let peer = WireguardPeer(vec![
        WireguardPeerAttribute::PublicKey(key),
        WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe),
    ]);
    set(dev, vec![WireguardAttribute::Peers(vec![peer])])
}

fn read(dev: &str) -> io::Result<DeviceState> {
    let responses = call(WireguardCmd::GetDevice, dev, Vec::new(), NLM_F_DUMP)?;
    let mut device = DeviceState::default();
    for attribute in responses
        .into_iter()
        .flat_map(|response| response.attributes)
    {
        match attribute {
            WireguardAttribute::PublicKey(key) => device.key = Some(key),
            WireguardAttribute::ListenPort(port) => device.port = port,
            WireguardAttribute::Peers(peers) => {
                // The kernel can split a peer over two messages, and repeats its key.
                for peer in peers {
                    if let Some(key) = key_of(&peer) {
                        update(device.peers.entry(key).or_default(), peer);
                    }
                }
            }
            _ => {}
        }
    }
    Ok(device)
}

fn key_of(peer: &WireguardPeer) -> Option<PublicKey> {
    peer.iter().find_map(|attribute| match attribute {
        WireguardPeerAttribute::PublicKey(key) => Some(*key),
        _ => None,
    })
}

fn update(state: &mut PeerState, peer: WireguardPeer) {
    for attribute in peer.0 {
        match attribute {
            WireguardPeerAttribute::Endpoint(endpoint) => state.config.endpoint = Some(endpoint),
            WireguardPeerAttribute::PersistentKeepalive(seconds) => {
                state.config.keepalive = seconds
            }
            WireguardPeerAttribute::AllowedIps(all) => {
                state.config.allowed.extend(all.iter().filter_map(range_of))
            }
            WireguardPeerAttribute::PresharedKey(key) => state.has_preshared_key = key != [0; 32],
            WireguardPeerAttribute::LastHandshake(at) => {
                let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
                let at = Duration::from_secs(at.seconds.unsigned_abs());
                state.connected = !at.is_zero() && now.saturating_sub(at) < SESSION_LIFETIME;
            }
            _ => {}
        }
    }
}

fn range_of(allowed: &WireguardAllowedIp) -> Option<IpNet> {
    let (mut address, mut prefix) = (None, None);
    for attribute in allowed.iter() {
        match attribute {
            WireguardAllowedIpAttr::IpAddr(found) => address = Some(*found),
            WireguardAllowedIpAttr::Cidr(found) => prefix = Some(*found),
            _ => {}
        }
    }
    IpNet::new(address?, prefix?).ok()
}

fn set(dev: &str, attributes: Vec<WireguardAttribute>) -> io::Result<()> {
    call(WireguardCmd::SetDevice, dev, attributes, NLM_F_ACK).map(drop)
}

fn call(
    cmd: WireguardCmd,
    dev: &str,
    mut attributes: Vec<WireguardAttribute>,
    flags: u16,
) -> io::Result<Vec<WireguardMessage>> {
    attributes.push(WireguardAttribute::IfName(dev.to_owned()));
    let mut message = GenlMessage::from_payload(WireguardMessage { cmd, attributes });
    message.set_resolved_family_id(family()?);
    request(message, flags)
}

/// Sends a request, and returns the responses up to its acknowledgement or the end of the dump.
fn request<F>(message: GenlMessage<F>, flags: u16) -> io::Result<Vec<F>>
where
    F: GenlFamily + Emitable + ParseableParametrized<[u8], GenlHeader> + Debug,
{
    let socket = Socket::new(NETLINK_GENERIC)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.set_cap_ack(true)?;
    let mut message = NetlinkMessage::from(message);
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    let mut responses = Vec::new();
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = datagram.as_slice();
        while !rest.is_empty() {
            let response = NetlinkMessage::<GenlMessage<F>>::deserialize(rest)
                .map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
            let length = (response.header.length as usize).next_multiple_of(4);
            rest = rest.get(length..).unwrap_or_default();
            match response.payload {
                NetlinkPayload::InnerMessage(found) => responses.push(found.payload),
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                NetlinkPayload::Done(done) if done.code < 0 => {
                    return Err(io::Error::from_raw_os_error(done.code.saturating_neg()));
                }
                NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(responses),
                _ => {}
            }
        }
    }
}
