//! Whose a bucket is: the cluster's whose registry knows the highest snapshot number in it. Numbers are
//! taken in order by conditional writes, and each is checked by a listing afterwards, since the number of a
//! collected snapshot can be taken again.

use loggos_config::planted::Bug;
use loggos_protocol::ids::Timestamp;

use crate::catalog::Catalog;
use crate::liveness::{self, Probe};
use crate::snapshot::{self, Header, Nodes, PinCause, Snapshot};
use crate::store::{Store, StoreError};
use crate::{PARTS, TierError};

/// A restore competes so often for the next number with an owner that still runs.
const CLAIM_ATTEMPTS: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Owner,
    /// The store has the pending number, so the catalog is to become [`Catalog::of`] this header.
    Created(Header),
    /// Neither the store nor the catalog has a snapshot.
    Unclaimed,
    Refused(Refusal),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "the store belongs to another cluster, {0}; give --tier an empty bucket or prefix, or take this one over with `loggos restore`"
    )]
    OtherCluster(String),
    #[error(
        "cluster {0} was restored from the store and owns it now; if that was a mistake, stop it and run `loggos tier reset`"
    )]
    Replaced(String),
    #[error(
        "the store has snapshot {0} of this cluster's id, which the registry doesn't know: a clone of the cluster uses the store, the registry is an old copy, or a restore is unfinished"
    )]
    UnknownSnapshot(u64),
    #[error(
        "this broker's store lacks the cluster's snapshot {0}; all brokers need the same --tier, and a directory has to be shared. If the bucket is lost, run `loggos tier reset`"
    )]
    MissingSnapshot(u64),
    #[error("the store has another cluster's parts, but no snapshot; give --tier an empty bucket or prefix")]
    NotEmpty,
    #[error("the cluster was restored with --read-only, and never writes to the store")]
    ReadOnly,
}

/// Compares a store with a catalog that was read before. A refusal counts only if the catalog is still the
/// same afterwards.
pub fn check(store: &dyn Store, cluster_id: &str, catalog: &Catalog) -> Result<Verdict, TierError> {
    if catalog.is_read_only {
        return Ok(Verdict::Refused(Refusal::ReadOnly));
    }

    let known = &catalog.newest;
    let Some(&highest) = snapshot::numbers(store)?.last() else {
        let missing = Verdict::Refused(Refusal::MissingSnapshot(known.number));
        return Ok(if known.number == 0 { Verdict::Unclaimed } else { missing });
    };
    let found = match snapshot::load_header(store, highest) {
        // The next snapshot takes the place of a corrupt one.
        Err(TierError::Corrupt(_)) if highest == known.number => return Ok(Verdict::Owner),
        found => found?,
    };

    let is_successor = known.number > 0 && found.generation > known.generation;
    Ok(if found.cluster_id != cluster_id {
        let refusal = if is_successor { Refusal::Replaced } else { Refusal::OtherCluster };
        Verdict::Refused(refusal(found.cluster_id))
    } else if (highest, found.token) == (known.number, known.token) {
        Verdict::Owner
    } else if highest > known.number && catalog.pending == Some(found.token) {
        Verdict::Created(found)
    } else if highest < known.number {
        Verdict::Refused(Refusal::MissingSnapshot(known.number))
    } else {
        Verdict::Refused(Refusal::UnknownSnapshot(highest))
    })
}

/// Whether a store has parts, which a new owner would collect.
pub fn has_parts(store: &dyn Store) -> Result<bool, TierError> {
    let mut has_parts = false;
    store.list(PARTS, &mut |object| has_parts |= crate::PartName::parse(&object.name).is_some())?;
    Ok(has_parts)
}

/// The header after which a cluster may [`claim`] a store that lacks its newest snapshot. Unless that
/// `is_reset` by an operator, the store must lack only this one, or be empty with nothing to lose.
pub fn after_loss(store: &dyn Store, known: &Header, is_reset: bool) -> Result<Option<Header>, TierError> {
    let numbers = snapshot::numbers(store)?;
    let mut before = known.clone();
    before.kept.retain(|summary| numbers.contains(&summary.number));
    // The claim then has the same generation, so running uploads stay valid.
    before.generation = known.generation.saturating_sub(1);

    // An empty store may be a mistyped URL, so it passes only if nothing was tiered. A store with all other
    // kept snapshots is the right one. Either way the caller has the leaders check their parts.
    let is_harmless = if numbers.is_empty() {
        known.owner.is_some_and(|owner| !owner.has_tiered_topics) && !has_parts(store)?
    } else {
        before.kept.len() + 1 >= known.kept.len()
    };

    // A store that returns after a reset has snapshots that the catalog has given up.
    let own = snapshot::newest_header(store)?.unwrap_or_default().kept;
    before.kept.extend(own.into_iter().filter(|summary| numbers.contains(&summary.number)));
    before.kept.sort_by_key(|summary| summary.number);
    before.kept.dedup_by_key(|summary| summary.number);
    Ok((is_reset || is_harmless).then_some(before))
}

/// The header after which a cluster may [`claim`] its store back from one that was restored from it. `None`
/// if that one runs, or the store never was this cluster's.
pub fn after_takeover(
    store: &dyn Store,
    known: &Header,
    now: Timestamp,
) -> Result<Option<Header>, TierError> {
    let Some(newest) = snapshot::newest_header(store)? else { return Ok(None) };
    let Some(own_claim) = known.claims.last() else { return Ok(None) };

    // Claim numbers repeat across stores, so the claim itself has to name this cluster.
    let was_owner = newest.claims.contains(own_claim)
        && snapshot::load_header(store, *own_claim)?.cluster_id == known.cluster_id;
    if !was_owner {
        return Ok(None);
    }

    let probe = Probe::send(store)?;
    if probe.is_alive(store, liveness::timeout(&newest, now))? {
        return Ok(None);
    }
    Ok(Some(newest))
}

/// Tries to take the number after `before` for a new owner, and pins the kept snapshots. Only a listing
/// shows whether it is the owner.
pub fn claim(
    store: &dyn Store,
    before: &Header,
    cluster_id: &str,
    token: u64,
    time: Timestamp,
) -> Result<(), TierError> {
    let number = before.number + 1;
    let mut kept = before.kept.clone();
    let hours = before.owner.map_or(0, |owner| owner.hours);
    for summary in &mut kept {
        summary.add_pin(PinCause::Restore, time, hours);
    }

    let header = Header {
        number,
        token,
        generation: before.generation.saturating_add(1),
        cluster_id: cluster_id.to_owned(),
        time,
        secret_id: None,
        claims: [before.claims.as_slice(), &[number]].concat(),
        kept,
        owner: before.owner,
        deleted_topics: before.deleted_topics.clone(),
    };

    let content = Snapshot { header, ..Snapshot::default() }.encode(&Nodes::new(), None);
    match store.create(&snapshot::name(number), content) {
        // The number is taken by a rival, or by our own earlier attempt. The caller's next listing tells.
        Ok(()) | Err(StoreError::Exists(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Takes a bucket over for a restore into the cluster `cluster_id`, or finds that it has done so before.
///
/// Returns the claim: its `generation` is for the new parts, and its `kept` snapshots stay whole until the
/// registry has [`Catalog::of`] it, without `is_restoring`. So choose the snapshot from that list, and write
/// that catalog last.
pub fn claim_for_restore(
    store: &dyn Store,
    cluster_id: &str,
    token: u64,
    time: Timestamp,
) -> Result<Header, TierError> {
    let mut next = 1;
    for _ in 0..CLAIM_ATTEMPTS {
        let highest = snapshot::highest_number(store)?.unwrap_or_default();
        let missing = || StoreError::NotFound(snapshot::name(next));
        let mut before = snapshot::newest_header(store)?.ok_or_else(missing)?;
        // The only way to succeed: the newest number is a claim of this cluster. Claims are never deleted, so
        // the old owner can't take its next number.
        let is_claimed = before.number >= highest
            && before.cluster_id == cluster_id
            && before.claims.last() == Some(&before.number);
        if is_claimed || Bug::RestoresWithoutClaim.is_planted() {
            return Ok(before);
        }

        // Each lost header after it may have been a claim.
        let skipped = highest.saturating_sub(before.number);
        before.generation = before.generation.saturating_add(u32::try_from(skipped).unwrap_or(u32::MAX));
        before.number += skipped;

        next = before.number + 1;
        claim(store, &before, cluster_id, token, time)?;
    }
    Err(StoreError::Exists(snapshot::name(next)).into())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::store_sim::MemoryStore;

    /// A cluster that may be paused between any two of its steps.
    #[derive(Clone, Default)]
    struct Cluster {
        id: String,
        catalog: Catalog,
        /// What its last check allows.
        may_write: bool,
    }

    impl Cluster {
        fn named(id: &str) -> Self {
            Self { id: id.to_owned(), ..Self::default() }
        }

        fn check(&mut self, store: &MemoryStore) -> Verdict {
            let verdict = check(store, &self.id, &self.catalog).unwrap();
            self.may_write = !matches!(verdict, Verdict::Refused(_));
            if let Verdict::Created(header) = &verdict {
                self.catalog = Catalog::of(header.clone());
            }
            verdict
        }

        fn write(&mut self, store: &MemoryStore, token: u64) {
            let token = *self.catalog.pending.get_or_insert(token);
            let newest = &self.catalog.newest;
            if newest.number == 0 {
                return claim(store, newest, &self.id, token, Timestamp::NONE).unwrap();
            }
            let header = Header { number: newest.number + 1, token, ..newest.clone() };
            let name = snapshot::name(header.number);
            let _ =
                store.create(&name, Snapshot { header, ..Snapshot::default() }.encode(&Nodes::new(), None));
        }

        fn collect(&self, store: &MemoryStore) {
            let Header { number, claims, .. } = &self.catalog.newest;
            let dropped: Vec<_> =
                (1..*number).filter(|old| !claims.contains(old)).map(snapshot::name).collect();
            store.delete(&dropped).unwrap();
        }
    }

    #[test]
    fn of_racing_cloned_restored_and_paused_clusters_one_writes_each_number() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let store = MemoryStore::default();
            let mut clusters = vec![Cluster::named("a"), Cluster::named("b")];
            let mut highest = 0;
            for step in 0..100 {
                let count = clusters.len();
                let cluster = &mut clusters[random.random_range(0..count)];
                match random.random_range(0..40) {
                    0 if cluster.catalog.pending.is_none() => {
                        let clone = cluster.clone();
                        clusters.push(clone);
                    }
                    1 if highest > 0 => {
                        let id = format!("restored {step}");
                        let claim = claim_for_restore(&store, &id, random.random(), Timestamp::NONE).unwrap();
                        assert_eq!(claim_for_restore(&store, &id, 0, Timestamp::NONE).unwrap(), claim);
                        highest = claim.number;
                        clusters.push(Cluster { id, catalog: Catalog::of(claim), may_write: false });
                    }
                    2..8 => cluster.collect(&store),
                    8..20 if cluster.may_write => cluster.write(&store, random.random()),
                    _ => {
                        if let Verdict::Created(header) = cluster.check(&store) {
                            assert!(header.number > highest, "seed {seed}: a number counts twice");
                            highest = header.number;
                        }
                    }
                }
            }
            let mut owners = 0;
            for _ in 0..2 {
                clusters.iter_mut().for_each(|cluster| drop(cluster.check(&store)));
                for cluster in clusters.iter_mut().filter(|cluster| cluster.may_write) {
                    cluster.write(&store, random.random());
                }
                let verdicts = clusters.iter_mut().map(|cluster| cluster.check(&store));
                owners = verdicts.filter(|verdict| !matches!(verdict, Verdict::Refused(_))).count();
            }
            assert_eq!(owners, 1, "seed {seed}");
        }
    }

    #[test]
    fn a_store_that_returns_after_a_reset_keeps_its_snapshots() {
        let header = |number, kept: &[u64]| {
            let kept =
                kept.iter().map(|&number| snapshot::Summary { number, ..Default::default() }).collect();
            Header { number, kept, ..Header::default() }
        };
        let store = MemoryStore::default();
        let old = Snapshot { header: header(2, &[2]), ..Snapshot::default() };
        store.put(&snapshot::name(2), old.encode(&Nodes::new(), None)).unwrap();
        assert_eq!(after_loss(&store, &header(5, &[4, 5]), false).unwrap(), None);
        assert_eq!(after_loss(&store, &header(5, &[4, 5]), true).unwrap(), Some(header(5, &[2])));
    }

    #[test]
    fn each_refusal_names_its_cause() {
        let store = MemoryStore::default();
        let mut owner = Cluster::named("a");
        assert_eq!(owner.check(&store), Verdict::Unclaimed);
        let mut old_registry = Cluster::default();
        for token in 0..2 {
            old_registry = owner.clone();
            owner.write(&store, token);
            owner.check(&store);
        }
        let refused = |cluster: &Cluster, store, cause| {
            assert_eq!(cluster.clone().check(store), Verdict::Refused(cause))
        };
        let empty = MemoryStore::default();
        refused(&Cluster::named("b"), &store, Refusal::OtherCluster("a".into()));
        refused(&old_registry, &store, Refusal::UnknownSnapshot(2));
        refused(&owner, &empty, Refusal::MissingSnapshot(2));
        store.put(&snapshot::name(2), "corrupt".into()).unwrap();
        assert_eq!(owner.check(&store), Verdict::Owner);
        assert_eq!(claim_for_restore(&store, "c", 9, Timestamp::NONE).unwrap().number, 3);
        refused(&owner, &store, Refusal::Replaced("c".into()));
    }
}
