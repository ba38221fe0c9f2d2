use bytes::Bytes;

use super::*;

const NEW: ConfChangeRules<'static> = ConfChangeRules::New { learners_max: 1 };

fn member(id: u64, url: &str) -> Member {
    Member { id, peer_urls: vec![url.to_owned()], ..Member::default() }
}

fn learner(id: u64, url: &str) -> Member {
    Member { is_learner: true, ..member(id, url) }
}

/// A cluster with members 1 and 2, and learner 3.
fn cluster() -> Membership {
    let mut membership = Membership::default();
    for member in [member(1, "http://a:1"), member(2, "http://b:1"), learner(3, "http://c:1")] {
        membership.change(Change::Add(member), &NEW, None);
    }
    membership
}

#[test]
fn conf_change_validation_returns_etcds_errors() {
    let mut membership = cluster();
    membership.change(Change::Remove(2), &NEW, None);
    let check =
        |change, expected| assert_eq!(membership.validate(&change, &NEW), expected, "{change:?}");
    check(Change::Add(member(4, "http://d:1")), Ok(()));
    check(Change::Add(member(1, "http://d:1")), Err(RequestError::MemberExists));
    check(Change::Add(member(2, "http://d:1")), Err(RequestError::MemberRemoved));
    check(Change::Add(member(4, "http://a:1")), Err(RequestError::PeerUrlExists));
    check(Change::Add(learner(4, "http://d:1")), Err(RequestError::TooManyLearners));
    check(Change::Promote(3), Ok(()));
    check(Change::Promote(1), Err(RequestError::MemberNotLearner));
    check(Change::Promote(9), Err(RequestError::MemberNotFound));
    check(Change::Update(member(1, "http://a:1")), Ok(()));
    check(Change::Update(member(1, "http://c:1")), Err(RequestError::PeerUrlExists));
    check(Change::Update(member(9, "http://x:1")), Err(RequestError::MemberNotFound));
    check(Change::Remove(9), Err(RequestError::MemberNotFound));
    check(Change::Remove(2), Err(RequestError::MemberRemoved));
    check(Change::Remove(3), Ok(()));
}

#[test]
fn member_update_keeps_the_learner_flag() {
    let mut membership = cluster();
    membership.change(Change::Update(member(3, "http://z:1")), &NEW, None);
    let member = membership.member(3).unwrap();
    assert!(member.is_learner);
    assert_eq!(member.peer_urls, ["http://z:1"]);
}

#[test]
fn conf_change_context_matches_etcds_json() {
    let check = |context: ConfChangeContext, text: &str| {
        assert_eq!(String::from_utf8(context.encode()).unwrap(), text);
        assert_eq!(ConfChangeContext::decode(text.as_bytes()).unwrap(), context);
    };
    let named = Member { name: "m1".into(), ..member(u64::MAX, "http://a:1") };
    check(
        ConfChangeContext { member: named, is_promote: false },
        r#"{"id":18446744073709551615,"peerURLs":["http://a:1"],"name":"m1"}"#,
    );
    check(
        ConfChangeContext { member: learner(5, "http://a:1"), is_promote: true },
        r#"{"id":5,"peerURLs":["http://a:1"],"isLearner":true,"isPromote":true}"#,
    );
    let promote =
        ConfChangeContext::decode(br#"{"id":5,"peerURLs":null,"isPromote":true}"#).unwrap();
    assert_eq!((promote.member.id, promote.is_promote), (5, true));
}

#[test]
fn conf_change_decode_error_names_the_problem() {
    let change = |kind: ConfChangeType, context: &'static str| ConfChange {
        r#type: kind.into(),
        node_id: 5,
        context: Some(Bytes::from_static(context.as_bytes())),
        ..Default::default()
    };
    let add = ConfChangeType::ConfChangeAddNode;
    assert!(matches!(Change::decode(&change(add, r#"{"id":5}"#)), Ok(Change::Add(_))));
    let error = Change::decode(&change(add, r#"{"id":6}"#)).unwrap_err();
    assert_eq!(error, "conf change of node 5 has the context of member 6");
    assert!(
        Change::decode(&change(add, "{")).unwrap_err().starts_with("context of a conf change: ")
    );
    let unknown = ConfChange { r#type: 9, ..Default::default() };
    assert_eq!(Change::decode(&unknown).unwrap_err(), "conf change of unknown type 9");
}
