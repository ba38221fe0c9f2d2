//! The authenticated user of a request.

/// The user of a request, and the auth revision at which the user was authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Caller<'a> {
    /// The user's name; empty for an unauthenticated request.
    pub user: &'a str,
    /// The auth revision at which the user was authenticated; 0 for an unauthenticated request.
    pub revision: u64,
}

impl Caller<'_> {
    /// The caller of an unauthenticated request.
    pub const NOBODY: Caller<'static> = Caller { user: "", revision: 0 };
}
