//! The command line: input, output formats and exec.

pub mod bad_input;
pub mod costs;
pub mod daily_work;
pub mod exec;
pub mod formats;
pub mod limits;
pub mod terminal;
