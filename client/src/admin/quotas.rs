//! Listing and changing client quotas.

use std::collections::BTreeMap;

use loggos_protocol::error::WireError;
use loggos_protocol::kafka::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use loggos_protocol::kafka::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
};
use loggos_protocol::quota::{ClientEntity, QuotaType};

use super::{Admin, first};
use crate::cluster::wire_text;
use crate::error::ClientError;

impl Admin {
    /// All quotas, by entity.
    ///
    /// # Errors
    /// `Refused`, `Unreachable`.
    pub async fn describe_quotas(
        &self,
    ) -> Result<BTreeMap<ClientEntity, BTreeMap<QuotaType, f64>>, ClientError> {
        let code =
            |response: &DescribeClientQuotasResponse| (response.error_code, response.error_message.clone());
        let response = self.ask("listing quotas", &DescribeClientQuotasRequest::default(), code).await?;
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

    /// Sets quotas of an entity, or removes those whose value is `None`.
    ///
    /// # Errors
    /// `Refused`, `Unreachable`.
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
        let code = |response: &AlterClientQuotasResponse| {
            first(response.entries.iter().map(|entry| (entry.error_code, entry.error_message.clone())))
        };
        self.ask(&format!("changing the quotas of {entity}"), &request, code).await.map(drop)
    }
}
