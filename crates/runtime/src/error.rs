//! The runtime's errors and their stable codes.

use std::fmt;
use std::io;
use std::path::PathBuf;

use hearsay_proto::CallError;

/// Why a call failed. [`Error::code`] is stable, but the message may change.
#[derive(Debug)]
pub enum Error {
    /// The sockets cannot be bound to this address.
    Bind {
        /// The `host:port` that the user configured.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// An option is malformed.
    Option {
        /// The option's name as users write it, such as `storage.path`.
        path: &'static str,
        /// The requirement. It completes the sentence "`path` must be ...".
        must: String,
    },
    /// The cluster keys are invalid, or cannot replace the current ones.
    Keys(&'static str),
    /// The name in `bind` or `advertise` does not resolve.
    Resolve {
        /// `bind` or `advertise`.
        option: &'static str,
        /// The `host:port` that the user configured.
        name: String,
        reason: String,
    },
    /// The cluster was stopped before or during the call.
    Stopped,
    /// The engine failed and the member was stopped. The process keeps running.
    Failed(String),
    /// The store on disk cannot be opened or used.
    Storage {
        /// The file or directory that caused the error.
        path: PathBuf,
        /// The problem. It completes a sentence that starts with the path.
        cause: StorageFailure,
    },
    /// The store on disk is failing while the member runs. Contains the full message.
    StorageFails(String),
    /// The call needs a store on disk, and the member was started without one.
    NoStorage,
    /// The operating system could not provide a resource, such as a thread or entropy.
    System(io::Error),
    /// The engine rejected the call.
    Call(CallError),
}

impl Error {
    /// The option whose value is invalid or does not work, as users write it.
    pub fn option(&self) -> Option<&'static str> {
        match self {
            Error::Bind { .. } => Some("bind"),
            Error::Option { path, .. } => Some(path),
            Error::Resolve { option, .. } => Some(option),
            Error::Call(CallError::Config(error)) => Some(error.path),
            _ => None,
        }
    }

    /// The stable code. `docs/reference/errors.md` lists all of them.
    pub fn code(&self) -> &'static str {
        match self {
            Error::Bind { .. } => "ERR_HEARSAY_BIND",
            Error::Option { .. } => "ERR_HEARSAY_OPTION",
            Error::Keys(_) => "ERR_HEARSAY_KEYS",
            Error::Resolve { .. } => "ERR_HEARSAY_RESOLVE",
            Error::Stopped => "ERR_HEARSAY_STOPPED",
            Error::Failed(_) => "ERR_HEARSAY_INTERNAL",
            Error::Storage { .. } | Error::StorageFails(_) | Error::NoStorage => "ERR_HEARSAY_STORAGE",
            Error::System(_) => "ERR_HEARSAY_SYSTEM",
            Error::Call(call) => match call {
                CallError::Key { .. } | CallError::ReservedKey | CallError::UnknownKey => "ERR_HEARSAY_KEY",
                CallError::Value { .. } | CallError::Payload { .. } => "ERR_HEARSAY_VALUE",
                CallError::Topic { .. } => "ERR_HEARSAY_TOPIC",
                CallError::TooMany { .. } => "ERR_HEARSAY_BUSY",
                CallError::Tags { .. } => "ERR_HEARSAY_TAGS",
                CallError::Name => "ERR_HEARSAY_NAME",
                CallError::StoreFull { .. } => "ERR_HEARSAY_STORE_FULL",
                CallError::Quota { .. } => "ERR_HEARSAY_QUOTA",
                CallError::StillAlive => "ERR_HEARSAY_ARGUMENT",
                CallError::UnknownMember | CallError::Gone(_) => "ERR_HEARSAY_UNKNOWN_MEMBER",
                CallError::TooManyObserved { .. } => "ERR_HEARSAY_OBSERVED",
                CallError::MissingDirectories(_) => "ERR_HEARSAY_NO_QUORUM",
                CallError::Left => "ERR_HEARSAY_STOPPED",
                CallError::Config(_) => "ERR_HEARSAY_OPTION",
            },
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Bind { address, source } => write!(f, "cannot bind {address}: {source}"),
            Error::Option { path, must } => write!(f, "{path} must be {must}"),
            Error::Keys(why) => write!(f, "keys: {why}"),
            Error::Resolve { name, reason, .. } => write!(f, "{name} does not resolve: {reason}"),
            Error::Stopped => f.write_str("the cluster is stopped"),
            Error::Failed(why) => write!(f, "internal error, the cluster was stopped: {why}"),
            Error::Storage { path, cause } => write!(f, "storage: {} {cause}", path.display()),
            Error::StorageFails(text) => f.write_str(text),
            Error::NoStorage => f.write_str("storage: the cluster was started without it"),
            Error::System(source) => write!(f, "operating system error: {source}"),
            Error::Call(call) => call.fmt(f),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Bind { source, .. } | Error::System(source) => Some(source),
            Error::Call(call) => Some(call),
            _ => None,
        }
    }
}

impl From<CallError> for Error {
    fn from(call: CallError) -> Error {
        Error::Call(call)
    }
}

/// Why a storage file or directory cannot be used. Its text completes a sentence that starts with the path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StorageFailure {
    /// Another member or process has locked the directory.
    InUse,
    /// The store has the label of another cluster.
    OtherCluster {
        /// The label in the store.
        found: String,
        /// The label of this member.
        expected: String,
    },
    /// Any other cause, as text for the user.
    Other(String),
}

impl fmt::Display for StorageFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StorageFailure::InUse => f.write_str("is in use by another member or process"),
            StorageFailure::OtherCluster { found, expected } => {
                write!(f, "belongs to cluster '{found}', not '{expected}'")
            }
            StorageFailure::Other(text) => f.write_str(text),
        }
    }
}
