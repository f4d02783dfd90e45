//! A `GET` for one subject or id in a tagged field of DescribeCluster, so that a tool needs neither the
//! address of an HTTP port nor a second login. The request is the path, and the response a 16-bit status and
//! the body.

use bytes::Bytes;
use loggos_boxed::boxed;
use loggos_client::{Admin, ClientError, Cluster};
use loggos_protocol::kafka::PrivateTag;
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_runtime::http::client::Response;

use crate::api::call::Call;
use crate::api::read;
use crate::error::Error;
use crate::rights::Rights;
use crate::store::Store;

pub const TAG: i32 = PrivateTag::Schemas as i32;

#[boxed]
pub async fn respond(store: &Store, path: &[u8], rights: &dyn Rights) -> Bytes {
    let reading = async {
        let uri = path.try_into().map_err(|_| Error::NoRoute)?;
        read::respond(store, &Call::new(&uri, Bytes::new())?, rights).await
    };
    let (status, body) = match reading.await {
        Ok(json) => (200, json.to_string()),
        Err(error) => (error.status().as_u16(), error.body()),
    };
    [&status.to_be_bytes(), body.as_bytes()].concat().into()
}

/// The response of the first broker that knows the tag; `None` if none does.
#[boxed]
pub(crate) async fn get(cluster: &Cluster, path: &str) -> Result<Option<Response>, ClientError> {
    let request = DescribeClusterRequest::default().with_unknown_tagged_field(TAG, path.to_owned().into());
    let admin = Admin::new(cluster.clone());

    let mut outcome = Ok(None);
    for broker in cluster.refresh_now(&[]).await?.brokers.keys() {
        match admin.broker(*broker).call(&request).await {
            Ok(response) => {
                if let Some((status, body)) =
                    response.unknown_tagged_fields.get(&TAG).and_then(|bytes| bytes.split_first_chunk())
                {
                    return Ok(Some(Response {
                        status: u16::from_be_bytes(*status),
                        body: String::from_utf8_lossy(body).into(),
                    }));
                }
            }
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}
