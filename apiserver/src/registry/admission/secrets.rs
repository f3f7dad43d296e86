//! Warns about TLS Secrets whose key and certificate do not match. They are accepted, as the two may be replaced
//! separately.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use corten_api::json::Get;
use corten_api::rules::keys::SECRET_TYPE_TLS;
use corten_base::tls::check_pair;
use corten_json::Value;

use super::Review;

/// Warnings for the client about an admitted object.
pub(super) fn warnings(review: &Review<'_>, secret: &Value) -> Option<String> {
    if !review.is("", "secrets") || secret.text("type") != SECRET_TYPE_TLS {
        return None;
    }
    let part = |name: &str| STANDARD.decode(secret.at("data").opt_text(name)?).ok();
    let why = check_pair(&part("tls.crt")?, &part("tls.key")?).err()?;
    Some(format!(
        "tls.crt and tls.key are no certificate and its key: {why}"
    ))
}
