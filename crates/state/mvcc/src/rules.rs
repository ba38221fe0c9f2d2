//! Differences between the responses of etcd versions to the same request.

/// The behaviours of one etcd version. A member fills them from the table in the crate `machine`. The default is that of 3.5.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rules {
    /// An unknown sort order is refused. Otherwise all pairs are fetched and none are sorted.
    pub refuses_unknown_order: bool,
    /// The first invalid operation of a txn determines the error. Otherwise all puts are checked before all ranges.
    pub checks_in_order: bool,
    /// A txn checks whether the lease of a put exists before it checks the key. Otherwise it checks the key first.
    pub checks_leases_first: bool,
    /// Requests for keys only are answered from the index. It does not store leases, so they are 0 in the response.
    pub answers_keys_from_index: bool,
}

impl Rules {
    /// Returns the rules of etcd 3.`minor`, for users of this crate without `machine`, whose tests compare the two.
    #[must_use]
    pub const fn of_minor(minor: u32) -> Self {
        Self {
            refuses_unknown_order: minor >= 6,
            checks_in_order: minor >= 6,
            checks_leases_first: minor >= 7,
            answers_keys_from_index: minor >= 7,
        }
    }
}
