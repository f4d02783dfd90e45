//! Guards of the requests about configs.

use loggos_protocol::acl::Operation::{AlterConfigs, DescribeConfigs};
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::messages::*;

use super::check::{Check, Denial, Verdict, take_denied};
use crate::api::describe_configs::{GROUP, TOPIC};

/// The resource whose ACLs protect a config resource: the cluster's for brokers, loggers and client metrics.
fn protected_by(resource_type: i8, name: &str) -> Resource<'_> {
    match resource_type {
        TOPIC => Resource::topic(name),
        GROUP => Resource::group(name),
        _ => Resource::CLUSTER,
    }
}

/// Takes the denied resources out of a request. The three requests have equal fields in different types.
macro_rules! denied_resources {
    ($request:ident, $check:ident, $operation:ident, $result:ty) => {
        take_denied(&mut $request.resources, |asked| {
            let resource = protected_by(asked.resource_type, &asked.resource_name);
            let Denial { code, message } = $check.deny($operation, resource)?;
            let result = <$result>::default().with_error_code(code).with_error_message(message);
            Some(
                result
                    .with_resource_type(asked.resource_type)
                    .with_resource_name(asked.resource_name.clone()),
            )
        })
    };
}

pub(super) fn describe(
    request: &mut DescribeConfigsRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeConfigsResponse> {
    let denied =
        denied_resources!(request, check, DescribeConfigs, describe_configs_response::DescribeConfigsResult);
    Verdict::append(denied, |response| &mut response.results)
}

pub(super) fn alter(
    request: &mut AlterConfigsRequest,
    check: &mut Check<'_>,
) -> Verdict<AlterConfigsResponse> {
    let denied =
        denied_resources!(request, check, AlterConfigs, alter_configs_response::AlterConfigsResourceResponse);
    Verdict::append(denied, |response| &mut response.responses)
}

pub(super) fn alter_incrementally(
    request: &mut IncrementalAlterConfigsRequest,
    check: &mut Check<'_>,
) -> Verdict<IncrementalAlterConfigsResponse> {
    let denied = denied_resources!(
        request,
        check,
        AlterConfigs,
        incremental_alter_configs_response::AlterConfigsResourceResponse
    );
    Verdict::append(denied, |response| &mut response.responses)
}

pub(super) fn list_resources(
    _: &ListConfigResourcesRequest,
    check: &mut Check<'_>,
) -> Verdict<ListConfigResourcesResponse> {
    check.whole(DescribeConfigs, Resource::CLUSTER, |denial| {
        ListConfigResourcesResponse::default().with_error_code(denial.code)
    })
}
