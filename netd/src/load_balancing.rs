//! The backends of VIPs and published ports. `reconcile` programs them for containers and the node, incrementally.
//!
//! After a failure the programmed state is discarded, so the next view rewrites the table in full.
//!
//! A map sends a VIP to a chain for its backend count, which picks a number and looks up the pair of address and
//! number. All services share a few chains, and every change is one transaction on set elements.
//!
//! A first TCP packet that finds no backend during a change is dropped before conntrack confirms it, so the client
//! retries. Closed connections of a removed task are left to expire, because deleting them races with port reuse.
//!
//! A connection that is still established when its backend goes is reset, because a client that only waits would never
//! notice. netd destroys a local socket through `sock_diag`, which needs `CONFIG_INET_DIAG_DESTROY`. The client of a
//! published port gets a SYN, and netd resets the acknowledgement that this provokes. A firewall that drops either
//! packet leaves that client waiting.
//!
//! Containers on the same networks share one computation of their backends, and a backend keeps its number while others
//! come and go. Each change is one small transaction in every container that has the backend. While views keep coming,
//! a slow one is followed by a pause of three times its duration, at most 750 ms.
//!
//! A conntrack dump walks the table of the whole machine. So the first one in a namespace creates the table
//! `skep-contacted`, which records the low 12 bits of each new connection's destination. Later only namespaces that
//! have contacted a removed backend are scanned.
//!
//! netd remembers what it programmed and sends differences. After a restart or an error it replaces its table in one
//! transaction.
//!
//! # Large services
//!
//! Of a service with more than 64 tasks, a container gets a random sample of 32 backends until it uses the service.
//! While the daemon is down, it keeps that sample. A new backend changes no full sample, and one that goes changes only
//! the samples that have it: about 32 of those of the service's own replicas, however many they are. A sample is drawn
//! again when the service has doubled.
//!
//! A container uses a service once its ARP table has shown four of the tasks, so its packets pass no further rule. One
//! netlink socket receives the ARP notifications of all namespaces, and repair passes read the tables in case one is
//! lost. A container that only serves those tasks counts too, which costs time but no correctness.
//!
//! netd remembers which backends each sample has had, and deletes conntrack entries only in those containers. After a
//! restart of the daemon or a rewrite of the table that is unknown, and the container is checked for every backend that
//! goes.
//!
//! A change of a smaller service still costs a transaction in each container on its network. These designs would avoid
//! that:
//!
//! | Design | Why it is not used |
//! |---|---|
//! | One table in the network's namespace | Replies cross the bridge untranslated. With masquerading, the backend does not see the client's address. |
//! | The same with br_netfilter | A task cannot reach itself through its VIP, and every connection on the overlay is tracked once more. |
//! | A shared BPF map | The kernel lets neither a socket filter (`xt_bpf`) nor a netfilter program set the mark that a NAT rule could read. A tc program may, but runs after NAT, so it would need its own connection tracking. |
//! | No map before the first use | The first connection waits for the daemon, and fails while none runs. |

pub mod backend_subset;
pub mod backends;
pub mod exclusion;
