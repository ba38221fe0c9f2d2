//! The content of a member's data directory, with the writes that are only in its WAL.

use std::path::{Path, PathBuf};

use automation::recovery::{self, BackupEnd, Progress, Source};
use backend::OwnFile;
use backup_format::Chain;
use bootstrap::quorum_loss::{self, RecoverOptions, Recovery, Survey};
use cmdline::{Failure, Flags};
use vfs::real::RealDir;

use super::member::{Stopped, peer_urls};
use super::report;
use crate::Outcome;
use crate::recover::open_sources;

/// The state of the member's own data.
pub(super) enum OwnData {
    Missing,
    /// It is too damaged to give a database, for this reason.
    Unusable(Failure),
    Usable(Box<Data>),
}

/// The data directories of one or more members of a cluster.
pub(super) struct Data {
    pub(super) survey: Survey,
    pub(super) options: RecoverOptions,
    /// The result of their recovery.
    pub(super) recovery: Recovery,
    /// The same, for the decisions.
    pub(super) facts: recovery::Data,
}

impl OwnData {
    /// Reads the data, and says what it is.
    pub(super) fn read(
        member: &Stopped,
        flags: &Flags,
        committed_only: bool,
    ) -> Result<Self, Failure> {
        let config = member.config();
        let path = config.data_dir.display();
        if !member.swap.has_data()? {
            report("Data", &format!("none in {path}"))?;
            return Ok(Self::Missing);
        }
        // New files under a mount point would not fit the old ones that come back with the volume.
        if config.has_dedicated_wal_dir()
            && config.has_log() != config.db_path().exists()
            && !flags.bool("volume-is-lost")
        {
            let empty = if config.has_log() { config.data_dir.clone() } else { config.wal_path() };
            return Err(Failure::error(format!(
                "the member's files in {} are missing. If that volume is not mounted, mount it. If the files are gone for good, add \
                 --volume-is-lost",
                empty.display()
            )));
        }
        let data = match Data::read(member, vec![own_paths(member)], flags, committed_only) {
            Ok(data) => data,
            Err(why) => {
                report(
                    "Data",
                    &format!("{path} is damaged or unreadable, so its revision is unknown"),
                )?;
                return Ok(Self::Unusable(why));
            }
        };
        data.report()?;
        if let Some(row) = data.facts.own_member()
            && !row.name.is_empty()
            && row.name != config.name
            && row.peer_urls != peer_urls(config)
        {
            member.check_is_confirmed(&format!("has the data of {}", row.name))?;
        }
        // Only the first start needs this setting, so some installations remove it afterwards.
        if let Some(row) = data.facts.own_member()
            && member.installed.has_default_peer_url()
            && row.peer_urls != peer_urls(config)
        {
            let setting =
                member.installed.setting("initial-advertise-peer-urls", &row.peer_urls.join(","));
            return Err(Failure::error(format!(
                "the member's settings lack its peer URL. First add:\n  {setting}"
            )));
        }
        Ok(Self::Usable(Box::new(data)))
    }

    pub(super) fn usable(&self) -> Option<&Data> {
        match self {
            Self::Usable(data) => Some(data),
            Self::Missing | Self::Unusable(_) => None,
        }
    }

    pub(super) fn facts(&self) -> Option<&recovery::Data> {
        self.usable().map(|data| &data.facts)
    }

    /// Returns its revision, or 0 if that is unknown.
    pub(super) fn revision(&self) -> i64 {
        self.usable().map_or(0, |data| data.recovery.revision)
    }
}

/// Returns the member's data directory and WAL directory.
pub(super) fn own_paths(member: &Stopped) -> (PathBuf, PathBuf) {
    (member.config().data_dir.clone(), member.config().wal_path())
}

impl Data {
    /// Reads each data directory with its WAL directory.
    pub(super) fn read(
        member: &Stopped,
        paths: Vec<(PathBuf, PathBuf)>,
        flags: &Flags,
        committed_only: bool,
    ) -> Result<Self, Failure> {
        let founding = member.founding();
        let options = RecoverOptions {
            committed_only,
            name: Some(founding.name),
            peer_urls: Some(peer_urls(member.config())),
            cluster_token: founding.cluster_token,
            revision_bump: 0,
            wal: wal::Options::default(),
        };
        let survey = quorum_loss::examine(open_sources(paths, flags)?).map_err(Failure::error)?;
        let recovery = survey.dry_run(&options).map_err(Failure::error)?;
        let contents = survey.contents();
        // A damaged record counts as missing: these commands are the way out of damage, and replace the file.
        let read = |file| contents.first().and_then(|content| read_own_file(&content.path, file));
        let progress = read(OwnFile::AutoJoin).and_then(|json| serde_json::from_slice(&json).ok());
        let facts = recovery::Data {
            name: member.config().name.clone(),
            member_id: contents.first().and_then(|content| content.member_id),
            members: recovery.members.clone(),
            is_intact: contents.iter().all(|content| content.problems.is_empty()),
            is_removed: progress == Some(Progress::REMOVED),
            has_v2_content: recovery.has_v2_content,
            last_index: recovery.last_index,
            end: Source {
                cluster_id: survey.cluster_id(),
                term: survey.term(recovery.last_index),
                revision: recovery.revision,
                committed_revision: recovery.committed_revision,
            },
            recovered: read(OwnFile::Recovered).and_then(|json| serde_json::from_slice(&json).ok()),
            origin: read(OwnFile::Origin)
                .and_then(|json| serde_json::from_slice(&json).ok())
                .unwrap_or_default(),
        };
        Ok(Self { survey, options, recovery, facts })
    }

    pub(super) fn report(&self) -> Outcome {
        let contents = self.survey.contents();
        let paths =
            Vec::from_iter(contents.iter().map(|content| content.path.display().to_string()));
        let Recovery { revision, last_index, .. } = &self.recovery;
        let term = self.facts.end.term.map_or("unknown".to_owned(), |term| term.to_string());
        let paths = paths.join(" and ");
        report(
            "Data",
            &format!("revision {revision} (raft term {term}, index {last_index}) in {paths}"),
        )?;
        for problem in contents.iter().flat_map(|content| &content.problems) {
            report("Damage", problem)?;
        }
        Ok(())
    }

    /// Returns the end of a chain of this data's cluster.
    pub(super) fn backup_end(&self, chain: &Chain) -> BackupEnd {
        crate::recover::backups::end_of(chain, &self.survey)
    }
}

fn read_own_file(data: &Path, file: OwnFile) -> Option<Vec<u8>> {
    file.read(&*RealDir::open(data.join("member")).ok()?).ok()?
}
