//! The store's errors, with etcd's exact messages and gRPC codes, because clients match on them.
//!
//! Raft and network errors are defined in the server layer, not here. Invariant: every variant except `Backend` and
//! `NoMemory` is deterministic for a given state and command.

use crate::backend::BackendError;

/// A rejected request, or a backend failure.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The revision asked for is no longer kept.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision asked for does not exist yet.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// A request without a key.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` on a key that does not exist.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// `ignore_value` together with a value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// `ignore_lease` together with a lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// A transaction with more operations than allowed.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// A transaction that could change one key twice.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// A sort order or sort target that etcd's API does not define.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// The request is larger than a log entry may be.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    /// The request would visit more keys and values than one request may.
    #[error(
        "etcdserver: request is too large: it would read or delete too much at once; split it into smaller ranges of keys"
    )]
    TooMuchWork,
    /// This member has no memory for the request or its result at the moment. The request had no effect.
    #[error(
        "etcdserver: too many requests: the member lacks the memory for this request; try again, or read in pages"
    )]
    NoMemory,
    /// The NOSPACE alarm is on.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// No such lease.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease grant asks for an ID that is already in use.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// A lease grant asks for a time to live above the limit.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The command was proposed for an earlier Raft term than the one it was logged in.
    #[error("etcdserver: leader changed")]
    TermPassed,
    /// The command needs a higher cluster level than the members have agreed on.
    #[error(
        "corten: this needs cluster level {needed} and the cluster is at {level}: it rises by itself once every member, \
         learners included, runs a version that knows it and no --max-level holds it back"
    )]
    LevelTooLow {
        /// The level that the command requires.
        needed: u32,
        /// The current cluster level.
        level: u32,
    },
    /// Auth cannot be enabled without the user root.
    #[error("etcdserver: root user does not exist")]
    RootUserNotExist,
    /// Auth cannot be enabled unless the user root has the root role.
    #[error("etcdserver: root user does not have root role")]
    RootRoleNotExist,
    /// The user already exists.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// An empty user name, or an unauthenticated caller.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// No such user.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// The role already exists.
    #[error("etcdserver: role name already exists")]
    RoleExists,
    /// No such role.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// A role without a name.
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    /// Wrong name or password.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    /// A password was given for a user that has no password.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// A grant request without a permission.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// The user lacks the permission for the request.
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// Revoking a role that the user does not have.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// Revoking a permission that the role does not have.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// A token was requested while auth is disabled.
    #[error("etcdserver: authentication is not enabled")]
    AuthNotEnabled,
    /// The token was not issued by this cluster, has expired, or was invalidated.
    #[error("etcdserver: invalid auth token")]
    InvalidAuthToken,
    /// An auth change that would lock everybody out, or a permission that covers no key.
    #[error("etcdserver: invalid auth management")]
    InvalidAuthMgmt,
    /// Users or roles changed after the caller was authenticated.
    #[error("etcdserver: revision of auth store is old")]
    AuthOldRevision,
    /// A command that this version of the store does not know. The cluster level should have kept it out of the Raft
    /// log.
    #[error("corten: command is empty or newer than this member")]
    UnknownCommand,
    /// The backend failed; the state on disk is unchanged.
    #[error(transparent)]
    Backend(#[from] BackendError),
}

/// The numeric gRPC status codes. They are defined here because this crate does not depend on a gRPC library.
mod code {
    pub(super) const UNKNOWN: i32 = 2;
    pub(super) const INVALID_ARGUMENT: i32 = 3;
    pub(super) const NOT_FOUND: i32 = 5;
    pub(super) const PERMISSION_DENIED: i32 = 7;
    pub(super) const RESOURCE_EXHAUSTED: i32 = 8;
    pub(super) const FAILED_PRECONDITION: i32 = 9;
    pub(super) const OUT_OF_RANGE: i32 = 11;
    pub(super) const UNIMPLEMENTED: i32 = 12;
    pub(super) const INTERNAL: i32 = 13;
    pub(super) const UNAVAILABLE: i32 = 14;
    pub(super) const UNAUTHENTICATED: i32 = 16;
}

impl Error {
    /// The gRPC status code that is sent with this error's message.
    pub const fn code(&self) -> i32 {
        match self {
            Self::Compacted | Self::FutureRevision | Self::LeaseTtlTooLarge => code::OUT_OF_RANGE,
            Self::EmptyKey
            | Self::KeyNotFound
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::TooManyOps
            | Self::DuplicateKey
            | Self::InvalidSortOption
            | Self::RequestTooLarge
            | Self::TooMuchWork
            | Self::UserEmpty
            | Self::RoleEmpty
            | Self::AuthFailed
            | Self::PermissionNotGiven
            | Self::InvalidAuthMgmt
            | Self::AuthOldRevision => code::INVALID_ARGUMENT,
            Self::NoSpace | Self::NoMemory => code::RESOURCE_EXHAUSTED,
            Self::LeaseNotFound => code::NOT_FOUND,
            Self::LeaseExists
            | Self::LevelTooLow { .. }
            | Self::RootUserNotExist
            | Self::RootRoleNotExist
            | Self::UserExists
            | Self::UserNotFound
            | Self::RoleExists
            | Self::RoleNotFound
            | Self::RoleNotGranted
            | Self::PermissionNotGranted
            | Self::AuthNotEnabled => code::FAILED_PRECONDITION,
            Self::NoPasswordUser => code::UNKNOWN,
            Self::PermissionDenied => code::PERMISSION_DENIED,
            Self::InvalidAuthToken => code::UNAUTHENTICATED,
            Self::TermPassed => code::UNAVAILABLE,
            Self::UnknownCommand => code::UNIMPLEMENTED,
            Self::Backend(_) => code::INTERNAL,
        }
    }
}
