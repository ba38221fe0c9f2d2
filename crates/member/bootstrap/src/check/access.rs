//! Owner and rights of a member's files, as the system reports them.

use super::{Finding, Kind};

/// Rights to read and write a file.
const FILE_RIGHTS: u32 = 0o6;
/// Rights to list a directory, and to create and open files in it.
const DIR_RIGHTS: u32 = 0o7;

/// Owner and rights of a file or directory.
#[derive(Debug, Clone)]
pub struct Access {
    /// The path, for messages.
    pub path: String,
    /// Id of the owner.
    pub uid: u32,
    /// Id of the group.
    pub gid: u32,
    /// The rights, as in `chmod`.
    pub mode: u32,
    /// Whether it is a directory.
    pub is_dir: bool,
}

impl Access {
    /// Whether a user with this id and group may use it as a member does.
    fn allows(&self, uid: u32, gid: u32) -> bool {
        let shift = match (self.uid == uid, self.gid == gid) {
            (true, _) => 6,
            (false, true) => 3,
            (false, false) => 0,
        };
        let needed = if self.is_dir { DIR_RIGHTS } else { FILE_RIGHTS };
        // The superuser may do everything.
        uid == 0 || (self.mode >> shift) & needed == needed
    }
}

/// Checks that the owner of the data directory, as whom the member runs, can read and write all of its files.
#[must_use]
pub fn check_access(data_dir: &Access, others: &[Access]) -> Option<Finding> {
    let &Access { uid, gid, .. } = data_dir;
    let all = std::iter::once(data_dir).chain(others);
    let refused: Vec<&Access> = all.filter(|access| !access.allows(uid, gid)).collect();
    let first = refused.first()?;
    let more = match refused.len() - 1 {
        0 => String::new(),
        more => format!(", and for {more} more"),
    };
    let what = format!(
        "{}: user {uid}, who owns the data directory, lacks permission to read and write it (owner {}, group {}, mode {:04o}){more}",
        first.path,
        first.uid,
        first.gid,
        first.mode & 0o7777
    );
    Some(Finding { kind: Kind::Rights, prevents_start: true, what })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_are_those_of_the_owner_of_the_data_directory() {
        let access = |uid, mode, is_dir| Access { path: "p".into(), uid, gid: uid, mode, is_dir };
        let found = |data: &Access, file: Access| check_access(data, &[file]).map(|f| f.what);
        let data = access(7, 0o700, true);
        assert_eq!(found(&data, access(7, 0o600, false)), None);
        assert_eq!(found(&data, access(0, 0o666, false)), None);
        let other = found(&data, access(0, 0o600, false)).unwrap();
        assert!(other.starts_with("p: user 7, who owns the data directory, lacks"), "{other}");
        assert!(found(&data, access(7, 0o400, false)).is_some());
        assert!(found(&data, access(7, 0o600, true)).is_some());
        // A member that runs as root.
        assert_eq!(found(&access(0, 0o700, true), access(7, 0o400, false)), None);
    }
}
