use tempfile::TempDir;

use super::*;

/// Runs git without the settings of the user or of a calling hook.
fn git(folder: &Path, line: &str) -> String {
    let mut command = Command::new("git");
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("GIT_CONFIG_NOSYSTEM", "1").current_dir(folder);
    command.args(["-c", "user.name=test", "-c", "user.email=test@example.com"]);
    let output = command.args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "git {line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns a repository with one commit, which has our attributes and the file for archives.
fn repository() -> TempDir {
    let folder = TempDir::new().unwrap();
    let root = folder.path();
    fs::create_dir_all(root.join(ARCHIVED_COMMIT).parent().unwrap()).unwrap();
    fs::write(root.join(ARCHIVED_COMMIT), "$Format:%H$\n").unwrap();
    fs::write(root.join(".gitattributes"), include_str!("../../../../.gitattributes")).unwrap();
    for line in ["init", "add .", "commit -m first"] {
        git(root, line);
    }
    folder
}

fn head(root: &Path) -> String {
    git(root, "rev-parse HEAD")[..DIGITS].to_owned()
}

/// Returns whether cargo would rebuild after these git commands. Checks the commit before and after them.
fn rebuilds(root: &Path, lines: &[&str]) -> bool {
    let source = Source::find(root).unwrap();
    assert_eq!(source.commit, head(root));
    // The content too, because two writes may get the same time.
    let state =
        |path: &PathBuf| Some((path.metadata().ok()?.modified().ok()?, fs::read(path).ok()?));
    let before: Vec<_> = source.watched.iter().map(state).collect();
    assert!(before.iter().all(Option::is_some), "one of {:?} is missing", source.watched);
    for line in lines {
        git(root, line);
    }
    assert_eq!(Source::find(root).unwrap().commit, head(root));
    source.watched.iter().map(state).ne(before)
}

fn check_only_a_commit_rebuilds(root: &Path) {
    fs::write(root.join("file"), head(root)).unwrap();
    assert!(!rebuilds(root, &["status", "add file", "status"]));
    assert!(rebuilds(root, &["commit -m next"]));
}

#[test]
fn commit_on_a_branch_rebuilds() {
    let folder = repository();
    check_only_a_commit_rebuilds(folder.path());
    assert!(rebuilds(folder.path(), &["checkout -b other HEAD~"]));
}

#[test]
fn commit_on_a_packed_branch_rebuilds() {
    let folder = repository();
    git(folder.path(), "pack-refs --all");
    check_only_a_commit_rebuilds(folder.path());
    assert!(rebuilds(folder.path(), &["commit --allow-empty -m third", "pack-refs --all"]));
}

#[test]
fn commit_on_a_packed_branch_without_a_reflog_rebuilds() {
    let folder = repository();
    let root = folder.path();
    git(root, "config core.logAllRefUpdates false");
    git(root, "pack-refs --all");
    // A repository with reference tables has no such directory.
    let _ = fs::remove_dir_all(root.join(".git/logs"));
    fs::write(root.join("file"), "").unwrap();
    assert!(rebuilds(root, &["add file", "commit -m next"]));
}

#[test]
fn commit_on_a_detached_head_rebuilds() {
    let folder = repository();
    git(folder.path(), "checkout --detach");
    check_only_a_commit_rebuilds(folder.path());
}

#[test]
fn linked_work_tree_has_its_own_commit() {
    let folder = repository();
    git(folder.path(), "worktree add linked");
    let linked = folder.path().join("linked");
    check_only_a_commit_rebuilds(&linked);
    git(&linked, "pack-refs --all");
    check_only_a_commit_rebuilds(&linked);
    assert_ne!(head(&linked), head(folder.path()));
}

#[test]
fn archive_keeps_its_commit_in_another_repository() {
    let (origin, unpacked) = (repository(), TempDir::new().unwrap());
    git(origin.path(), "archive --output source.tar HEAD");
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(origin.path().join("source.tar")).current_dir(&unpacked);
    assert!(tar.status().unwrap().success());
    assert_eq!(Source::find(unpacked.path()).unwrap().commit, head(origin.path()));
    for line in ["init", "add .", "commit -m imported"] {
        git(unpacked.path(), line);
    }
    assert_eq!(Source::find(unpacked.path()).unwrap().commit, head(origin.path()));
}

#[test]
fn tree_without_git_has_no_commit_even_inside_a_repository() {
    let outer = repository();
    let root = outer.path().join("vendor");
    fs::create_dir(&root).unwrap();
    assert!(Source::find(&root).is_none());
    git(&root, "init");
    assert!(Source::find(&root).is_none(), "a repository without commits");
}
