//! Replays KRaft's metadata: the newest snapshot, and then the log. Pure.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use loggos_config::Configs;
use loggos_protocol::acl::{AclEntry, Operation, PatternType, Permission, ResourcePattern, ResourceType};
use loggos_protocol::batch::{Batch, records};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::quota::ClientEntity;
use loggos_protocol::registry::{access, path};

use super::metadata::{Metadata, Partition, Topic};
use super::reader::{DecodeError, Decoded, Reader};

/// The level of `metadata.version` 4.4-IV2.
const METADATA_VERSION_MAX: i16 = 33;
const NO_LEADER_CHANGE: i32 = -2;
const PRE_MIGRATION: i8 = 2;
const SNAPSHOT_FOOTER: [u8; 4] = [0, 0, 0, 4];
const BEGIN_TRANSACTION: u32 = 23;
const END_TRANSACTION: u32 = 24;
const ABORT_TRANSACTION: u32 = 25;

type Apply = fn(&mut Replay, u32, &mut Reader<'_>) -> Decoded<()>;

const IGNORE: Apply = |_, _, _| Ok(());

/// Each record's type, name and highest version, and its effect. Brokers register again by themselves.
const RECORDS: &[(u32, &str, u32, Apply)] = &[
    (0, "RegisterBrokerRecord", 4, IGNORE),
    (1, "UnregisterBrokerRecord", 0, IGNORE),
    (2, "TopicRecord", 0, Replay::topic),
    (3, "PartitionRecord", 2, Replay::partition),
    (4, "ConfigRecord", 0, Replay::config),
    (5, "PartitionChangeRecord", 2, Replay::partition_change),
    (7, "FenceBrokerRecord", 0, IGNORE),
    (8, "UnfenceBrokerRecord", 0, IGNORE),
    (9, "RemoveTopicRecord", 0, Replay::remove_topic),
    (10, "DelegationTokenRecord", 0, Replay::token),
    (11, "UserScramCredentialRecord", 0, Replay::scram),
    (12, "FeatureLevelRecord", 0, Replay::feature),
    (14, "ClientQuotaRecord", 0, Replay::quota),
    (15, "ProducerIdsRecord", 0, Replay::producer_ids),
    (17, "BrokerRegistrationChangeRecord", 3, IGNORE),
    (18, "AccessControlEntryRecord", 0, Replay::acl),
    (19, "RemoveAccessControlEntryRecord", 0, Replay::remove_acl),
    (20, "NoOpRecord", 0, IGNORE),
    (21, "ZkMigrationStateRecord", 0, Replay::migration),
    (22, "RemoveUserScramCredentialRecord", 0, Replay::remove_scram),
    (BEGIN_TRANSACTION, "BeginTransactionRecord", 0, IGNORE),
    (END_TRANSACTION, "EndTransactionRecord", 0, IGNORE),
    (ABORT_TRANSACTION, "AbortTransactionRecord", 0, IGNORE),
    (26, "RemoveDelegationTokenRecord", 0, Replay::remove_token),
    (27, "RegisterControllerRecord", 0, Replay::controller),
    (28, "ClearElrRecord", 0, Replay::clear_elr),
    (29, "UnregisterControllerRecord", 0, Replay::remove_controller),
];

#[derive(Default)]
pub struct Replay {
    metadata: Metadata,
    names: BTreeMap<TopicId, TopicName>,
    acls: BTreeMap<[u8; 16], (ResourcePattern, AclEntry)>,
    group_configs: BTreeMap<String, Configs>,
    /// The owners of delegation tokens, by token id.
    tokens: BTreeMap<String, String>,
    migration_state: i8,
    /// The records of a metadata transaction that has not ended (KIP-868).
    pending: Option<Vec<Bytes>>,
    is_in_snapshot: bool,
}

impl Replay {
    /// Begins with a snapshot of the offsets before `end`.
    pub fn of_snapshot(end: Offset, epoch: i32) -> Self {
        let metadata = Metadata { position: (epoch, end.raw()), ..Metadata::default() };
        Self { metadata, is_in_snapshot: true, ..Self::default() }
    }

    /// The offset at which the log must continue.
    pub const fn end(&self) -> Offset {
        Offset::new(self.metadata.position.1)
    }

    pub fn snapshot_batch(&mut self, batch: &Batch) -> Decoded<()> {
        for record in records(batch)? {
            let record = record?;
            match batch.header.is_control() {
                true => self.is_in_snapshot = record.key.as_deref() != Some(&SNAPSHOT_FOOTER[..]),
                false => self.record(record.value.ok_or(DecodeError::Malformed)?)?,
            }
        }
        Ok(())
    }

    pub fn log_batch(&mut self, batch: &Batch) -> Decoded<()> {
        let header = &batch.header;
        let from = self.end();
        if header.base_offset > from {
            return Err(DecodeError::Gap(from));
        }

        for record in records(batch)? {
            let record = record?;
            if record.offset >= from {
                if !header.is_control() {
                    self.record(record.value.ok_or(DecodeError::Malformed)?)?;
                }
                self.metadata.position = (header.leader_epoch.raw(), record.offset.raw().saturating_add(1));
            }
        }
        Ok(())
    }

    /// The metadata without an unfinished transaction, which Kafka's next controller would abort.
    pub fn finish(self) -> Decoded<Metadata> {
        if self.is_in_snapshot {
            return Err(DecodeError::NoFooter);
        }
        if self.migration_state == PRE_MIGRATION {
            return Err(DecodeError::PreMigration);
        }

        let mut metadata = self.metadata;
        for (pattern, entry) in self.acls.into_values() {
            metadata.acls.entry(access::acl_path(&pattern)).or_default().insert(entry);
        }
        let owners: BTreeSet<String> = self.tokens.into_values().collect();
        metadata.left_behind.extend(owners.iter().map(|owner| format!("the delegation tokens of {owner}")));
        let groups = self.group_configs.keys();
        metadata.left_behind.extend(groups.map(|group| format!("the configs of group {group}")));
        Ok(metadata)
    }

    fn record(&mut self, value: Bytes) -> Decoded<()> {
        let mut reader = Reader::flexible(&value);
        match reader.varint()? {
            1 => {}
            other => return Err(DecodeError::UnknownVersion("metadata frame", other.into())),
        }

        let kind = reader.varint()?;
        let version = reader.varint()?;
        let known = RECORDS.iter().find(|record| record.0 == kind);
        let &(_, name, highest, apply) =
            known.ok_or(DecodeError::Unknown("metadata record type", kind.into()))?;
        if version > highest {
            return Err(DecodeError::UnknownVersion(name, version.into()));
        }

        match kind {
            BEGIN_TRANSACTION => self.pending = Some(Vec::new()),
            ABORT_TRANSACTION => self.pending = None,
            END_TRANSACTION => {
                for value in self.pending.take().unwrap_or_default() {
                    self.record(value)?;
                }
            }
            _ => match &mut self.pending {
                Some(pending) => pending.push(value.clone()),
                None => apply(self, version, &mut reader)?,
            },
        }
        Ok(())
    }

    fn topic(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let name = TopicName::new(reader.string()?);
        let id = reader.topic_id()?;
        self.names.insert(id, name.clone());
        self.metadata.topics.insert(name, Topic { id: id.to_bytes(), partitions: BTreeMap::new() });
        Ok(())
    }

    fn remove_topic(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let id = reader.topic_id()?;
        let name = self.names.remove(&id).ok_or(DecodeError::NoTopic(id))?;
        self.metadata.topics.remove(&name);
        self.metadata.topic_configs.remove(name.as_str());
        Ok(())
    }

    fn partitions(&mut self, id: TopicId) -> Decoded<&mut BTreeMap<PartitionId, Partition>> {
        let name = self.names.get(&id).ok_or(DecodeError::NoTopic(id))?;
        Ok(&mut self.metadata.topics.get_mut(name).ok_or(DecodeError::NoTopic(id))?.partitions)
    }

    fn partition(&mut self, version: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let id = PartitionId::new(reader.i32()?);
        let topic = reader.topic_id()?;
        let mut brokers = || reader.brokers().map(Option::unwrap_or_default);
        let replicas = brokers()?;
        let isr = brokers()?;
        let removing = brokers()?;
        let adding = brokers()?;
        let _leader = reader.i32()?;
        let epoch = reader.i32()?;
        let _partition_epoch = reader.i32()?;
        if version >= 1 {
            let _directories = reader.list(Reader::topic_id)?;
        }

        let leader_epoch = LeaderEpoch::new(epoch);
        let mut partition =
            Partition { replicas, isr, removing, adding, leader_epoch, ..Partition::default() };
        for (tag, mut field) in reader.tags()? {
            match tag {
                1 => partition.elr = field.brokers()?.unwrap_or_default(),
                2 => partition.last_known_elr = field.brokers()?.unwrap_or_default(),
                _ => {}
            }
        }
        self.partitions(topic)?.insert(id, partition);
        Ok(())
    }

    fn partition_change(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let id = PartitionId::new(reader.i32()?);
        let topic = reader.topic_id()?;
        let partition = self.partitions(topic)?.get_mut(&id).ok_or(DecodeError::NoTopic(topic))?;

        for (tag, mut field) in reader.tags()? {
            let list = match tag {
                0 => &mut partition.isr,
                1 if field.i32()? != NO_LEADER_CHANGE => {
                    partition.leader_epoch = LeaderEpoch::new(partition.leader_epoch.raw().saturating_add(1));
                    continue;
                }
                2 => &mut partition.replicas,
                3 => &mut partition.removing,
                4 => &mut partition.adding,
                6 => &mut partition.elr,
                7 => &mut partition.last_known_elr,
                _ => continue,
            };
            if let Some(brokers) = field.brokers()? {
                *list = brokers;
            }
        }
        Ok(())
    }

    fn clear_elr(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let only = reader.string()?;
        let topics =
            self.metadata.topics.iter_mut().filter(|(name, _)| only.is_empty() || name.as_str() == only);
        for partition in topics.flat_map(|(_, topic)| topic.partitions.values_mut()) {
            partition.elr.clear();
            partition.last_known_elr.clear();
        }
        Ok(())
    }

    fn config(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let resource_type = reader.i8()?;
        let name = reader.string()?;
        let (configs, name) = match resource_type {
            2 => (&mut self.metadata.topic_configs, name),
            4 if name.is_empty() => (&mut self.metadata.broker_configs, path::ALL_BROKERS.to_owned()),
            4 => (&mut self.metadata.broker_configs, name),
            16 => (&mut self.metadata.client_configs, path::client_metrics_config(&name)),
            32 => (&mut self.group_configs, name),
            other => return Err(DecodeError::Unknown("config resource type", other.into())),
        };
        set(configs, name, reader.string()?, reader.nullable_string()?);
        Ok(())
    }

    fn scram(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let (user, mechanism) = scram_key(reader)?;
        let mut field = || reader.bytes().map(|bytes| BASE64_STANDARD.encode(bytes));
        let salt = field()?;
        let stored = field()?;
        let server = field()?;
        let text =
            format!("salt={salt},stored_key={stored},server_key={server},iterations={}", reader.i32()?);
        set(&mut self.metadata.client_configs, user, mechanism, Some(text));
        Ok(())
    }

    fn remove_scram(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let (user, mechanism) = scram_key(reader)?;
        set(&mut self.metadata.client_configs, user, mechanism, None);
        Ok(())
    }

    fn quota(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let parts = reader.list(|reader| {
            let part = (reader.string()?, reader.nullable_string()?);
            reader.tags()?;
            Ok(part)
        })?;
        let parts: Vec<_> = parts.iter().map(|(kind, name)| (kind.as_str(), name.as_deref())).collect();
        let key = reader.string()?;
        let limit = f64::from_be_bytes(reader.array()?);
        let is_removed = reader.i8()? != 0;
        let limit = if is_removed { None } else { Some(limit.to_string()) };

        match ClientEntity::decode(&parts) {
            Ok(entity) => set(&mut self.metadata.client_configs, access::entity_path(&entity), key, limit),
            Err(error) => {
                let note = format!("the quota {key} of {parts:?}: {error}");
                if is_removed {
                    self.metadata.left_behind.remove(&note);
                } else {
                    self.metadata.left_behind.insert(note);
                }
            }
        }
        Ok(())
    }

    fn acl(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let id = reader.array()?;
        let pattern = ResourcePattern {
            resource_type: ResourceType::decode(reader.i8()?)?,
            name: reader.string()?,
            pattern_type: PatternType::decode(reader.i8()?)?,
        };
        let entry = AclEntry {
            principal: reader.string()?,
            host: reader.string()?,
            operation: Operation::decode(reader.i8()?)?,
            permission: Permission::decode(reader.i8()?)?,
        };
        self.acls.insert(id, (pattern, entry));
        Ok(())
    }

    fn remove_acl(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        self.acls.remove(&reader.array::<16>()?);
        Ok(())
    }

    fn token(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let owner = reader.string()?;
        let _requester = reader.string()?;
        let _renewers = reader.list(Reader::string)?;
        let _timestamps = reader.array::<24>()?;
        self.tokens.insert(reader.string()?, owner);
        Ok(())
    }

    fn remove_token(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        self.tokens.remove(&reader.string()?);
        Ok(())
    }

    fn feature(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let name = reader.string()?;
        let level = reader.i16()?;
        if name == "metadata.version" && level > METADATA_VERSION_MAX {
            return Err(DecodeError::Unknown("metadata.version level", level.into()));
        }
        Ok(())
    }

    fn producer_ids(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        let _broker = reader.i32()?;
        let _epoch = reader.i64()?;
        self.metadata.next_producer_id = reader.i64()?;
        Ok(())
    }

    fn migration(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        self.migration_state = reader.i8()?;
        Ok(())
    }

    fn remove_controller(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        self.metadata.controllers.remove(&BrokerId::new(reader.i32()?));
        Ok(())
    }

    fn controller(&mut self, _: u32, reader: &mut Reader<'_>) -> Decoded<()> {
        self.metadata.controllers.insert(BrokerId::new(reader.i32()?));
        Ok(())
    }
}

/// The path of a credential's user, and its config name.
fn scram_key(reader: &mut Reader<'_>) -> Decoded<(String, String)> {
    let user = access::entity_path(&ClientEntity::user(&reader.string()?));
    match reader.i8()? {
        1 => Ok((user, "SCRAM-SHA-256".to_owned())),
        2 => Ok((user, "SCRAM-SHA-512".to_owned())),
        other => Err(DecodeError::Unknown("SCRAM mechanism", other.into())),
    }
}

fn set(all: &mut BTreeMap<String, Configs>, owner: String, key: String, value: Option<String>) {
    let configs = all.entry(owner.clone()).or_default();
    match value {
        Some(value) => configs.insert(key, value),
        None => configs.remove(&key),
    };
    if configs.is_empty() {
        all.remove(&owner);
    }
}
