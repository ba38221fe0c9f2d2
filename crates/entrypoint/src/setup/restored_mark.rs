//! Lets a member restore a snapshot file only once, although the variable that names the file stays set.
//!
//! The mark `FILE.restored-by-NAME` lies beside the file, because it must outlive the member's volume. It is written after the restore
//! and before the member serves. A directory that the member cannot write to gets no mark, and its file can be restored again.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::member::Member;

/// Runs `restore`, unless this member has restored `source` before. A source that is no file has no mark.
pub(super) fn restore_once(
    member: &Member,
    source: &Path,
    restore: impl FnOnce() -> Result<()>,
) -> Result<()> {
    if !source.is_file() {
        return restore();
    }
    let name = member.value("name").unwrap_or("default").replace('/', "_");
    let mut mark = source.as_os_str().to_owned();
    mark.push(format!(".restored-by-{name}"));
    let mark = PathBuf::from(mark);
    let exists = mark.try_exists().with_context(|| format!("look for {}", mark.display()))?;
    ensure!(
        !exists,
        "this member has restored {} before, so the file may lack later writes. If the data volumes are not mounted, mount them. \
         Otherwise name a newer snapshot, or delete {} to restore this one again",
        source.display(),
        mark.display()
    );
    restore()?;
    if let Err(error) = create(&mark) {
        eprintln!(
            "entrypoint: cannot create {}: {error}. Remove the restore setting when the cluster runs, or a loss of all volumes may \
             restore this file again",
            mark.display()
        );
    }
    Ok(())
}

fn create(mark: &Path) -> io::Result<()> {
    File::create(mark)?.sync_all()?;
    File::open(std::path::absolute(mark)?.with_file_name("."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_restores_a_file_once() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("daily.db");
        std::fs::write(&file, "").unwrap();
        let [a, b] = ["--name=a", "--name=b"].map(|name| {
            Member::new(vec![name.to_owned()], std::iter::empty(), directory.path()).unwrap()
        });
        assert!(restore_once(&a, &file, || Err(anyhow::anyhow!("interrupted"))).is_err());
        restore_once(&a, &file, || Ok(())).unwrap();
        restore_once(&b, &file, || Ok(())).unwrap();
        let error = restore_once(&a, &file, || Ok(())).unwrap_err().to_string();
        assert!(error.contains("daily.db.restored-by-a"), "{error}");

        std::fs::remove_file(directory.path().join("daily.db.restored-by-a")).unwrap();
        restore_once(&a, &file, || Ok(())).unwrap();
    }
}
