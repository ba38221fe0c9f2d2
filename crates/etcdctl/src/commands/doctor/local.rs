//! Reads the settings of the member that is installed on this machine.

use std::collections::BTreeSet;

use address::Url;
use automation::recovery::{Hindrance, StartFiles};
use diagnosis::LocalMember;
use launch::{Installed, NotFound};

/// The member on this machine, and its way to the others.
pub(super) struct Installation {
    pub(super) member: LocalMember,
    pub(super) peer_tls: tls::Settings,
    /// Its own peer URLs, and those of its `--initial-cluster`.
    pub(super) peer_urls: BTreeSet<String>,
    /// The names and peer URLs in its `--initial-cluster`.
    pub(super) listed: Vec<(String, String)>,
}

/// Returns `None` if this machine has no member. The package may be installed only for its tools.
pub(super) fn find() -> Result<Option<Installation>, String> {
    let installed = match Installed::find() {
        Ok(installed) if installed.is_in_use() => installed,
        Ok(_) | Err(NotFound::Nowhere | NotFound::InPod | NotFound::Unused(_)) => return Ok(None),
        Err(NotFound::Several(_) | NotFound::MayBeAnother { .. }) => {
            return Err(
                "it may have several members, so give doctor the endpoints of a cluster".to_owned()
            );
        }
        Err(error) => return Err(error.to_string()),
    };
    let config = &installed.config;
    let files = StartFiles::read(|name| std::fs::read(config.member_dir().join(name)));
    let hindrance = files.and_then(|files| files.check()).err();
    // The member's user may be able to read a file that the caller cannot.
    let hindrance = hindrance.filter(|found| !matches!(found, Hindrance::Unreadable { .. }));
    let member = LocalMember {
        name: config.name.clone(),
        peer_urls: config.initial_advertise_peer_urls.iter().map(Url::without_password).collect(),
        log_command: installed.log_command(),
        down_evidence: None,
        hindrance: hindrance.map(|hindrance| hindrance.to_string()),
    };
    let mut peer_urls = BTreeSet::from_iter(member.peer_urls.clone());
    let mut listed = Vec::new();
    for (name, urls) in &config.initial_cluster {
        listed.extend(urls.iter().map(|url| (name.clone(), url.without_password())));
    }
    peer_urls.extend(listed.iter().map(|(_, url)| url.clone()));
    Ok(Some(Installation {
        member,
        peer_tls: join_client::tool_peer_tls(config),
        peer_urls,
        listed,
    }))
}
