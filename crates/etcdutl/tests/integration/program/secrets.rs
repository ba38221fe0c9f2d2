//! Private keys in a git repository, and keys that another tool has encrypted.

use super::*;

/// Runs a script with git's default settings, and returns its output.
fn shell(folder: &TempDir, script: &str) -> String {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(folder.path());
    command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
    let output = command.timed_output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

const CREATE: [&str; 2] =
    ["pki init sub/p --initial-cluster a=https://127.0.0.1:2380", "snapshot keygen sub/key"];
/// Stands for git-crypt.
const ENCRYPT: &str =
    "git config filter.hide.clean base64; git config filter.hide.smudge 'base64 -d'
    printf '%s filter=hide\\n' '**/p/**' '*ey' >.gitattributes";

/// Runs the program with git's default settings. Returns its exit code and its errors.
fn with_git(folder: &TempDir, line: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcdutl"));
    command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
    let (code, _, errors) = run(command.env_remove(VERSION), folder, line);
    (code, errors)
}

fn secrets() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    shell(&folder, "chmod 700 .");
    for line in ["pki init p --initial-cluster a=https://127.0.0.1:2380", "snapshot keygen [k]ey"] {
        assert_eq!(with_git(&folder, line), (0, String::new()));
    }
    folder
}

#[test]
fn later_repository_neither_cleans_nor_stages_the_keys() {
    let folder = secrets();
    shell(
        &folder,
        "git init -q; git clean -df; git clean -df; ls '[k]ey' p/ca/client-ca-1-key.pem",
    );
    assert_eq!(shell(&folder, "touch key; git add -A; git ls-files"), "key\n");
}

#[test]
fn work_tree_that_does_not_encrypt_gets_no_keys() {
    for (script, reason) in [
        ("true".to_owned(), "git does not encrypt"),
        ("echo '*' >.gitignore".to_owned(), "git does not encrypt"),
        ("echo '* filter=hide' >.gitattributes".to_owned(), "in this clone"),
        (
            "echo '* filter=lfs' >.gitattributes; git config filter.lfs.clean base64".to_owned(),
            "git does not encrypt",
        ),
        (format!("{ENCRYPT}; echo '**/ca/** filter=hide' >.gitattributes"), "git does not encrypt"),
        (format!("{ENCRYPT}; echo '*key*' >.gitignore"), "git ignores"),
        (format!("{ENCRYPT}; touch .git/index.lock"), "git cannot stage"),
        ("rm -r .git; echo 'gitdir: missing' >.git".to_owned(), "git cannot tell"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        shell(&folder, &format!("git init -q; mkdir sub; {script}"));
        for line in CREATE {
            let (code, errors) = with_git(&folder, line);
            assert!(code == 1 && errors.contains(reason), "{script}: {line}: {errors}");
        }
        assert_eq!(shell(&folder, "find sub -type f"), "", "{script}");
    }
}

#[test]
fn link_counts_as_its_target() {
    let folder = tempfile::tempdir().unwrap();
    shell(
        &folder,
        "git init -q tree; mkdir out tree/sub; ln -s ../out tree/out; ln -s tree/sub in",
    );
    assert_eq!(with_git(&folder, "snapshot keygen tree/out/key"), (0, String::new()));
    assert_eq!(with_git(&folder, "snapshot keygen in/key").0, 1);
}

#[test]
fn encrypting_work_tree_stages_new_keys_in_a_subfolder() {
    let folder = tempfile::tempdir().unwrap();
    shell(&folder, &format!("git init -q; mkdir sub; {ENCRYPT}"));
    for line in CREATE.into_iter().chain(["pki rotate-ca sub/p trust", "snapshot keygen sub/key"]) {
        assert_eq!(with_git(&folder, line), (0, String::new()), "{line}");
    }
    shell(
        &folder,
        "git clean -xdf; git checkout -q .; ls .gitattributes sub/p/ca/client-ca-2-key.pem",
    );
    assert_eq!(with_git(&folder, "pki renew sub/p"), (0, String::new()));
    shell(
        &folder,
        "git reset -q --hard; test ! -e sub/key
        git checkout $(git for-each-ref --format='%(refname)' refs/retcd | tail -n 1) -- .",
    );
    assert_eq!(shell(&folder, "grep -c AGE-SECRET sub/key"), "2\n");
    shell(&folder, "git add -A; ! git grep --cached -E 'PRIVATE KEY|AGE-SECRET'");
}

#[test]
fn key_with_a_conflict_is_not_staged() {
    let folder = secrets();
    let entry = "printf '100644 %s 2\\t[k]ey' $(git hash-object -w '[k]ey')";
    shell(
        &folder,
        &format!("git init -q; rm .gitignore; {ENCRYPT}; {entry} | git update-index --index-info"),
    );
    let (code, errors) = with_git(&folder, "snapshot keygen [k]ey");
    assert!(code == 1 && errors.contains("has a conflict"), "{errors}");
}

#[test]
fn leaked_keys_keep_working_but_are_not_replaced_in_the_same_place() {
    let folder = secrets();
    shell(&folder, "git init -q; git add -A --force");
    for line in ["pki rotate-ca p trust", "snapshot keygen [k]ey"] {
        let (code, errors) = with_git(&folder, line);
        assert!(code == 1 && errors.contains("no key was created"), "{line}: {errors}");
    }
    shell(&folder, "git diff --exit-code; test ! -e p/ca/client-ca-2-key.pem");
    for line in ["pki renew p", "pki add-member p b --peer-urls https://127.0.0.2:2380"] {
        assert_eq!(with_git(&folder, line).0, 0, "{line}");
    }
}

#[test]
fn exposed_keys_get_a_warning() {
    for (script, expected) in [
        ("true", "git can delete or publish"),
        ("git add -A; echo '*' >.gitignore", "git has private keys"),
        ("echo '*' >.gitignore", "git can delete or publish"),
        (ENCRYPT, ""),
        (&format!("{ENCRYPT}; git add -A"), ""),
        (
            &format!("{ENCRYPT}; git add -A; git config --remove-section filter.hide"),
            "in this clone",
        ),
        ("rm -r .git; chmod -R a+rX .", "all users of this machine"),
        ("rm -r .git; chmod -R a+rX ./*", ""),
    ] {
        let folder = secrets();
        shell(&folder, &format!("git init -q; rm .gitignore p/.gitignore; {script}"));
        for line in ["pki list p", "pki add-client p shop", "snapshot keygen --show [k]ey"] {
            let (code, errors) = with_git(&folder, line);
            let is_right = errors.contains(expected) && errors.is_empty() == expected.is_empty();
            assert!(code == 0 && is_right, "{script}: {line}: {errors}");
        }
    }
}

#[test]
fn pki_list_warns_of_an_encrypted_key_of_a_member() {
    let folder = secrets();
    fs::write(folder.path().join("p/members/a/peer-key.pem"), "age-encryption.org/v1\n").unwrap();
    let (code, _, errors) = etcdutl(&folder, "pki list p");
    assert!(code == 0 && errors.contains("peer-key.pem: it is encrypted with age"), "{errors}");
}

#[test]
fn encrypted_file_is_refused_with_the_name_of_the_tool() {
    for (content, tool) in [
        ("\0GITCRYPT\0abc", "git-crypt"),
        ("$ANSIBLE_VAULT;1.1;AES256\n6231\n", "Ansible Vault"),
        ("{\n\t\"data\": \"ENC[AES256_GCM,data:AA==]\"\n}", "SOPS"),
        ("age-encryption.org/v1\n-> X25519", "age"),
    ] {
        for (file, line) in [
            ("[k]ey", "snapshot keygen [k]ey"),
            ("p/ca/state.json", "pki list p"),
            ("p/ca/client-ca-1-key.pem", "pki add-client p shop"),
            ("p/members/a/peer-key.pem", "pki renew p"),
        ] {
            let folder = secrets();
            fs::write(folder.path().join(file), content).unwrap();
            let (code, _, errors) = etcdutl(&folder, line);
            let names_cause = errors.contains(&format!("encrypted with {tool};"));
            assert!(code != 0 && names_cause && errors.contains(file), "{line}: {errors}");
        }
    }
}
