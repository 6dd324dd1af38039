//! Describes a gRPC method: its path, its messages, and how it is called.

use std::marker::PhantomData;

/// Who serves a method.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// Any manager. These calls are reads, are idempotent or carry a request ID, so they can be repeated.
    Cluster,
    /// The daemon of one node.
    Node,
}

/// What the transport needs to know of a method.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) path: &'static str,
    pub(crate) scope: Scope,
    /// Field 1 of the request is a request ID.
    pub(crate) has_request_id: bool,
}

/// A method with its request `Q` and its response `R`. [`crate::rpc`] lists them.
pub struct Method<Q, R> {
    pub(crate) route: Route,
    messages: PhantomData<fn(Q) -> R>,
}

/// Marks the side of a [`Method`] that is a stream of messages.
pub struct Streamed<T>(PhantomData<T>);

impl<Q, R> Clone for Method<Q, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Q, R> Copy for Method<Q, R> {}

impl<Q, R> Method<Q, R> {
    pub(crate) const fn new(route: Route) -> Self {
        Self {
            route,
            messages: PhantomData,
        }
    }

    pub(crate) const fn request_id(mut self) -> Self {
        self.route.has_request_id = true;
        self
    }

    /// The same method, with its response decoded as another message that has the same field numbers.
    pub const fn decoded_as<Other>(self) -> Method<Q, Other> {
        Method::new(self.route)
    }

    /// Whether only a manager serves it.
    pub fn needs_manager(self) -> bool {
        self.route.scope == Scope::Cluster
    }
}
