//! Errors of API calls, decoded from the metav1.Status in the gRPC trailers. Callers match on variants, never on text.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status as ApiStatus;

/// The result of an API call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Trailing metadata that carries the metav1.Status as JSON.
pub const STATUS_METADATA: &str = "corten-status-bin";

/// The contents of an error Status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    /// The equivalent HTTP status code.
    pub code: u16,
    /// The machine-readable reason, as in `NotFound`.
    pub reason: String,
    /// The human-readable message.
    pub message: String,
    /// The server's Retry-After, if any.
    pub retry_after: Option<Duration>,
    /// The individual causes of the failure, from the Status's `details.causes`.
    pub causes: Vec<Cause>,
}

/// One cause of a failure.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cause {
    /// The machine-readable reason, as in `FieldValueInvalid` or `DisruptionBudget`.
    pub reason: String,
    /// The path of the field that the cause is about. Empty if it is about no field.
    pub field: String,
    /// The human-readable message.
    pub message: String,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// 404: the object does not exist, or the server does not have the resource.
    #[error("not found: {0}")]
    NotFound(Box<Failure>),
    /// 409 on create: the name is taken.
    #[error("already exists: {0}")]
    AlreadyExists(Box<Failure>),
    /// 409 on a write: the object changed since it was read, or a precondition does not hold.
    #[error("conflict: {0}")]
    Conflict(Box<Failure>),
    /// 403: denied by authorization or admission.
    #[error("forbidden: {0}")]
    Forbidden(Box<Failure>),
    /// 401: authentication failed.
    #[error("unauthorized: {0}")]
    Unauthorized(Box<Failure>),
    /// 422: the object is not valid.
    #[error("invalid: {0}")]
    Invalid(Box<Failure>),
    /// 400: the request is malformed.
    #[error("bad request: {0}")]
    BadRequest(Box<Failure>),
    /// 410: the requested revision has been compacted, so the caller must list again.
    #[error("gone: {0}")]
    Gone(Box<Failure>),
    /// 429: retry later. Also returned for an eviction that a disruption budget forbids.
    #[error("too many requests: {0}")]
    TooManyRequests(Box<Failure>),
    /// The server cannot be reached or cannot serve now. The call may or may not have been carried out.
    #[error("unavailable: {0}")]
    Unavailable(Box<Failure>),
    /// No response in time. The call may or may not have taken effect.
    #[error("timed out: {0}")]
    Timeout(Box<Failure>),
    /// 500, or another 5xx status that has no variant of its own.
    #[error("internal error of the server: {0}")]
    Internal(Box<Failure>),
    /// An error status with any other code.
    #[error("refused ({code} {reason}): {0}", code = .0.code, reason = .0.reason)]
    Other(Box<Failure>),
    /// The response does not match the expected type. Not retryable: the versions are incompatible.
    #[error("cannot decode {what}: {reason}")]
    Decode {
        /// A description of what was being decoded, for the error message.
        what: String,
        /// Why decoding failed.
        reason: String,
    },
    /// The object given cannot be written as JSON, or lacks its name.
    #[error("cannot encode {what}: {reason}")]
    Encode {
        /// A description of what was being encoded, for the error message.
        what: String,
        /// Why encoding failed.
        reason: String,
    },
    /// The client's configuration is not usable, such as an invalid server URL or missing certificate files.
    #[error("client configuration: {0}")]
    Config(String),
}

impl Error {
    /// Whether the same call may succeed later without anything changed by the caller.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::TooManyRequests(_) | Self::Unavailable(_) | Self::Timeout(_) | Self::Internal(_)
        )
    }

    /// Whether the server did not answer or could not serve. A write may have taken effect all the same.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Timeout(_))
    }

    /// Whether the object does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound(_))
    }

    /// Whether the server does not know the resource at all, which says nothing about the object.
    pub fn is_unknown_resource(&self) -> bool {
        const MESSAGES: [&str; 2] = [
            "the server could not find the requested resource",
            "404 page not found",
        ];
        matches!(self, Self::NotFound(failure) if MESSAGES.contains(&failure.message.as_str()))
    }

    /// Whether the write failed with 409 Conflict, because the object has changed since it was read or a precondition
    /// does not hold.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict(_))
    }

    /// Whether a create failed because an object of that name already exists.
    pub fn is_already_exists(&self) -> bool {
        matches!(self, Self::AlreadyExists(_))
    }

    /// The error Status; `None` for local encoding, decoding and configuration errors.
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::NotFound(failure)
            | Self::AlreadyExists(failure)
            | Self::Conflict(failure)
            | Self::Forbidden(failure)
            | Self::Unauthorized(failure)
            | Self::Invalid(failure)
            | Self::BadRequest(failure)
            | Self::Gone(failure)
            | Self::TooManyRequests(failure)
            | Self::Unavailable(failure)
            | Self::Timeout(failure)
            | Self::Internal(failure)
            | Self::Other(failure) => Some(failure),
            Self::Decode { .. } | Self::Encode { .. } | Self::Config(_) => None,
        }
    }

    /// The server's Retry-After, if any.
    pub fn retry_after(&self) -> Option<Duration> {
        self.failure().and_then(|failure| failure.retry_after)
    }

    /// Whether the failure has a cause with this reason, as in `NamespaceTerminating` or `DisruptionBudget`.
    pub fn has_cause(&self, reason: &str) -> bool {
        self.failure()
            .is_some_and(|failure| failure.causes.iter().any(|cause| cause.reason == reason))
    }

    /// The error for `what`, such as "a refresh of the caches", which took too long.
    pub fn timeout(what: impl std::fmt::Display) -> Self {
        Self::Timeout(Box::new(Failure {
            code: 504,
            reason: "Timeout".to_owned(),
            message: format!("no answer to {what} in time"),
            ..Failure::default()
        }))
    }

    /// A Conflict error for a precondition that the client has checked itself and that does not hold.
    pub(crate) fn conflict(why: impl std::fmt::Display) -> Self {
        Self::Conflict(Box::new(Failure {
            code: 409,
            reason: "Conflict".to_owned(),
            message: why.to_string(),
            ..Failure::default()
        }))
    }

    /// Converts a `metav1.Status` into the error variant for its code and reason.
    pub fn from_status(status: ApiStatus) -> Self {
        let details = status.details.unwrap_or_default();
        let failure = Box::new(Failure {
            code: status
                .code
                .and_then(|code| u16::try_from(code).ok())
                .unwrap_or(500),
            reason: status.reason.unwrap_or_default(),
            message: status.message.unwrap_or_default(),
            retry_after: details
                .retry_after_seconds
                .and_then(|seconds| u64::try_from(seconds).ok())
                .filter(|seconds| *seconds > 0)
                .map(Duration::from_secs),
            causes: details
                .causes
                .unwrap_or_default()
                .into_iter()
                .map(|cause| Cause {
                    reason: cause.reason.unwrap_or_default(),
                    field: cause.field.unwrap_or_default(),
                    message: cause.message.unwrap_or_default(),
                })
                .collect(),
        });
        match (failure.code, failure.reason.as_str()) {
            (409, "AlreadyExists") => Self::AlreadyExists(failure),
            (400, _) => Self::BadRequest(failure),
            (401, _) => Self::Unauthorized(failure),
            (403, _) => Self::Forbidden(failure),
            (404, _) => Self::NotFound(failure),
            (409, _) => Self::Conflict(failure),
            (410, _) => Self::Gone(failure),
            (422, _) => Self::Invalid(failure),
            (429, _) => Self::TooManyRequests(failure),
            (503, _) => Self::Unavailable(failure),
            (504, _) => Self::Timeout(failure),
            (500..=599, _) => Self::Internal(failure),
            _ => Self::Other(failure),
        }
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        let carried = status
            .metadata()
            .get_bin(STATUS_METADATA)
            .and_then(|value| value.to_bytes().ok())
            .and_then(|bytes| serde_json::from_slice::<ApiStatus>(&bytes).ok());
        if let Some(carried) = carried {
            return Self::from_status(carried);
        }
        let (code, reason) = http_of(status.code());
        Self::from_status(ApiStatus {
            code: Some(code),
            reason: Some(reason.to_owned()),
            message: Some(describe(&status)),
            ..ApiStatus::default()
        })
    }
}

/// The message of a gRPC status, followed by the messages of its source errors. These say "connection refused" where
/// the status only says "transport error".
fn describe(status: &tonic::Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        let next = error.to_string();
        if !text.contains(&next) {
            text.push_str(": ");
            text.push_str(&next);
        }
        source = error.source();
    }
    text
}

/// Maps a gRPC code to an HTTP code and reason, for servers and proxies that send no Status.
fn http_of(code: tonic::Code) -> (i32, &'static str) {
    match code {
        tonic::Code::NotFound => (404, "NotFound"),
        tonic::Code::AlreadyExists => (409, "AlreadyExists"),
        tonic::Code::Aborted | tonic::Code::FailedPrecondition => (409, "Conflict"),
        tonic::Code::InvalidArgument => (400, "BadRequest"),
        tonic::Code::PermissionDenied => (403, "Forbidden"),
        tonic::Code::Unauthenticated => (401, "Unauthorized"),
        tonic::Code::OutOfRange => (410, "Expired"),
        tonic::Code::ResourceExhausted => (429, "TooManyRequests"),
        tonic::Code::DeadlineExceeded => (504, "Timeout"),
        tonic::Code::Unimplemented => (405, "MethodNotAllowed"),
        tonic::Code::Internal | tonic::Code::DataLoss => (500, "InternalError"),
        // `Unknown` is what a connection cut in the middle of a call looks like.
        tonic::Code::Unavailable | tonic::Code::Cancelled | tonic::Code::Unknown => {
            (503, "ServiceUnavailable")
        }
        tonic::Code::Ok => (500, "Unknown"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variants_by_code_and_reason() {
        for (code, reason, check) in [
            (
                409,
                "AlreadyExists",
                Error::is_already_exists as fn(&Error) -> bool,
            ),
            (409, "Conflict", Error::is_conflict),
            (404, "NotFound", Error::is_not_found),
            (429, "TooManyRequests", Error::is_retryable),
            (503, "ServiceUnavailable", Error::is_retryable),
            (500, "InternalError", Error::is_retryable),
        ] {
            let status = ApiStatus {
                code: Some(code),
                reason: Some(reason.to_owned()),
                ..ApiStatus::default()
            };
            let error = Error::from_status(status);
            assert!(check(&error), "{code} {reason} became {error:?}");
        }
    }

    #[test]
    fn a_status_in_the_trailer_wins_over_the_grpc_code() {
        let mut status = tonic::Status::unknown("x");
        let body = br#"{"kind":"Status","apiVersion":"v1","code":429,"reason":"TooManyRequests","message":"later",
            "details":{"retryAfterSeconds":7,"causes":[{"reason":"DisruptionBudget","message":"no"}]}}"#;
        status.metadata_mut().insert_bin(
            STATUS_METADATA,
            tonic::metadata::MetadataValue::from_bytes(body),
        );
        let error = Error::from(status);
        assert_eq!(error.retry_after(), Some(Duration::from_secs(7)));
        assert!(error.has_cause("DisruptionBudget") && error.is_retryable());
    }
}
