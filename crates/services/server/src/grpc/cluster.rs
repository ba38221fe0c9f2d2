//! The Cluster service: lists, adds, removes, updates and promotes members. Its response headers have no revision.

use proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use tonic::Status;

use super::call::Call;
use super::{admission, status};
use crate::ops::membership::{self, PeerUrls};

pub(super) async fn member_add(
    call: &Call,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Status> {
    let peer_urls = PeerUrls::parse(&request.peer_urls)?;
    membership::may_add(call.server(), request.is_learner)?;
    admission::catch_up(call).await?;
    let (member, members) = membership::add(call.server(), peer_urls, request.is_learner).await?;
    let header = Some(call.server().bare_header());
    Ok(MemberAddResponse { header, member, members })
}

pub(super) async fn member_remove(
    call: &Call,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Status> {
    membership::may_remove(call.server(), request.id)?;
    admission::catch_up(call).await?;
    let members = membership::remove(call.server(), request.id).await?;
    Ok(MemberRemoveResponse { header: Some(call.server().bare_header()), members })
}

pub(super) async fn member_update(
    call: &Call,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, Status> {
    let members = membership::update(call.server(), request.id, &request.peer_urls).await?;
    Ok(MemberUpdateResponse { header: Some(call.server().bare_header()), members })
}

pub(super) async fn member_list(
    call: &Call,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        call.server().raft.linearizable().await.map_err(|refusal| status::of(&refusal))?;
    }
    let members = membership::list(call.server());
    Ok(MemberListResponse { header: Some(call.server().bare_header()), members })
}

pub(super) async fn member_promote(
    call: &Call,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Status> {
    let id = request.id;
    let members = membership::promote(call.server(), id, call.credentials().token()).await?;
    Ok(MemberPromoteResponse { header: Some(call.server().bare_header()), members })
}
