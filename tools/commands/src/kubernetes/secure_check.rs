//! Refuses `secure=true` for a cluster whose pods would not start with `--secure`.

use bytes::Bytes;
use loggos_client::{Admin, Cluster};
use loggos_protocol::acl::AclFilter;
use loggos_protocol::facts::REFUSES_SECURE_TAG;
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_runtime::exit::Failure;

const OPEN: &str = "the cluster is open, and its pods would not start with --secure. First upgrade with \
     secure=false and existingSecret, which removes that flag. Then run `loggos security required`, as in the \
     steps under \"Security\" in docs/guides/kubernetes.md, and only then set secure=true";

/// Fails if the cluster is open, and no operator has opened it.
pub async fn check(cluster: &Cluster) -> Result<(), Failure> {
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_field(REFUSES_SECURE_TAG, Bytes::new());
    let response = cluster.any().await?.call(&request, cluster.config().request_timeout).await?;

    let is_refused = match response.unknown_tagged_fields.get(&REFUSES_SECURE_TAG) {
        Some(refuses) => refuses[..] != [0],
        // A broker of 0.9.0 doesn't tell.
        None => serves_strangers(cluster).await,
    };
    if is_refused { Err(Failure::Usage(OPEN.to_owned())) } else { Ok(()) }
}

/// Whether a client without TLS or a login may describe the cluster.
async fn serves_strangers(cluster: &Cluster) -> bool {
    let stranger = Cluster::new(cluster.config().clone());
    stranger.mute_warnings();
    stranger.any().await.is_ok() && Admin::new(stranger).describe_acls(&AclFilter::default()).await.is_ok()
}
