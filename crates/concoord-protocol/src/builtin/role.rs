//! The roles of methods: what clients and the gateway must know about a call besides its arguments.
//!
//! The names in a role refer to other methods of the same class. `built_in.pyi` has a decorator for
//! each role.

/// What a method does to the things that its caller holds. Most methods have no role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It acquires, and returns a fencing token. If it fails, it returns false.
    Acquires {
        /// The method that releases it.
        release: &'static str,
        /// Whether a holder that acquires again releases only once.
        once: bool,
        /// Whether this is the shared mode of an object that also has an exclusive one.
        shared: bool,
    },
    /// It releases one acquisition of a method that names it.
    Releases {
        /// Who may call it.
        owner: Owner,
        /// Whether it releases all acquisitions of the caller instead, by whatever method.
        all: bool,
    },
    /// It releases all acquisitions of the caller, and acquires them again under a new token.
    Reacquires {
        /// The method that releases all of them.
        release: &'static str,
        /// The method that returns the new token.
        token: &'static str,
    },
    /// It turns the caller's exclusive acquisitions into a shared one, and returns its token.
    Downgrades {
        /// The method that would have released them.
        exclusive: &'static str,
        /// The method that releases the shared one.
        shared: &'static str,
    },
    /// It removes an item and returns it.
    Takes {
        /// The method that puts the item back. The item is its argument.
        put_back: &'static str,
    },
    /// It leases an item, and returns the token of the lease and the item.
    Leases {
        /// The method that ends the lease and returns the item. The token is its argument.
        release: &'static str,
    },
}

/// The callers that may release what was acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The caller that acquired it.
    Caller,
    /// Any caller of the session, as with `threading.Lock`.
    Session,
    /// Any client: the object only counts its permits, as `threading.Semaphore` does. The method's
    /// parameter `n` is the number of permits.
    Count,
}

/// Which calls of a method need a session of their own. The gateway refuses them in the session
/// that all requests with the same token share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SessionRule {
    /// No call.
    #[default]
    Never,
    /// Each call.
    Always,
    /// Calls with an argument for this parameter, other than false.
    If(&'static str),
}

/// Which calls of a method add data. A cluster above a [quota](crate::quota) refuses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// No call: it reads, removes or coordinates.
    Never,
    /// Calls that create the object.
    IfNew,
    /// Each call.
    Always,
}
