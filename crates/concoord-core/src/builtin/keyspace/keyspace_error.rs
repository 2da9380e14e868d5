//! Why a key space refuses a call.

use concoord_protocol::value::{Exception, Value};

const MODULE: &str = "concoord.exception";

/// Defines the enum, and the list of its variants.
macro_rules! errors {
    ($($variant:ident: $text:literal,)+) => {
        /// Why a key space refuses a call. Where etcd has the same error, the text is etcd's.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        pub enum KeyspaceError {
            $(#[doc = $text] #[error($text)] $variant,)+
        }

        const ALL: &[KeyspaceError] = &[$(KeyspaceError::$variant),+];
    };
}

errors! {
    Compacted: "required revision has been compacted",
    FutureRevision: "required revision is a future revision",
    EmptyKey: "key is not provided",
    KeyNotFound: "key not found",
    ValueProvided: "value is provided",
    LeaseProvided: "lease is provided",
    TooLarge: "request is too large",
    TooManyOperations: "too many operations in txn request",
    TooManyKeys: "txn request touches too much data",
    DuplicateKey: "duplicate key given in txn request",
    LeaseNotFound: "requested lease not found",
    LeaseExists: "lease already exists",
    TtlTooLarge: "too large lease TTL",
    PermissionDenied: "permission denied",
}

impl KeyspaceError {
    /// Returns the error that an exception of a key space stands for.
    #[must_use]
    pub fn of(exception: &Exception) -> Option<Self> {
        let [Value::Str(text)] = exception.args.as_slice() else { return None };
        ALL.iter().copied().find(|it| exception.module == MODULE && it.to_string() == *text)
    }
}

impl From<KeyspaceError> for Exception {
    fn from(error: KeyspaceError) -> Self {
        let is_compacted = error == KeyspaceError::Compacted;
        let name = if is_compacted { "CompactedError" } else { "KeyspaceError" };
        Self::of(MODULE, name, error.to_string())
    }
}
