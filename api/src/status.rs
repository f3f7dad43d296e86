//! `metav1.Status`: the API's error response (and the success response of deletes), with upstream's codes and messages.
//! Components convert their own errors to it at the API boundary. Invariant: the reason determines the code, and
//! machine-readable data (name, causes, retry delay) is in the details.

use std::fmt;

use crate::meta::{GroupResource, Revision};

mod constructors;
mod json;
mod reason;
#[cfg(test)]
mod tests;

pub use reason::Reason;

/// One of the causes of a failed API request, as listed in `details.causes` of a Status.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cause {
    /// The machine-readable cause type, such as `FieldValueRequired`.
    pub kind: String,
    /// A human-readable message.
    pub message: String,
    /// The path of the field that caused the failure. Empty if the cause is not about a field.
    pub field: String,
}

/// What a Status is about and what a client needs to react to it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Details {
    /// The name of the object that the Status is about. With the reason `ServerTimeout`, the name of the operation.
    pub name: String,
    /// The API group of the object that the Status is about. Empty for the core group.
    pub group: String,
    /// The plural resource name of the object, such as `pods`. With the reason `Invalid`, the object's kind.
    pub kind: String,
    /// The object's uid.
    pub uid: String,
    /// The causes of the failure. With the reason `Invalid`, there is one cause for each invalid field.
    pub causes: Vec<Cause>,
    /// How many seconds the client should wait before it retries. 0 leaves the delay to the client.
    pub retry_after_seconds: u32,
}

/// A Kubernetes `Status` object: the response to an API request that failed, or that succeeded but has no object to
/// return.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    code: u16,
    /// The machine-readable reason why the request failed. `None` if the request succeeded.
    pub reason: Option<Reason>,
    /// A human-readable message.
    pub message: String,
    /// The object that the Status is about, the causes of the failure, and the retry delay.
    pub details: Option<Box<Details>>,
    /// The value of `metadata.continue`. When the continue token of a paginated list has expired, the client can resume
    /// the list with this new token.
    pub continue_token: Option<String>,
    /// The value of `metadata.resourceVersion`: the revision of the write that a successful request has made.
    pub revision: Option<Revision>,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}

impl Status {
    /// Creates a failure Status with the HTTP status code that belongs to `reason`.
    pub fn failure(reason: Reason, message: impl Into<String>) -> Self {
        let code = reason.code();
        Status {
            code,
            reason: Some(reason),
            message: message.into(),
            details: None,
            continue_token: None,
            revision: None,
        }
    }

    /// A failure with an explicit code, for responses relayed from webhooks or other servers.
    pub fn with_code(code: u16, reason: Reason, message: impl Into<String>) -> Self {
        Status {
            code,
            ..Self::failure(reason, message)
        }
    }

    /// The success response of a delete.
    pub fn success(details: Option<Details>) -> Self {
        Status {
            code: 200,
            reason: None,
            message: String::new(),
            details: details.map(Box::new),
            continue_token: None,
            revision: None,
        }
    }

    /// Sets the `metadata.resourceVersion` of this Status.
    #[must_use]
    pub fn with_revision(mut self, revision: Option<Revision>) -> Self {
        self.revision = revision;
        self
    }

    /// Sets the `details` of this Status.
    #[must_use]
    pub fn details(mut self, details: Details) -> Self {
        self.details = Some(Box::new(details));
        self
    }

    fn about(self, resource: &GroupResource, name: &str) -> Self {
        self.details(Details {
            name: name.to_owned(),
            group: resource.group.to_string(),
            kind: resource.resource.to_string(),
            ..Details::default()
        })
    }

    /// Adds a cause of the failure to `details.causes` of this Status.
    #[must_use]
    pub fn cause(mut self, kind: &str, field: &str, message: impl Into<String>) -> Self {
        let cause = Cause {
            kind: kind.to_owned(),
            message: message.into(),
            field: field.to_owned(),
        };
        self.details.get_or_insert_default().causes.push(cause);
        self
    }

    /// Sets how many seconds the client should wait before it retries.
    #[must_use]
    pub fn retry_after(mut self, seconds: u32) -> Self {
        self.details.get_or_insert_default().retry_after_seconds = seconds;
        self
    }

    /// The HTTP status code of this Status.
    pub fn code(&self) -> u16 {
        self.code
    }

    /// Whether the Status reports success.
    pub fn is_success(&self) -> bool {
        self.reason.is_none()
    }

    /// Whether this Status reports a failure with the given `reason`.
    pub fn is(&self, reason: &Reason) -> bool {
        self.reason.as_ref() == Some(reason)
    }

    /// Seconds for a Retry-After header, when the Status asks for one.
    pub fn retry_after_seconds(&self) -> Option<u32> {
        self.details
            .as_ref()
            .map(|details| details.retry_after_seconds)
            .filter(|seconds| *seconds > 0)
    }
}
