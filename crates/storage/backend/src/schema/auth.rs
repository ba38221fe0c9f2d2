//! Buckets `auth`, `authUsers`, `authRoles`.
//!
//! etcd 3.5 and 3.6 also write names that are not UTF-8. They are read with invalid bytes escaped, as [`proto::text`]
//! does. Writing a row under such a name deletes the row that etcd wrote, unless the escaped name is too long for a key.
//!
//! The name is the row's key, so callers check a new name with [`is_storable_name`].

use std::borrow::Cow;

use bytes::{BufMut, Bytes};
use prost::Message;
use proto::authpb::{Role, User};
use proto::text;

use super::Bucket;
use crate::{Error, View, Writer};

/// Longest name of a user or role: the longest key of the database.
pub const NAME_BYTES_MAX: usize = bolt::KEY_BYTES_MAX;

const ENABLED: &[u8] = b"authEnabled";
const REVISION: &[u8] = b"authRevision";

/// Whether authentication is enabled. A missing row means disabled.
pub fn is_enabled(view: &View) -> Result<bool, Error> {
    match view.get(Bucket::Auth, ENABLED)?.as_deref() {
        None | Some([0]) => Ok(false),
        Some([1]) => Ok(true),
        Some(_) => Err(view.corrupt(Bucket::Auth, ENABLED, "neither 0 nor 1".into())),
    }
}

/// Enables or disables authentication.
pub fn put_enabled(writer: &mut Writer, is_enabled: bool) {
    let value: &'static [u8] = if is_enabled { &[1] } else { &[0] };
    writer.put(Bucket::Auth, Bytes::from_static(ENABLED), Bytes::from_static(value));
}

/// The auth revision, which counts changes of users and roles; 0 if the row is missing.
pub fn revision(view: &View) -> Result<u64, Error> {
    view.get_u64(Bucket::Auth, REVISION).map(|found| found.unwrap_or(0))
}

/// Stores the auth revision.
pub fn put_revision(writer: &mut Writer, revision: u64) {
    writer.put(
        Bucket::Auth,
        Bytes::from_static(REVISION),
        Bytes::copy_from_slice(&revision.to_be_bytes()),
    );
}

/// All users, ordered by name.
pub fn users(view: &View) -> Result<Vec<User>, Error> {
    rows(view, Bucket::AuthUsers, |user: &mut User| &mut user.name, text::mend_user)
}

/// All roles, ordered by name.
pub fn roles(view: &View) -> Result<Vec<Role>, Error> {
    // Apart from its name, a role has no text fields that might need repair.
    rows(view, Bucket::AuthRoles, |role: &mut Role| &mut role.name, |_| None)
}

fn rows<T: Message + Default>(
    view: &View,
    bucket: Bucket,
    name: fn(&mut T) -> &mut Bytes,
    mend: fn(&Bytes) -> Option<Bytes>,
) -> Result<Vec<T>, Error> {
    let mut found = Vec::new();
    for row in view.scan(bucket, &[], None)? {
        let (key, value) = row?;
        let value = value.to_bytes();
        let mended = |error| mend(&value).ok_or(error).and_then(T::decode);
        let mut message = T::decode(value.clone()).or_else(mended).map_err(|error| {
            view.corrupt(bucket, &key, format!("not a row of this bucket: {error}"))
        })?;
        let name = name(&mut message);
        if *name != *key {
            return Err(view.corrupt(bucket, &key, "the row has another name".into()));
        }
        if let Cow::Owned(text) = text::escape_non_utf8(&key) {
            *name = text.into();
        }
        found.push(message);
    }
    Ok(found)
}

/// Returns true if a user or role of this name can be stored. Otherwise the commit of its row would fail.
#[must_use]
pub fn is_storable_name(name: &[u8]) -> bool {
    name.len() <= NAME_BYTES_MAX
        || text::unescape_non_utf8(name).is_some_and(|bytes| bytes.len() <= NAME_BYTES_MAX)
}

/// Adds or replaces a user.
///
/// The options are always written, as an empty message if there are none. etcd does the same.
pub fn put_user(writer: &mut Writer, user: &User) {
    let name = key_for_write(writer, Bucket::AuthUsers, &user.name);
    let mut bytes = match name == user.name {
        true => user.encode_to_vec(),
        false => User { name: name.clone(), ..user.clone() }.encode_to_vec(),
    };
    if user.options.is_none() {
        // Field 4, length 0.
        bytes.put_slice(&[0x22, 0x00]);
    }
    writer.put(Bucket::AuthUsers, name, Bytes::from(bytes));
}

/// Deletes a user.
pub fn delete_user(writer: &mut Writer, name: &Bytes) {
    let key = key_for_write(writer, Bucket::AuthUsers, name);
    writer.delete(Bucket::AuthUsers, key);
}

/// Adds or replaces a role.
pub fn put_role(writer: &mut Writer, role: &Role) {
    let name = key_for_write(writer, Bucket::AuthRoles, &role.name);
    let bytes = match name == role.name {
        true => role.encode_to_vec(),
        false => Role { name: name.clone(), ..role.clone() }.encode_to_vec(),
    };
    writer.put(Bucket::AuthRoles, name, Bytes::from(bytes));
}

/// Deletes a role.
pub fn delete_role(writer: &mut Writer, name: &Bytes) {
    let key = key_for_write(writer, Bucket::AuthRoles, name);
    writer.delete(Bucket::AuthRoles, key);
}

/// Returns the key for a name, and deletes the row that etcd wrote under its unescaped bytes. If escaping has made the name too
/// long, the key is the one that etcd uses.
fn key_for_write(writer: &mut Writer, bucket: Bucket, name: &Bytes) -> Bytes {
    match text::unescape_non_utf8(name) {
        Some(bytes) if name.len() > NAME_BYTES_MAX => return bytes,
        Some(bytes) => writer.delete(bucket, bytes),
        None => {}
    }
    name.clone()
}
