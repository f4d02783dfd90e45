//! Turns a plan into the registry's nodes (docs/internals/registry.md). Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_config::offset_usage::OffsetTally;
use loggos_config::offsets_limit::{LEAST_DEFAULT, excess_warning};
use loggos_protocol::ids::{BrokerId, GroupId, PartitionId, ProducerId, TopicId, TransactionalId};
use loggos_protocol::printable::shell_word;
use loggos_protocol::registry::access::AclRecord;
use loggos_protocol::registry::group::{OffsetRecord, PendingOffset, TransactionKey};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{
    ClusterIdRecord, ConfigRecord, PartitionState, ProducerIdBlock, Record, TopicRecord,
};
use loggos_protocol::registry::transaction::{Participant, TransactionState};
use serde_json::json;

use super::metadata::{Metadata, Partition};
use super::offsets::{Commit, Commits, Group, SHARE};
use super::plan::Plan;
use super::transactions::Transactions;

#[derive(Debug, Default)]
pub struct Registry {
    /// Data by path. Parents without data are left out.
    pub nodes: BTreeMap<String, Vec<u8>>,
    pub left_behind: BTreeSet<String>,
    pub groups: usize,
    offsets: OffsetTally,
    /// The transactional ids of open and prepared transactions, by the producer id of their records.
    pub unfinished: BTreeMap<ProducerId, TransactionalId>,
}

impl Registry {
    pub fn new(plan: &Plan) -> Self {
        let mut registry = Self { left_behind: plan.metadata.left_behind.clone(), ..Self::default() };
        registry.nodes.extend(path::ROOTS.map(|root| (root.to_owned(), Vec::new())));
        registry.nodes.insert(path::CONTROLLER_EPOCH.to_owned(), b"0".to_vec());
        registry.put(path::CLUSTER_ID.to_owned(), &ClusterIdRecord::new(plan.cluster_id.clone()));

        registry.topics(&plan.metadata);
        registry.configs_and_acls(&plan.metadata);

        let mut transactions = registry.numbered_transactions(plan);
        for (id, group) in &plan.groups {
            registry.group(plan, id, group, &mut transactions);
        }
        for (id, record) in &transactions {
            registry.put(path::transaction(id), record);
        }
        if !transactions.is_empty() {
            let finalized = json!({"version": 1, "transaction.version": 2});
            registry.nodes.insert(path::TRANSACTIONS.to_owned(), finalized.to_string().into_bytes());
        }

        let block = ProducerIdBlock::new(BrokerId::NONE, 0, plan.metadata.next_producer_id.max(1) - 1);
        registry.put(path::PRODUCER_IDS.to_owned(), &block);
        registry
    }

    /// The servers' memory and configs are not known yet, so this warns above the least default.
    pub fn offsets_warning(&self) -> Option<String> {
        excess_warning(self.offsets.usage(), LEAST_DEFAULT)
    }

    fn put(&mut self, path: String, record: &impl Record) {
        self.nodes.insert(path, record.to_bytes());
    }

    /// Partitions have no leader, so that the controller elects one from the ISR in the next epoch.
    fn topics(&mut self, metadata: &Metadata) {
        for (name, topic) in &metadata.topics {
            let lists = |list: fn(&Partition) -> &Vec<BrokerId>| -> BTreeMap<PartitionId, Vec<BrokerId>> {
                let all = topic.partitions.iter().map(|(id, partition)| (*id, list(partition).clone()));
                all.filter(|(_, brokers)| !brokers.is_empty()).collect()
            };
            let mut record = TopicRecord::new(topic.id(), lists(|partition| &partition.replicas));
            record.adding_replicas = lists(|partition| &partition.adding);
            record.removing_replicas = lists(|partition| &partition.removing);
            self.put(path::topic(name), &record);
            self.nodes.insert(path::identity(name, topic.id()), Vec::new());

            let mut configs = metadata.topic_configs.get(name.as_str()).cloned().unwrap_or_default();
            loggos_config::layers::mark_overrides(&mut configs, |_| true);
            self.put(path::topic_config(name), &ConfigRecord::new(configs));

            for (id, partition) in &topic.partitions {
                let state =
                    PartitionState::new(BrokerId::NONE, partition.leader_epoch, 0, partition.isr.clone());
                self.put(path::state(name, *id), &state);
            }
        }
    }

    fn configs_and_acls(&mut self, metadata: &Metadata) {
        let brokers = metadata.broker_configs.iter();
        let brokers = brokers.map(|(name, configs)| (format!("{}/{name}", path::BROKER_CONFIGS), configs));
        let clients = metadata.client_configs.iter().map(|(path, configs)| (path.clone(), configs));
        for (path, configs) in brokers.chain(clients).filter(|(_, configs)| !configs.is_empty()) {
            self.put(path, &ConfigRecord::new(configs.clone()));
        }
        for (path, entries) in metadata.acls.iter().filter(|(_, entries)| !entries.is_empty()) {
            self.put(path.clone(), &AclRecord::new(entries.iter().cloned().collect()));
        }
    }

    /// Gives each transaction a number that no partition takes for a repeated or fenced marker.
    fn numbered_transactions(&mut self, plan: &Plan) -> Transactions {
        let mut transactions = plan.transactions.clone();
        for (id, record) in &mut transactions {
            record.number = plan.transaction_number;
            match &mut record.state {
                TransactionState::Ongoing => self.unfinished.insert(record.producer.id, id.clone()),
                TransactionState::Prepare(marker) => {
                    marker.number = plan.transaction_number;
                    self.unfinished.insert(marker.producer.id, id.clone())
                }
                TransactionState::Empty | TransactionState::Complete(_) => None,
            };
        }
        transactions
    }

    fn group(&mut self, plan: &Plan, id: &GroupId, group: &Group, transactions: &mut Transactions) {
        self.left_behind.extend(group.other_protocol.as_deref().map(|protocol| match protocol {
            SHARE => format!(
                "share group {id}; its workers would skip the waiting jobs, so first set their start with \
                 `loggos group reset-offsets {} --share`",
                shell_word(id.as_str())
            ),
            _ => format!("the state of the {protocol} group {id}, except committed offsets"),
        }));
        if id.as_str().is_empty() {
            self.left_behind.insert("the offsets of the group with an empty id".to_owned());
            return;
        }

        let nodes_before = self.nodes.len();
        for (name, partitions) in &group.offsets {
            let Some(topic) = plan.metadata.topics.get(name) else {
                self.left_behind
                    .insert(format!("the offsets of group {id} in topic {name}, which is not imported"));
                continue;
            };
            for (partition, commits) in partitions {
                if let Some(record) = self.offset(id, topic.id(), commits, transactions) {
                    self.put(path::offset(id, name, *partition), &record);
                    self.offsets.add(id, name, &record);
                }
            }
        }

        if self.nodes.len() > nodes_before {
            self.groups += 1;
            let head = json!({
                "version": 1, "run_by": "broker", "generation": group.generation.max(0),
                "protocol_type": group.protocol_type,
            });
            self.nodes.insert(path::group(id), head.to_string().into_bytes());
        }
    }

    /// The group becomes a participant of each transaction with a pending offset here.
    fn offset(
        &mut self,
        group: &GroupId,
        topic: TopicId,
        commits: &Commits,
        transactions: &mut Transactions,
    ) -> Option<OffsetRecord> {
        let convert = |commit: &Commit| {
            let is_current = commit.topic_id.as_ref().is_none_or(|id| *id == topic.to_string());
            let position = (commit.offset, commit.leader_epoch);
            is_current.then(|| OffsetRecord::new(topic, position, commit.metadata.clone(), commit.timestamp))
        };

        let mut record = commits.committed.as_ref().and_then(convert);
        for (producer, commit) in &commits.pending {
            let Some((id, transaction)) =
                self.unfinished.get(producer).and_then(|id| Some((id.clone(), transactions.get_mut(id)?)))
            else {
                self.left_behind
                    .insert(format!("pending offsets of group {group}, whose transaction is unknown"));
                continue;
            };

            if let Some(offset) = convert(commit) {
                transaction.participants.insert(Participant::Group(group.clone()));
                let key = TransactionKey { producer: *producer, number: transaction.number };
                record = Some(OffsetRecord::with_pending(
                    record,
                    PendingOffset { transactional_id: id, key, offset },
                ));
            }
        }
        record
    }
}
