//! Listing and changing client quotas.

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::error::WireError;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use loggos_protocol::kafka::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use loggos_protocol::quota::{ClientEntity, QuotaType, Throttled};

use super::Admin;
use crate::error::ClientError;
use crate::wire::{check, wire_text};

impl Admin {
    /// All quotas, by entity.
    #[boxed]
    pub async fn describe_quotas(
        &self,
    ) -> Result<BTreeMap<ClientEntity, BTreeMap<QuotaType, f64>>, ClientError> {
        let response =
            self.call("listing quotas", &DescribeClientQuotasRequest::default(), error_of!()).await?;

        let mut quotas = BTreeMap::new();
        for entry in response.entries.unwrap_or_default() {
            let components: Vec<_> = entry
                .entity
                .iter()
                .map(|part| (part.entity_type.as_str(), part.entity_name.as_deref()))
                .collect();
            let entity = ClientEntity::from_components(&components)
                .map_err(|reason| WireError::Malformed { what: "a quota", reason })?;
            let values =
                entry.values.iter().filter_map(|one| Some((QuotaType::from_key(&one.key)?, one.value)));
            quotas.insert(entity, values.collect());
        }
        Ok(quotas)
    }

    /// The clients that a broker has throttled in the last five minutes.
    ///
    /// # Errors
    /// `Refused`; `Unsupported` if the broker is not Loggos.
    #[boxed]
    pub async fn throttled_clients(&self, broker: BrokerId) -> Result<Vec<Throttled>, ClientError> {
        // A strict filter without components selects no quota.
        let request = DescribeClientQuotasRequest::default()
            .with_strict(true)
            .with_unknown_tagged_field(Throttled::TAG, Default::default());
        let connection = self.broker(broker).connection().await?;
        let response = connection.call(&request, self.cluster.config().request_timeout).await?;
        check(response.error_code, "listing throttled clients")
            .map_err(|error| error.needing(Operation::DescribeConfigs, Resource::CLUSTER))?;

        let list =
            response.unknown_tagged_fields.get(&Throttled::TAG).and_then(|bytes| Throttled::decode(bytes));
        list.ok_or_else(|| ClientError::Unsupported {
            address: connection.address().to_owned(),
            api: "the list of throttled clients",
        })
    }

    /// Sets quotas of an entity, or removes those whose value is `None`.
    #[boxed]
    pub async fn alter_quotas(
        &self,
        entity: &ClientEntity,
        changes: &[(QuotaType, Option<f64>)],
    ) -> Result<(), ClientError> {
        let components = entity.components().into_iter().map(|(entity_type, name)| {
            EntityData::default()
                .with_entity_type(wire_text(entity_type))
                .with_entity_name(name.map(wire_text))
        });
        let ops = changes.iter().map(|(quota, value)| {
            OpData::default()
                .with_key(wire_text(quota.key()))
                .with_value(value.unwrap_or_default())
                .with_remove(value.is_none())
        });
        let entry = EntryData::default().with_entity(components.collect()).with_ops(ops.collect());
        let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);

        self.call(&format!("changing the quotas of {entity}"), &request, error_of!(entries)).await.map(drop)
    }
}
