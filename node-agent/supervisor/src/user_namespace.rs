//! Whether this process runs in a user namespace, as a rootless cluster does, and what follows from that.
//!
//! Root of a user namespace has every capability, but only over what that namespace owns. It cannot create devices, set
//! `trusted.` attributes, load AppArmor profiles, lower an OOM score, or use an ID that the namespace does not map.

use std::io;
use std::ops::Range;
use std::sync::LazyLock;

static USERS: LazyLock<IdMap> = LazyLock::new(|| IdMap::read("/proc/self/uid_map"));
static GROUPS: LazyLock<IdMap> = LazyLock::new(|| IdMap::read("/proc/self/gid_map"));

/// All user or group IDs. The next number is not an ID: to the kernel it means "leave the ID as it is".
const ALL_IDS: Range<u64> = 0..u32::MAX as u64;

/// Whether this process is in a user namespace other than the host's. The answer is computed once, so a process that
/// enters a user namespace must not ask before it has done so.
pub fn is_entered() -> bool {
    !USERS.is_complete()
}

/// Fails if this process's user namespace lacks the user ID `uid` or one of the group IDs `gids`. The kernel's own
/// error for such an ID is only "Invalid argument".
pub fn check_ids(uid: Option<u32>, gids: impl IntoIterator<Item = u32>) -> io::Result<()> {
    uid.map_or(Ok(()), |uid| USERS.check(uid, "user", "/etc/subuid"))?;
    gids.into_iter()
        .try_for_each(|gid| GROUPS.check(gid, "group", "/etc/subgid"))
}

/// The prefix of the extended attributes that control overlayfs for this process's mounts.
pub fn overlay_attributes() -> &'static str {
    if is_entered() {
        "user.overlay."
    } else {
        "trusted.overlay."
    }
}

/// What to append to the mount options of an overlay, so that it reads the attributes of [`overlay_attributes`].
pub fn overlay_options() -> &'static str {
    if is_entered() { ",userxattr" } else { "" }
}

/// The user IDs or the group IDs that exist in a user namespace.
struct IdMap(Vec<Range<u64>>);

impl IdMap {
    /// Reads a map file. A kernel without user namespaces has no such file, and all IDs.
    fn read(path: &str) -> Self {
        std::fs::read_to_string(path).map_or(Self(vec![ALL_IDS]), |text| Self::parse(&text))
    }

    /// Parses lines of three numbers: the first ID inside the namespace, the first ID outside, and the count.
    fn parse(text: &str) -> Self {
        let range = |line: &str| {
            let mut numbers = line.split_whitespace().map(str::parse::<u64>);
            let first = numbers.next()?.ok()?;
            let count = numbers.nth(1)?.ok()?;
            Some(first..first + count)
        };
        Self(text.lines().filter_map(range).collect())
    }

    fn is_complete(&self) -> bool {
        self.0 == [ALL_IDS]
    }

    fn check(&self, id: u32, kind: &str, file: &str) -> io::Result<()> {
        if id == u32::MAX || self.0.iter().any(|ids| ids.contains(&id.into())) {
            return Ok(());
        }
        let highest = self.0.iter().map(|ids| ids.end - 1).max().unwrap_or(0);
        Err(io::Error::other(format!(
            "the {kind} ID {id} does not exist on this rootless node, whose highest is {highest}: use a lower ID, \
             or give the node's user a larger range in {file}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_namespace_has_all_ids() {
        let host = IdMap::parse("         0          0 4294967295\n");
        assert!(host.is_complete());
        assert!(host.check(u32::MAX - 1, "user", "").is_ok());

        let rootless = IdMap::parse("0 1000 1\n1 100000 65536\n");
        assert!(!rootless.is_complete());
        assert!(rootless.check(65_536, "user", "").is_ok());
        let error = rootless.check(65_537, "user", "").unwrap_err().to_string();
        assert!(error.contains("highest is 65536"), "{error}");
    }
}
