//! The cluster's security policy, and how far each broker has followed it.

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path::{self, BROKER_IDS};
use loggos_protocol::registry::policy_path::{self, CERTIFICATES, POLICY, POLICY_IN_FORCE};
use loggos_trust::{Fingerprint, Policy, Recipient};

use super::{Registry, RegistryError, Znode};

impl Registry {
    /// The sealed policy in force, if there is one.
    ///
    /// # Errors
    /// A connection or session error.
    #[boxed]
    pub async fn policy(&self) -> Result<Option<Vec<u8>>, RegistryError> {
        // A server reads a virtual node of Loggos' coordinator: the policy in force on the responding server.
        let node = match self.session.security().server {
            Some(_) => self.session.get_outside_chroot(POLICY_IN_FORCE).await?,
            None => self.session.get(POLICY).await?,
        };
        Ok(node.map(|node| node.data).filter(|data| !data.is_empty()))
    }

    /// Stores a policy that follows `before`.
    ///
    /// # Errors
    /// As [`Self::set_policy_for`].
    #[boxed]
    pub async fn set_policy(&self, before: &Policy, policy: &Policy) -> Result<(), RegistryError> {
        self.set_policy_for(before, policy, &[]).await
    }

    /// Stores a policy that follows `before` and replaces the secret, which only `recipients` learn.
    ///
    /// # Errors
    /// `Conflict` if a later policy is stored that the secret of `before` opens. It opens no replacement of
    /// itself: [`Self::compare_and_set_policy`] notices those too.
    #[boxed]
    pub async fn set_policy_for(
        &self,
        before: &Policy,
        policy: &Policy,
        recipients: &[Recipient],
    ) -> Result<(), RegistryError> {
        let seen = self.session.get_latest(POLICY).await?;
        self.compare_and_set_policy(seen.as_ref(), before, policy, recipients).await
    }

    /// As [`Self::set_policy_for`], if the policy's node is still `seen`. Read that node first, and then
    /// `before`, so that no change between the two goes unnoticed.
    ///
    /// # Errors
    /// `Conflict` if the node has changed, or has a later policy that the secret of `before` opens.
    #[boxed]
    pub async fn compare_and_set_policy(
        &self,
        seen: Option<&Znode>,
        before: &Policy,
        policy: &Policy,
        recipients: &[Recipient],
    ) -> Result<(), RegistryError> {
        let stored = seen.and_then(|node| Policy::open(&node.data, &before.secret));
        if stored.is_some_and(|stored| stored.epoch > before.epoch) {
            return Err(RegistryError::Conflict);
        }

        // The node is created empty, so version 0 never has a policy.
        let version = seen.map_or(0, |node| node.version);
        self.session.create_path(POLICY).await?;
        self.session.set(POLICY, &policy.seal_for(recipients), Some(version)).await.map(drop)
    }

    /// Publishes a broker's exchange key. It counts while this session holds the broker's registration.
    ///
    /// # Errors
    /// A connection or session error.
    #[boxed]
    pub async fn publish_exchange_key(&self, broker: BrokerId, key: &[u8]) -> Result<(), RegistryError> {
        let path = policy_path::broker_key(broker);
        self.session.create_path(&path).await?;
        self.session.set(&path, &[&self.session.id().to_be_bytes(), key].concat(), None).await.map(drop)
    }

    /// A live broker's exchange key; `None` if it runs an older version.
    ///
    /// # Errors
    /// A connection or session error.
    #[boxed]
    pub async fn exchange_key(&self, broker: BrokerId) -> Result<Option<Vec<u8>>, RegistryError> {
        let Some(registration) = self.session.get(&path::broker(broker)).await? else { return Ok(None) };
        let node = self.session.get(&policy_path::broker_key(broker)).await?;
        Ok(node
            .and_then(|node| node.data.strip_prefix(&registration.owner.to_be_bytes()).map(<[u8]>::to_vec)))
    }

    /// Records a user's certificate, so that it outlives a replacement of the secret. Returns whether it was
    /// unknown.
    ///
    /// # Errors
    /// A connection or session error.
    #[boxed]
    pub async fn record_certificate(&self, certificate: &[u8]) -> Result<bool, RegistryError> {
        let path = format!("{CERTIFICATES}/{}", Fingerprint::of(certificate));
        if self.session.get(&path).await?.is_some() {
            return Ok(false);
        }

        self.session.create_path(CERTIFICATES).await?;
        self.session.create_if_absent(&path, certificate).await.map(|()| true)
    }

    /// Reports that a broker has applied a policy. The report counts while this session holds its
    /// registration.
    ///
    /// # Errors
    /// A connection or session error.
    #[boxed]
    pub async fn report_policy_epoch(&self, broker: BrokerId, epoch: u64) -> Result<(), RegistryError> {
        let path = policy_path::broker_epoch(broker);
        self.session.create_path(&path).await?;
        self.session.set(&path, format!("{} {epoch}", self.session.id()).as_bytes(), None).await.map(drop)
    }

    /// The session and the epoch of a broker's last report.
    ///
    /// # Errors
    /// A connection or session error.
    #[boxed]
    pub async fn reported_policy_epoch(&self, broker: BrokerId) -> Result<Option<(i64, u64)>, RegistryError> {
        let node = self.session.get(&policy_path::broker_epoch(broker)).await?;
        Ok(node.and_then(|node| {
            let (session, epoch) = std::str::from_utf8(&node.data).ok()?.split_once(' ')?;
            session.parse().ok().zip(epoch.parse().ok())
        }))
    }

    /// The epoch of each live broker; `None` for one without the secret, or of an older version.
    ///
    /// # Errors
    /// A connection or session error.
    #[boxed]
    pub async fn policy_epochs(&self) -> Result<BTreeMap<BrokerId, Option<u64>>, RegistryError> {
        let mut epochs = BTreeMap::new();
        for name in self.session.children(BROKER_IDS).await? {
            let Ok(id) = name.parse().map(BrokerId::new) else { continue };
            let Some(registration) = self.session.get(&path::broker(id)).await? else { continue };
            let report = self.reported_policy_epoch(id).await?;
            epochs.insert(
                id,
                report.filter(|(session, _)| *session == registration.owner).map(|(_, epoch)| epoch),
            );
        }
        Ok(epochs)
    }
}
