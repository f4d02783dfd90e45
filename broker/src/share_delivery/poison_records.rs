//! Isolates possible poison records. A *suspect* is a record that has failed so often that it may be crashing
//! its members. A crash uses up a delivery attempt of every record that the member holds, including
//! prefetched records. So a member that holds a suspect gets no other record from any partition of this
//! broker.
//!
//! Other brokers may still give that member records. To limit the harm, brokers deliver their suspects in
//! different time slots when they grant the extra attempts of `loggos.share.extra.attempts`.

use std::sync::Arc;

use loggos_share::Suspect;

use super::SharePartitionManager;
use super::acquire::{ShareDelivery, ShareFetchBudget};
use super::claim::SharePartitionClaim;
use super::session::ShareSession;
use crate::partition::remote_log::cold::RemoteReadError;

impl SharePartitionManager {
    /// Acquires records into `delivery`, but keeps a suspected poison record apart from all others. Acquires
    /// nothing while the member holds such a record. If such a record is next, the member gets nothing more
    /// until it has finished its other records.
    pub(super) async fn fill_isolating_suspects(
        &self,
        session: &ShareSession,
        claim: &Arc<SharePartitionClaim>,
        budget: &mut ShareFetchBudget,
        delivery: &mut ShareDelivery,
    ) -> Result<(), RemoteReadError> {
        if budget.is_withheld || session.holds_suspect() {
            budget.withhold();
            return Ok(());
        }

        // Only a member that holds no record may get a suspected poison record. Finding out takes a scan of
        // all locks, so first assume that the member holds records. Scan, and acquire again, only if a
        // suspected poison record turns out to be next.
        budget.portion.may_hold_records = true;
        let mut filled = self.fill(session, claim, budget, delivery).await;
        if budget.portion.suspect == Some(Suspect::Next) && !session.holds_records() {
            budget.portion.may_hold_records = false;
            budget.portion.suspect = None;
            filled = self.fill(session, claim, budget, delivery).await;
        }

        let suspect = budget.portion.suspect.take();
        session.note_suspect(claim, suspect);
        if suspect == Some(Suspect::Next) {
            budget.withhold();
        }
        filled
    }
}
