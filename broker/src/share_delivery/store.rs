//! Writes the claims' states to the registry in rounds: while one `multi` is in flight, the changes of all
//! partitions accumulate for the next. A claim that is fenced doesn't affect the others.
//!
//! A *claim* is one share group's state of one partition, while this broker leads the partition. The state is
//! stored in one node, and a large state also in that node's child, the *base*. Only
//! `SharePartitionClaim::written` confirms acknowledgements. So ending a claim as `LOST` is always safe: the
//! next claim reads the node, and at worst delivers records again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_limits::{LineBudget, TokenBucket};
use loggos_protocol::registry::path;
use loggos_registry::{Op, Registry, RegistryError};
use loggos_share::{BaseChange, Outcome, Write};
use tokio::sync::mpsc;

use super::SharePartitionManager;
use super::claim::{LOST, SharePartitionClaim};

loggos_metrics::declare! {
    WRITE_SECONDS: Histogram(Seconds) = "loggos_share_state_write_seconds",
        "How long the registry takes for a round of share groups' states";
    WRITTEN_BYTES: Counter(Bytes) = "loggos_share_state_written_bytes_total",
        "Bytes of share groups' states that were written to the registry";
}

const ROUND_NODES_MIN: usize = 48;
const ROUND_NODES: usize = 512;
/// Writes of share states are batched into one registry `multi`, a *round*. A round takes no more writes once
/// it has this many bytes.
const ROUND_BYTES: usize = 64 << 10;
/// The limit on writes of share states to the registry, in nodes per second, which the brokers divide
/// equally. The limit leaves the registry time for session keep-alives and leader elections.
const CLUSTER_BUDGET: f64 = 40_000.0;
/// If the rate limit asks for a shorter pause than this, the writer doesn't sleep, since a timer can't wait
/// that briefly. The owed time adds to the pause after the next write.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A write of one share partition's state, which waits for the registry's response.
struct PendingStateWrite {
    claim: Arc<SharePartitionClaim>,
    write: Write,
    path: String,
}

pub(super) async fn run(
    shares: &SharePartitionManager,
    registry: &Registry,
    mut queue: mpsc::UnboundedReceiver<Arc<SharePartitionClaim>>,
) {
    let mut budget = TokenBucket::paced(CLUSTER_BUDGET, Instant::now());
    let mut lines = LineBudget::default();
    let mut round_nodes = ROUND_NODES;
    while let Some(first) = queue.recv().await {
        let mut round = Vec::new();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(claim) = next.take() {
            if let Some((write, path)) = claim.take_write() {
                bytes += write.bytes() + path.len();
                round.push(PendingStateWrite { claim, write, path });
            }
            if round.len() < round_nodes && bytes < ROUND_BYTES {
                next = queue.try_recv().ok();
            }
        }

        let began = Instant::now();
        let cost = round.len().max(bytes * ROUND_NODES / ROUND_BYTES);
        while !round.is_empty() {
            match attempt(registry, &mut round).await {
                Ok(()) => {}
                Err(error) if error.retriable() => tokio::time::sleep(RETRY_PAUSE).await,
                Err(error) => {
                    if lines.take(Instant::now()) {
                        tracing::warn!(%error, "can't write the states of share groups; their records will be delivered again");
                    }
                    round.drain(..).for_each(|pending| pending.claim.end(LOST));
                }
            }
        }

        // Size the next `multi`. Offset commits queue behind it in the registry, so keep it small: 1.5 times
        // the nodes that `CLUSTER_BUDGET` allows in the time that this `multi` took.
        round_nodes = ((1.5 * CLUSTER_BUDGET * began.elapsed().as_secs_f64()) as usize)
            .clamp(ROUND_NODES_MIN, ROUND_NODES);
        WRITE_SECONDS.handle().record(began.elapsed().as_secs_f64());
        WRITTEN_BYTES.increment(bytes as u64);

        budget.set_rate(CLUSTER_BUDGET / shares.table.view().brokers.len().max(1) as f64, Instant::now());
        let pause = budget.take(cost as f64, Instant::now());
        if pause >= PAUSE_MIN {
            tokio::time::sleep(pause).await;
        }
    }
}

/// Sends the writes in `round` as one `multi`, and removes those whose outcome is then known. Sending the
/// rest again is safe, because each write is conditional on its node's version.
async fn attempt(registry: &Registry, round: &mut Vec<PendingStateWrite>) -> Result<(), RegistryError> {
    let session = registry.session();
    let mut ops = Vec::new();
    let mut owners = Vec::new();
    for (at, pending) in round.iter().enumerate() {
        ops.extend(pending.ops());
        owners.resize(ops.len(), at);
    }

    let refused = match session.multi(&ops).await {
        Ok(_) => {
            round.drain(..).for_each(|pending| pending.claim.written(pending.write.sequence));
            return Ok(());
        }
        Err(RegistryError::Refused { part, .. }) => owners.get(part).copied().unwrap_or(0),
        Err(error) => return Err(error),
    };

    // The `multi` was refused, but the error names only one operation. Read all nodes to learn each write's
    // outcome: an earlier attempt may have succeeded without a response, and other nodes may have been
    // changed too.
    session.sync().await?;
    let paths: Vec<_> = round.iter().map(|pending| pending.path.clone()).collect();
    let nodes = session.get_many(&paths).await?;
    for (at, (pending, node)) in std::mem::take(round).into_iter().zip(nodes).enumerate() {
        match pending.write.outcome(node.as_ref().map(|node| (node.version, &node.data[..]))) {
            Outcome::Written => pending.claim.written(pending.write.sequence),
            // Retry the writes that failed only because they shared the `multi` with the refused write. Never
            // retry the refused write, even if its node is unchanged, as after a failed leadership check. So
            // each refusal removes a write, and the retries end.
            Outcome::NotWritten if at != refused && pending.claim.is_current() => round.push(pending),
            Outcome::NotWritten | Outcome::Fenced => pending.claim.end(LOST),
        }
    }
    Ok(())
}

impl PendingStateWrite {
    fn ops(&self) -> impl Iterator<Item = Op> {
        let Self { claim, write, path } = self;
        let node = Op::Set { path: path.clone(), data: write.node.clone(), version: Some(write.version) };
        // A large state keeps its snapshot in a child node, the base. Writes to the base need no version
        // check, because they are always in one `multi` with the version-checked write of the parent node.
        let base = match &write.base {
            BaseChange::None => None,
            BaseChange::Create(data) => Some(Op::create(path::share_base(path), data.clone())),
            BaseChange::Set(data) => {
                Some(Op::Set { path: path::share_base(path), data: data.clone(), version: None })
            }
            BaseChange::Delete => Some(Op::Delete { path: path::share_base(path), version: None }),
        };

        [Some(node), base, claim.leadership_check(write)].into_iter().flatten()
    }
}

impl SharePartitionClaim {
    /// The registry operation that makes `write` fail unless this broker still leads the partition. Only a
    /// leader's first write of the share state needs that check: the write raises the node's version, which
    /// fences the writes of every earlier leader.
    pub fn leadership_check(&self, write: &Write) -> Option<Op> {
        write.is_claim.then(|| {
            let role = self.partition.replica.role();
            // If this share state is from an earlier leadership, the check must fail. So require a version
            // that the partition's state node never has.
            let version = if role.leader_epoch == self.epoch() { role.version } else { i32::MAX };
            Op::Check { path: path::state(self.partition.topic(), self.partition.id()), version }
        })
    }
}
