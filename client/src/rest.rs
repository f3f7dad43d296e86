//! REST calls over the client's HTTP/2 connection, for what gRPC does not carry: discovery, metrics and aggregated APIs.

use std::future::poll_fn;
use std::pin::Pin;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::ACCEPT;
use http::request::Builder;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use tonic::codegen::Body as _;
use tower::ServiceExt;

use crate::client::{CONTROLLER_HEADER, Client};
use crate::error::{Error, Result};
use crate::message::shortened;

/// An aggregated API server is not trusted to bound its responses.
const BODY_BYTES_MAX: usize = 64 << 20;
const JSON: &str = "application/json";

impl Client {
    /// GETs a path with its query and returns the JSON body. Use [`escape`] for the parts that users control. A status
    /// other than 2xx is an error.
    pub fn get_path<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            self.rest("get", http::Request::get(path).header(ACCEPT, JSON), path)
                .await
        })
    }

    /// DELETEs a path, like [`Client::get_path`].
    pub fn delete_path<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            self.rest(
                "delete",
                http::Request::delete(path).header(ACCEPT, JSON),
                path,
            )
            .await
        })
    }

    /// The APIGroupDiscoveryList of all groups but the core group, in JSON.
    pub fn aggregated_discovery(&self) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let accept = format!("{JSON};g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");
            self.rest(
                "get",
                http::Request::get("/apis").header(ACCEPT, accept),
                "/apis",
            )
            .await
        })
    }

    async fn rest(&self, verb: &'static str, request: Builder, path: &str) -> Result<Bytes> {
        // It only names the request in errors, and users control parts of it.
        let path = shortened(path);
        let started = tokio::time::Instant::now();
        let result = tokio::time::timeout(self.timeout(), self.fetch(request, &path)).await;
        let result = result.unwrap_or_else(|_| Err(Error::timeout(format_args!("{verb} {path}"))));
        self.metrics
            .observe(verb, result.as_ref().err(), started.elapsed());
        result
    }

    async fn fetch(&self, mut request: Builder, path: &str) -> Result<Bytes> {
        if let Some(account) = self.controller {
            request = request.header(CONTROLLER_HEADER, account);
        }
        let request = request
            .body(tonic::body::Body::empty())
            .map_err(|error| Error::Encode {
                what: path.to_owned(),
                reason: error.to_string(),
            })?;
        let response = self.calls.current().channel.oneshot(request).await;
        let response = response.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let (head, mut body) = response.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if bytes.len() > BODY_BYTES_MAX {
                let reason = format!("the response exceeds {BODY_BYTES_MAX} bytes");
                return Err(Error::Decode {
                    what: path.to_owned(),
                    reason,
                });
            }
        }
        if head.status.is_success() {
            return Ok(bytes.into());
        }
        let mut status: Status = serde_json::from_slice(&bytes).unwrap_or_default();
        status.code = Some(head.status.as_u16().into());
        status
            .message
            .get_or_insert_with(|| head.status.to_string());
        Err(Error::from_status(status))
    }
}

/// Percent-encodes one path segment or query value.
pub fn escape(text: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}
