//! The ways in which a request to an origin fails.

use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use fabric_web::Reason;
use naming::NodeId;
use node_part::BoxError;

use crate::reply::with_causes;

/// The reason why a request got no response from the origin.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpstreamError {
    #[error("the origin does not answer: {}", with_causes(.0.as_ref()))]
    Transport(BoxError),
    #[error("the origin does not answer: no response within {0:?}")]
    Timeout(Duration),
    #[error("the origin does not answer: the nodes with this origin are down")]
    NoNode,
    #[error("the origin does not answer: node {node}: {error}")]
    Peer { node: NodeId, error: BoxError },
    #[error("slow clients hold all buffers for transfers between nodes; raise `buffers` in [node]")]
    NoMemory,
    #[error("the node cannot log in to the registry: {0}")]
    Login(&'static str),
    #[error("the node cannot log in to the registry: it answers {0}")]
    LoginUnavailable(StatusCode),
    /// The origin redirected to a host that the configuration does not list, and this node's request to that host failed.
    /// The client gets the redirect instead of an error, because the client may be able to reach that host itself.
    #[error("{error}")]
    Redirect { status: StatusCode, headers: Box<HeaderMap>, error: Box<Self> },
}

impl UpstreamError {
    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::Timeout(_) => Reason::Timeout,
            Self::NoMemory => Reason::NoMemory,
            Self::Login(_) | Self::LoginUnavailable(_) => Reason::OriginError,
            _ => Reason::Unreachable,
        }
    }

    /// Converts the error into the client's response. Used when no cached response can be served instead.
    pub(crate) fn into_response(self) -> Response {
        match self {
            Self::Redirect { status, headers, .. } => (status, *headers).into_response(),
            Self::NoMemory => (StatusCode::SERVICE_UNAVAILABLE, format!("{self}\n")).into_response(),
            Self::LoginUnavailable(status) => (status, format!("{self}\n")).into_response(),
            error => (StatusCode::BAD_GATEWAY, format!("{error}\n")).into_response(),
        }
    }
}
