//! Each rule of `stuck`, and the healthy groups that resemble a stuck one.

use loggos_client::admin::GroupPause;
use loggos_client::group_admin::{GroupDescription, GroupMember};
use loggos_protocol::end_history::EndHistory;
use loggos_protocol::facts::{
    Awaited, Commit, Departure, Fetcher, GroupFacts, NextRecord, Pace, ProbeResult,
};
use loggos_protocol::ids::{BrokerId, Offset, PartitionId, Timestamp, TopicPartition};
use loggos_protocol::internal::{COPIED_PREFIX, CUTOVERS_GROUP, ORIGINS_GROUP};

use super::finding::Fix;
use super::group::{Beginning, Group, Member, OpenTransaction, Outage, PartitionLag};
use super::stuck::{diagnose, reasons};

const TEN: Offset = Offset::new(10);

fn ago(seconds: i64) -> Timestamp {
    Timestamp::new((100_000 - seconds) * 1000)
}

fn pace(step: i64, pause_seconds: i64) -> Option<Pace> {
    let mut pace = Pace::default();
    pace.step = step;
    pace.pause_ms = pause_seconds * 1000;
    Some(pace)
}

/// Another partition of the same member.
fn sibling(row: &PartitionLag, number: i32) -> PartitionLag {
    PartitionLag { id: TopicPartition::new("orders", PartitionId::new(number)), ..row.clone() }
}

/// A member that has fetched all 310 records of `orders-0`, and committed 10 six minutes ago; then `change`.
fn group(change: impl FnOnce(&mut Group, &mut PartitionLag, &mut GroupFacts)) -> Group {
    let id = TopicPartition::new("orders", PartitionId::new(0));
    let client_id = "billing".to_owned();
    let host = "/10.0.0.7".to_owned();
    let described = GroupDescription {
        id: "g".into(),
        kind: "classic".to_owned(),
        state: "Stable".to_owned(),
        assignor: String::new(),
        broker: BrokerId::new(1),
        members: vec![GroupMember {
            id: "m".to_owned(),
            instance: None,
            client_id,
            host,
            partitions: vec![id.clone()],
        }],
    };
    let mut group = Group::new(described, [(id, TEN)].into());
    let mut row = group.partitions.remove(0);
    let end = Offset::new(310);
    row.commit = Some(Commit::new(TEN, ago(360)));
    row.set_range(Some(Offset::ZERO), Some(end));
    row.pace = pace(1, 0);
    let fetchers = vec![Fetcher { position: end, idle_ms: 0, read_committed: true }];
    row.set_probed(
        &ProbeResult { next: NextRecord::Found { offset: TEN, timestamp: ago(400) }, fetchers },
        ago(0),
    );
    let mut facts = GroupFacts { stall_ms: 20_000, ..GroupFacts::default() };
    change(&mut group, &mut row, &mut facts);
    group.partitions.push(row);
    group.facts = Some(facts);
    group.date_arrivals(ago(0));
    group.sum_up();
    diagnose(&mut group, ago(0));
    group
}

/// The same group, but it has just committed.
fn moving(change: impl FnOnce(&mut Group, &mut GroupFacts)) -> Group {
    group(|group, row, facts| {
        row.commit = Some(Commit::new(TEN, ago(1)));
        change(group, facts);
    })
}

/// Gives `orders-0` these samples: how many seconds ago, and its end. The group stood at 10 in each.
fn add_samples(facts: &mut GroupFacts, samples: &[(i64, i64)]) {
    let mut ends = EndHistory::default();
    for (age, end) in samples {
        ends.add(ago(*age), Offset::new(*end), TEN);
    }
    facts.ends.insert("orders".into(), [(PartitionId::new(0), ends)].into());
}

fn departures(reason: &str) -> Vec<Departure> {
    [90, 60, 30]
        .map(|age| Departure { at: ago(age), reason: reason.to_owned(), ..Departure::default() })
        .into()
}

#[track_caller]
fn check(group: Group, stuck: &[&str], words: &str) {
    assert_eq!(Vec::from_iter(reasons(&group)), stuck);
    let findings = group.summary.findings;
    assert!(findings.iter().any(|finding| finding.message.contains(words)), "{findings:#?}");
}

#[test]
fn dropped_commits_are_named_and_no_skip_is_advised() {
    for (idle_ms, has_member, stuck) in
        [(0, true, &[][..]), (360_000, true, &["not_fetching"]), (0, false, &["no_members"])]
    {
        let rewound = group(|group, row, facts| {
            row.fetchers[0].idle_ms = idle_ms;
            if !has_member {
                group.members.clear();
                row.member = None;
            }
            facts.dropped_commits.insert(row.id.topic.clone(), [(row.id.partition, Offset::new(310))].into());
        });

        let mut fixes = rewound.summary.findings.iter().flat_map(|finding| &finding.fixes);
        assert!(!fixes.any(|fix| matches!(fix, Fix::SkipRecord { .. })));
        check(rewound, stuck, "offset 310 in orders-0 was dropped");
    }
}

#[test]
fn the_mirrors_own_groups_are_never_stuck() {
    let named = |name: &str| group(|group, _, _| group.summary.group = name.into());

    assert!(!named("loggos_mirror").summary.findings.is_empty());
    for name in [ORIGINS_GROUP, &format!("{COPIED_PREFIX}billing"), CUTOVERS_GROUP] {
        assert!(named(name).summary.findings.is_empty(), "{name}");
    }
}

#[test]
fn a_redrives_group_is_a_bookmark_only_if_its_owner_has_a_dead_letter_topic() {
    let purged = |is_bookmark| {
        group(|group, row, facts| {
            group.summary.group = "workers.redrive".into();
            facts.is_bookmark = Some(is_bookmark);
            row.first = Some(Offset::new(90));
        })
    };

    assert!(purged(true).summary.findings.is_empty());
    check(purged(false), &["records_deleted"], "Records 10–89");
}

#[test]
fn an_old_timestamp_counts_unless_a_sample_has_lacked_its_record() {
    let sampled = |samples: &[(i64, i64)]| group(|_, _, facts| add_samples(facts, samples));

    let just_arrived = sampled(&[(14, 10)]);
    assert_eq!((just_arrived.summary.lag_seconds, just_arrived.summary.findings.len()), (Some(14), 0));

    let stopped = sampled(&[(355, 10), (340, 50), (10, 310)]);
    assert_eq!(stopped.summary.lag_seconds, Some(355));
    check(stopped, &["not_committing"], "Record 10");

    assert_eq!(sampled(&[(14, 300)]).summary.lag_seconds, Some(400), "after the coordinator's restart");
    assert_eq!(sampled(&[(410, 10), (395, 50)]).summary.lag_seconds, Some(400), "a true timestamp");
}

#[test]
fn a_group_that_keeps_up_with_old_events_does_not_fall_behind() {
    let between_commits = moving(|group, facts| {
        add_samples(facts, &[(21, 10), (6, 200)]);
        group.summary.trend = vec![(ago(21), 100.0), (ago(6), 300.0)];
    });
    assert!(between_commits.summary.findings.is_empty(), "{:?}", between_commits.summary.findings);
}

#[test]
fn retention_threatens_a_paused_groups_old_event_however_late_it_arrived() {
    let paused = group(|group, row, facts| {
        let mut pause = GroupPause::default();
        pause.until = Some(GroupPause::FOREVER);
        group.set_pause(pause);
        row.retention_ms = Some(500_000);
        add_samples(facts, &[(14, 10)]);
    });
    check(paused, &["retention_near"], "can be deleted in 100 s");
}

#[test]
fn a_slow_record_after_a_deployment_is_no_evidence() {
    let slow = group(|group, row, facts| {
        group.departures = departures("the consumer is being closed");
        facts.rebalanced_at = Some(ago(29));
        row.commit = Some(Commit::new(TEN, ago(28)));
        row.next = NextRecord::Found { offset: TEN, timestamp: ago(25) };
    });
    assert!(reasons(&slow).is_empty());
    assert!(
        matches!(&slow.summary.findings[..], [one] if one.fixes.is_empty()),
        "{:?}",
        slow.summary.findings
    );
}

#[test]
fn a_commit_that_may_be_one_short_is_named_before_the_skip() {
    let remedy = |end| {
        let stuck = group(|_, row, _| row.set_range(Some(Offset::ZERO), Some(Offset::new(end))));
        stuck.summary.findings[0].remedy.clone()
    };

    assert!(
        remedy(11).starts_with("The application may be done") && remedy(11).contains("Skip a record only if")
    );
    assert!(remedy(310).starts_with("The consumer may only be slow"));
}

#[test]
fn only_a_topic_that_no_member_reads_gets_the_command_that_ends_its_lag() {
    let remedy = |is_topic_read: bool| {
        let left = group(|group, row, _| {
            if is_topic_read {
                group.partitions.push(PartitionLag { next: NextRecord::None, ..sibling(row, 1) });
            }
            row.member = None;
        });
        left.summary.findings[0].remedy.clone()
    };

    assert!(remedy(false).contains("`loggos group delete g --topic orders`"));
    assert!(!remedy(true).contains("delete"));
}

#[test]
fn a_partition_without_a_commit_lags_from_where_its_consumer_began() {
    let with_uncommitted = |beginning, has_member: bool| {
        group(|group, row, _| {
            let mut other = PartitionLag { committed: None, commit: None, ..sibling(row, 1) };
            other.set_beginning(beginning);
            if other.probe().is_none() {
                other.next = NextRecord::None;
            }

            row.set_range(Some(Offset::ZERO), Some(TEN));
            row.next = NextRecord::None;
            if !has_member {
                group.members.clear();
                group.summary.state = "Empty".to_owned();
                (row.member, other.member) = (None, None);
            }
            group.partitions.push(other);
        })
    };

    let stopped = with_uncommitted(Beginning::LogStart, false);
    assert_eq!(stopped.summary.lag, Some(310));
    check(stopped, &["no_members"], "310 records waiting");
    assert_eq!(with_uncommitted(Beginning::Fetched(Offset::new(300)), true).summary.lag, Some(10));

    let at_the_end = with_uncommitted(Beginning::Fetched(Offset::new(310)), true);
    let standalone = with_uncommitted(Beginning::Unknown, false);
    for Group { summary, .. } in [at_the_end, standalone] {
        assert_eq!((summary.lag, summary.lag_seconds, summary.findings.len()), (Some(0), Some(0), 0));
    }
}

#[test]
fn a_partition_is_explained_by_its_first_cause() {
    check(
        group(|_, _, _| {}),
        &["not_committing"],
        "up to offset 310, but the committed offset has stayed at 10 for 6 min",
    );
    check(
        group(|_, row, _| row.fetchers[0].idle_ms = 360_000),
        &["not_fetching"],
        "fetched nothing for 6 min",
    );
    check(
        group(|_, row, _| row.first = Some(Offset::new(90))),
        &["records_deleted"],
        "Records 10–89 of orders-0",
    );
    check(
        group(|_, row, _| row.end = Some(Offset::ZERO)),
        &["offset_out_of_range"],
        "beyond the partition's end",
    );
    check(group(|_, row, _| (row.committed, row.commit) = (None, None)), &[], "has never committed");
    check(group(|_, row, _| row.member = None), &[], "No member is assigned orders-0");
    let outage = Outage { down: vec![BrokerId::new(2)], since: Some(ago(45)), ..Outage::default() };
    check(
        group(|_, row, _| row.outage = Some(outage)),
        &["no_leader"],
        "for 45 s: broker 2 held its only replica",
    );
}

#[test]
fn a_paused_group_is_not_stuck_unless_its_records_expire_first() {
    let paused = |until, retention_seconds: i64| {
        group(|group, row, _| {
            let mut pause = GroupPause::default();
            pause.until = Some(until);
            pause.is_complete = true;
            group.set_pause(pause);
            row.retention_ms = Some(retention_seconds * 1000);
        })
    };

    // The oldest waiting record is 400 s old.
    check(paused(ago(-600), 1000), &[], "paused until 1970-01-02 03:56:40 UTC, in 10 min.");
    check(paused(ago(-601), 1000), &["retention_near"], "can be deleted in 10 min");
    check(paused(GroupPause::FOREVER, 1000), &[], "paused until it is resumed.");
    check(paused(GroupPause::FOREVER, 500), &["retention_near"], "can be deleted in 100 s");
}

#[test]
fn a_transaction_is_blamed_only_if_the_group_waits_for_it() {
    let open = |first_offset, read_committed| {
        group(|_, row, _| {
            let id = Some("pay-7".to_owned());
            let timeout_ms = Some(900_000);
            row.transaction =
                Some(OpenTransaction { producer: 1, first_offset, since: ago(400), id, timeout_ms });
            row.fetchers[0].read_committed = read_committed;
        })
    };
    check(open(TEN, true), &["open_transaction"], "at offset 10 of orders-0; it times out in 8 min");
    check(open(TEN, false), &["not_committing"], "Record 10");
    check(open(Offset::new(300), true), &["not_committing"], "Record 10");
}

#[test]
fn membership_problems_are_explained() {
    let empty = group(|group, row, _| (group.members, row.member) = (Vec::new(), None));
    assert_eq!(empty.summary.findings[0].fixes, [Fix::DeleteGroup], "nothing points to a poison record");
    check(empty, &["no_members"], "300 records waiting");
    let awaited = Awaited { since: ago(30), until: ago(-240), ..Awaited::default() };
    check(moving(|_, facts| facts.awaited = Some(awaited)), &["rebalance_blocked"], "dropped in 4 min");
    let reason = "consumer poll timeout has expired";
    check(moving(|group, _| group.departures = departures(reason)), &["members_leaving"], reason);
    let spare = moving(|group, _| group.members.push(Member { partitions: 0, ..group.members[0].clone() }));
    check(spare, &[], "1 of 2 members has nothing to do");
    let crashing =
        group(|group, _, facts| (group.departures, facts.rebalanced_at) = (departures(""), Some(ago(1))));
    check(crashing, &["members_leaving", "not_committing"], "Record 10");
}

/// Takes the partition from its member, as a rebalance does.
fn begin_rebalance(group: &mut Group, row: &mut PartitionLag) {
    group.summary.state = "PreparingRebalance".to_owned();
    (row.member, row.client) = (None, None);
}

#[test]
fn a_rebalance_does_not_end_a_standstill_but_a_start_does() {
    let consuming_for = |seconds, is_rebalancing| {
        group(|group, row, facts| {
            (facts.consuming_since, facts.rebalanced_at) = (Some(ago(seconds)), Some(ago(1)));
            if is_rebalancing {
                begin_rebalance(group, row);
            }
        })
    };

    for is_rebalancing in [false, true] {
        check(consuming_for(900, is_rebalancing), &["not_committing"], "stayed at 10 for 6 min");
        assert!(consuming_for(1, is_rebalancing).summary.findings.is_empty());
    }
}

#[test]
fn a_partition_that_keeps_changing_hands_has_one_reason_in_every_phase() {
    type Phase = fn(&mut Group, &mut PartitionLag);
    let phases: [Phase; 3] = [
        |_, _| {},
        begin_rebalance,
        |group, row| {
            begin_rebalance(group, row);
            group.members.clear();
        },
    ];

    for phase in phases {
        let last_left = |seconds: i64| {
            group(|group, row, facts| {
                let leave = |turn: i64| Departure { at: ago(seconds + 9 * turn), ..Departure::default() };
                group.departures = (0..5).rev().map(leave).collect();
                facts.rebalanced_at = Some(ago(seconds));
                // No other evidence.
                (row.commit, row.pace) = (Some(Commit::new(TEN, ago(200))), pace(1000, 0));
                phase(group, row);
            })
        };

        let findings = last_left(5).summary.findings;
        let finding = findings.iter().find(|one| one.kind.name() == "members_leaving").expect("the finding");
        assert!(finding.message.starts_with("orders-0 keeps changing hands, and its record 10"));
        assert!(finding.remedy.contains("max.poll.interval.ms"));
        assert!(!reasons(&last_left(60)).contains("members_leaving"), "the members have stopped leaving");
    }
}

#[test]
fn a_deployment_blames_no_partition_that_is_slow_queued_or_no_longer_read() {
    type Change = fn(&mut Group, &mut PartitionLag, &mut GroupFacts);
    let cases: [(&str, Change); 4] = [
        ("rare commits, and many members", |group, row, _| {
            row.pace = pace(1, 300);
            group.departures.extend([20, 10].map(|age| Departure { at: ago(age), ..Departure::default() }));
        }),
        ("a slow record", |_, row, _| {
            row.commit = Some(Commit::new(TEN, ago(200)));
            row.next = NextRecord::Found { offset: TEN, timestamp: ago(100) };
        }),
        ("another member's backlog", |group, row, _| {
            let commit = Some(Commit::new(TEN, ago(2)));
            group.partitions.push(PartitionLag {
                commit,
                member: Some("other".to_owned()),
                ..sibling(row, 1)
            });
        }),
        ("a topic that was given up", |_, row, facts| {
            facts.unsubscribed.insert(row.id.topic.clone());
            row.member = None;
        }),
    ];

    for (case, change) in cases {
        for is_rebalancing in [false, true] {
            let deployed = group(|group, row, facts| {
                group.departures = departures("");
                (facts.consuming_since, facts.rebalanced_at) = (Some(ago(900)), Some(ago(1)));
                change(group, row, facts);
                if is_rebalancing {
                    begin_rebalance(group, row);
                }
            });
            assert!(reasons(&deployed).is_empty(), "{case}: {:?}", deployed.summary.findings);
        }
    }
}

#[test]
fn a_clients_reason_that_mentions_a_timeout_is_no_timeout_of_the_member() {
    let leaving = |reason: &str| moving(|group, _| group.departures = departures(reason));

    // The words of released brokers and of Java's consumer, spelled out so that rewording a constant fails.
    for reason in
        ["session timeout has expired", "rebalance timeout has expired", "consumer poll timeout has expired."]
    {
        check(leaving(reason), &["members_leaving"], reason);
    }

    assert!(leaving("restarting with a longer database timeout").summary.findings.is_empty());
}

#[test]
fn the_time_before_a_skip_is_no_commit_interval() {
    let stuck_again = group(|_, row, facts| {
        row.commit = Some(Commit { offset: TEN, since: ago(30), interval_ms: 60_000 });
        facts.rebalanced_at = Some(ago(25));
    });
    check(stuck_again, &["not_committing"], "for 25 s");
}

#[test]
fn a_slow_group_gets_a_rate_and_is_not_stuck() {
    let from = |lag| moving(|group, _| group.summary.trend = vec![(ago(30), lag), (ago(0), 300.0)]);
    check(from(0.0), &[], "grows by 10 records/s");
    check(from(600.0), &[], "done in 30 s");
}

#[test]
fn healthy_groups_have_no_findings() {
    let written = |age| NextRecord::Found { offset: TEN, timestamp: ago(age) };
    let slow_commits = group(|group, row, _| {
        row.commit = Some(Commit { offset: TEN, since: ago(55), interval_ms: 60_000 });
        row.next = written(55);
        group.summary.trend = vec![(ago(30), 100.0), (ago(0), 300.0)];
    });
    for (case, group) in [
        ("a new record after a quiet time", group(|_, row, _| row.next = written(1))),
        ("only a transaction marker is left", group(|_, row, _| row.next = NextRecord::None)),
        ("a member has just started", group(|_, _, facts| facts.rebalanced_at = Some(ago(3)))),
        ("an old event that has just arrived", group(|_, _, facts| add_samples(facts, &[(9, 10)]))),
        ("commits without members", moving(|group, _| group.members.clear())),
        ("a commit every minute", slow_commits),
    ] {
        assert!(group.summary.findings.is_empty(), "{case}: {:?}", group.summary.findings);
    }
}

#[test]
fn a_partition_that_waits_for_its_busy_member_is_not_stuck() {
    let beside = |last_written, committed_ago| {
        group(|group, row, _| {
            let mut other = sibling(row, 1);
            other.commit = Some(Commit::new(TEN, ago(committed_ago)));
            other.last_written = Some(ago(last_written));
            other.set_range(Some(Offset::ZERO), Some(TEN));
            other.next = NextRecord::Unknown;
            group.partitions.push(other);
        })
    };
    let busy = beside(400, 1);
    assert_eq!(
        (busy.partitions[1].reason, busy.summary.findings[0].kind.name()),
        (Some("queued"), "falling_behind")
    );
    check(busy, &[], "through another partition: orders-0");
    // It keeps up in the other partition, or has finished there.
    check(beside(2, 1), &["not_committing"], "Record 10");
    check(beside(400, 30), &["not_committing"], "Record 10");
}

#[test]
fn a_standstill_without_evidence_is_unsure_until_it_has_lasted() {
    type Change = fn(&mut PartitionLag, i64);
    let cases: [(&str, Change); 5] = [
        ("an offset that a tool has set", |row, _| row.pace = pace(0, 0)),
        ("a rewind", |row, _| row.pace = pace(-90, 0)),
        ("less than a batch waits", |row, _| row.pace = pace(1000, 0)),
        ("it has paused as long before", |row, _| row.pace = pace(1, 50)),
        ("it had caught up, and may sleep", |row, age| {
            row.next = NextRecord::Found { offset: TEN, timestamp: ago(age - 1) };
        }),
    ];
    for (case, change) in cases {
        let after = |age| {
            group(|_, row, _| {
                row.commit = Some(Commit::new(TEN, ago(age)));
                change(row, age);
            })
        };
        let findings = after(60).summary.findings;
        assert!(
            matches!(&findings[..], [one] if one.kind.name() == "maybe_stuck" && one.fixes.is_empty()),
            "{case}"
        );
        check(after(360), &["not_committing"], "Record 10");
    }
}

#[test]
fn one_transaction_makes_one_finding() {
    let held = group(|group, row, _| {
        row.transaction =
            Some(OpenTransaction { first_offset: TEN, since: ago(400), ..OpenTransaction::default() });
        group.partitions.extend([sibling(row, 1), sibling(row, 2)]);
    });
    assert_eq!(held.summary.findings.len(), 1);
    check(held, &["open_transaction"], "The same goes for orders-2, orders-0.");
}

#[test]
fn more_members_are_advised_only_up_to_the_partitions() {
    let remedy = |others| {
        let slow = group(|group, row, _| {
            row.commit = Some(Commit::new(TEN, ago(1)));
            group.summary.trend = vec![(ago(30), 1.0), (ago(0), 300.0)];
            group.partitions.extend((1..=others).map(|number| sibling(row, number)));
        });
        slow.summary.findings[0].remedy.clone()
    };
    assert!(remedy(0).starts_with("More members would have nothing to do"));
    assert!(remedy(2).contains("up to 3"));
}

#[test]
fn a_first_commit_and_one_of_several_partitions_show_a_habit_too() {
    let late_first_commit = group(|_, row, facts| {
        row.commit = Some(Commit::new(TEN, ago(80)));
        row.pace = pace(0, 0);
        facts.rebalanced_at = Some(ago(170));
    });
    check(late_first_commit, &[], "too early to tell");
    let partial_batch = group(|group, row, _| {
        row.commit = Some(Commit::new(TEN, ago(60)));
        let mut other = sibling(row, 1);
        other.set_range(Some(Offset::ZERO), Some(TEN));
        other.pace = pace(999, 0);
        other.next = NextRecord::None;
        other.commit = Some(Commit::new(TEN, Timestamp::new(ago(60).raw() - 1)));
        group.partitions.push(other);
    });
    check(partial_batch, &[], "too early to tell");
}

#[test]
fn a_member_with_several_stalled_partitions_gets_one_list_of_candidates() {
    for (idle_ms, reason) in [(0, "not_committing"), (360_000, "not_fetching")] {
        let hung = group(|group, row, _| {
            row.fetchers[0].idle_ms = idle_ms;
            for (number, age) in [(1, 380), (2, 390)] {
                let mut later = sibling(row, number);
                later.set_range(Some(Offset::ZERO), Some(Offset::new(9000)));
                later.next = NextRecord::Found { offset: TEN, timestamp: ago(age) };
                group.partitions.push(later);
            }
        });
        let findings = &hung.summary.findings;
        assert!(matches!(&findings[..], [one] if !one.message.contains("Record 10")), "{findings:#?}");
        assert!(findings[0].remedy.contains("loggos.group.stall.ms"));
        check(hung, &[reason], "oldest first: 10 of orders-0, 10 of orders-2, 10 of orders-1.");
    }
}

#[test]
fn a_changelog_is_neither_stuck_nor_suspected() {
    for idle_ms in [0, 360_000] {
        let counting = group(|group, row, _| {
            let id = TopicPartition::new("changelog", PartitionId::new(0));
            let mut changelog = PartitionLag { id, committed: None, commit: None, ..row.clone() };
            changelog.fetchers[0].idle_ms = idle_ms;
            group.partitions.push(changelog);

            row.commit = Some(Commit::new(TEN, ago(1)));
            row.next = NextRecord::None;
        });
        assert_eq!(
            Vec::from_iter(counting.summary.findings.iter().map(|one| one.kind.name())),
            ["never_commits"]
        );
    }
}
