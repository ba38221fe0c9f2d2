use super::*;
use crate::facts::{Backups, Certificate, Elections, Link, RestoreConflict};

const NAMES: [&str; 3] = ["a", "b", "c"];

fn healthy() -> Cluster {
    let member = |name: &str| {
        let link = |to: &&str| Link {
            to: (*to).to_owned(),
            is_up: true,
            rtt_seconds: Some(0.001),
            ..Link::default()
        };
        let facts = Facts {
            version: "3.7.4".to_owned(),
            is_retcd: true,
            has_leader: true,
            links: NAMES.iter().filter(|to| **to != name).map(link).collect(),
            ..Facts::default()
        };
        let info = MemberInfo { id: name.to_owned(), ..MemberInfo::default() };
        Member { info, facts: Some(facts), ..Member::default() }
    };
    Cluster { members: NAMES.map(member).into(), ..Cluster::default() }
}

/// Changes the facts of member `a`, and returns the findings as `check member`.
fn findings(change: impl FnOnce(&mut Facts)) -> Vec<String> {
    let mut cluster = healthy();
    change(cluster.members[0].facts.as_mut().unwrap());
    let name = |found: &Finding| {
        format!("{} {}", found.check.name(), found.member.as_deref().unwrap_or("-"))
    };
    diagnose(&cluster).findings.iter().map(name).collect()
}

const NONE: [&str; 0] = [];

#[test]
fn member_that_only_its_peers_reach_is_unchecked_and_not_down() {
    let mut cluster = healthy();
    (cluster.members[1].facts, cluster.members[2].facts) = (None, None);
    let diagnosis = diagnose(&cluster);
    assert_eq!(diagnosis.findings, []);
    assert_eq!(diagnosis.unchecked[0].members, ["b", "c"]);
}

#[test]
fn member_that_has_given_way_is_not_simply_to_be_started() {
    let advice = |hindrance: Option<&str>| {
        let local = LocalMember {
            down_evidence: Some("connection refused".into()),
            hindrance: hindrance.map(str::to_owned),
            ..LocalMember::default()
        };
        let cluster = Cluster { local: Some(local), ..Cluster::default() };
        diagnose_silence(&cluster, &[], &[]).findings.remove(0).advice
    };
    assert!(advice(None).starts_with("Start the member"));
    assert!(advice(Some("a separate cluster runs")).contains("follow the message"));
}

#[test]
fn http_listener_beside_certificates_is_reported() {
    assert_eq!(
        findings(|facts| facts.plaintext_flags.push("listen-peer-urls".into())),
        ["plaintext a"]
    );
}

#[test]
fn stuck_member_is_critical_and_is_never_to_be_replaced() {
    let mut cluster = Cluster { committed_before: 9, ..healthy() };
    for member in &mut cluster.members[1..] {
        member.facts.as_mut().unwrap().applied_index = 9;
    }
    let stuck = crate::Stuck { cause: "slow-link".into(), peers: vec!["b".into()] };
    cluster.members[0].facts.as_mut().unwrap().stuck = Some(stuck);
    cluster.members[1].facts.as_mut().unwrap().links[0].loses_large_packets = true;
    let [stuck, link] = &diagnose(&cluster).findings[..] else {
        panic!("{:?}", diagnose(&cluster))
    };
    assert_eq!((stuck.check, stuck.severity), (Check::StuckMember, Severity::Critical));
    assert!(stuck.evidence.ends_with("its link to b"), "{stuck:?}");
    assert_eq!(link.severity, Severity::Critical);
    assert!(link.evidence.starts_with("large packets from b to a are lost"), "{link:?}");
    assert!(!format!("{stuck:?}{link:?}").contains("replace"));
}

#[test]
fn lower_revision_is_a_difference_only_after_the_same_entries() {
    for (applied, revision, expected) in
        [(9, 5, None), (9, 4, Some("damage")), (8, 4, Some("lagging-member"))]
    {
        let mut cluster = Cluster { committed_before: 9, revision_before: Some(5), ..healthy() };
        for (member, state) in
            cluster.members.iter_mut().zip([(applied, revision), (9, 5), (10, 6)])
        {
            let facts = member.facts.as_mut().unwrap();
            (facts.applied_index, facts.revision) = (state.0, Some(state.1));
        }
        assert_eq!(diagnose(&cluster).findings.first().map(|found| found.check.name()), expected);
    }
}

#[test]
fn refused_reload_is_reported() {
    assert_eq!(findings(|facts| facts.has_refused_reload = true), ["restart a"]);
}

#[test]
fn link_is_broken_if_one_side_cannot_dial_but_not_while_raft_reconnects() {
    assert_eq!(findings(|facts| facts.links.iter_mut().for_each(|link| link.is_up = false)), NONE);
    let refused = Link { to: "b".into(), error: Some("refused".into()), ..Link::default() };
    assert_eq!(findings(|facts| facts.links[0] = refused), ["broken-link -"]);
}

#[test]
fn conflict_after_a_restore_is_the_only_finding_and_has_a_command_that_passes() {
    for (conflict, evidence, command) in [
        (RestoreConflict::PeerDataIsOld, "b was left out of the restore of a", "etcdutl reset"),
        (
            RestoreConflict::DifferentRestores,
            "a and b were restored from different data",
            "etcdutl reset",
        ),
        (
            RestoreConflict::OwnDataIsOld,
            "a was left out of the restore of b",
            "etcdutl reset --skip-revision-check",
        ),
    ] {
        let mut cluster = healthy();
        cluster.members[0].facts.as_mut().unwrap().links[0] =
            Link { to: "b".into(), restore_conflict: Some(conflict), ..Link::default() };
        cluster.members[1].facts = None;
        let found = diagnose(&cluster).findings;
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].member.as_deref(), Some("b"));
        assert_eq!((found[0].evidence.as_str(), found[0].command.as_str()), (evidence, command));

        for facts in cluster.members.iter_mut().filter_map(|member| member.facts.as_mut()) {
            facts.has_leader = false;
        }
        assert_eq!(diagnose(&cluster).findings[0].command, cluster.recheck());
    }
}

#[test]
fn client_port_links_and_lag_are_not_blamed_while_the_volume_is_full() {
    let mut cluster = healthy();
    cluster.members[0].client_url_error = Some("connection reset".to_owned());
    assert_eq!(diagnose(&cluster).findings[0].check.name(), "client-port");
    cluster.members[0].facts.as_mut().unwrap().refuses_clients = true;
    cluster.committed_before = 1;
    for member in &mut cluster.members {
        let is_full = member.info.id == "a";
        member.facts.as_mut().unwrap().applied_index = u64::from(!is_full);
        for link in &mut member.facts.as_mut().unwrap().links {
            link.is_up = !is_full && link.to != "a";
        }
    }
    let names = |cluster: &Cluster| -> Vec<_> {
        diagnose(cluster).findings.iter().map(|finding| finding.check.name()).collect()
    };
    // With room it should be catching up.
    let found = names(&cluster);
    assert!(found.contains(&"lagging-member") && !found.contains(&"client-port"), "{found:?}");
    cluster.members[0].facts.as_mut().unwrap().is_short_of_space = true;
    let found = names(&cluster);
    assert!(
        ["lagging-member", "client-port", "broken-link"].iter().all(|name| !found.contains(name))
    );
}

#[test]
fn status_is_ok_only_if_all_checks_ran() {
    let mut cluster = healthy();
    for facts in cluster.members.iter_mut().flat_map(|member| &mut member.facts) {
        (facts.wal_fsync, facts.backend_commit) =
            (Some(Default::default()), Some(Default::default()));
        (facts.db_bytes, facts.db_in_use_bytes, facts.alarms) =
            (Some(1), Some(1), Some(Vec::new()));
        facts.compacts_automatically = Some(true);
        facts.restart_problems = Some(Default::default());
        facts.volumes = vec![crate::Volume { free_bytes: 1 << 40, ..Default::default() }];
    }
    assert_eq!(diagnose(&cluster).status(&cluster), Status::Ok);
    cluster.members[2].facts.as_mut().unwrap().volumes.clear();
    assert_eq!(diagnose(&cluster).status(&cluster), Status::Incomplete);
}

#[test]
fn member_is_not_called_down_if_no_peer_can_report_on_it() {
    let mut cluster = healthy();
    cluster.members[0].facts =
        Some(Facts { has_leader: true, is_status_only: true, ..Facts::default() });
    (cluster.members[1].facts, cluster.members[2].facts) = (None, None);
    let diagnosis = diagnose(&cluster);
    assert_eq!(diagnosis.status(&cluster), Status::Incomplete, "{diagnosis:?}");
}

#[test]
fn name_of_a_member_stays_text_in_findings_and_commands() {
    let mut cluster = healthy();
    cluster.members[0].info.name = "-a\n\u{202e}$(x)".into();
    cluster.members[0].facts.as_mut().unwrap().damage = vec!["wal".into()];
    let found = diagnose(&cluster).findings.remove(0);
    assert!(found.summary.ends_with(r"-a\u000a\u202e$(x)"), "{found:?}");
    assert!(found.command.ends_with(r" -- a $'-a\012\342\200\256$(x)'"), "{found:?}");
}

#[test]
fn short_lived_certificate_is_reported_only_late_in_its_life() {
    let with = |remaining_seconds| {
        let certificate =
            Certificate { flag: "cert-file".into(), lifetime_seconds: 86_400, remaining_seconds };
        findings(|facts| facts.certificates.push(certificate))
    };
    assert_eq!(with(30_000), NONE);
    assert_eq!([with(20_000), with(-5)], [["certificate a"]; 2]);
}

#[test]
fn elections_over_a_long_uptime_count_by_their_rate() {
    let with = |count| {
        findings(|facts| facts.elections = Some(Elections { window_seconds: 9000.0, count }))
    };
    assert_eq!(with(39), NONE);
    assert_eq!(with(40), ["frequent-elections -"]);
}

#[test]
fn backup_is_stale_after_two_intervals_or_with_a_late_log() {
    let with = |age_seconds, log_lag_seconds| {
        let backups = Backups {
            interval_seconds: 3600.0,
            age_seconds,
            log_lag_seconds,
            ..Backups::default()
        };
        findings(|facts| facts.backups = Some(backups.clone()))
    };
    assert_eq!([with(None, None), with(Some(7300.0), Some(9.0))], [NONE; 2]);
    assert_eq!([with(Some(8000.0), None), with(Some(1.0), Some(700.0))], [["stale-backup -"]; 2]);
}

#[test]
fn old_patch_release_is_critical_only_beside_a_safe_one() {
    assert_eq!(
        findings(|facts| facts.version = "3.5.1".into()),
        ["version-mix a", "version-mix -"]
    );
    let mut cluster = healthy();
    cluster
        .members
        .iter_mut()
        .flat_map(|member| &mut member.facts)
        .for_each(|facts| facts.version = "3.5.1".into());
    assert_eq!(diagnose(&cluster).findings, []);
}

#[test]
fn facts_of_a_newer_or_older_release_can_be_read() {
    let facts: Facts = serde_json::from_str(r#"{"id":"a","from_the_future":[1]}"#).unwrap();
    assert_eq!(facts, Facts { id: "a".into(), ..Facts::default() });
}

#[test]
fn guessed_member_may_have_been_removed_and_is_not_down() {
    let mut cluster = Cluster { is_list_guessed: true, ..healthy() };
    let removed = |id: &str| Member {
        info: MemberInfo { id: id.into(), ..MemberInfo::default() },
        ..Member::default()
    };
    cluster.members.extend(["x", "y", "z"].map(removed));
    assert_eq!(diagnose(&cluster).findings, []);
}

#[test]
fn unknown_retention_gets_a_day_for_its_first_compaction() {
    let with = |seconds| {
        findings(|facts| {
            (facts.revision, facts.compact_revision, facts.keys) = (Some(50_000), Some(0), Some(1));
            facts.uncompacted_seconds = Some(seconds);
        })
    };
    assert_eq!(with(60.0), NONE);
    assert_eq!(with(90_000.0), ["no-compaction -"]);
}

#[test]
fn commands_name_an_endpoint_and_do_not_repeat_a_compaction() {
    let mut cluster = healthy();
    cluster.members[1].info.client_urls.push("URL".into());
    let facts = cluster.members[1].facts.as_mut().unwrap();
    facts.alarms = Some(vec![("b".into(), "NOSPACE".into())]);
    facts.settings.insert(crate::facts::QUOTA_SETTING.into(), "100".into());
    (facts.db_bytes, facts.db_in_use_bytes) = (Some(100), Some(100));
    (facts.revision, facts.compact_revision) = (Some(9), Some(9));
    let commands: Vec<_> =
        diagnose(&cluster).findings.into_iter().map(|found| found.command).collect();
    assert_eq!(
        commands,
        ["etcdctl --endpoints URL defrag", "etcdctl --endpoints URL alarm disarm"]
    );
}

#[test]
fn quota_of_a_learner_is_no_reason_to_compact() {
    let mut cluster = healthy();
    cluster.members[1].info.is_learner = true;
    let facts = cluster.members[1].facts.as_mut().unwrap();
    facts.is_retcd = true;
    facts.settings.insert(crate::facts::QUOTA_SETTING.into(), "100".into());
    (facts.db_bytes, facts.db_in_use_bytes) = (Some(100), Some(100));
    (facts.revision, facts.compact_revision) = (Some(9), Some(0));
    let findings = diagnose(&cluster).findings;
    let quota = findings.iter().find(|found| found.check == Check::Quota).unwrap();
    assert_eq!(quota.severity, Severity::Warning);
    assert!(!quota.command.contains("compaction"), "{quota:?}");
}

#[test]
fn alarm_without_a_cause_only_needs_to_be_cleared() {
    let mut cluster = healthy();
    for facts in cluster.members.iter_mut().filter_map(|member| member.facts.as_mut()) {
        facts.alarms = Some(vec![("b".into(), "NOSPACE".into())]);
        facts.settings.insert(crate::facts::QUOTA_SETTING.into(), "100".into());
        (facts.db_bytes, facts.db_in_use_bytes) = (Some(10), Some(10));
    }
    let findings = format!("{:?}", diagnose(&cluster).findings);
    assert!(findings.contains("restored backup") && !findings.contains("Compact"), "{findings}");
}

#[test]
fn each_member_applies_the_compaction_before_it_defragments() {
    let mut cluster = healthy();
    for (member, url) in cluster.members.iter_mut().zip(["A", "B"]) {
        member.endpoint = Some(url.into());
        let facts = member.facts.as_mut().unwrap();
        facts.settings.insert(crate::facts::QUOTA_SETTING.into(), "100".into());
        (facts.db_bytes, facts.db_in_use_bytes) = (Some(100), Some(100));
        (facts.revision, facts.compact_revision) = (Some(9), Some(0));
    }
    let findings = diagnose(&cluster).findings.into_iter();
    let commands: Vec<_> =
        findings.filter(|found| found.check == Check::Quota).map(|found| found.command).collect();
    let defrag = |url| {
        format!(
            "etcdctl --endpoints {url} get health --keys-only && etcdctl --endpoints {url} defrag"
        )
    };
    let compact = "etcdctl --endpoints A compaction --physical 9";
    assert_eq!(commands, [format!("{compact} && {}", defrag("A")), defrag("B")]);
}

#[test]
fn only_a_member_with_evidence_against_itself_is_to_be_replaced() {
    let replaced = |checks: [&str; 3]| {
        let mut cluster = healthy();
        cluster.members[0].facts.as_mut().unwrap().is_leader = true;
        for (member, check) in cluster.members.iter_mut().zip(checks) {
            member.facts.as_mut().unwrap().damage = vec![check.to_owned()];
        }
        let findings = diagnose(&cluster).findings;
        assert!(!findings.is_empty());
        let replacements = findings.into_iter().filter(|found| found.command.contains("replace"));
        replacements.filter_map(|found| found.member).collect::<Vec<_>>()
    };
    assert_eq!(replaced(["hash"; 3]), NONE);
    assert_eq!(replaced(["hash", "digest", "hash"]), ["b"]);
    assert_eq!(replaced(["digest"; 3]), NONE);
}

#[test]
fn recovery_is_advised_before_a_restore_if_no_copy_is_intact() {
    let mut cluster = healthy();
    for member in &mut cluster.members {
        member.facts.as_mut().unwrap().damage = vec!["digest".to_owned()];
    }
    let finding = format!("{:?}", diagnose(&cluster).findings[0]);
    assert!(finding.find("etcdutl recover").unwrap() < finding.find("snapshot restore").unwrap());
}

#[test]
fn damaged_member_that_cannot_hand_over_is_not_to_be_replaced() {
    let mut cluster = healthy();
    let facts = cluster.members[0].facts.as_mut().unwrap();
    (facts.damage, facts.is_leader) = (vec!["digest".to_owned()], true);
    assert!(diagnose(&cluster).findings[0].command.contains("endpoint status"));
}

#[test]
fn command_for_one_member_never_has_a_url_that_may_reach_another() {
    let mut cluster = healthy();
    for (member, url) in cluster.members.iter_mut().zip(["http://a", "http://all", "http://all"]) {
        member.info.client_urls = vec![url.to_owned()];
    }
    let command =
        |cluster: &Cluster, at: usize| cluster.etcdctl_at(&cluster.members[at], &["defrag"]);
    assert_eq!(command(&cluster, 0), "etcdctl --endpoints http://a defrag");
    assert!(command(&cluster, 1).contains("${ENDPOINT:?"));
    cluster.members[0].has_foreign_url = true;
    assert!(command(&cluster, 0).contains("${ENDPOINT:?"));
}

#[test]
fn no_command_disarms_an_alarm_beside_corruption() {
    let mut cluster = healthy();
    let alarms = [("a", "NOSPACE"), ("b", "CORRUPT"), ("removed", "CORRUPT")];
    let alarms = alarms.map(|(id, kind)| (id.to_owned(), kind.to_owned()));
    cluster.members[0].facts.as_mut().unwrap().alarms = Some(alarms.into());
    let findings = diagnose(&cluster).findings;
    assert_eq!(findings.len(), 3);
    assert!(findings.iter().all(|found| !found.command.contains("disarm")), "{findings:?}");
}

#[test]
fn duration_in_revision_mode_is_reported() {
    assert_eq!(
        findings(|facts| facts.unreachable_retention = Some(3_600_000_000_000)),
        ["no-compaction a"]
    );
}

fn change_all(cluster: &mut Cluster, change: impl Fn(&mut Facts)) {
    cluster.members.iter_mut().flat_map(|member| &mut member.facts).for_each(change);
}

#[test]
fn facts_that_the_caller_may_not_read_are_not_reported_as_missing() {
    let mut cluster = healthy();
    change_all(&mut cluster, |facts| {
        *facts = Facts {
            is_restricted: true,
            wal_fsync: Some(Default::default()),
            backend_commit: Some(Default::default()),
            db_bytes: Some(1),
            db_in_use_bytes: Some(1),
            keys: Some(1),
            // The retention may be a week.
            revision: Some(50_000),
            compact_revision: Some(0),
            uncompacted_seconds: Some(90_000.0),
            ..facts.clone()
        };
    });
    assert_eq!(diagnose(&cluster), Diagnosis::default());
}

#[test]
fn cluster_of_two_is_sent_to_the_page_that_adds_a_member() {
    let mut cluster = healthy();
    cluster.members.pop();
    assert_eq!(diagnose(&cluster).findings[0].page, "tasks/add-member.md");
}

#[test]
fn command_has_a_name_only_if_that_can_mean_nothing_else() {
    let mut cluster = healthy();
    cluster.members[1].info.name = "twin".into();
    for (name, expected) in
        [("etcd-1", "etcd-1"), ("twin", "a"), ("db1", "a"), ("-x", "a"), ("", "a")]
    {
        cluster.members[0].info.name = name.into();
        assert_eq!(cluster.argument_for(&cluster.members[0]), expected);
    }
}

#[test]
fn member_with_auto_join_is_reset_if_damaged_and_only_started_if_down() {
    let mut cluster = healthy();
    change_all(&mut cluster, |facts| {
        facts.minor_settings.insert("auto-join".into(), "true".into());
        facts.links.retain(|link| link.to != "a");
    });
    cluster.members[0].info.name = "etcd-1".into();
    cluster.members[0].facts.as_mut().unwrap().damage = vec!["wal".into()];
    assert_eq!(diagnose(&cluster).findings[0].command, "etcdutl reset");
    cluster.members[0].facts = None;
    assert!(diagnose(&cluster).findings[0].command.ends_with(" doctor"));
}

#[test]
fn ineffective_grant_is_a_problem_and_an_uncertain_order_only_beside_etcd() {
    let ineffective = findings(|facts| facts.roles_with_ineffective_grants = vec!["app".into()]);
    assert_eq!(ineffective, ["role -"]);
    let uncertain = |is_retcd| {
        findings(|facts| {
            (facts.roles_with_uncertain_order, facts.is_retcd) = (vec!["app".into()], is_retcd)
        })
    };
    assert_eq!(uncertain(true), NONE);
    assert_eq!(uncertain(false), ["role -"]);
}

#[test]
fn shared_ca_is_a_problem_only_if_clients_are_restricted() {
    let with = |trusts_all_clients| {
        findings(|facts| {
            facts.shared_ca = Some("etcd-ca".into());
            facts.trusts_all_clients = trusts_all_clients;
        })
    };
    assert_eq!(with(true), NONE);
    assert_eq!(with(false), ["shared-ca -"]);
}

#[test]
fn old_patch_release_is_accepted_only_on_evidence_of_kubernetes() {
    for (version, reports, is_critical) in [
        ("3.6.5", [None, Some(true), None], false),
        ("3.6.5", [None, Some(true), Some(false)], true),
        ("3.6.5", [None; 3], true),
        ("3.4.30", [None, Some(true), Some(true)], true),
    ] {
        let mut cluster = healthy();
        cluster.members[0].facts.as_mut().unwrap().version = version.into();
        for (member, report) in cluster.members.iter_mut().zip(reports) {
            member.facts.as_mut().unwrap().serves_only_kubernetes = report;
        }
        let status = diagnose(&cluster).status(&cluster);
        assert_eq!(status == Status::Critical, is_critical, "{version} {reports:?}");
    }
}

#[test]
fn unknown_caller_is_a_split_unless_it_may_be_a_new_member() {
    let with = |cluster_id: &str, id: &str, is_leader| {
        findings(|facts| {
            facts.cluster_id = "own".into();
            facts.is_leader = is_leader;
            facts.members = vec![MemberInfo { id: "b".into(), ..MemberInfo::default() }];
            facts.unknown_peers = vec![crate::UnknownPeer {
                id: id.into(),
                cluster_id: cluster_id.into(),
                peer_url: None,
            }];
        })
    };
    assert_eq!([with("other", "b", false), with("own", "x", true)], [["split-cluster -"]; 2]);
    assert_eq!([with("own", "x", false), with("own", "b", true)], [NONE; 2]);
}

#[test]
fn member_with_its_own_store_is_reported() {
    let with = |markers: [&str; 3]| {
        let mut cluster = healthy();
        for (member, markers) in cluster.members.iter_mut().zip(markers) {
            member.facts.as_mut().unwrap().backups = Some(Backups {
                store_arguments: vec!["/mnt/backups".to_owned()],
                store_markers: markers.chars().map(String::from).collect(),
                ..Backups::default()
            });
        }
        Vec::from_iter(diagnose(&cluster).findings.into_iter().map(|found| found.summary))
    };
    assert_eq!(with(["1", "1", "2"]), ["the backup store of c is not shared with the others"]);
    assert_eq!([with(["1", "1", "12"]), with(["1", "1", ""])], [NONE; 2]);
    assert_eq!(with(["1", "2", "3"]).len(), 3);
}

#[test]
fn expired_certificate_is_named_without_any_facts() {
    let error = "a:2379: tls: failed to verify certificate: x509: certificate has expired or is not yet valid";
    let diagnosis = diagnose_silence(&Cluster::default(), &[], &[error.to_owned()]);
    assert_eq!(diagnosis.findings[0].page, "tasks/renew-certificates.md");
}

#[test]
fn full_disk_names_the_kept_data() {
    let mut cluster = healthy();
    let kept_bytes = [("/d/old-1".to_owned(), 5_000_000)].into();
    let volume = crate::Volume { needed_bytes: 9, kept_bytes, ..Default::default() };
    cluster.members[0].facts.as_mut().unwrap().volumes = vec![volume];
    assert!(diagnose(&cluster).findings[0].advice.contains("/d/old-1 (5.0 MB)"));
}

#[test]
fn members_that_were_each_restored_are_a_split_if_the_settings_list_them() {
    let alone = |name: &str| {
        let (id, peer_urls) = (name.to_owned(), vec![format!("http://{name}")]);
        let info = MemberInfo { id: id.clone(), name: id.clone(), peer_urls, ..Default::default() };
        (id.clone(), Facts { cluster_id: id.clone(), id, members: vec![info], ..Facts::default() })
    };
    let all = NAMES.map(alone);
    let responses = Vec::from_iter(all.iter().map(|(endpoint, facts)| (endpoint, facts)));
    let listed = NAMES.map(|name| (name.to_owned(), format!("http://{name}")));
    assert!(diagnose_old_and_new(&responses, &listed).is_some());
    assert!(diagnose_old_and_new(&responses, &listed[..1]).is_none());
}

#[test]
fn full_database_is_one_cause_and_an_unrelated_problem_another() {
    let mut cluster = healthy();
    change_all(&mut cluster, |facts| {
        (facts.db_bytes, facts.db_in_use_bytes) = (Some(900), Some(900));
        facts.settings.insert(crate::QUOTA_SETTING.to_owned(), "1000".to_owned());
        facts.alarms = Some(NAMES.map(|id| (id.to_owned(), "NOSPACE".to_owned())).into());
    });
    cluster.members[0].facts.as_mut().unwrap().has_refused_reload = true;
    let causes = by_cause(diagnose(&cluster).findings);
    let found = Vec::from_iter(causes.iter().map(|cause| (cause.first.check, cause.related.len())));
    assert_eq!(found, [(Check::Quota, 5), (Check::Restart, 0)]);
    assert_eq!(causes[0].first.severity, Severity::Critical);
}
