//! The permissions of a store in a folder.
//!
//! Backups are private to the user that writes them, unless the folder is *shared*: it has mode 2770, which gives it to one group and
//! to nobody else. New files are then readable by that group, and new folders are shared too. So members with different UIDs can use
//! one NFS share, without root. No other mode counts: anybody may have chosen the group of a folder that is open to other users.
//!
//! A folder may have had that mode before it meant anything. So if all its backups are private, new ones are too, until the operator
//! shares the old ones. An upgrade alone gives nobody access.
//!
//! Existing files and folders are never changed. An error for a missing permission says how to grant it.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::Path;

use backup_format::Name;
use gotext::{shell_quote, system_error};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

const PRIVATE_FILE: u32 = 0o600;
const SHARED_FILE: u32 = 0o640;
const PRIVATE_FOLDER: u32 = 0o700;
const SHARED_FOLDER: u32 = 0o2770;

fn has_shared_mode(folder: &Metadata) -> bool {
    folder.mode() & 0o2777 == SHARED_FOLDER
}

/// Returns the group of a shared folder.
fn shared_group(path: &Path) -> io::Result<Option<u32>> {
    let folder = path.metadata()?;
    if !has_shared_mode(&folder) {
        return Ok(None);
    }
    let mut group = Some(folder.gid());
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if !matches!(entry.file_name().to_str().and_then(Name::parse), Some(Name::Manifest(_))) {
            continue;
        }
        // A manifest that was deleted meanwhile counts as private: another one is newer.
        let is_shared = |file: Metadata| {
            file.is_file() && file.gid() == folder.gid() && file.mode() & SHARED_FILE == SHARED_FILE
        };
        if entry.metadata().is_ok_and(is_shared) {
            return Ok(Some(folder.gid()));
        }
        group = None;
    }
    Ok(group)
}

/// Creates a folder and its missing parents, each of them durably.
pub(super) fn create_folder(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    create_folder(parent)?;
    let group = shared_group(parent)?;
    match DirBuilder::new().mode(PRIVATE_FOLDER).create(path) {
        // Another member was faster.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    share(&File::from(rustix::fs::open(path, flags, Mode::empty())?), group, SHARED_FOLDER)?;
    vfs::if_supported(File::open(parent)?.sync_all())
}

/// Creates a new file in the store at `root`.
pub(super) fn create_file(root: &Path, path: &Path) -> io::Result<File> {
    let group = shared_group(root)?;
    let file = File::options().write(true).create_new(true).mode(PRIVATE_FILE).open(path)?;
    share(&file, group, SHARED_FILE)?;
    Ok(file)
}

/// Sets the mode of a new file or folder, if it has inherited the shared group.
fn share(new: &File, group: Option<u32>, mode: u32) -> io::Result<()> {
    if group != Some(new.metadata()?.gid()) {
        return Ok(());
    }
    match new.set_permissions(Permissions::from_mode(mode)) {
        // On SMB, for example, the mount options set all modes.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        changed => vfs::if_supported(changed),
    }
}

/// Checks that this process may list a folder and create files in it. Leaves no file behind.
///
/// # Errors
/// The folder is missing or read-only, or a permission is missing.
pub fn check_folder(root: &Path) -> io::Result<()> {
    fs::read_dir(root)?;
    // Unlike `access`, this respects capabilities. Linux checks the permissions even where files without a name are unsupported.
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::open(root, flags, Mode::from_raw_mode(PRIVATE_FILE)) {
        Err(errno @ (Errno::ACCESS | Errno::ROFS)) => Err(errno.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Adds the fix to an error for a missing permission in the store at `root`. Blocks.
#[must_use]
pub fn explain_denial(root: &Path, error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
    let text = format!("{} for UID {uid} and GID {gid}. {}", system_error(&error), fix(root, uid));
    io::Error::new(error.kind(), text)
}

fn fix(root: &Path, uid: u32) -> String {
    let path = root.display().to_string();
    let path = shell_quote(&path);
    let folder = match root.metadata() {
        Ok(folder) => folder,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return format!("Mount the share, or create {path} for the members' user or group");
        }
        Err(_) => return format!("Give this user access to the parent directories of {path}"),
    };
    let share = |group: &str| {
        format!(
            "run this on the file server, with its path: `chgrp -R {group} {path} && chmod -R g+rwX {path} && chmod 2770 {path}`"
        )
    };
    let fix = match has_shared_mode(&folder).then(|| folder.gid()) {
        Some(group) if fs::read_dir(root).is_err() => format!(
            "Make {group} the primary group of this process: with `usermod --gid` for a member, or `newgrp` for a tool. In \
             Kubernetes, annotate the PersistentVolume with pv.beta.kubernetes.io/gid={group}"
        ),
        Some(group) => format!(
            "To share the files that are older than that mode or from an earlier release, {}",
            share(&group.to_string())
        ),
        None if uid == 0 && folder.uid() != 0 => {
            "Root has no privileges there: run the command as the owner".to_owned()
        }
        None => format!(
            "Give all members a primary group with the same GID (the Helm chart's is 1001), and {}",
            share("GID")
        ),
    };
    let (owner, group, mode) = (folder.uid(), folder.gid(), folder.mode() & 0o7777);
    format!("{path} has owner {owner}:{group} and mode {mode:o}. {fix}")
}
