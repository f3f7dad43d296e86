//! The user namespace of a rootless cluster. Its root is the user, and its IDs from 1 on are the user's subordinate IDs
//! from `/etc/subuid` and `/etc/subgid`.

use std::io::Write;
use std::ops::Range;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Gid, Uid, User};

/// How many subordinate IDs a user needs. Images and the ingress use IDs up to that of `nobody`, which is 65534.
pub const IDS_MIN: u64 = 65_536;
/// The files with all users' subordinate user IDs and group IDs.
pub const ID_FILES: [&str; 2] = ["/etc/subuid", "/etc/subgid"];
/// The lowest subordinate ID that `useradd` hands out by default.
const FIRST_SUBORDINATE_ID: u64 = 100_000;

/// The name of the user who runs this process, or the user ID if it has no name.
pub fn name() -> String {
    let uid = Uid::effective();
    let user = User::from_uid(uid).ok().flatten();
    user.map_or_else(|| uid.to_string(), |user| user.name)
}

/// The ranges of subordinate IDs that `file` gives to this user, in the file's order. A missing file gives none.
pub fn subordinate_ids(file: &str) -> Vec<Range<u64>> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    ranges_of(&text, &[&name(), &Uid::effective().to_string()])
}

/// A range of [`IDS_MIN`] IDs above all that any user has in the [`ID_FILES`].
pub fn unused_ids() -> Range<u64> {
    let texts = ID_FILES.map(|file| std::fs::read_to_string(file).unwrap_or_default());
    let ends = texts.iter().flat_map(|text| entries(text));
    let first = ends.fold(FIRST_SUBORDINATE_ID, |first, (_, ids)| first.max(ids.end));
    first..first + IDS_MIN
}

/// Makes this process root of a new user namespace with all of the user's subordinate IDs. The process must have only
/// one thread.
pub fn enter() -> Result<()> {
    let [users, groups] = ID_FILES.map(subordinate_ids);
    ensure!(
        !users.is_empty() && !groups.is_empty(),
        "{} has no subordinate IDs: run `corten check`",
        name()
    );
    let pid = std::process::id();
    let users = map_arguments(Uid::effective().as_raw(), &users);
    let groups = map_arguments(Gid::effective().as_raw(), &groups);
    // The two programs are set-user-ID root, which has an effect only outside the new namespace. So their shell is
    // started first, and waits for a line.
    let script = format!("read -r _ && newuidmap {pid} {users} && newgidmap {pid} {groups}");
    let mut mapper = Command::new("/bin/sh")
        .args(["-c", &script])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run /bin/sh")?;
    let entered = unshare_user();
    if let Some(mut input) = mapper.stdin.take().filter(|_| entered.is_ok()) {
        input.write_all(b"\n")?;
    }
    let output = mapper.wait_with_output()?;
    entered?;
    ensure!(
        output.status.success(),
        "cannot map the subordinate IDs: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

/// Makes this process root of a new user namespace that has no other ID. That needs no help from `newuidmap`.
pub(super) fn enter_alone() -> Result<()> {
    let uid = Uid::effective();
    let gid = Gid::effective();
    unshare_user()?;
    for (file, text) in [
        ("setgroups", "deny".to_owned()),
        ("uid_map", format!("0 {uid} 1")),
        ("gid_map", format!("0 {gid} 1")),
    ] {
        std::fs::write(format!("/proc/self/{file}"), text)
            .with_context(|| format!("cannot write the namespace's {file}"))?;
    }
    Ok(())
}

fn unshare_user() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWUSER).context("cannot create a user namespace")
}

/// The lines `OWNER:FIRST:COUNT` of a file of subordinate IDs. Other lines are skipped.
fn entries(text: &str) -> impl Iterator<Item = (&str, Range<u64>)> {
    text.lines().filter_map(|line| {
        let mut fields = line.trim().split(':');
        let owner = fields.next()?;
        let first = u64::from(fields.next()?.parse::<u32>().ok()?);
        let count = u64::from(fields.next()?.parse::<u32>().ok()?);
        (count > 0).then_some((owner, first..first + count))
    })
}

/// The ranges of the entries of `owners`. One that overlaps an earlier one is left out, because the kernel would refuse
/// the whole map.
fn ranges_of(text: &str, owners: &[&str]) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for (_, ids) in entries(text).filter(|(owner, _)| owners.contains(owner)) {
        let overlaps = |known: &Range<u64>| known.start < ids.end && ids.start < known.end;
        if !ranges.iter().any(overlaps) {
            ranges.push(ids);
        }
    }
    ranges
}

/// The arguments of `newuidmap` or `newgidmap` that map ID 0 to `own`, and the following IDs to `ranges`. A range that
/// is added at the end of the file therefore leaves the owners of existing files as they are.
fn map_arguments(own: u32, ranges: &[Range<u64>]) -> String {
    let mut arguments = format!("0 {own} 1");
    let mut next = 1;
    for ids in ranges {
        let count = ids.end - ids.start;
        arguments.push_str(&format!(" {next} {} {count}", ids.start));
        next += count;
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_ranges_of_the_user_are_mapped_once_and_in_order() {
        let text = "bob:100000:65536\nann:300000:65536\n# note\n1000:300000:65536\nann:x:1\n1000:200000:10\nann:9:0\n";
        assert_eq!(
            map_arguments(1000, &ranges_of(text, &["ann", "1000"])),
            "0 1000 1 1 300000 65536 65537 200000 10"
        );
    }
}
