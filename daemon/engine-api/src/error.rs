//! Errors with Docker's status codes.

use http::StatusCode;
use skep_client::{PruneError, RpcError};
use skep_proto::wire::WireError;
use tonic::{Code, Status};

pub type Result<T> = std::result::Result<T, Error>;

/// A failed request.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub status: StatusCode,
    pub message: String,
    /// The code of the gRPC call that failed, if that is the cause.
    pub code: Option<Code>,
}

impl Error {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
            code: None,
        }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub fn unsupported(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    pub fn internal(cause: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, format!("{cause:#}"))
    }

    /// An update that is based on an old version. Clients recognise it by its first words.
    pub fn out_of_sequence() -> Self {
        Self::internal(
            "update out of sequence: the object was changed meanwhile; read it again and retry",
        )
    }

    /// Whether a gRPC service refused the request because of the state of the node or the object.
    pub fn is_refusal(&self) -> bool {
        self.code == Some(Code::FailedPrecondition)
    }

    /// Gives a refusal the status that Docker uses for the operation.
    pub fn refused_as(self, status: StatusCode) -> Self {
        match self.is_refusal() {
            true => Self { status, ..self },
            false => self,
        }
    }

    /// Reports a conflict with a concurrent change as Docker does.
    pub fn of_update(self) -> Self {
        match self.code {
            Some(Code::Aborted) => Self::out_of_sequence(),
            _ => self,
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let http = match status.code() {
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
                StatusCode::BAD_REQUEST
            }
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists => StatusCode::CONFLICT,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self {
            code: Some(status.code()),
            ..Self::new(http, status.message())
        }
    }
}

impl From<RpcError> for Error {
    fn from(error: RpcError) -> Self {
        Status::from(error).into()
    }
}

impl From<PruneError> for Error {
    fn from(error: PruneError) -> Self {
        let message = format!("{error}: {}", error.cause);
        match error.cause.code {
            Code::Unavailable => Self {
                message,
                ..error.cause.into()
            },
            _ => Self::internal(message),
        }
    }
}

/// A malformed gRPC response.
impl From<WireError> for Error {
    fn from(error: WireError) -> Self {
        Self::internal(error)
    }
}

/// A request body that cannot be read.
impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Self {
        error
            .downcast()
            .unwrap_or_else(|error| Self::invalid(format!("{error:#}")))
    }
}
