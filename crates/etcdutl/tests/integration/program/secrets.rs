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

fn secrets() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    shell(&folder, "chmod 700 .; printf '*.log' >.gitignore");
    for line in ["pki init p --initial-cluster a=https://127.0.0.1:2380", "snapshot keygen [k]ey"] {
        let (code, _, errors) = etcdutl(&folder, line);
        assert_eq!((code, errors.as_str()), (0, ""));
    }
    folder
}

#[test]
fn git_stages_no_new_key_even_if_the_repository_comes_later() {
    let folder = secrets();
    let staged = shell(&folder, "touch a.log key; git init -q; git add -A; git ls-files");
    assert_eq!(staged, ".gitignore\nkey\n");
}

#[test]
fn git_stages_no_new_key_after_the_ignore_file_was_reset() {
    let folder = tempfile::tempdir().unwrap();
    shell(&folder, "git init -q; mkdir sub; touch .gitignore sub/.gitignore; git add -A");
    for line in ["snapshot keygen key", "snapshot keygen sub/[k]ey"] {
        assert_eq!(etcdutl(&folder, line).0, 0);
    }
    let staged = shell(&folder, "git checkout -q .; touch sub/key; git add -A; git ls-files");
    assert_eq!(staged, ".gitignore\nsub/.gitignore\nsub/key\n");
}

#[test]
fn exposed_keys_get_a_warning() {
    let filter = "echo '* filter=hide' >.gitattributes";
    let hide = format!("{filter}; git config filter.hide.clean base64");
    let decrypted = format!("{hide}; git add -A; rm .gitattributes; touch -d yesterday ?k* p/ca/*");
    for (script, expected) in [
        ("true", "would stage"),
        ("git add -A; echo '*' >.gitignore", "git has private keys"),
        ("echo '*' >.gitignore", ""),
        (filter, "would stage"),
        (&hide, ""),
        (&format!("{hide}; git add -A"), ""),
        (&decrypted, "would stage"),
        ("rm -r .git; chmod -R a+rX .", "all users of this machine"),
        ("rm -r .git; chmod -R a+rX ./*", ""),
    ] {
        let folder = secrets();
        shell(&folder, &format!("git init -q; rm .gitignore p/.gitignore; {script}"));
        for line in ["pki list p", "pki add-client p shop", "snapshot keygen --show [k]ey"] {
            let (code, _, errors) = etcdutl(&folder, line);
            let is_right = errors.contains(expected) && errors.is_empty() == expected.is_empty();
            assert!(code == 0 && is_right, "{script}: {line}: {errors}");
        }
    }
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
