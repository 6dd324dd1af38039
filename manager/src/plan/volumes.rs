//! Keeps tasks with their data, by the records in the state. Pure.
//!
//! `placement` decides what a pending task does about its slot's data, `changes` checks a new spec against it, `writers`
//! limits who writes to a copy, and `readers` sends those who read it to its writer.

mod changes;
mod conflict;
mod placement;
mod readers;
mod writers;

use crate::state::State;

pub use changes::{check_new, check_update};
pub(crate) use changes::{empty_namesake, hidden_image_files, left_behind, warnings};

pub use conflict::Conflict;
pub(super) use placement::place;
pub(crate) use placement::{is_with_silent_node, waiting};
pub(super) use readers::stop_strays;

pub(crate) use writers::writer_on_each_node;
pub(super) use writers::{end_second_writer, forbids_overlap};

/// Counts the pending tasks that wait for a volume.
pub fn waiting_tasks(state: &State) -> usize {
    waiting(state).count()
}
