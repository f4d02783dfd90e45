//! Creating, listing and deleting ACLs.

use loggos_boxed::boxed;
use loggos_protocol::acl::{
    ANY_CODE, Acl, AclEntry, AclFilter, Operation, PatternFilter, Permission, ResourcePattern, ResourceType,
};
use loggos_protocol::error::WireError;
use loggos_protocol::kafka::messages::create_acls_request::AclCreation;
use loggos_protocol::kafka::messages::delete_acls_request::DeleteAclsFilter;
use loggos_protocol::kafka::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
};

use super::Admin;
use crate::error::ClientError;
use crate::wire::wire_text;

impl Admin {
    /// Creates ACLs. One that exists already is no error.
    ///
    /// # Errors
    /// `Refused` with the first failure; the other ACLs may have been created.
    #[boxed]
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        let creation = |Acl { pattern, entry }: &Acl| {
            AclCreation::default()
                .with_resource_type(pattern.resource_type.code())
                .with_resource_name(wire_text(&pattern.name))
                .with_resource_pattern_type(pattern.pattern_type.code())
                .with_principal(wire_text(&entry.principal))
                .with_host(wire_text(&entry.host))
                .with_operation(entry.operation.code())
                .with_permission_type(entry.permission.code())
        };
        let request = CreateAclsRequest::default().with_creations(acls.iter().map(creation).collect());

        let code = |response: &CreateAclsResponse| {
            let failed = response.results.iter().find(|result| result.error_code != 0);
            failed.map(|result| (result.error_code, result.error_message.clone())).unwrap_or_default()
        };
        self.call("creating ACLs", &request, code).await.map(drop)
    }

    /// The ACLs that `filter` selects, sorted.
    #[boxed]
    pub async fn describe_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        let filter = wire_filter(filter);
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(filter.resource_type_filter)
            .with_resource_name_filter(filter.resource_name_filter)
            .with_pattern_type_filter(filter.pattern_type_filter)
            .with_principal_filter(filter.principal_filter)
            .with_host_filter(filter.host_filter)
            .with_operation(filter.operation)
            .with_permission_type(filter.permission_type);

        let mut acls = Vec::new();
        for found in self.call("listing ACLs", &request, error_of!()).await?.resources {
            let pattern =
                ResourcePattern::from_wire(found.resource_type, &found.resource_name, found.pattern_type)
                    .map_err(malformed)?;
            for acl in found.acls {
                let entry =
                    AclEntry::from_wire(&acl.principal, &acl.host, acl.operation, acl.permission_type);
                acls.push(Acl { pattern: pattern.clone(), entry: entry.map_err(malformed)? });
            }
        }

        acls.sort();
        Ok(acls)
    }

    /// Deletes the ACLs that any of `filters` selects, and returns them.
    ///
    /// # Errors
    /// `Refused` with the first failure; other ACLs may have been deleted.
    #[boxed]
    pub async fn delete_acls(&self, filters: &[AclFilter]) -> Result<Vec<Acl>, ClientError> {
        let request = DeleteAclsRequest::default().with_filters(filters.iter().map(wire_filter).collect());
        let code = |response: &DeleteAclsResponse| {
            let mut codes = response.filter_results.iter().flat_map(|result| {
                let each = result.matching_acls.iter().map(|acl| (acl.error_code, acl.error_message.clone()));
                each.chain([(result.error_code, result.error_message.clone())])
            });
            codes.find(|(code, _)| *code != 0).unwrap_or_default()
        };
        let response = self.call("deleting ACLs", &request, code).await?;

        let deleted = response.filter_results.iter().flat_map(|result| &result.matching_acls).map(|acl| {
            let pattern = ResourcePattern::from_wire(acl.resource_type, &acl.resource_name, acl.pattern_type);
            let entry = AclEntry::from_wire(&acl.principal, &acl.host, acl.operation, acl.permission_type);
            Ok(Acl { pattern: pattern.map_err(malformed)?, entry: entry.map_err(malformed)? })
        });
        deleted.collect()
    }
}

fn wire_filter(filter: &AclFilter) -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(filter.resource_type.map_or(ANY_CODE, ResourceType::code))
        .with_resource_name_filter(filter.name.as_deref().map(wire_text))
        .with_pattern_type_filter(filter.pattern_type.map_or(ANY_CODE, PatternFilter::code))
        .with_principal_filter(filter.principal.as_deref().map(wire_text))
        .with_host_filter(filter.host.as_deref().map(wire_text))
        .with_operation(filter.operation.map_or(ANY_CODE, Operation::code))
        .with_permission_type(filter.permission.map_or(ANY_CODE, Permission::code))
}

fn malformed(reason: String) -> ClientError {
    WireError::Malformed { what: "an ACL", reason }.into()
}
