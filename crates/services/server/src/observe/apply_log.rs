//! Log lines of the apply stage about applied entries: changes to users and roles, the membership, and the cluster version.
//! Every member writes them, as in etcd.

use std::borrow::Cow;

use auth::Snapshot;
use ids::{ClusterId, MemberId};
use machine::{Membership, Payload, Version};
use proto::authpb::permission::Type as Permission;
use proto::etcdserverpb::InternalRaftRequest;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::nested::Nested as _;
use proto::raftpb;

use super::log_format::{self, Form};

/// Writes log lines for a member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ApplyLog {
    pub(crate) cluster_id: ClusterId,
    pub(crate) member_id: MemberId,
    pub(crate) version: Version,
}

impl ApplyLog {
    /// Logs an entry that is about to be applied; `applied` is the index of the previous one.
    pub(crate) fn entry(self, committed: &machine::Committed, applied: u64) {
        let entry_type = match committed.payload {
            Payload::ConfChange(_) => "EntryConfChange",
            Payload::Request(_) | Payload::Raw(_) | Payload::Empty => "EntryNormal",
        };
        tracing::debug!(
            consistent_index = applied,
            entry_index = committed.index,
            entry_term = committed.term,
            entry_type,
            "Applying entry"
        );
        if let Some(request) = proposal(&committed.payload, Form::of(self.version)) {
            tracing::debug!(raftReq = request, "Apply");
        }
    }

    /// Logs a change of the cluster version.
    pub(crate) fn cluster_version(self, old: Option<Version>, new: Version) {
        let Self { cluster_id, member_id: local_member_id, .. } = self;
        let cluster_version = new.major_minor();
        match old {
            None => {
                tracing::info!(%cluster_id, %local_member_id, cluster_version, "set initial cluster version")
            }
            Some(from) => tracing::info!(
                %cluster_id, %local_member_id,
                from = from.major_minor(),
                to = cluster_version,
                "updated cluster version"
            ),
        }
        tracing::info!(cluster_version, "enabled capabilities for version");
        tracing::info!(cluster_version, "cluster version is updated");
    }

    /// Logs an accepted change of the membership, with the members before and after it.
    pub(crate) fn membership(
        self,
        change: &raftpb::ConfChange,
        before: &Membership,
        after: &Membership,
    ) {
        let Self { cluster_id, member_id: local_member_id, .. } = self;
        let id = change.node_id;
        let (was, is) = (before.member(id), after.member(id));
        let peer_id = MemberId(id);
        match (raftpb::ConfChangeType::try_from(change.r#type), was, is) {
            (Ok(raftpb::ConfChangeType::ConfChangeRemoveNode), Some(was), _) => tracing::info!(
                %cluster_id, %local_member_id,
                removed_remote_peer_id = %peer_id,
                removed_remote_peer_urls = ?log_format::url_texts(&was.peer_urls),
                removed_remote_peer_is_learner = was.is_learner,
                "removed member"
            ),
            (Ok(raftpb::ConfChangeType::ConfChangeRemoveNode), None, _) => tracing::warn!(
                %cluster_id, %local_member_id,
                removed_remote_peer_id = %peer_id,
                "skipped removing already removed member"
            ),
            (Ok(raftpb::ConfChangeType::ConfChangeUpdateNode), _, Some(is)) => tracing::info!(
                %cluster_id, %local_member_id,
                updated_remote_peer_id = %peer_id,
                updated_remote_peer_urls = ?log_format::url_texts(&is.peer_urls),
                updated_remote_peer_is_learner = self.version.logs_learner_on_update().then_some(is.is_learner),
                "updated member"
            ),
            (_, Some(was), Some(is)) if was.is_learner && !is.is_learner => tracing::info!(
                %cluster_id, %local_member_id,
                promoted_member_id = %peer_id,
                "promote member"
            ),
            (_, _, Some(is)) => tracing::info!(
                %cluster_id, %local_member_id,
                added_peer_id = %peer_id,
                added_peer_peer_urls = ?log_format::url_texts(&is.peer_urls),
                added_peer_is_learner = is.is_learner,
                "added member"
            ),
            (_, _, None) => {}
        }
    }

    /// Logs a change of users and roles, with their state before and after it. Passwords and tokens are never logged.
    pub(crate) fn auth(self, payload: &Payload, before: &Snapshot, after: &Snapshot) {
        let Some(request) = request_in(payload) else { return };
        match &request.request {
            Some(Op::AuthUserAdd(user)) => {
                tracing::info!(user_name = user.name, "added a user");
            }
            Some(Op::AuthUserDelete(user)) => tracing::info!(
                user_name = user.name,
                user_roles = ?before.roles_of(&user.name),
                "deleted a user"
            ),
            Some(Op::AuthUserChangePassword(user)) => tracing::info!(
                user_name = user.name,
                user_roles = ?after.roles_of(&user.name),
                "changed a password of a user"
            ),
            Some(Op::AuthUserGrantRole(grant)) => tracing::info!(
                user_name = grant.user,
                user_roles = ?after.roles_of(&grant.user),
                added_role_name = grant.role,
                "granted a role to a user"
            ),
            Some(Op::AuthUserRevokeRole(revoked)) => tracing::info!(
                user_name = revoked.name,
                old_user_roles = ?before.roles_of(&revoked.name),
                new_user_roles = ?after.roles_of(&revoked.name),
                revoked_role_name = revoked.role,
                "revoked a role from a user"
            ),
            Some(Op::AuthRoleAdd(role)) => {
                tracing::info!(role_name = role.name, "created a role");
            }
            Some(Op::AuthRoleDelete(role)) => {
                tracing::info!(role_name = role.role, "deleted a role");
            }
            Some(Op::AuthRoleGrantPermission(grant)) => {
                let permission = grant.perm.clone().unwrap_or_default();
                let kind = Permission::try_from(permission.perm_type);
                let permission_name = kind.map_or("", |kind| kind.as_str_name());
                // etcd calls the role a user here. Before 3.6 it does not log the key range.
                if !self.version.logs_permission_range() {
                    tracing::info!(
                        user_name = grant.name,
                        permission_name,
                        "granted/updated a permission to a user"
                    );
                } else {
                    tracing::info!(
                        user_name = grant.name,
                        permission_name,
                        key = %String::from_utf8_lossy(&permission.key),
                        range_end = %String::from_utf8_lossy(&permission.range_end),
                        "granted/updated a permission to a user"
                    );
                }
            }
            Some(Op::AuthRoleRevokePermission(revoked)) => tracing::info!(
                role_name = revoked.role,
                key = %String::from_utf8_lossy(&revoked.key),
                range_end = %String::from_utf8_lossy(&revoked.range_end),
                "revoked a permission on range"
            ),
            // Enabling and disabling authentication is logged where it takes effect.
            Some(_) | None => {}
        }
    }
}

/// Returns the request in an entry, if there is one.
fn request_in(payload: &Payload) -> Option<Cow<'_, InternalRaftRequest>> {
    match payload {
        Payload::Request(request) => Some(Cow::Borrowed(request)),
        Payload::Raw(bytes) => {
            InternalRaftRequest::decode_nested(bytes.clone()).ok().map(Cow::Owned)
        }
        Payload::ConfChange(_) | Payload::Empty => None,
    }
}

/// Formats the request in an entry, without values and passwords.
pub(crate) fn proposal(payload: &Payload, form: Form) -> Option<String> {
    request_in(payload).map(|request| log_format::proposal(&request, form))
}
