//! Resolves the user and groups that a container runs as. The security context overrides the image's `USER`, and names
//! are looked up in the image's own `/etc/passwd` and `/etc/group`. The code is pure, and takes the text of those
//! files.

use corten_api::messages::container::NonRootViolation;
use k8s_openapi::api::core::v1::{Container, Pod};

use super::SpecError;

/// The highest valid UID or GID. To the kernel, the next number means "leave the ID as it is".
const ID_MAX: u32 = u32::MAX - 1;
/// The highest UID or GID of a container with `runAsNonRoot`. As with the kubelet, its IDs must be in the range that
/// the API accepts.
const NON_ROOT_ID_MAX: u32 = i32::MAX.cast_unsigned();
/// The most supplementary groups that a container's user may have, which is the kernel's `NGROUPS_MAX`. The groups are
/// also shown in the pod's status.
const GROUPS_MAX: usize = 65_536;

/// The numeric user and groups that a container runs as, for the OCI runtime.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvedUser {
    pub uid: u32,
    pub gid: u32,
    pub additional_gids: Vec<u32>,
    /// Whether the image's /etc/passwd has the user.
    pub in_passwd: bool,
}

impl ResolvedUser {
    /// Adds supplementary `groups` that the pod's spec does not name.
    pub fn add_groups(&mut self, groups: Vec<u32>) {
        self.additional_gids.extend(groups);
        self.additional_gids.sort_unstable();
        self.additional_gids.dedup();
    }
}

struct Account<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
}

fn accounts(passwd: &str) -> impl Iterator<Item = Account<'_>> {
    passwd.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let uid = fields.nth(1)?.parse().ok()?;
        let gid = fields.next()?.parse().ok()?;
        Some(Account { name, uid, gid })
    })
}

fn groups(group: &str) -> impl Iterator<Item = (&str, u32, Vec<&str>)> {
    group.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let gid = fields.nth(1)?.parse().ok()?;
        Some((name, gid, fields.next().unwrap_or("").split(',').collect()))
    })
}

/// Resolves the user of a container.
#[expect(
    clippy::too_many_lines,
    reason = "the order of precedence reads top to bottom"
)]
pub fn resolve(
    pod: &Pod,
    container: &Container,
    image_user: &str,
    passwd: &str,
    group: &str,
) -> Result<ResolvedUser, SpecError> {
    let pod_context = pod
        .spec
        .as_ref()
        .and_then(|s| s.security_context.clone())
        .unwrap_or_default();
    let context = container.security_context.clone().unwrap_or_default();
    let (image_name, image_group) = match image_user.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (image_user, None),
    };
    let wanted_uid = context.run_as_user.or(pod_context.run_as_user);
    let wanted_gid = context.run_as_group.or(pod_context.run_as_group);
    let (uid, named) = match wanted_uid {
        Some(uid) => (number(uid)?, true),
        None if image_name.is_empty() => (0, true),
        None => match image_name.parse::<u32>() {
            Ok(uid) => (uid, true),
            Err(_) => {
                let found = accounts(passwd).find(|account| account.name == image_name);
                let found = found.ok_or_else(|| {
                    SpecError::Create(format!(
                        "unable to find user {image_name}: no matching entries in passwd file"
                    ))
                })?;
                (found.uid, false)
            }
        },
    };
    let non_root = context.run_as_non_root.or(pod_context.run_as_non_root);
    check_non_root(&non_root, uid, named, container, image_name)?;
    // Find the account by name if the image names its user, because several names can have one UID, each with its own
    // groups.
    let account = accounts(passwd).find(|account| {
        if named {
            account.uid == uid
        } else {
            account.name == image_name
        }
    });
    let user_name = account.as_ref().map(|account| account.name);
    let gid = match (wanted_gid, wanted_uid, image_group) {
        (Some(gid), _, _) => number(gid)?,
        (None, None, Some(name)) if !name.is_empty() => match name.parse::<u32>() {
            Ok(gid) => gid,
            Err(_) => groups(group)
                .find(|(known, ..)| *known == name)
                .map(|(_, gid, _)| gid)
                .ok_or_else(|| {
                    SpecError::Create(format!(
                        "unable to find group {name}: no matching entries in group file"
                    ))
                })?,
        },
        _ => account.map_or(0, |account| account.gid),
    };
    // Include the primary group in the supplementary groups. Otherwise a process could leave that group by running a
    // setgid program.
    let mut additional_gids = vec![gid];
    if pod_context.supplemental_groups_policy.as_deref() != Some("Strict")
        && let Some(name) = user_name
    {
        additional_gids.extend(
            groups(group)
                // Skip the group that has the same name as the user, as containerd does. containerd assumes that this
                // is the user's primary group, which `runAsGroup` may have replaced.
                .filter(|(group, _, members)| *group != name && members.contains(&name))
                .map(|(_, gid, _)| gid),
        );
    }
    let extra = pod_context
        .supplemental_groups
        .iter()
        .flatten()
        .chain(pod_context.fs_group.iter());
    for gid in extra {
        additional_gids.push(number(*gid)?);
    }
    additional_gids.sort_unstable();
    additional_gids.dedup();
    if additional_gids.len() > GROUPS_MAX {
        return Err(SpecError::Config(format!(
            "the user has more than {GROUPS_MAX} supplementary groups"
        )));
    }
    let id_max = match non_root {
        Some(true) => NON_ROOT_ID_MAX,
        _ => ID_MAX,
    };
    let highest = additional_gids.iter().copied().fold(uid.max(gid), u32::max);
    if highest > id_max {
        return Err(SpecError::Config(format!(
            "user or group id {highest} is out of range: must be between 0 and {id_max}, inclusive"
        )));
    }
    Ok(ResolvedUser {
        uid,
        gid,
        additional_gids,
        in_passwd: user_name.is_some(),
    })
}

fn check_non_root(
    non_root: &Option<bool>,
    uid: u32,
    numeric: bool,
    container: &Container,
    image_name: &str,
) -> Result<(), SpecError> {
    if *non_root != Some(true) {
        return Ok(());
    }
    if !numeric {
        let cause = NonRootViolation::NonNumericUser { user: image_name };
        return Err(SpecError::Config(cause.to_string()));
    }
    if uid == 0 {
        let by_spec = container
            .security_context
            .as_ref()
            .is_some_and(|c| c.run_as_user == Some(0));
        let cause = if by_spec {
            NonRootViolation::RootInSpec
        } else {
            NonRootViolation::RootInImage
        };
        return Err(SpecError::Config(cause.to_string()));
    }
    if uid > NON_ROOT_ID_MAX {
        let cause = NonRootViolation::InvalidId {
            uid,
            max: NON_ROOT_ID_MAX,
        };
        return Err(SpecError::Config(cause.to_string()));
    }
    Ok(())
}

fn number(id: i64) -> Result<u32, SpecError> {
    u32::try_from(id).map_err(|_| SpecError::Config(format!("{id} is not a user or group number")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PASSWD: &str = "root:x:0:0::/root:/bin/sh\nweb:x:101:102::/:/bin/sh\n\
                          no-user:x:4294967295:1\nno-group:x:301:4294967295\nmember:x:302:1\n";
    const GROUP: &str = "root:x:0:\nweb:x:102:\nextra:x:200:other,web\nnone:x:4294967295:member\n";

    fn check(
        pod: serde_json::Value,
        container: serde_json::Value,
        image: &str,
    ) -> Result<ResolvedUser, String> {
        let pod: Pod =
            serde_json::from_value(json!({"spec": {"containers": [], "securityContext": pod}}))
                .expect("pod");
        let container: Container =
            serde_json::from_value(json!({"name": "c", "securityContext": container}))
                .expect("container");
        resolve(&pod, &container, image, PASSWD, GROUP).map_err(|error| error.to_string())
    }

    fn user(uid: u32, gid: u32, additional: &[u32]) -> Result<ResolvedUser, String> {
        Ok(ResolvedUser {
            uid,
            gid,
            additional_gids: additional.to_vec(),
            in_passwd: matches!(uid, 0 | 101),
        })
    }

    #[test]
    fn table() {
        assert_eq!(check(json!({}), json!({}), ""), user(0, 0, &[0]));
        assert_eq!(
            check(json!({}), json!({}), "web"),
            user(101, 102, &[102, 200])
        );
        assert_eq!(check(json!({}), json!({}), "5:extra"), user(5, 200, &[200]));
        assert_eq!(
            check(json!({"runAsUser": 7, "fsGroup": 9}), json!({}), "web:web"),
            user(7, 0, &[0, 9])
        );
        assert_eq!(
            check(
                json!({"runAsUser": 7, "runAsGroup": 8, "supplementalGroups": [3]}),
                json!({"runAsUser": 101}),
                ""
            ),
            user(101, 8, &[3, 8, 200])
        );
        assert!(check(json!({"runAsNonRoot": true}), json!({}), "").is_err());
        assert!(check(json!({"runAsNonRoot": true}), json!({}), "web").is_err());
        assert_eq!(
            check(json!({"runAsNonRoot": true}), json!({}), "101"),
            user(101, 102, &[102, 200])
        );
        assert!(check(json!({}), json!({}), "nobody").is_err());
    }

    #[test]
    fn ids_from_the_image_must_be_in_range() {
        for (non_root, image, is_accepted) in [
            (true, "2147483647:2147483647", true),
            (true, "2147483648", false),
            (true, "1:2147483648", false),
            (false, "4294967294:4294967294", true),
            (false, "4294967295", false),
            (false, "1:4294967295", false),
            (false, "1:none", false),
            (false, "no-user", false),
            (false, "no-group", false),
            (false, "member", false),
        ] {
            match check(json!({"runAsNonRoot": non_root}), json!({}), image) {
                Ok(user) => assert!(is_accepted, "{image}: {user:?}"),
                Err(error) => assert!(
                    !is_accepted && error.contains("must be between"),
                    "{image}: {error}"
                ),
            }
        }
    }

    #[test]
    fn a_user_has_no_more_groups_than_the_kernel_takes() {
        let with = |count: usize| {
            let groups: Vec<usize> = (0..count).collect();
            check(json!({"supplementalGroups": groups}), json!({}), "").is_ok()
        };
        assert!(with(GROUPS_MAX) && !with(GROUPS_MAX + 1));
    }
}
