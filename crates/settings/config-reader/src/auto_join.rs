//! Reads `--auto-join` and the flags that belong to it.

use config::{AutoJoin, JoinPassword};

use super::lookup::Lookup;

/// Returns `None` without `--auto-join`. The other flags are then ignored, so that one switch turns the feature off.
pub(crate) fn build(get: &Lookup<'_>, has_discovery: bool) -> Result<Option<AutoJoin>, String> {
    if !get.boolean("auto-join")? {
        return Ok(None);
    }
    if has_discovery {
        return Err(
            "--auto-join needs --initial-cluster, and cannot be used with discovery".to_owned()
        );
    }
    let password =
        match (get.optional("auto-join-password-file"), get.optional("auto-join-password")) {
            (Some(_), Some(_)) => {
                return Err(
                    "set only one of --auto-join-password-file and --auto-join-password".to_owned()
                );
            }
            (Some(path), None) => Some(JoinPassword::File(path.into())),
            (None, text) => text.map(JoinPassword::Text),
        };
    let user = get.text("auto-join-user");
    if user.contains(':') {
        return Err("--auto-join-user takes only a name; use --auto-join-password-file".to_owned());
    }
    let certificate =
        tls::Pair::of(&get.text("auto-join-cert-file"), &get.text("auto-join-key-file"))
            .map_err(|_| "--auto-join-cert-file and --auto-join-key-file need each other")?;
    Ok(Some(AutoJoin {
        may_bootstrap: get.boolean("auto-join-bootstrap")?,
        after_removal: get.boolean("auto-join-after-removal")?,
        only: get.list("auto-join-only"),
        user,
        password,
        certificate,
        trusted_ca: get.optional("auto-join-trusted-ca-file").map(Into::into),
    }))
}

#[cfg(test)]
mod tests {
    use crate::read;

    #[test]
    fn auto_join_is_off_by_default_and_hides_its_password() {
        let password = ("ETCD_AUTO_JOIN_PASSWORD".to_owned(), "s3cret".to_owned());
        assert_eq!(read(&[], std::slice::from_ref(&password)).unwrap().config.auto_join, None);
        let parsed = read(&["--auto-join".to_owned()], &[password]).unwrap();
        assert!(!format!("{parsed:?}").contains("s3cret"));
        let settings = parsed.config.auto_join.unwrap();
        assert!(settings.may_bootstrap && !settings.after_removal && settings.password.is_some());
    }

    #[test]
    fn auto_join_refuses_settings_that_contradict_each_other() {
        for (flags, error) in [
            ("--discovery-srv=example.com", "cannot be used with discovery"),
            ("--auto-join-password=a --auto-join-password-file=b", "set only one"),
            ("--auto-join-user=root:a", "only a name"),
            ("--auto-join-cert-file=a", "need each other"),
        ] {
            let args: Vec<String> =
                flags.split(' ').chain(["--auto-join"]).map(Into::into).collect();
            let refused = format!("{:?}", read(&args, &[]).unwrap_err());
            assert!(refused.contains(error), "{refused}");
        }
    }
}
