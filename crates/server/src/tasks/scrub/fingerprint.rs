//! Computes and collects the facts for [`automation::scrub::fingerprint`].

use automation::scrub::fingerprint::{Fingerprint, PeerFingerprint, may_be_copied};
use backend::schema::{auth, lease};
use futures_util::future::join_all;
use http::StatusCode;
use machine::Member;
use peer::Question;
use prost::Message as _;
use sha256::Sha256;

use crate::state::Server;

/// The route on the peer port. It returns the cluster's ID, the member's ID and the fingerprint.
pub(crate) const PATH: &str = "/retcd/fingerprint";

/// Returns this member's fingerprint.
pub(crate) async fn own(server: &Server) -> Result<Fingerprint, String> {
    server.raft.linearizable().await.map_err(|refusal| refusal.to_string())?;
    let (revision, view) = (server.storage.store.current_revision(), server.storage.backend.view());
    let hashed = tokio::task::spawn_blocking(move || hash(revision, &view)).await;
    hashed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Leaves out values that healthy members can differ in: password hashes from before etcd 3.5, and TTLs.
fn hash(revision: i64, view: &backend::View) -> Result<Fingerprint, backend::Error> {
    let (mut rules, mut leases) = (Sha256::new(), Sha256::new());
    rules.update([u8::from(auth::is_enabled(view)?)]);
    for mut user in auth::users(view)? {
        (user.password, user.options) = Default::default();
        rules.update(user.encode_length_delimited_to_vec());
    }
    for mut role in auth::roles(view)? {
        // etcd's sort is not stable, so permissions with the same key can be in any order.
        role.key_permission.sort_by_cached_key(prost::Message::encode_to_vec);
        rules.update(role.encode_length_delimited_to_vec());
    }
    for lease in lease::all(view)? {
        leases.update(lease?.id.to_be_bytes());
    }
    Ok(Fingerprint { revision, auth: rules.finalize(), leases: leases.finalize() })
}

/// Checks that this member's database may be sent to a damaged member.
pub(crate) async fn check(server: &Server, damaged: u64) -> Result<(), String> {
    let is_witness = |member: &&Member| {
        !member.is_learner && ![damaged, server.local.member_id].contains(&member.id)
    };
    let witnesses: Vec<_> =
        server.cluster.get().membership.members().filter(is_witness).cloned().collect();
    let before = own(server).await?;
    let others = join_all(witnesses.iter().map(|member| ask(server, member))).await;
    match may_be_copied(&[before, own(server).await?], &others) {
        true => Ok(()),
        false if others.iter().any(|other| matches!(other, PeerFingerprint::Known(_))) => Err(
            "the other voters' revision, users, roles or leases differ from this member's, or too few respond. Compare them, and move the \
             leadership to a member that is right before you replace any"
                .to_owned(),
        ),
        false => Err("the other voters do not respond".to_owned()),
    }
}

async fn ask(server: &Server, member: &Member) -> PeerFingerprint {
    for url in &member.peer_urls {
        match server
            .peers
            .client()
            .call(url, Question::get(PATH), server.config.request_timeout())
            .await
        {
            Ok(response) if response.status == StatusCode::NOT_FOUND => {
                return PeerFingerprint::Unsupported;
            }
            Ok(response) => match serde_json::from_slice::<(u64, u64, Fingerprint)>(&response.body)
            {
                Ok((cluster_id, id, found))
                    if (cluster_id, id) == (server.local.cluster_id, member.id) =>
                {
                    return PeerFingerprint::Known(found);
                }
                Ok(_) | Err(_) => {
                    tracing::debug!(url, %response, "unexpected response to a fingerprint request")
                }
            },
            Err(error) => tracing::debug!(url, %error, "failed to get a member's fingerprint"),
        }
    }
    PeerFingerprint::Unreachable
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{AuthRoleAddRequest, LeaseGrantRequest};
    use rpc::etcdserverpb::{auth_client::AuthClient, lease_client::LeaseClient};

    use super::*;
    use crate::member::unconnected;

    #[tokio::test(flavor = "multi_thread")]
    async fn fingerprint_covers_every_acknowledged_role_and_lease() {
        let dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        let before = own(server).await.unwrap();
        AuthClient::new(routes.clone())
            .role_add(AuthRoleAddRequest { name: "r".into() })
            .await
            .unwrap();
        LeaseClient::new(routes).lease_grant(LeaseGrantRequest { ttl: 600, id: 1 }).await.unwrap();
        let after = own(server).await.unwrap();
        assert!(before.auth != after.auth && before.leases != after.leases);
    }
}
