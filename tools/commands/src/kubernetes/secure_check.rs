//! Refuses `secure=true` for a cluster whose pods would not start with `--secure`.

use bytes::Bytes;
use loggos_client::{Admin, Cluster};
use loggos_protocol::acl::AclFilter;
use loggos_protocol::facts::REFUSES_SECURE_TAG;
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;

const OPEN: &str = "the cluster is open, and its pods would not start with --secure. First upgrade with \
     secure=false and existingSecret, which removes that flag. Then run `loggos security required`, as in the \
     steps under \"Security\" in docs/guides/kubernetes.md, and only then set secure=true";

/// Fails if the cluster is open, and no operator has opened it.
pub async fn check(cluster: &Cluster) -> Result<(), Failure> {
    if refuses_secure(cluster).await? { Err(Failure::Usage(OPEN.to_owned())) } else { Ok(()) }
}

/// As [`check`], after a connection with the chart's secret has failed. An open cluster may have another
/// secret, or listeners without TLS. A cluster that doesn't respond to a stranger passes.
pub async fn check_as_stranger(bootstrap: &Bootstrap) -> Result<(), Failure> {
    let Some(stranger) = bootstrap.anonymous() else { return Ok(()) };
    stranger.mute_warnings();

    match refuses_secure(&stranger).await {
        Ok(true) => Err(Failure::Usage(OPEN.to_owned())),
        Ok(false) | Err(_) => Ok(()),
    }
}

async fn refuses_secure(cluster: &Cluster) -> Result<bool, Failure> {
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_field(REFUSES_SECURE_TAG, Bytes::new());
    let response = cluster.any().await?.call(&request, cluster.config().request_timeout).await?;

    match response.unknown_tagged_fields.get(&REFUSES_SECURE_TAG) {
        Some(refuses) => Ok(refuses[..] != [0]),
        // A broker of 0.9.0 doesn't tell.
        None => Ok(serves_strangers(cluster).await),
    }
}

/// Whether a client without TLS or a login may describe the cluster.
async fn serves_strangers(cluster: &Cluster) -> bool {
    let stranger = Cluster::new(cluster.config().clone());
    stranger.mute_warnings();
    stranger.any().await.is_ok() && Admin::new(stranger).describe_acls(&AclFilter::default()).await.is_ok()
}
