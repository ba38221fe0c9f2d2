//! The reasons why a command changes nothing, and the steps that it prints.

use ids::ClusterId;

use super::Obstacle;

/// Something that the operator does for a member. `etcdutl` makes the command from the member's installation.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Step {
    /// Stops the member.
    Stop,
    /// Starts it.
    Start,
    /// `etcdutl recover --in-place`.
    Recover,
    /// `etcdutl reset`, with the peer URLs of a running member.
    Reset(String),
    /// Gives this flag this value in its settings.
    Set(&'static str, String),
    /// Makes its supervisor read the changed settings.
    ReloadSettings,
    /// `etcdctl member remove`.
    RemoveMember(u64),
    /// `etcdctl member add --learner`.
    AddLearner,
    /// `etcdctl member promote`.
    Promote,
}

/// Why a command changes nothing. The message follows "because", and leads to the [steps](Self::steps).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message describes its variant")]
pub enum Refusal {
    #[error(
        "other members still run: {running}.\nThe quorum is not lost. For a new cluster, stop them first. To bring back this member, run:"
    )]
    QuorumNotLost { running: String, steps: Vec<Step> },
    #[error(
        "other members still run: {running}.\nIf the quorum is lost for good, stop them too. Then recover on the member whose data has the \
         highest raft term, and among those the highest index. `etcdutl recover --in-place --dry-run` shows both."
    )]
    OwnClusterRuns { running: String },
    #[error(
        "other members still run: {running}.\nThey are in another cluster, so do not start this member beside them. For a new cluster, \
         stop them first. Join the other cluster only if it was recovered or restored from your data:"
    )]
    OtherClusterRuns { running: String, peer: String },
    #[error(
        "other members still run: {running}.\nFor a new cluster, stop them first. If their cluster works and has your data, join it:"
    )]
    PeersRun { running: String, peer: String },
    #[error(
        "the old cluster still runs: {writer} has just written to its backups.\nIf this machine is only cut off, repair the network, and \
         start the member. For a new cluster, first stop the other members, or power them off."
    )]
    BackupsGrow { writer: String },
    #[error(
        "a later cluster has replaced the one of this data.\nIf that cluster runs, join it with `etcdutl reset`. Otherwise recover one of \
         its members, or run `etcdutl snapshot restore --in-place`. To go back to this data, add --discard-later-cluster."
    )]
    Replaced,
    #[error(
        "this member's data is later than the backups.\nTo restore them all the same, add {flags}. To keep the data, run:"
    )]
    DataIsLater { flags: String, keep: Step },
    #[error(
        "cluster {cluster} ({members}) may lack the writes of {name}: {why}.\nIf the running cluster has the right data (for example, it \
         removed this member), add --skip-revision-check. If {name} has the right data, stop {members}, and run:"
    )]
    NotLater { cluster: ClusterId, members: String, name: String, why: String },
    #[error(
        "the member has to be added by hand: {obstacle}.\nDo not start it yet. Change its settings, and then repeat this command:"
    )]
    WrongSettings { obstacle: Obstacle, steps: Vec<Step> },
    #[error(
        "the settings do not show which program runs this member, and with them etcd would start an empty cluster.\nName the member's unit \
         or manifest with --settings. Or change its settings, and then repeat this command:"
    )]
    UnknownProgram { steps: Vec<Step> },
    #[error(
        "systemd would start the member with an earlier version of its unit.\nRun this, and then repeat the command:"
    )]
    StaleUnit,
}

impl Refusal {
    /// Returns the steps that the message leads to.
    #[must_use]
    pub fn steps(&self) -> Vec<Step> {
        match self {
            Self::QuorumNotLost { steps, .. }
            | Self::WrongSettings { steps, .. }
            | Self::UnknownProgram { steps } => steps.clone(),
            Self::OtherClusterRuns { peer, .. } | Self::PeersRun { peer, .. } => {
                vec![Step::Reset(peer.clone())]
            }
            Self::DataIsLater { keep, .. } => vec![keep.clone()],
            Self::StaleUnit => vec![Step::ReloadSettings],
            Self::NotLater { .. } => vec![Step::Recover],
            Self::OwnClusterRuns { .. } | Self::BackupsGrow { .. } | Self::Replaced => Vec::new(),
        }
    }
}
