//! The client of a skep daemon or cluster. The CLI, the Engine API, stack deploys and the dashboard all use it.
//!
//! [`rpc`] lists the methods. A call to the cluster is repeated for up to 15 s while there is no leader. A command gets a
//! request ID, so it takes effect once however often it is repeated.
//!
//! ```no_run
//! use skep_client::{Client, Code, rpc};
//! use skep_proto::wire;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::local("/run/skep/skep.sock".as_ref()).await?;
//! let services = client.list_services(Default::default()).await?.services;
//! println!("{} services", services.len());
//!
//! let request = wire::RemoveServiceRequest {
//!     reference: "web".to_owned(),
//!     ..Default::default()
//! };
//! match client.call(rpc::REMOVE_SERVICE, &request).await {
//!     Ok(_) => println!("removed"),
//!     Err(error) if error.code == Code::NotFound => println!("there is no such service"),
//!     Err(error) => return Err(error.into()),
//! }
//! # Ok(())
//! # }
//! ```

mod changes;
mod client;
mod error;
mod filter;
mod method;
mod pages;
mod prune;
pub mod rpc;
mod status;
#[cfg(test)]
mod tests;
pub mod transport;

pub use changes::Changes;
pub use client::{Client, Responses, request_id};
pub use error::RpcError;
pub use filter::{Dialect, Filters};
pub use method::{Method, Streamed};
pub use pages::{Page, PagedRequest};
pub use prune::{Prune, PruneError, PruneOptions, Removal};
pub use tonic::Code;
