//! Requests that the mirror can do without, and for which its user may lack the permission. A cluster logs
//! each denial for its operators, so the mirror sends none that it knows would be denied.

use loggos_client::{ClientError, Cluster};
use loggos_protocol::acl::Operation;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::DescribeClusterRequest;

/// Runs `lookup`, unless the cluster says that the user may not do `needed` on it.
pub async fn if_permitted<T>(
    cluster: &Cluster,
    needed: Operation,
    lookup: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let permitted = permitted_operations(cluster).await;
    if permitted.is_some_and(|bits| bits & (1 << needed.code()) == 0) {
        return Err(ClientError::refused("describing the cluster", ErrorCode::CLUSTER_AUTHORIZATION_FAILED));
    }
    lookup.await
}

/// A bit for each operation that the user may do on the cluster, if the cluster tells.
async fn permitted_operations(cluster: &Cluster) -> Option<u32> {
    let request = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let connection = cluster.any().await.ok()?;
    let response = connection.call(&request, cluster.config().request_timeout).await.ok()?;

    // A negative value means that the operations are not reported.
    u32::try_from(response.cluster_authorized_operations).ok()
}
