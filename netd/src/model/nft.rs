//! The subset of nftables that netd uses, as plain values: tables, chains, maps, rules and expressions.
//!
//! Pure. `kernel::nft` encodes them for netlink.

#![expect(missing_docs, reason = "the names of the parts say it")]

/// A table, which netd owns entirely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Table {
    pub family: Family,
    pub name: &'static str,
}

/// Which packets a table sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    Ip,
    Bridge,
    Netdev,
    /// IPv4 and IPv6.
    Inet,
    Ip6,
}

/// One change in a batch. Batches are atomic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Creates the table unless it exists.
    AddTable(Table),
    /// Creates a table owned by the creating socket: it is removed when the socket closes, and only that socket can
    /// change it.
    HoldTable(Table),
    /// Deletes the table, which must exist.
    DropTable(Table),
    AddChain {
        table: Table,
        name: String,
        base: Option<Base>,
    },
    AddMap {
        table: Table,
        name: &'static str,
        key: Key,
        value: Value,
    },
    AddRule {
        table: Table,
        chain: String,
        rule: Vec<Expr>,
    },
    PutElement {
        table: Table,
        map: &'static str,
        key: Vec<u8>,
        value: Datum,
    },
    DropElement {
        table: Table,
        map: &'static str,
        key: Vec<u8>,
    },
}

/// The key type of a map. Its parts are in register order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    /// address
    Address,
    /// address, number
    AddressSlot,
    /// protocol, port
    ProtocolPort,
    /// protocol, port, number
    ProtocolPortSlot,
    /// protocol, port, address
    ProtocolPortAddress,
    /// IPv6 address
    Address6,
    /// number
    Number,
}

/// The value type of a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value {
    Verdict,
    Address,
    /// address, port
    AddressPort,
}

/// The value of one map element.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Datum {
    Bytes(Vec<u8>),
    Goto(String),
    Drop,
    Accept,
}

/// The hook settings of a base chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    pub kind: Kind,
    pub hook: Hook,
    pub priority: i32,
    pub policy: Policy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Filter,
    Nat,
    /// Routes a local packet again if its mark changed.
    Route,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hook {
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
    /// Netdev tables only.
    Egress {
        device: String,
    },
    /// Frames that arrive on a device.
    Ingress {
        device: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    Accept,
    Drop,
}

/// A register of four bytes, 0 to 15.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reg(pub u8);

/// Which header an offset counts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Header {
    Link,
    Network,
    Transport,
}

/// Packet metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meta {
    Mark,
    InterfaceIn,
    InterfaceOut,
    /// The frame's protocol: IPv4, ARP and so on.
    Ethertype,
    /// The transport protocol: TCP, UDP and so on.
    Protocol,
    /// Whether a frame is for this host, for another or for many; one byte.
    PacketType,
}

/// Conntrack data of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ct {
    Mark,
    /// The connection's status bits.
    Status,
    /// The zone of the original direction only.
    OriginalZone,
    /// 0 for the original direction, 1 for replies.
    Direction,
}

/// Which address a route lookup uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Destination,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Test {
    Equal,
    Differs,
}

/// One expression of a rule. Evaluation of the rule stops at the first comparison that fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expr {
    /// Loads packet bytes into registers.
    Load {
        header: Header,
        offset: u32,
        len: u32,
        to: Reg,
    },
    /// Stores registers into the packet, without updating checksums.
    Store {
        header: Header,
        offset: u32,
        len: u32,
        from: Reg,
    },
    Meta {
        what: Meta,
        to: Reg,
    },
    SetMeta {
        what: Meta,
        from: Reg,
    },
    Ct {
        what: Ct,
        to: Reg,
    },
    SetCt {
        what: Ct,
        from: Reg,
    },
    /// Loads the address type from the routing table (2 is local).
    AddressKind {
        of: Side,
        to: Reg,
    },
    /// Loads the index of the device through which the destination is routed; zero if it is local or has no route.
    RouteDevice {
        to: Reg,
    },
    /// Loads the largest TCP segment that the packet's route carries, in the byte order of the machine.
    RouteMss {
        to: Reg,
    },
    /// Converts two bytes to network byte order.
    ToNetworkOrder {
        reg: Reg,
    },
    /// Lowers the maximum segment size that a TCP packet announces.
    LimitMss {
        from: Reg,
    },
    Mask {
        reg: Reg,
        mask: Vec<u8>,
    },
    /// Sets these bits in a register and keeps the others.
    SetBits {
        reg: Reg,
        bits: u32,
    },
    Compare {
        reg: Reg,
        test: Test,
        with: Vec<u8>,
    },
    /// Loads a random number below `modulus`, drawn for each connection.
    Random {
        modulus: u32,
        to: Reg,
    },
    /// Looks up a key in a map and loads the value into `to`.
    Lookup {
        map: &'static str,
        key: Reg,
        to: Reg,
    },
    /// Looks up a key in a verdict map and applies the verdict.
    Follow {
        map: &'static str,
        key: Reg,
    },
    /// Adds an element to a map, unless it has the key.
    Insert {
        map: &'static str,
        key: Reg,
        value: Reg,
    },
    /// Rewrites the destination.
    Dnat {
        address: Reg,
        port: Option<Reg>,
    },
    /// Stores two bytes into the IPv4 header, and updates its checksum.
    StoreIpv4 {
        offset: u32,
        from: Reg,
    },
    /// Sends an untracked copy of the packet to the next hop in a register.
    Duplicate {
        via: Reg,
    },
    /// Rewrites the source to the address of the outgoing interface.
    Masquerade,
    /// Drops a TCP packet, and responds with a reset.
    Reset,
    /// Loads a constant into a register.
    Immediate {
        to: Reg,
        bytes: Vec<u8>,
    },
    Accept,
    Drop,
}
