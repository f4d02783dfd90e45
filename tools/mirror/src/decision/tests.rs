//! Histories of one topic in two clusters, with a mirror in each direction.
//!
//! A pass here does what `Topic` and the session do with an action. Producers, operators, kills and expiring
//! origins come between the passes. The checks go by the clusters' records, which the decision never sees.

use std::collections::BTreeSet;

use loggos_seeds::Seeds;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const CLUSTERS: [&str; 2] = ["a", "b"];
const A: usize = 0;
const B: usize = 1;

const ENDLESS: Options = Options { reverse: false, once: false, has_groups: false };
const ONCE: Options = Options { once: true, ..ENDLESS };
const REVERSE: Options = Options { reverse: true, ..ENDLESS };

#[derive(Clone, Debug)]
struct Topic {
    id: String,
    /// Each record is unique in its history.
    partitions: Vec<Vec<u32>>,
    fence: Fence,
    origin: Option<Origin>,
}

impl Topic {
    fn has_records(&self) -> bool {
        self.partitions.iter().any(|records| !records.is_empty())
    }

    /// Whether this topic has no other records than `other`, in the partitions that both have.
    fn is_prefix_of(&self, other: &Self) -> bool {
        self.partitions.iter().zip(&other.partitions).all(|(ours, theirs)| theirs.starts_with(ours))
    }
}

#[derive(Clone, Copy)]
struct Mirror {
    options: Options,
    run: Run,
    is_copying: bool,
}

/// Topics and mirrors are indexed by cluster; a mirror by its source.
#[derive(Default)]
struct World {
    topics: [Option<Topic>; 2],
    mirrors: [Option<Mirror>; 2],
    /// The last number that a record or a topic's id has got.
    serial: u32,
}

impl World {
    /// Cluster A has the original, with one record.
    fn new() -> Self {
        let mut world = Self::default();
        world.create(A, 1, Fence::Lifted);
        world.produce(A, 0);
        world
    }

    /// Cluster B has a whole copy, which is open for producers.
    fn after_cut_over() -> Self {
        let mut world = Self::new();
        assert_eq!(world.run(A, ENDLESS), ["Create", "Copy"]);
        world.end(A);
        world.topic(B).fence = Fence::Lifted;
        world
    }

    fn topic(&mut self, cluster: usize) -> &mut Topic {
        self.topics[cluster].as_mut().unwrap()
    }

    fn create(&mut self, cluster: usize, partitions: usize, fence: Fence) {
        self.serial += 1;
        let partitions = vec![Vec::new(); partitions];
        self.topics[cluster] = Some(Topic { id: self.serial.to_string(), partitions, fence, origin: None });
    }

    fn produce(&mut self, cluster: usize, partition: usize) {
        self.serial += 1;
        if let Some(topic) = self.topics[cluster].as_mut().filter(|topic| topic.fence != Fence::Set) {
            let count = topic.partitions.len();
            topic.partitions[partition % count].push(self.serial);
        }
    }

    /// Kills the mirror from this cluster, if there is any, and starts another.
    fn start(&mut self, from: usize, options: Options) {
        self.mirrors[from] = Some(Mirror { options, run: Run::default(), is_copying: false });
    }

    fn end(&mut self, from: usize) {
        if self.mirrors[from].take().is_some_and(|mirror| mirror.run.is_borrowed)
            && let Some(original) = &mut self.topics[1 - from]
        {
            original.fence = Fence::Lifted;
        }
    }

    /// Starts a mirror, and returns its actions.
    fn run(&mut self, from: usize, options: Options) -> Vec<String> {
        self.start(from, options);
        self.settle(from)
    }

    /// The actions of passes, up to the first that leaves nothing to the next pass.
    fn settle(&mut self, from: usize) -> Vec<String> {
        let mut actions = Vec::new();
        while let Some(action) = self.pass(from) {
            let is_last = !["Create", "FenceOriginal", "Grow", "ReadOriginsAgain"].contains(&action.as_str());
            actions.push(action);
            assert!(actions.len() <= 4, "the mirror comes to no decision: {actions:?}");
            if is_last {
                break;
            }
        }
        actions
    }

    /// Returns the name of the action, if the mirror runs and its source has the topic.
    fn pass(&mut self, from: usize) -> Option<String> {
        let to = 1 - from;
        let before = self.mirrors[from]?;
        let source = self.topics[from].clone()?;
        let copy = self.topics[to].clone();

        let (run, action) = decide_fully(from, before, &source, copy.as_ref());
        if let Some(copy) = &copy {
            check(before, &source, copy, &action);
        }

        let is_copying = match &action {
            Action::Copy(_) => true,
            Action::FenceOriginal | Action::Grow | Action::ReadOriginsAgain => before.is_copying,
            _ => false,
        };
        self.mirrors[from] = Some(Mirror { run, is_copying, ..before });

        match &action {
            Action::Create => self.create(to, source.partitions.len(), Fence::Set),
            Action::FenceOriginal => self.topic(to).fence = Fence::Set,
            Action::Grow => self.topic(to).partitions.resize(source.partitions.len(), Vec::new()),
            Action::Copy(lineage) => {
                let copy = self.topic(to);
                // The session starts only partitions that are a prefix of their source.
                for (ours, theirs) in copy.partitions.iter_mut().zip(&source.partitions) {
                    if theirs.starts_with(ours) {
                        copy.origin = Some(lineage.origin.clone());
                        ours.clone_from(theirs);
                    }
                }
            }
            _ => {}
        }
        Some(format!("{action:?}").chars().take_while(char::is_ascii_alphabetic).collect())
    }
}

/// Decides, and supplies each fact that the decision asks for.
fn decide_fully<'a>(
    from: usize,
    mirror: Mirror,
    source: &'a Topic,
    copy: Option<&'a Topic>,
) -> (Run, Action<'a>) {
    let mut facts = Facts {
        options: mirror.options,
        source_cluster: CLUSTERS[from],
        target_cluster: CLUSTERS[1 - from],
        ids: TopicIds { source: Some(source.id.clone()), target: copy.map(|copy| copy.id.clone()) },
        source_partitions: source.partitions.len(),
        copy: copy.map(|copy| Shape { partitions: copy.partitions.len(), has_records: copy.has_records() }),
        theirs: source.origin.as_ref(),
        ours: copy.and_then(|copy| copy.origin.as_ref()),
        is_copying: mirror.is_copying,
        fences: None,
        comparisons: None,
    };
    let compare = |(index, theirs): (usize, &Vec<u32>)| {
        let ours = copy.unwrap().partitions.get(index).map_or(&[][..], Vec::as_slice);
        let [source_end, copy_end] = [theirs.len(), ours.len()].map(|end| Offset::new(end as i64));
        Comparison { is_same: theirs.starts_with(ours) || ours.starts_with(theirs), source_end, copy_end }
    };

    let mut run = mirror.run;
    loop {
        let action;
        (run, action) = decide(&facts, run);
        match action {
            Action::ReadConfigs => {
                assert!(facts.fences.is_none(), "the configs are read once in a pass");
                let copy = copy.map_or(Fence::Unsupported, |copy| copy.fence);
                facts.fences = Some(Fences { source: source.fence, copy });
            }
            Action::Compare => {
                assert!(facts.comparisons.is_none(), "the records are compared once in a pass");
                facts.comparisons = Some(source.partitions.iter().enumerate().map(compare).collect());
            }
            action => return (run, action),
        }
    }
}

/// What must hold for every action on a copy that exists.
fn check(mirror: Mirror, source: &Topic, copy: &Topic, action: &Action<'_>) {
    let is_copy_of = |one: &Topic, other: &Topic| {
        one.origin.as_ref().is_some_and(|origin| origin.ids.source.as_ref() == Some(&other.id))
    };
    let reversals = |topic: &Topic| topic.origin.as_ref().map(|origin| origin.reversals);
    let is_original = is_copy_of(source, copy) && reversals(source) >= reversals(copy);

    match action {
        Action::Create => panic!("a copy that exists is created"),
        Action::FenceOriginal if !mirror.run.is_returning => {
            assert!(copy.is_prefix_of(source), "an original with records of its own is fenced");
            assert!(mirror.options.reverse || mirror.options.once, "producers are kept out unasked");
        }
        Action::Copy(lineage) => {
            let origin = &lineage.origin;
            let was_fenced = copy.origin.as_ref().is_some_and(|stored| stored.fenced == Some(true));
            let is_open = copy.fence == Fence::Lifted;
            assert!(!(is_open && was_fenced), "an opened copy is written");
            assert!(!(is_open && is_original), "an original is written beside its producers");

            let is_related = is_copy_of(copy, source) || is_copy_of(source, copy);
            assert!(
                is_related || (copy.origin.is_none() && source.origin.is_none()),
                "another topic is written"
            );
            assert!(Some(origin.reversals) > reversals(source), "both topics count as the copy");

            let is_first_look = !mirror.is_copying && !mirror.run.is_returning;
            if is_first_look && copy.origin.is_none() && copy.fence == Fence::Set && copy.has_records() {
                let is_way_back = is_original || mirror.options.reverse;
                assert!(is_way_back || origin.initial_partitions == Some(0), "an old copy counts as new");
            }
        }
        Action::LeaveOpened { incomplete } => {
            let is_whole = |index: &usize| {
                copy.partitions
                    .get(*index)
                    .map_or(&[][..], Vec::as_slice)
                    .starts_with(&source.partitions[*index])
            };
            let expected = Vec::from_iter((0..source.partitions.len()).filter(|index| !is_whole(index)));
            assert_eq!(*incomplete, expected, "the partitions that lack records are reported");
        }
        Action::LeaveOriginal if is_copy_of(source, copy) => {
            assert!(source.is_prefix_of(copy), "new records are left behind in silence");
        }
        Action::Forked { .. } => assert!(!copy.is_prefix_of(source), "a prefix counts as a fork"),
        _ => {}
    }
}

/// Returns the names of the actions that have occurred.
fn history(seed: u64) -> BTreeSet<String> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::new();
    let mut actions = BTreeSet::new();
    world.run(A, ENDLESS);

    for _ in 0..80 {
        let cluster = random.random_range(A..=B);
        match (random.random_range(0..40), &mut world.topics[cluster]) {
            (0..8, _) => actions.extend(world.pass(cluster)),
            (8..16, _) => actions.extend(world.settle(cluster)),
            (16..22, _) => world.produce(cluster, random.random_range(0..3)),
            (22..28, _) => {
                let [reverse, once, has_groups] = [0.3, 0.5, 0.5].map(|share| random.random_bool(share));
                world.start(cluster, Options { reverse, once, has_groups });
            }
            (28..31, _) => world.end(cluster),
            (31..35, Some(topic)) => topic.fence = Fence::Lifted,
            (35..37, Some(topic)) => topic.origin = None,
            (37, Some(topic)) => topic.partitions.push(Vec::new()),
            (38, Some(_)) => world.topics[cluster] = None,
            _ => world.create(cluster, 1, Fence::Lifted),
        }
    }
    actions
}

#[test]
fn histories_of_kills_expired_origins_and_reversals_keep_the_rules() {
    let seeds = Seeds::first(1_000);
    let is_whole = seeds.all() == (0..1_000);
    let reached = BTreeSet::from_iter(seeds.run(seeds.all(), history).into_iter().flatten());

    let all = "Copy Create FenceOriginal Forked Grow LeaveOpened LeaveOriginal NeedsReverse NoOriginal \
               ReadOriginsAgain Recreated";
    assert!(!is_whole || reached.iter().eq(all.split(' ')), "{reached:?}");
}

#[test]
fn mirrors_in_both_directions_leave_the_original_alone() {
    let mut world = World::new();
    world.run(A, ENDLESS);
    assert_eq!(world.run(B, ENDLESS), ["LeaveOriginal"]);

    world.produce(A, 0);
    assert_eq!(world.settle(B), ["LeaveOriginal"]);
    assert_eq!(world.topic(A).fence, Fence::Lifted);
}

#[test]
fn new_records_go_back_only_on_request_and_the_roles_change() {
    let mut world = World::after_cut_over();
    world.produce(B, 0);
    assert_eq!(world.run(A, ENDLESS), ["LeaveOpened"]);
    assert_eq!(world.run(B, ENDLESS), ["NeedsReverse"]);
    assert_eq!(world.run(B, REVERSE), ["FenceOriginal", "Copy"]);
    world.end(B);

    let original = world.topic(A).clone();
    assert_eq!(original.partitions, world.topic(B).partitions);
    assert_eq!(original.fence, Fence::Set);
    assert_eq!(world.run(A, ENDLESS), ["LeaveOriginal"]);
}

#[test]
fn the_next_run_lifts_the_fence_of_a_killed_run_that_borrowed_the_original() {
    let mut world = World::after_cut_over();
    world.produce(B, 0);
    assert_eq!(world.run(B, ONCE), ["FenceOriginal", "Copy"]);

    assert_eq!(world.run(B, ONCE), ["Copy"]);
    world.end(B);
    assert_eq!(world.topic(A).fence, Fence::Lifted);
}

#[test]
fn the_way_back_needs_no_origin_but_an_original_without_records_of_its_own() {
    for (is_forked, expected) in [(false, &["FenceOriginal", "Copy"][..]), (true, &["Forked"])] {
        let mut world = World::after_cut_over();
        world.topic(B).origin = None;
        world.produce(B, 0);
        if is_forked {
            world.produce(A, 0);
        }
        assert_eq!(world.run(B, REVERSE), expected);
    }
}

#[test]
fn only_kafka_and_the_copies_of_earlier_releases_get_fillers() {
    let refuses_after_run = |world: &mut World| {
        assert_eq!(world.run(A, ONCE), ["Copy"]);
        world.topic(B).origin.as_ref().unwrap().refuses_fillers
    };
    let mut world = World::new();
    world.create(B, 1, Fence::Unsupported);
    assert!(!refuses_after_run(&mut world));

    world.create(B, 1, Fence::Lifted);
    assert!(refuses_after_run(&mut world));
    assert!(refuses_after_run(&mut world), "a copy's records don't make it an earlier release's");
    assert_eq!(world.topic(B).fence, Fence::Lifted);

    world.topic(B).origin.as_mut().unwrap().refuses_fillers = false;
    assert!(!refuses_after_run(&mut world));
}

#[test]
fn a_copy_whose_origin_has_expired_counts_from_offset_zero() {
    let mut world = World::new();
    world.run(A, ENDLESS);
    world.topic(B).origin = None;

    assert_eq!(world.run(A, ENDLESS), ["ReadOriginsAgain", "Copy"]);
    assert_eq!(world.topic(B).origin.as_ref().unwrap().initial_partitions, Some(0));
}
