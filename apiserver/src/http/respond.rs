//! Builds simple responses: a Status for REST or gRPC, JSON documents and plain text.
//!
//! Objects and lists are encoded by `rest`. Invariant: whatever goes wrong, a REST client reads a Status in JSON and a
//! gRPC client a gRPC status, never an empty connection.

use base64::Engine;
use bytes::Bytes;
use corten_api::status::Status;
use corten_json::Value;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use http_body::Body as _;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::http::request::{Body, empty, full};

/// Media type of everything in JSON; clients compare it whole, so no charset.
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The ASCII characters that are percent-encoded in `grpc-message`.
const GRPC_MESSAGE_ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// A Status as a REST response.
pub fn status(status: &Status) -> Response<Body> {
    let mut response = json_bytes(status.to_json().to_string().into());
    *response.status_mut() =
        StatusCode::from_u16(status.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if let Some(seconds) = status.retry_after_seconds() {
        response
            .headers_mut()
            .insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// A document in JSON.
pub fn json(value: &Value) -> Response<Body> {
    json_bytes(value.to_string().into())
}

/// A document that is JSON already.
pub fn json_bytes(bytes: Bytes) -> Response<Body> {
    let mut response = Response::new(full(bytes));
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

/// Removes the body for a HEAD request. Over HTTP/2 it would be sent, which clients treat as a protocol error.
pub fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact() {
        head.headers
            .entry(CONTENT_LENGTH)
            .or_insert_with(|| length.into());
    }
    Response::from_parts(head, empty())
}

/// Plain text.
pub fn text(code: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(text));
    *response.status_mut() = code;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}

/// A Status as a gRPC response without messages.
pub fn grpc_status(status: &Status) -> Response<Body> {
    let mut response = Response::new(empty());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(
        HeaderName::from_static("grpc-status"),
        HeaderValue::from(grpc_code(status.code())),
    );
    let message = utf8_percent_encode(&status.message, GRPC_MESSAGE_ESCAPED).to_string();
    if let Ok(message) = HeaderValue::from_str(&message) {
        headers.insert(HeaderName::from_static("grpc-message"), message);
    }
    let encoded =
        base64::engine::general_purpose::STANDARD_NO_PAD.encode(status.to_json().to_string());
    if let Ok(value) = HeaderValue::from_str(&encoded) {
        headers.insert(HeaderName::from_static("corten-status-bin"), value);
    }
    response
}

/// The nearest gRPC code.
pub fn grpc_code(http: u16) -> u16 {
    const INVALID: u16 = 3;
    const NOT_FOUND: u16 = 5;
    const ALREADY_EXISTS: u16 = 6;
    match http {
        400 | 413 | 415 | 422 => INVALID,
        401 => 16,
        403 => 7,
        404 => NOT_FOUND,
        405 | 406 | 501 => 12,
        409 => ALREADY_EXISTS,
        410 => 11,
        429 => 8,
        503 => 14,
        504 => 4,
        _ => 13,
    }
}

/// The HTTP code for audit and metrics. gRPC errors have HTTP status 200, so their code is mapped.
pub fn code_of(response: &Response<Body>) -> u16 {
    let refused = response
        .headers()
        .get("grpc-status")
        .and_then(|code| code.to_str().ok());
    match refused.unwrap_or("0") {
        "0" => response.status().as_u16(),
        "3" => 422,
        "4" => 504,
        "5" => 404,
        "6" | "9" | "10" => 409,
        "7" => 403,
        "8" => 429,
        "11" => 410,
        "12" => 501,
        "14" => 503,
        "16" => 401,
        _ => 500,
    }
}

/// 304 for a client that has the document already.
pub(crate) fn not_modified(etag: &HeaderValue) -> Response<Body> {
    let mut response = Response::new(empty());
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    response
        .headers_mut()
        .insert(http::header::ETAG, etag.clone());
    response
}

/// RFC 7234 with code 299: kubectl prints the text to the user.
pub(crate) fn add_warning(response: &mut Response<Body>, text: &str) {
    let mut quoted = String::with_capacity(text.len() + 2);
    for character in text.chars().filter(|character| !character.is_control()) {
        if matches!(character, '"' | '\\') {
            quoted.push('\\');
        }
        quoted.push(character);
    }
    if let Ok(value) = HeaderValue::from_str(&format!("299 - \"{quoted}\"")) {
        response
            .headers_mut()
            .append(HeaderName::from_static("warning"), value);
    }
}
