//! Whose a bucket is: the cluster's whose registry knows the highest snapshot number in it. Numbers are
//! taken in order by conditional writes, and each is checked by a listing afterwards, since the number of a
//! collected snapshot can be taken again.

use loggos_protocol::ids::Timestamp;

use crate::catalog::Catalog;
use crate::snapshot::{self, Header, Nodes, Snapshot};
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
    #[error("cluster {0} was restored from the store and owns it now")]
    Replaced(String),
    #[error(
        "the store has snapshot {0} of this cluster's id, which the registry doesn't know: a clone of the cluster uses the store, the registry is an old copy, or a restore is unfinished"
    )]
    UnknownSnapshot(u64),
    #[error(
        "this broker's store lacks the cluster's snapshot {0}; all brokers need the same --tier, and a directory has to be shared"
    )]
    MissingSnapshot(u64),
    #[error("the store has another cluster's parts, but no snapshot; give --tier an empty bucket or prefix")]
    NotEmpty,
}

/// Compares a store with a catalog that was read before. A refusal counts only if the catalog is still the
/// same afterwards.
pub fn check(store: &dyn Store, cluster_id: &str, catalog: &Catalog) -> Result<Verdict, TierError> {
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
    } else if highest == known.number + 1 && catalog.pending == Some(found.token) {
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

/// Tries to take the number after `before` for a new owner. Only a listing shows whether it is the owner.
pub fn claim(
    store: &dyn Store,
    before: &Header,
    cluster_id: &str,
    (token, time): (u64, Timestamp),
) -> Result<(), TierError> {
    let number = before.number + 1;
    let header = Header {
        number,
        token,
        generation: before.generation.saturating_add(1),
        cluster_id: cluster_id.to_owned(),
        time,
        secret_id: None,
        claims: [before.claims.as_slice(), &[number]].concat(),
        kept: before.kept.clone(),
    };
    let content = Snapshot { header, ..Snapshot::default() }.encode(&Nodes::new(), None);
    match store.create(&snapshot::name(number), content) {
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
    (token, time): (u64, Timestamp),
) -> Result<Header, TierError> {
    let mut next = 1;
    for _ in 0..CLAIM_ATTEMPTS {
        let highest = snapshot::numbers(store)?.last().copied().unwrap_or_default();
        let missing = || StoreError::NotFound(snapshot::name(next));
        let mut before = snapshot::newest_header(store)?.ok_or_else(missing)?;
        if before.number >= highest
            && before.cluster_id == cluster_id
            && before.claims.last() == Some(&before.number)
        {
            return Ok(before);
        }
        // Each corrupt header after it may have been a claim.
        let skipped = highest.saturating_sub(before.number);
        before.generation = before.generation.saturating_add(u32::try_from(skipped).unwrap_or(u32::MAX));
        before.number += skipped;
        next = before.number + 1;
        claim(store, &before, cluster_id, (token, time))?;
    }
    Err(StoreError::Exists(snapshot::name(next)).into())
}
