//! POSIX access control lists (ACLs), by which a file stays root's and one other user may read it.
//!
//! Linux keeps a file's ACL in an extended attribute, whose format `<linux/posix_acl_xattr.h>` defines.
//! Invariant: nothing here gives anybody but the named user more than they had.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, XattrFlags};
use rustix::io::Errno;

const ATTRIBUTE: &str = "system.posix_acl_access";
/// The attribute begins with the version of its format.
const HEADER: [u8; 4] = 2_u32.to_le_bytes();
/// The longest attribute that is read, in bytes. It has room for over 500 entries.
const ATTRIBUTE_BYTES_MAX: usize = 4096;

// The tags of entries. The kernel wants the entries in this order.
const OWNER: u16 = 0x01;
const NAMED_USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
/// The entry that limits what the named users and all groups get. `ls -l` shows it in place of the group's permissions.
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;
/// The ID of an entry that names no user or group.
const NO_ID: u32 = u32::MAX;

/// What a user may do with a file. The values are those of the permission bits.
#[derive(Clone, Copy, Debug)]
pub enum Access {
    /// Read a file.
    Read = 4,
    /// Reach the entries of a directory by name, without listing them.
    Search = 1,
    /// List a directory, and create, rename and delete its entries.
    Change = 7,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    tag: u16,
    id: u32,
    permissions: u16,
}

/// Gives the user `uid` this access to `path`, unless everybody or that user already has it.
///
/// # Errors
/// Fails if the file is missing or another user's, or its file system has no ACLs.
pub fn allow(path: &Path, uid: u32, access: Access) -> io::Result<()> {
    let wanted = access as u16;
    let mode = path.metadata()?.mode();
    if mode & u32::from(wanted) == u32::from(wanted) {
        return Ok(());
    }
    let mut buffer = [0; ATTRIBUTE_BYTES_MAX];
    let old = match rustix::fs::getxattr(path, ATTRIBUTE, &mut buffer[..]) {
        Ok(length) => decode(&buffer[..length]),
        Err(Errno::NODATA) => entries_of_mode(mode),
        Err(error) => return Err(error.into()),
    };
    let new = with_user(&old, uid, wanted);
    if new != old {
        rustix::fs::setxattr(path, ATTRIBUTE, &encode(&new), XattrFlags::empty())?;
    }
    Ok(())
}

/// Gives `file` the ACL of the file at `original`, if that exists, has one, and belongs to the same user. Another user's
/// file does not count, because its owner could otherwise let themselves read whatever replaces it.
pub(crate) fn inherit(file: &File, original: &Path) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let Ok(original) = rustix::fs::open(original, flags, Mode::empty()).map(File::from) else {
        return Ok(());
    };
    let mut buffer = [0; ATTRIBUTE_BYTES_MAX];
    let Ok(length) = rustix::fs::fgetxattr(&original, ATTRIBUTE, &mut buffer[..]) else {
        return Ok(());
    };
    let metadata = file.metadata()?;
    if original.metadata()?.uid() != metadata.uid() {
        return Ok(());
    }
    // Only the named users carry over. The owner, the group and others get what the new file's mode says.
    let mut entries = entries_of_mode(metadata.mode());
    for user in effective(&decode(&buffer[..length])) {
        if user.tag == NAMED_USER {
            entries = with_user(&entries, user.id, user.permissions);
        }
    }
    let attribute = encode(&entries);
    rustix::fs::fsetxattr(file, ATTRIBUTE, &attribute, XattrFlags::empty()).map_err(Into::into)
}

/// The ACL that equals the permission bits of `mode`.
fn entries_of_mode(mode: u32) -> Vec<Entry> {
    let entry = |(tag, shift): (u16, u32)| Entry {
        tag,
        id: NO_ID,
        permissions: (mode >> shift & 0o7) as u16,
    };
    Vec::from([(OWNER, 6), (OWNING_GROUP, 3), (OTHERS, 0)].map(entry))
}

/// The entries without the mask, each reduced to what the mask allowed.
fn effective(entries: &[Entry]) -> Vec<Entry> {
    let mask = entries.iter().find(|entry| entry.tag == MASK);
    let allowed = mask.map_or(0o7, |mask| mask.permissions);
    let mut entries = Vec::from_iter(entries.iter().copied().filter(|entry| entry.tag != MASK));
    for entry in entries.iter_mut().filter(|entry| is_masked(entry)) {
        entry.permissions &= allowed;
    }
    entries
}

fn is_masked(entry: &Entry) -> bool {
    !matches!(entry.tag, OWNER | OTHERS)
}

/// The ACL in which the user `uid` also has `permissions`.
fn with_user(entries: &[Entry], uid: u32, permissions: u16) -> Vec<Entry> {
    let mut entries = effective(entries);
    let is_user = |entry: &&mut Entry| entry.tag == NAMED_USER && entry.id == uid;
    match entries.iter_mut().find(is_user) {
        Some(entry) => entry.permissions |= permissions,
        None => entries.push(Entry {
            tag: NAMED_USER,
            id: uid,
            permissions,
        }),
    }
    let masked = entries.iter().filter(|entry| is_masked(entry));
    let mask = masked.fold(0, |all, entry| all | entry.permissions);
    entries.push(Entry {
        tag: MASK,
        id: NO_ID,
        permissions: mask,
    });
    entries.sort();
    entries
}

fn decode(attribute: &[u8]) -> Vec<Entry> {
    let (entries, _) = attribute
        .get(HEADER.len()..)
        .unwrap_or_default()
        .as_chunks::<8>();
    let entry = |bytes: &[u8; 8]| Entry {
        tag: u16::from_le_bytes([bytes[0], bytes[1]]),
        permissions: u16::from_le_bytes([bytes[2], bytes[3]]),
        id: u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]),
    };
    entries.iter().map(entry).collect()
}

fn encode(entries: &[Entry]) -> Vec<u8> {
    let mut attribute = HEADER.to_vec();
    for entry in entries {
        attribute.extend(entry.tag.to_le_bytes());
        attribute.extend(entry.permissions.to_le_bytes());
        attribute.extend(entry.id.to_le_bytes());
    }
    attribute
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::file::{Durability, replace};

    /// The attribute in hexadecimal, as `getfattr -e hex` prints it.
    fn attribute(path: &Path) -> String {
        let mut buffer = [0; ATTRIBUTE_BYTES_MAX];
        let length = rustix::fs::getxattr(path, ATTRIBUTE, &mut buffer[..]).unwrap_or(0);
        String::from_iter(buffer[..length].iter().map(|byte| format!("{byte:02x}")))
    }

    /// What `setfacl -m u:60902:r` of acl 2.3.1 gives a file with the mode 600.
    const ONE_READER: &str =
        "0200000001000600ffffffff02000400e6ed000004000000ffffffff10000400ffffffff20000000ffffffff";

    #[test]
    fn a_reader_is_added_as_by_setfacl_and_stays_when_the_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let key = directory.path().join("key");
        replace(&key, b"old", 0o600, Durability::Unsynced).unwrap();
        allow(&key, 60902, Access::Read).unwrap();
        assert_eq!(attribute(&key), ONE_READER);
        replace(&key, b"new", 0o600, Durability::Unsynced).unwrap();
        assert_eq!(attribute(&key), ONE_READER);
    }

    #[test]
    fn a_reader_whom_chmod_has_shut_out_does_not_return_with_another() {
        let directory = tempfile::tempdir().unwrap();
        let key = directory.path().join("key");
        replace(&key, b"", 0o600, Durability::Unsynced).unwrap();
        allow(&key, 1000, Access::Read).unwrap();
        std::fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
        allow(&key, 60902, Access::Read).unwrap();
        let first_without_permissions = "02000000e8030000";
        assert!(attribute(&key).contains(first_without_permissions));
    }

    #[test]
    fn a_public_file_gets_no_acl() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        allow(file.path(), 60902, Access::Read).unwrap();
        assert_eq!(attribute(file.path()), "");
    }
}
