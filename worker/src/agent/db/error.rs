//! Errors of the worker database.

use super::record::RecordError;

/// The database's file name in the data root.
pub(super) const FILE: &str = "worker.redb";

/// An error of the worker database.
#[derive(Debug, thiserror::Error)]
pub enum DbError {
    /// A database operation failed.
    #[error("cannot {act} in the worker database {FILE}: {source}")]
    Database {
        /// The operation.
        act: &'static str,
        /// The cause.
        source: Box<redb::Error>,
    },
    /// A record that a later release wrote.
    #[error(
        "the worker database {FILE} holds {what} that this release cannot read ({reason}): \
         start the release that wrote it"
    )]
    Unreadable {
        /// Which record.
        what: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// A record that no release wrote in this form.
    #[error("the worker database {FILE} holds {what} that is damaged: {reason}")]
    Damaged {
        /// Which record.
        what: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The daemon is shutting down.
    #[error("the daemon is shutting down")]
    Ending,
}

pub(super) fn failed<E: Into<redb::Error>>(act: &'static str) -> impl FnOnce(E) -> DbError {
    move |error| DbError::Database {
        act,
        source: Box::new(error.into()),
    }
}

pub(super) fn unreadable(what: &'static str) -> impl Fn(RecordError) -> DbError {
    move |error| match error {
        RecordError::Newer(version) => DbError::Unreadable {
            what,
            reason: format!("version {version}"),
        },
        RecordError::Damaged(reason) => DbError::Damaged { what, reason },
    }
}
