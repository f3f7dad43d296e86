//! The JWT claims of a bound service account token, as upstream's `pkg/serviceaccount/claims.go` names them.

use serde::{Deserialize, Deserializer, Serialize};

/// The JWT claims of a bound service account token. Times are in seconds since the Unix epoch.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Claims {
    #[serde(deserialize_with = "one_or_many")]
    pub(super) aud: Vec<String>,
    pub(super) exp: i64,
    pub(super) iat: i64,
    pub(super) iss: String,
    pub(super) jti: Option<String>,
    #[serde(rename = "kubernetes.io")]
    pub(super) bound: Bound,
    pub(super) nbf: i64,
    pub(super) sub: String,
}

/// The objects that a token is bound to.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Bound {
    pub(super) namespace: String,
    pub(super) serviceaccount: Reference,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pod: Option<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) secret: Option<Reference>,
    /// The Node that the token is bound to. In a token that is bound to a pod, this only says where the pod runs, and
    /// the Node need not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) node: Option<Reference>,
    /// In a token whose expiration was extended, the expiration that was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) warnafter: Option<i64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Reference {
    pub(super) name: String,
    pub(super) uid: String,
}

impl Reference {
    pub(super) fn to(name: &str, object: &corten_json::Value) -> Self {
        Self {
            name: name.to_owned(),
            uid: corten_api::meta::uid(object).to_owned(),
        }
    }
}

/// Deserializes the JWT claim `aud`, which RFC 7519 allows to be a single string or a list of strings.
fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Audiences {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Audiences::deserialize(deserializer)? {
        Audiences::One(one) => vec![one],
        Audiences::Many(many) => many,
    })
}
