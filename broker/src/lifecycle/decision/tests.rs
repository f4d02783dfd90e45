//! Tests `decide`, which refuses or plans a broker's start, against the first table of
//! docs/internals/starts.md, over all combinations of its inputs.

use super::*;
use crate::lifecycle::clean_stop::CleanStop;

const ME: BrokerId = BrokerId::new(1);
const CLUSTER: &str = "ours";
const FIRST: &str = "first+2";
const LAST: &str = "last+2";
const FIRST_EPOCH: BrokerEpoch = BrokerEpoch::new(10);
const LAST_EPOCH: BrokerEpoch = BrokerEpoch::new(20);
const COORDINATOR: ObservedFile = ObservedFile::with_id(1, Some(10));

/// A moment in the life of a server that has run twice, with two log directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Moment {
    FirstStop,
    Running,
    LastStop,
}

impl Moment {
    fn broker_epoch(self) -> BrokerEpoch {
        if self == Self::FirstStop { FIRST_EPOCH } else { LAST_EPOCH }
    }
}

const MOMENTS: [Moment; 3] = [Moment::FirstStop, Moment::Running, Moment::LastStop];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    Ours { moment: Moment, is_copy: bool, has_age: bool, has_odd_journal: bool },
    Empty,
    Foreign,
    Unmounted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tree {
    Ours { moment: Moment, is_copy: bool },
    Empty,
    Foreign,
}

fn identity(cluster: &str, moment: Moment, is_copy: bool) -> DirectoryIdentity {
    let mut incarnations = Incarnations::none();
    incarnations.begin(FIRST.to_owned());
    incarnations.complete();
    if moment > Moment::FirstStop {
        incarnations.begin(LAST.to_owned());
    }
    if moment == Moment::LastStop {
        incarnations.complete();
    }

    let mut identity = DirectoryIdentity::new(ME, cluster.to_owned(), incarnations);
    identity.provenance = if is_copy { FileProvenance::Copy } else { FileProvenance::Original };
    identity
}

fn directory(path: &str, disk: Disk) -> InspectedDirectory {
    let mut parts = DirectoryMetadata {
        found: StoredIdentities::default(),
        is_blank: false,
        may_have_replicas: true,
        age: None,
        odd_journal: None,
    };
    match disk {
        Disk::Ours { moment, is_copy, has_age, has_odd_journal } => {
            let known = identity(CLUSTER, moment, is_copy);
            let stop = if moment == Moment::Running { StopState::None } else { StopState::Recorded };
            let incarnation = known.incarnations.last().to_owned();
            let clean_stop = CleanStop { broker_epoch: moment.broker_epoch(), leads_since: FIRST_EPOCH };
            parts.age = has_age.then_some(DirectoryAge {
                incarnation,
                registrations: 2,
                stop,
                coordinator: Some(COORDINATOR.id),
                clean_stop: (moment != Moment::Running).then_some(clean_stop),
            });
            parts.odd_journal =
                has_odd_journal.then(|| MismatchedJournal { path: "/journal".into(), is_younger: true });
            parts.found.known = Some(known);
        }
        Disk::Foreign => parts.found.known = Some(identity("theirs", Moment::LastStop, false)),
        Disk::Empty | Disk::Unmounted => parts.is_blank = true,
    }

    let contents = match disk {
        Disk::Unmounted => {
            DirectoryKind::Unusable(LogDirFault { cause: "unmounted".to_owned(), may_pass: true })
        }
        _ => DirectoryKind::Logs(Box::new(parts)),
    };
    InspectedDirectory { path: path.into(), real_path: path.into(), contents }
}

fn survey(disks: [Disk; 2], tree: Tree, is_lone: bool) -> StartInspection {
    let mut registry = InspectedRegistry { cluster_id: None, is_lone, brokers: BTreeMap::new() };
    let mut coordinator = ObservedFile::with_id(2, Some(20));
    match tree {
        Tree::Ours { moment, is_copy } => {
            let incarnation = if moment == Moment::FirstStop { FIRST } else { LAST }.to_owned();
            let has_stopped = moment != Moment::Running;
            registry.cluster_id = Some(CLUSTER.to_owned());
            let last_registration = moment.broker_epoch();
            let remembered =
                BrokerHistory { incarnation, last_registration, has_stopped, ..BrokerHistory::default() };
            registry.brokers.insert(ME, remembered);
            if !is_copy {
                coordinator = COORDINATOR;
            }
        }
        Tree::Foreign => registry.cluster_id = Some("third".to_owned()),
        Tree::Empty => {}
    }

    StartInspection {
        broker_id: None,
        cluster_id: None,
        runs_coordinator: true,
        are_listed: true,
        default_dir: DefaultDirectory::default(),
        journal_dir: None,
        coordinator: Some(coordinator),
        dirs: vec![directory("/a", disks[0]), directory("/b", disks[1])],
        registry: Some(registry),
    }
}

fn all_disks() -> Vec<Disk> {
    let mut disks = vec![Disk::Empty, Disk::Foreign, Disk::Unmounted];
    for moment in MOMENTS {
        for [is_copy, has_age, has_odd_journal] in (0..8).map(|bits| [1, 2, 4].map(|bit| bits & bit != 0)) {
            disks.push(Disk::Ours { moment, is_copy, has_age, has_odd_journal });
        }
    }
    disks
}

fn all_starts() -> impl Iterator<Item = ([Disk; 2], Tree, bool)> {
    let ours =
        MOMENTS.into_iter().flat_map(|moment| [false, true].map(|is_copy| Tree::Ours { moment, is_copy }));
    let trees: Vec<_> = ours.chain([Tree::Empty, Tree::Foreign]).collect();
    let pairs = all_disks().into_iter().flat_map(|a| all_disks().into_iter().map(move |b| [a, b]));
    pairs.flat_map(move |disks| {
        trees.clone().into_iter().flat_map(move |tree| [(disks, tree, false), (disks, tree, true)])
    })
}

fn moments(disks: [Disk; 2]) -> impl Iterator<Item = (Moment, bool)> {
    disks.into_iter().filter_map(|disk| match disk {
        Disk::Ours { moment, has_age, .. } => Some((moment, has_age)),
        _ => None,
    })
}

#[test]
fn a_start_is_refused_only_for_the_causes_of_the_table() {
    for (disks, tree, is_lone) in all_starts() {
        let case = format!("{disks:?} on {tree:?}, lone: {is_lone}");
        let has_ours = moments(disks).next().is_some();
        let has_foreign = disks.contains(&Disk::Foreign);

        match decide(&survey(disks, tree, is_lone)) {
            Err(BrokerError::Directory(DirectoryError::MixedOwners)) => {
                assert!(has_ours && has_foreign, "{case}")
            }
            Err(error @ BrokerError::Directory(DirectoryError::NoneLeft { .. })) => {
                assert!(disks == [Disk::Unmounted; 2] && error.is_passing_disk_fault(), "{case}");
            }
            Err(error @ BrokerError::NoCluster { .. }) => {
                assert!(tree == Tree::Empty && error.is_passing_disk_fault(), "{case}");
            }
            Err(BrokerError::OtherCluster { .. }) => assert!(tree == Tree::Foreign || has_foreign, "{case}"),
            Err(BrokerError::Ages { .. }) => {
                assert!(is_lone && moments(disks).any(|(_, aged)| aged), "{case}")
            }
            Err(error) => panic!("{case}: {error}"),
            Ok(_) => assert!(!has_foreign && (!has_ours || matches!(tree, Tree::Ours { .. })), "{case}"),
        }
    }
}

#[test]
fn parts_from_one_moment_open_and_hold_it_unless_they_were_copied_from_a_running_server_of_several() {
    for (disks, tree, is_lone) in all_starts() {
        let Tree::Ours { moment, is_copy } = tree else { continue };
        let fits = |disk: &Disk| match *disk {
            Disk::Ours { moment: own, is_copy: is_own_copy, has_odd_journal, .. } => {
                own == moment && !has_odd_journal && (is_own_copy == is_copy || moment != Moment::Running)
            }
            _ => false,
        };
        if !disks.iter().all(fits) {
            continue;
        }

        let plan = decide(&survey(disks, tree, is_lone)).expect("the parts fit");
        let last = if moment == Moment::FirstStop { FIRST } else { LAST };
        let is_trusted = is_lone || !is_copy || moment != Moment::Running;
        assert_eq!((plan.open.len(), plan.is_registry_behind()), (2, false));
        for dir in plan.open {
            assert_eq!(dir.found.known.expect("an identity").incarnations.contains(last), is_trusted);
        }
    }
}

#[test]
fn no_part_from_another_moment_goes_unnoticed() {
    for (disks, tree, is_lone) in all_starts() {
        let Tree::Ours { moment: remembered, .. } = tree else { continue };
        let Ok(plan) = decide(&survey(disks, tree, is_lone)) else { continue };
        let case = format!("{disks:?} on {tree:?}, lone: {is_lone}");

        // Whether a directory is detectably newer than the registry. Without `age.json`, a directory shows
        // only which starts it has seen, and not which stops.
        let is_ahead =
            |(moment, has_age)| moment > remembered && (has_age || remembered == Moment::FirstStop);
        assert_eq!(plan.is_registry_behind(), moments(disks).any(is_ahead), "{case}");
        assert!(
            !is_lone || !moments(disks).any(|(moment, has_age)| has_age && moment > remembered),
            "{case}"
        );

        for (path, disk) in ["/a", "/b"].into_iter().zip(disks) {
            let Disk::Ours { moment, has_age, .. } = disk else { continue };
            if moment < remembered && (has_age || moment == Moment::FirstStop) {
                let dir = plan.open.iter().find(|dir| dir.path.as_os_str() == path).expect("it opens");
                assert!(
                    !dir.found.known.as_ref().expect("an identity").incarnations.contains(LAST),
                    "{case}"
                );
            }
        }
    }
}

#[test]
fn a_lone_server_takes_back_the_directory_that_its_partitions_wait_for() {
    let right =
        Disk::Ours { moment: Moment::FirstStop, is_copy: false, has_age: true, has_odd_journal: false };
    let mut survey = survey([right; 2], Tree::Ours { moment: Moment::LastStop, is_copy: false }, true);
    let refusal = decide(&survey).expect_err("it is an old copy").to_string();
    assert!(refusal.contains("differ in age") && refusal.contains("/a/age.json"), "{refusal}");

    let remembered = survey.registry.as_mut().and_then(|registry| registry.brokers.get_mut(&ME));
    remembered.expect("it is there").awaited.insert(FIRST.to_owned());
    assert!(decide(&survey).is_ok());
}

#[test]
fn overlapping_paths_are_refused_before_the_coordinator_responds() {
    let apart = StartInspection { registry: None, ..survey([Disk::Empty; 2], Tree::Empty, true) };
    assert!(decide(&StartInspection { journal_dir: Some("/b".into()), ..apart.clone() }).is_ok());

    let inside = StartInspection { journal_dir: Some("/b/journal".into()), ..apart.clone() };
    assert!(matches!(decide(&inside), Err(BrokerError::Directory(DirectoryError::JournalInside { .. }))));

    let mut linked = apart;
    linked.dirs[1].real_path = "/a/linked".into();
    assert!(matches!(decide(&linked), Err(BrokerError::Directory(DirectoryError::Overlap { .. }))));
}

#[test]
fn a_registry_from_before_the_oldest_name_is_behind() {
    let current =
        Disk::Ours { moment: Moment::Running, is_copy: false, has_age: true, has_odd_journal: false };
    let mut survey = survey([current; 2], Tree::Ours { moment: Moment::FirstStop, is_copy: false }, false);
    for dir in &mut survey.dirs {
        let DirectoryKind::Logs(parts) = &mut dir.contents else { continue };
        let names = &mut parts.found.known.as_mut().expect("an identity").incarnations;
        (0..40).for_each(|start| names.begin(format!("{start}+2")));
        parts.age.as_mut().expect("an age").incarnation = "39+2".to_owned();
    }

    for dir in decide(&survey).expect("it starts").open {
        assert_eq!(dir.registry_behind_at.as_deref(), Some(FIRST));
        assert!(dir.found.known.expect("an identity").incarnations.contains(FIRST));
    }
}

#[test]
fn a_disk_that_was_away_when_the_registry_changed_brings_its_replicas_back() {
    let at = |moment| Disk::Ours { moment, is_copy: false, has_age: true, has_odd_journal: false };
    let disks = [at(Moment::LastStop), at(Moment::FirstStop)];
    let mut survey = survey(disks, Tree::Ours { moment: Moment::LastStop, is_copy: false }, false);
    let remembered = survey.registry.as_mut().and_then(|registry| registry.brokers.get_mut(&ME));
    remembered.expect("it is there").awaited.insert(incarnations::without_replica(FIRST));

    let plan = decide(&survey).expect("it starts");
    assert_eq!(
        Vec::from_iter(plan.open.iter().map(|dir| dir.registry_behind_at.as_deref())),
        [None, Some(FIRST)]
    );
}

#[test]
fn only_the_original_parts_of_a_lone_servers_clean_stop_continue_a_broker_epoch() {
    for (disks, tree, is_lone) in all_starts() {
        let is_as_stopped = |moment| {
            let disk = Disk::Ours { moment, is_copy: false, has_age: true, has_odd_journal: false };
            disks == [disk; 2] && tree == Tree::Ours { moment, is_copy: false }
        };
        let continues = is_lone && (is_as_stopped(Moment::FirstStop) || is_as_stopped(Moment::LastStop));

        let continued = decide(&survey(disks, tree, is_lone)).ok().and_then(|plan| plan.continued_epoch);
        assert_eq!(continued, continues.then_some(FIRST_EPOCH), "{disks:?} on {tree:?}, lone: {is_lone}");
    }
}

#[test]
fn a_clean_stop_counts_only_if_each_directory_has_it_and_no_registration_has_followed() {
    let moment = Moment::LastStop;
    let disk = Disk::Ours { moment, is_copy: false, has_age: true, has_odd_journal: false };
    let stopped = survey([disk; 2], Tree::Ours { moment, is_copy: false }, true);
    let continued = |survey: &StartInspection| decide(survey).expect("a plan").continued_epoch;
    assert_eq!(continued(&stopped), Some(FIRST_EPOCH));

    // Remove the proof of a clean stop, as after a failed flush, a power cut during the stop, or the stop of
    // an earlier release.
    let mut unproven = stopped.clone();
    let DirectoryKind::Logs(parts) = &mut unproven.dirs[1].contents else { panic!("a log directory") };
    parts.age.as_mut().expect("an age").clean_stop = None;
    assert_eq!(continued(&unproven), None);

    let mut unlisted = stopped.clone();
    unlisted.dirs.truncate(1);
    assert_eq!(continued(&unlisted), None);

    // A registry that was rebuilt has the same names for the broker's runs, but new transaction ids. So the
    // broker epoch in the record of the clean stop no longer matches.
    let mut rebuilt = stopped;
    let brokers = &mut rebuilt.registry.as_mut().expect("a registry").brokers;
    brokers.get_mut(&ME).expect("the broker").last_registration = BrokerEpoch::new(3);
    assert_eq!(continued(&rebuilt), None);
}

#[test]
fn a_killed_lone_server_is_refused_only_for_a_proven_copy_beside_a_proven_original() {
    use FileProvenance::{Copy, Original, Unknown};

    let moment = Moment::Running;
    let disk = Disk::Ours { moment, is_copy: false, has_age: true, has_odd_journal: false };
    let cases = [
        ([Unknown, Unknown], false, false),
        ([Unknown, Original], false, false),
        ([Unknown, Copy], true, false),
        ([Unknown, Copy], false, true),
        ([Original, Copy], false, true),
        ([Original, Original], true, true),
    ];
    for (provenances, is_copy, is_refused) in cases {
        let mut survey = survey([disk; 2], Tree::Ours { moment, is_copy }, true);
        for (dir, provenance) in survey.dirs.iter_mut().zip(provenances) {
            let DirectoryKind::Logs(parts) = &mut dir.contents else { panic!("a log directory") };
            parts.found.known.as_mut().expect("an identity").provenance = provenance;
        }

        match decide(&survey) {
            Ok(plan) => assert!(!is_refused && plan.is_restart(), "{provenances:?}"),
            Err(BrokerError::Ages { difference: AgeDifference::CopiedApart, .. }) => {
                assert!(is_refused, "{provenances:?}");
            }
            Err(error) => panic!("{provenances:?}: {error}"),
        }
    }
}
