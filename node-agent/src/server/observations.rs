//! Serves the observations of this node's pods to the API server, which has authorized the user.

use std::sync::Arc;

use http::StatusCode;

use super::query::Query;
use super::route::HttpError;
use crate::observations::{Observer, connection};
use crate::traits::PodView;

/// Converts the outcome of an observation to JSON.
pub(super) fn json(observed: std::io::Result<impl serde::Serialize>) -> Result<String, HttpError> {
    let text = observed.and_then(|it| Ok(serde_json::to_string(&it)?));
    text.map_err(|error| HttpError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

/// Tries the `host` and the optional `port` of `query` from the pod's network namespace.
pub(super) async fn connect(
    observer: &Arc<Observer>,
    view: &PodView,
    query: &Query,
) -> Result<String, HttpError> {
    let refuse = |why: &str| HttpError(StatusCode::BAD_REQUEST, why.to_owned());
    if view.gvisor.is_some() {
        return Err(refuse("the pod's network stack is gVisor's"));
    }
    // A pod without a sandbox has no namespace either, and must not get the host's.
    if !view.has_network() {
        return Err(refuse("the pod has no network, because it does not run"));
    }
    let host = query.get("host").ok_or_else(|| refuse("host is missing"))?;
    let port = query.number("port")?.map(u16::try_from).transpose();
    let port = port.map_err(|_| refuse("port is above 65535"))?;
    let hosts = observer.hosts(view);
    let resolver = observer.resolver(view);
    json(connection::attempt(view, &hosts, &resolver, (host, port)).await)
}
