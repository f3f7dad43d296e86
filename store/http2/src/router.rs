//! What a connection needs to serve its requests.

use http::Extensions;
use tonic::service::Routes;

/// Routes the requests of a connection to the services.
#[derive(Clone)]
pub struct Router<F> {
    /// Serves every request that the fast path does not.
    pub routes: Routes,
    /// Serves the most frequent unary methods.
    pub fast_path: F,
    /// Limit of concurrent streams per connection.
    pub streams_max: u32,
    /// Connection information, such as the client certificate, attached to every request.
    pub extensions: Extensions,
}
