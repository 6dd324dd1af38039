//! The commands and examples of the README and the manual, run as they are written.

pub mod demo;
pub mod examples;
pub mod page;
pub mod tour;
pub mod tutorial;
