//! Removes tokens and plain passwords from an entry before it is archived. Replaying the result writes the same rows.

use bytes::Bytes;
use machine::{DecodedRequest, PasswordHasher};
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use raft::{Entry, EntryKind};

pub(super) fn remove(entry: &mut Entry, hasher: Option<PasswordHasher>) {
    if entry.kind != EntryKind::Normal
        || entry.data.is_empty()
        || machine::is_key_change(&entry.data)
    {
        return;
    }
    // The entry was applied, so it decodes. v2 requests have only hashes of passwords.
    let index = entry.index.0;
    let Ok(DecodedRequest::Request(mut request)) =
        machine::decode_request(index, entry.data.clone())
    else {
        return;
    };
    let Some(op) = &mut request.request else { return };
    // etcd before 3.5 proposed the password itself. Replay refuses the request again if its caller lacked the permission.
    if let Some(hashed) = hasher.and_then(|hasher| machine::with_hash(op, index, hasher, || true)) {
        *op = hashed;
    }
    let password = if let Op::Authenticate(_) = op {
        // It has the secret half of a simple token, and writes no row.
        entry.data = Bytes::new();
        return;
    } else if let Op::AuthUserAdd(add) = op {
        // With `no_password`, etcd leaves a supplied password in the request.
        &mut add.password
    } else if let Op::AuthUserChangePassword(change) = op {
        &mut change.password
    } else {
        return;
    };
    if !std::mem::take(password).is_empty() {
        entry.data = request.encode_to_vec().into();
    }
}

#[cfg(test)]
mod tests {
    use proto::authpb::UserAddOptions;
    use proto::etcdserverpb::{
        AuthUserAddRequest, AuthUserChangePasswordRequest, InternalAuthenticateRequest,
        InternalRaftRequest, PutRequest, RequestHeader,
    };

    use super::*;

    fn encode(op: Op) -> Bytes {
        let header = RequestHeader { id: 7, username: "root".into(), auth_revision: 3 };
        InternalRaftRequest { header: Some(header), id: 0, request: Some(op) }
            .encode_to_vec()
            .into()
    }

    fn archived(op: Op) -> Bytes {
        let mut entry = Entry::normal(encode(op));
        remove(&mut entry, Some(|password, _| format!("hash of {} bytes", password.len())));
        entry.data
    }

    fn add(password: &str, hash: &str, no_password: bool) -> Op {
        Op::AuthUserAdd(AuthUserAddRequest {
            name: "u".into(),
            password: password.into(),
            options: Some(UserAddOptions { no_password }),
            hashed_password: hash.into(),
        })
    }

    #[test]
    fn tokens_and_passwords_are_removed_and_headers_stay() {
        let login = InternalAuthenticateRequest { simple_token: "t".into(), ..Default::default() };
        assert!(archived(Op::Authenticate(login)).is_empty());
        assert_eq!(archived(add("secret", "", true)), encode(add("", "", true)));
        assert_eq!(archived(add("secret", "hash", false)), encode(add("", "hash", false)));
        assert_eq!(archived(add("secret", "", false)), encode(add("", "hash of 6 bytes", false)));
        let change = |password: &str, hash: &str| {
            Op::AuthUserChangePassword(AuthUserChangePasswordRequest {
                name: "u".into(),
                password: password.into(),
                hashed_password: hash.into(),
            })
        };
        assert_eq!(archived(change("secret", "")), encode(change("", "hash of 6 bytes")));
        let put = Op::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
        assert_eq!(archived(put.clone()), encode(put));
    }
}
