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
        "other members still run: {running}.\nThe quorum is not lost. If you still want a new cluster, stop those members first. To \
         bring back this member, run:"
    )]
    QuorumNotLost { running: String, steps: Vec<Step> },
    #[error(
        "other members still run: {running}.\nIf the quorum is lost for good, stop those members too. Then run the recovery on the \
         member whose data has the highest raft term. If several members have that term, choose the one with the highest index. `etcdutl \
         recover --in-place --dry-run` shows the term and the index."
    )]
    OwnClusterRuns { running: String },
    #[error(
        "other members still run: {running}.\nThose members are in another cluster, so do not start this member beside them. If you want \
         a new cluster, stop those members first. Join the other cluster only if it was recovered or restored from your data:"
    )]
    OtherClusterRuns { running: String, peer: String },
    #[error(
        "other members still run: {running}.\nIf you want a new cluster, stop those members first. If their cluster works and has your \
         data, join that cluster:"
    )]
    PeersRun { running: String, peer: String },
    #[error(
        "the old cluster still runs: {writer} has just written to its backups.\nIf this machine is only cut off, repair the network, and \
         start the member. If you want a new cluster, first stop the other members, or power them off."
    )]
    BackupsGrow { writer: String },
    #[error(
        "a later cluster has replaced the cluster that this data belongs to.\nIf the later cluster runs, join it with `etcdutl reset`. \
         If it does not run, recover one of its members, or run `etcdutl snapshot restore --in-place`. To go back to this data, add \
         --discard-later-cluster."
    )]
    Replaced,
    #[error(
        "this member's data is later than the backups.\nTo restore the backups anyway, add {flags}. To keep the member's data, run:"
    )]
    DataIsLater { flags: String, keep: Step },
    #[error(
        "cluster {cluster} ({members}) may lack the writes of {name}: {why}.\nIf the running cluster has the right data (for example, it \
         removed this member), add --skip-revision-check. If {name} has the right data, stop {members}, and run:"
    )]
    NotLater { cluster: ClusterId, members: String, name: String, why: String },
    #[error(
        "the member has to be added by hand: {obstacle}.\nDo not start the member yet. Change its settings, and then repeat this \
         command:"
    )]
    WrongSettings { obstacle: Obstacle, steps: Vec<Step> },
    #[error(
        "the settings do not show which program runs this member, and with these settings the original etcd would start an empty \
         cluster.\nName the member's unit or manifest with --settings. Or change its settings, and then repeat this command:"
    )]
    UnknownProgram { steps: Vec<Step> },
    #[error(
        "systemd would start the member with an earlier version of its unit.\nRun the following command, and then try again:"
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
