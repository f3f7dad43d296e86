//! The identities of single controllers. The controller manager names a ServiceAccount of `kube-system` in a header, and
//! the request is then that account's. See `docs/decisions/0030-controller-identities.md`.
//!
//! Invariant: the header grants nothing. Only the controller manager may use it, who can issue that account's tokens too.

use std::sync::Arc;

use corten_api::status::Status;
use http::HeaderMap;

use crate::access::tokens;
use crate::access::user::User;

/// The group of such a request. It is bound to the controller manager's roles; the account itself is not.
pub const GROUP: &str = "system:corten:controllers";

const HEADER: &str = "corten-controller";
const MANAGER: &str = "system:kube-controller-manager";
const NAMESPACE: &str = "kube-system";

/// Removes the header, and returns the user that the request acts as. Fails with 400 if the controller manager names no
/// valid account. Other users stay who they are.
pub fn resolve(headers: &mut HeaderMap, user: Arc<User>) -> Result<Arc<User>, Status> {
    let Some(account) = headers.remove(HEADER).filter(|_| user.name == MANAGER) else {
        return Ok(user);
    };
    let account = account.to_str().unwrap_or_default();
    if !corten_api::names::dns1123_label(account).is_empty() {
        return Err(Status::bad_request(
            "the name of a controller must be a DNS label",
        ));
    }
    let name = format!("{}{NAMESPACE}:{account}", tokens::USER_PREFIX);
    let groups = tokens::groups_of(NAMESPACE)
        .into_iter()
        .chain([GROUP.to_owned()]);
    Ok(Arc::new(User::authenticated(name, groups)))
}
