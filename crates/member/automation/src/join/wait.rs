//! The reasons why `--auto-join` waits.

use ids::{ClusterId, MemberId};

/// The member of a pod cannot be stopped for `etcdutl recover --in-place`.
const IN_HELM: &str = "install a new release from that member's volume instead: see \"Recover from a lost quorum\" in reference/chart.md \
    of the manual";

/// Why the member cannot go on yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message describes its variant")]
pub enum Wait {
    #[error(
        "cluster {id} responds at the URL of {name}, but {why}. If that is the right cluster, correct --initial-cluster and \
         --initial-cluster-token; otherwise correct that URL"
    )]
    Foreign { id: ClusterId, name: String, why: &'static str },
    #[error(
        "member {0} has this member's peer URL, and other members are connected to it. If this machine is a clone, give it its own name \
         and URL"
    )]
    PredecessorIsAlive(MemberId),
    #[error(
        "member {0} has this member's peer URL, but a majority has not dialled this process there. If this lasts, check DNS and \
         firewalls, and that this machine is no clone. If that member is gone for good, run `etcdctl member remove {0}`"
    )]
    NotDialled(MemberId),
    #[error(
        "other voters ({others}) have replaced themselves within --auto-join-replace-interval. Check that the data volumes are mounted. To \
         replace this member now, run `etcdctl member remove {id}`"
    )]
    TooManyReplacements { id: MemberId, others: String },
    #[error("this learner is not promoted, because {0}")]
    Unfit(&'static str),
    #[error(
        "this member cannot reach its own peer URL ({0}). If this lasts, check DNS, --initial-advertise-peer-urls and the peer \
         certificates"
    )]
    OwnUrlSilent(String),
    #[error(
        "another process responds at this member's peer URL. If this lasts, stop one of them, or give this member its own name and URL"
    )]
    Duplicate,
    #[error(
        "member {id} has this member's name, but the peer URLs {urls}. Choose another name or, if that member is gone for good, run \
         `etcdctl member remove {id}`"
    )]
    NameTaken { id: MemberId, urls: String },
    #[error(
        "no running cluster was found, and {name} may have its data: {error}. A new cluster is bootstrapped only when all members of \
         --initial-cluster run with --auto-join and have no data"
    )]
    Unknown { name: String, error: String },
    #[error(
        "no running cluster was found; only {0}, the first member of --initial-cluster, bootstraps a new one"
    )]
    NotFirst(String),
    #[error(
        "no running cluster was found, and --auto-join-bootstrap is false or --initial-cluster-state is existing. Start the other members. If \
         none has its data, stop one, and run `etcdutl snapshot restore --in-place` there. With Helm, install the release again instead, \
         from a backup. To create a new, empty cluster, start the members with --initial-cluster-state=new"
    )]
    BootstrapForbidden,
    #[error(
        "no running cluster was found; listening for members that --initial-cluster does not list"
    )]
    Listening,
    #[error(
        "members of cluster {0} still dial this member's peer URL. Add them to --initial-cluster to join them, or stop them to allow \
         a new cluster"
    )]
    Dialled(ClusterId),
    #[error(
        "no running cluster was found, and {0} has data from an earlier membership. Start the other members. If they are lost, run \
         `etcdutl recover` on that data"
    )]
    OldData(String),
    #[error(
        "the members of --initial-cluster belong to different clusters ({0}). Stop the members of the wrong cluster, and run `etcdutl \
         reset` on each. Keep their old data: it may have writes that the right cluster lacks"
    )]
    SeveralClusters(String),
    #[error("no voter of the cluster has published a client URL yet")]
    NoEndpoint,
    #[error(
        "the voters advertise only client URLs without TLS ({0}). The password is not sent there, because this member's own client \
         URLs use TLS, or --auto-join-trusted-ca-file is set"
    )]
    NoTls(String),
    #[error(
        "the cluster has no quorum, or its client URL cannot be reached ({0}). Start its other members; if a majority is lost for \
         good, run `etcdutl recover --in-place` on a remaining member. With Helm, {in_helm}",
        in_helm = IN_HELM
    )]
    NoQuorum(String),
    #[error(
        "the cluster has no quorum, because too many of its voters have no data. If their volumes are only unmounted, mount them and \
         restart those members. Otherwise stop a remaining member, run `etcdutl recover --in-place` \
         there, and start it again; this member then joins it. (A voter that was just added with `member add` must start without \
         --auto-join.) With Helm, {in_helm}",
        in_helm = IN_HELM
    )]
    LostQuorum,
    #[error(
        "{0}. Joining needs the permissions of `member add`: check --auto-join-user, --auto-join-password-file and \
         --auto-join-cert-file"
    )]
    Credentials(String),
    #[error("the cluster allows no further learner until {0} is promoted or removed")]
    OtherLearner(String),
    #[error(
        "the cluster accepts a change only when its members have been connected for 5 seconds ({0})"
    )]
    Unhealthy(String),
    #[error(
        "the cluster accepts no new member while {name} at {urls} is down. Start that member or, if it is gone for good, run `etcdctl \
         member remove {id}`"
    )]
    MemberDown { id: MemberId, name: String, urls: String },
    #[error("this learner is catching up with the leader")]
    CatchingUp,
    #[error("{0}")]
    Refused(String),
}
