//! The types that skep's managers, workers and clients share.
//!
//! These are ids, specs, cluster objects, task states, assignments and network views. `wire` holds the generated
//! messages and the only conversions between them and these types; generated types stay at that boundary.
//!
//! This crate depends on no other skep crate, uses no clock and opens no file.

pub mod access_log;
pub mod assignment;
pub mod backoff;
pub mod backup;
pub mod channel;
pub mod cluster;
pub mod conceal;
pub mod constraint;
pub mod container_id;
pub mod difference;
pub mod drill;
pub mod encryption;
pub mod endpoint;
pub mod engine_api;
pub mod env_file;
pub mod error;
pub mod event;
pub mod expand;
pub mod file;
pub mod firewall;
pub mod glob;
pub mod host_problem;
pub mod ids;
pub mod image;
mod invalid;
pub mod level;
pub mod limits;
pub mod log;
pub mod login;
pub mod mount;
pub mod network;
pub mod node;
pub mod option;
pub mod pair;
pub mod port;
pub mod resources;
pub mod rollout;
pub mod route;
pub mod run;
pub mod secret_env;
pub mod service;
pub mod shares;
pub mod spec;
pub mod standalone;
pub mod state_file;
pub mod suggest;
pub mod task;
pub mod template;
pub mod text;
pub mod tick;
pub mod time;
pub mod token;
pub mod tunnel;
pub mod unit;
pub mod unlock;
pub mod validate;
pub mod version;
pub mod view;
pub mod volume_move;
pub mod volume_plugin;
pub mod wire;
