//! The etcd releases that a member can emulate, and the table of their differences.
//!
//! All members of a cluster, including Go members, must get the same result from an entry, and clients, scripts and dashboards
//! rely on the responses, logs and metrics of the version that a member reports. So where etcd versions differ, this member behaves
//! like the version that it emulates.
//!
//! Each difference is a row of the table, and becomes a `const` method of [`Version`]. Other code calls these methods and never
//! compares version numbers, which `cargo xtask tidy` checks. A row's range stays open unless etcd has ended the behaviour, so a
//! new release behaves like the one before it until a row says otherwise. The stores get plain booleans, such as
//! `mvcc::Rules`. The versions of each flag are in the flag table of the crate `config`.
//!
//! Upstream: the change logs of 3.5, 3.6 and 3.7.

use crate::Version;

/// A minor version of etcd that a member can emulate.
pub(crate) struct Release {
    /// The release that the member reports.
    pub(crate) emulated: Version,
    /// The oldest release that applies entries as this member does. `docs/reference/versions.md` lists what older ones do differently.
    pub(crate) lowest_safe: Version,
}

/// Oldest first. New clusters emulate the first one by default, and the release packages are named after it.
pub(crate) const RELEASES: &[Release] = &[
    Release { emulated: Version::v3(5, 37), lowest_safe: Version::v3(5, 36) },
    Release { emulated: Version::v3(6, 18), lowest_safe: Version::v3(6, 14) },
    Release { emulated: Version::v3(7, 5), lowest_safe: Version::v3(7, 1) },
];

/// Turns each row, a name and a range of minor versions of etcd 3, into a method of [`Version`].
macro_rules! behaviours {
    ($($(#[$doc:meta])+ $name:ident: $minors:pat,)+) => {
        // The library re-exports `Version`, and promises none of these methods.
        #[doc(hidden)]
        impl Version {
            $(
                $(#[$doc])+
                #[doc = concat!("\n\nMinor versions: `", stringify!($minors), "`.")]
                #[inline]
                #[must_use]
                pub const fn $name(self) -> bool {
                    matches!(self.minor_of_v3(), $minors)
                }
            )+

            /// Returns the names of all behaviours that this version has.
            #[cfg(test)]
            fn behaviours(self) -> Vec<&'static str> {
                let rows = [$((stringify!($name), self.$name()),)+];
                rows.into_iter().filter_map(|(name, has)| has.then_some(name)).collect()
            }
        }
    };
}

behaviours! {
    // Storage and the raft log.

    /// The database contains the term of the last applied entry.
    stores_term: 5..,
    /// The database contains its storage version, and a member refuses a newer one.
    has_storage_version: 6..,
    /// Member attributes and the cluster version are proposed as v3 requests.
    has_v3_cluster_requests: 5..,
    /// The ConfChanges that add the members of a new cluster are encoded without their ID of zero.
    omits_bootstrap_ids: 7..,
    /// A member starts from the newest snapshot record in the WAL and the members in its database, even if there is no `.snap` file.
    starts_without_snap_files: 7..,
    /// `--snapshot-count` defaults to 10,000 instead of 100,000.
    has_low_snapshot_count: 6..,

    // The v2 API.

    /// Members have a v2 store with the keys of the v2 API, and can run as its proxy.
    has_v2: 0..=5,
    /// Members can find each other by v2 discovery.
    has_v2_discovery: 0..=6,

    // Keys.

    /// A range with an unknown sort order is refused, instead of being answered unsorted.
    refuses_unknown_sort_order: 6..,
    /// The first invalid operation of a txn determines the error, instead of puts being checked before ranges.
    checks_txn_in_order: 6..,
    /// A put in a txn checks that its lease exists before it checks the key.
    checks_leases_first: 7..,
    /// Ranges with `keys_only` are answered from the index, so their leases are 0.
    answers_keys_from_index: 7..,
    /// Members on which no client waits apply a txn without its top-level ranges.
    strips_txn_ranges: 0..=6,
    /// The KV service has the method `RangeStream`.
    has_range_stream: 7..,

    // Leases.

    /// A cluster of this version stores lease checkpoints without a flag.
    persists_checkpoints: 6..,
    /// The renewal of a known lease does not wait for committed entries to be applied (`FastLeaseKeepAlive`).
    has_fast_lease_keep_alive: 7..,
    /// Lease revocations can have priority (`PriorityRequest`).
    has_priorities: 7..,

    // Authentication.

    /// The role root is returned with its effective permissions, not with those of its row.
    shows_root_permissions: 6..,
    /// All users may call `AuthStatus`.
    has_public_auth_status: 7..,
    /// JWT tokens can be signed with EdDSA.
    has_eddsa_tokens: 6..,
    /// Maintenance calls report authentication errors with their usual gRPC codes, instead of `Unknown`.
    converts_maintenance_auth_errors: 6..,

    // Membership and downgrades.

    /// `--max-learners` sets the maximum number of learners, instead of a limit of one.
    has_learners_max: 6..,
    /// Members can find each other by v3 discovery.
    has_v3_discovery: 6..,
    /// Enabling a downgrade lowers the cluster version, and members of the higher version may still restart.
    lowers_cluster_version_first: 6..,
    /// `Downgrade` checks that the cluster has a version before its linearizable read.
    downgrade_checks_version_first: 6..,
    /// `Downgrade` cancels without an error if none is in progress. etcd also hides every other failure of a cancellation.
    downgrade_cancel_is_idempotent: 6..,
    /// `Downgrade` responds with `3.6` instead of `3.6.0`.
    downgrade_omits_patch: 6..,

    // Maintenance.

    /// `Status` reports the storage version, the quota and the downgrade.
    has_extended_status: 6..,
    /// `HashKV` reports the revision that was hashed.
    has_hash_revision: 6..,
    /// An alarm of an unknown type can be raised.
    accepts_unknown_alarms: 6..,
    /// A CORRUPT alarm names the member whose hash differs.
    names_corrupt_member: 6..,

    // gRPC and HTTP.

    /// A `client-api-version` that is not text is refused.
    checks_client_version: 6..,
    /// Three errors, such as "rpc not supported for learner", have the code `FailedPrecondition` instead of `Unavailable`.
    has_precondition_codes: 6..,
    /// A peer port without TLS also serves gRPC.
    serves_grpc_on_peer_port: 0..=5,
    /// The JSON gateway follows grpc-gateway v2 instead of v1.
    has_grpc_gateway_v2: 6..,

    // Configuration.

    /// Members have `--feature-gates`, and the `--experimental-` flags are deprecated.
    has_feature_gates: 6..,
    /// `--auto-compaction-mode` must not be empty, even without a retention.
    requires_compaction_mode: 6..,
    /// Unix sockets can be advertised.
    advertises_unix_sockets: 7..,
    /// The error for an argument that is no flag has it in double quotes instead of single ones.
    double_quotes_stray_argument: 6..,

    // Logs.

    /// Log files can be read only by their owner.
    has_private_log_files: 6..,
    /// "failed to start etcd" is logged before the details of a failed discovery.
    logs_failed_start_in_discovery: 0..=5,
    /// "triggering snapshot" has the field `snapshot-forced`.
    logs_forced_snapshots: 6..,
    /// A snapshot is logged as "saved snapshot to disk", and the compaction of the raft log only at debug level.
    logs_snapshot_to_disk: 6..,
    /// "updated member" says whether the member is a learner.
    logs_learner_on_update: 6..,
    /// A granted permission is logged with its key range.
    logs_permission_range: 6..,
    /// "finished scheduled compaction" has the number of compacted keys.
    logs_compacted_keys: 7..,
    /// The trace of a slow request has its ID and operation in fields, instead of in the message.
    logs_trace_fields: 7..,
    /// Messages are printed as by Go's protobuf v2: nested ones in braces, and without a trailing space.
    has_protobuf_v2_text: 7..,

    // Metrics.

    /// Metrics include the active alarms.
    has_alarm_metrics: 6..,
    /// Metrics include the known peers.
    has_known_peers_metric: 6..,
    /// Metrics include `etcd_debugging_mvcc_range_total`.
    has_debugging_range_total: 0..=5,
    /// Metrics include the duration of ranges.
    times_ranges: 6..,
    /// Metrics include the duration of each kind of request, and of sending watch responses.
    times_requests: 7..,
    /// A `LeaseKeepAlive` stream that its client leaves counts as `Canceled` instead of `Unavailable`.
    counts_keep_alive_as_canceled: 7..,

    // Tracing.

    /// Spans get the client's address when the response headers are sent.
    traces_peer_with_headers: 6..=6,
    /// Spans have the attributes of otelgrpc 0.68, such as `rpc.system.name`, and child spans for the steps of a request.
    traces_request_steps: 7..,

    // etcdctl and etcdutl.

    /// `member add --learner` prints "added as learner".
    prints_added_as_learner: 6..,
    /// `snapshot status` counts live keys instead of rows.
    snapshot_status_counts_keys: 6..,
    /// `snapshot restore` requires `--data-dir`.
    restore_requires_data_dir: 0..=5,
    /// `member list -w json --hex` has the field `clientURLS` instead of `clientURLs`.
    misspells_hex_client_urls: 0..=5,
    /// With `-w json --hex`, all `member` commands print their usual JSON with hexadecimal IDs.
    prints_whole_hex_members: 7..,
    /// With `-w fields --hex`, IDs are hexadecimal.
    prints_hex_fields: 6..,
    /// `-w fields` omits a header's revision of 0.
    omits_zero_revision_field: 6..,
    /// `watch -w json` has the field `CancelReason`.
    prints_cancel_reason: 7..,
    /// If no endpoint responds, `endpoint status` and `hashkv` print the JSON `null` instead of `[]`.
    prints_null_without_endpoints: 6..,
    /// Tables are drawn with box characters instead of `+`, `-` and `|`.
    draws_box_tables: 7..,
    /// `role get` shows access to all keys without "(prefix )", and also for a role root without permissions.
    prints_all_keys_as_range: 6..,
    /// `etcdctl defrag` prints how long each member took.
    prints_defrag_duration: 6..,
    /// `del` with a range end waits two seconds, unless it has `--range`.
    delays_range_deletion: 6..,
    /// `etcdctl` prints the error for an invalid command line once instead of twice.
    prints_usage_error_once: 6..,
    /// `etcdctl` prints the help for an invalid command line to standard error.
    prints_usage_to_stderr: 7..,
    /// The error of `snapshot save` for a missing argument names it.
    snapshot_save_names_argument: 6..,
    /// `completion` without a shell, and `etcdutl hashkv` without a file, are invalid command lines, with exit code 1.
    parser_counts_arguments: 6..,
    /// `etcdutl --timeout` defaults to ten seconds.
    has_default_lock_timeout: 7..,
}

#[doc(hidden)]
impl Version {
    /// Returns true if this version has the feature gate, which must be a gate of the newest version.
    #[must_use]
    pub fn has_feature_gate(self, name: &str) -> bool {
        match name {
            "FastLeaseKeepAlive" => self.has_fast_lease_keep_alive(),
            "PriorityRequest" => self.has_priorities(),
            _ => self.has_feature_gates(),
        }
    }

    /// Returns the number that the table's ranges are matched with. Other major versions are before or after all of them.
    #[inline]
    const fn minor_of_v3(self) -> u32 {
        match self.major {
            ..3 => 0,
            3 => self.minor,
            4.. => u32::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_release_inherits_the_behaviours_of_the_newest() {
        for next in [Version::NEWEST.one_above(), Version { major: 4, minor: 0, patch: 0 }] {
            assert_eq!(next.behaviours(), Version::NEWEST.behaviours(), "{next}");
            assert!(next.has_feature_gate("PriorityRequest"), "{next}");
        }
    }

    #[test]
    fn ranges_include_their_first_and_last_version() {
        let by_minor = |has: fn(Version) -> bool| [5, 6, 7].map(|minor| has(Version::v3(minor, 9)));
        assert_eq!(by_minor(Version::has_storage_version), [false, true, true]);
        assert_eq!(by_minor(Version::has_v2_discovery), [true, true, false]);
        assert_eq!(by_minor(Version::traces_peer_with_headers), [false, true, false]);
    }

    #[test]
    fn releases_are_consecutive_minor_versions() {
        for pair in Version::EMULATED.windows(2) {
            assert_eq!(pair[0].one_above(), pair[1].of_cluster());
        }
        for release in RELEASES {
            assert_eq!(release.lowest_safe.of_cluster(), release.emulated.of_cluster());
        }
    }
}
