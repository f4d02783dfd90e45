//! Configures a client from the environment and from a URL's query, as in `s3://bucket/prefix?region=…`. Both
//! take the names of `object_store`.

use std::str::FromStr;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreScheme, RetryConfig};
use url::Url;

use super::transport::Connector;

type Options = Vec<(String, String)>;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The requests that all three clouds have.
pub(super) trait Client: ObjectStore + MultipartStore {}

impl<T: ObjectStore + MultipartStore> Client for T {}

struct Cloud {
    /// The options that name a custom endpoint.
    endpoints: &'static str,
    /// Each way to get credentials, as the options that it needs.
    credentials: &'static [&'static str],
}

const S3: Cloud = Cloud {
    endpoints: "endpoint aws_endpoint_url_s3",
    credentials: &[
        "access_key_id secret_access_key",
        "access_key_id secret_access_key session_token",
        "web_identity_token_file role_arn",
        "container_credentials_relative_uri",
        "container_credentials_full_uri container_authorization_token_file",
        "metadata_endpoint",
        "skip_signature",
    ],
};
const GCS: Cloud = Cloud {
    endpoints: "base_url",
    credentials: &[
        "service_account",
        "service_account_key",
        "application_credentials",
        "bearer_token",
        "skip_signature",
    ],
};
const AZURE: Cloud = Cloud {
    endpoints: "endpoint",
    credentials: &[
        "account_key",
        "sas_token",
        "bearer_token",
        "client_id client_secret tenant_id",
        "client_id federated_token_file tenant_id",
        "msi_endpoint",
        "use_azure_cli",
        "use_emulator",
        "skip_signature",
    ],
};

#[derive(Debug, thiserror::Error)]
pub(super) enum OptionsError {
    #[error(transparent)]
    Url(#[from] url::ParseError),
    #[error("give s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or a directory")]
    Scheme,
    #[error("credentials don't go before the bucket; put them into the environment, as in AWS_ACCESS_KEY_ID")]
    User,
    /// The option's name isn't repeated, since it may be a piece of a secret.
    #[error("option {0} of its query is unknown")]
    Unknown(usize),
    #[error("a custom endpoint needs credentials, in the environment or the URL's query; give one of: {}", .0.join("; "))]
    NoCredentials(&'static [&'static str]),
    #[error(transparent)]
    Prefix(#[from] object_store::path::Error),
    #[error(transparent)]
    Client(#[from] object_store::Error),
    #[error("its timeout is invalid: {0}")]
    Timeout(#[from] humantime::DurationError),
}

/// Where the machine's own credentials, such as an instance role, may be used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MachineCredentials {
    DefaultEndpoint,
    /// Also with an endpoint from the environment, as `loggos load` has always allowed.
    EnvironmentsEndpoint,
}

impl Cloud {
    /// The environment's options, followed by the query's, which override them.
    fn merge<K: FromStr + PartialEq>(
        &self,
        environment: Options,
        query: Options,
        machine: MachineCredentials,
    ) -> Result<Vec<(K, String)>, OptionsError> {
        let keys = |names: &str| names.split(' ').filter_map(|name| name.parse().ok()).collect::<Vec<K>>();
        let parse = |(name, value): (String, String)| Some((name.parse::<K>().ok()?, value));
        let query = (1..).zip(query).map(|(at, option)| parse(option).ok_or(OptionsError::Unknown(at)));
        let query: Vec<_> = query.collect::<Result<_, _>>()?;
        let mut all: Vec<_> = environment.into_iter().filter_map(parse).collect();
        let endpoints = keys(self.endpoints);

        // A mixture of both, such as these keys with that session token, would be neither.
        for group in [&endpoints, &keys(&self.credentials.join(" "))] {
            if query.iter().any(|(key, _)| group.contains(key)) {
                all.retain(|(key, _)| !group.contains(key));
            }
        }

        let may_use_machine = machine == MachineCredentials::EnvironmentsEndpoint
            && !query.iter().any(|(key, _)| endpoints.contains(key));
        all.extend(query);
        let Some((_, endpoint)) = all.iter().find(|(key, _)| endpoints.contains(key)) else { return Ok(all) };

        // A custom endpoint needs credentials, or the machine's own would be fetched and used with it.
        let is_off =
            |value: &str| ["", "0", "false", "off", "no", "n"].contains(&value.to_lowercase().as_str());
        let is_given = |needed: &K| all.iter().any(|(key, value)| key == needed && !is_off(value));
        if !self.credentials.iter().any(|names| keys(names).iter().all(is_given)) {
            return if may_use_machine {
                Ok(all)
            } else {
                Err(OptionsError::NoCredentials(self.credentials))
            };
        }

        if endpoint.starts_with("http://") {
            all.extend(parse(("allow_http".to_owned(), true.to_string())));
        }
        Ok(all)
    }
}

/// A client without retries or timeouts, the URL's prefix, and the option `timeout`.
pub(super) fn client(
    url: &str,
    environment: Options,
    machine: MachineCredentials,
) -> Result<(Box<dyn Client>, Path, Duration), OptionsError> {
    let mut url = Url::parse(url)?;
    // A plus in a key is no space.
    let query = url.query().unwrap_or_default().replace('+', "%2B");
    let query: Options = url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
    url.set_query(None);
    url.set_fragment(None);

    // An invalid prefix would otherwise be reported as an unknown scheme.
    Path::from_url_path(url.path())?;
    let (scheme, prefix) = ObjectStoreScheme::parse(&url).map_err(|_| OptionsError::Scheme)?;
    // Azure's own form is az://CONTAINER@ACCOUNT.blob.core.windows.net.
    if url.password().is_some() || (!url.username().is_empty() && scheme != ObjectStoreScheme::MicrosoftAzure)
    {
        return Err(OptionsError::User);
    }

    let connector = Connector::default();
    let mut timeout = DEFAULT_TIMEOUT;
    macro_rules! build {
        ($builder:ident, $cloud:ident) => {{
            let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
            let mut builder = $builder::new().with_url(url.as_str()).with_retry(retry);
            builder = builder.with_http_connector(connector.clone());
            for (key, value) in $cloud.merge(environment, query, machine)? {
                builder = builder.with_config(key, &value);
                if key.as_ref() == "timeout" {
                    timeout = humantime::parse_duration(&value)?;
                }
            }
            Box::new(builder.build()?)
        }};
    }

    let client: Box<dyn Client> = match scheme {
        ObjectStoreScheme::AmazonS3 => build!(AmazonS3Builder, S3),
        ObjectStoreScheme::GoogleCloudStorage => build!(GoogleCloudStorageBuilder, GCS),
        ObjectStoreScheme::MicrosoftAzure => {
            let client = build!(MicrosoftAzureBuilder, AZURE);
            connector.azure.get_or_init(|| client.credentials().clone());
            client
        }
        _ => return Err(OptionsError::Scheme),
    };
    Ok((client, prefix, timeout))
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;
    use object_store::azure::AzureConfigKey;
    use object_store::gcp::GoogleConfigKey;

    use super::*;

    fn options(words: &str) -> Options {
        let pairs = words.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn all_listed_options_exist() {
        fn unknown<K: FromStr>(cloud: &Cloud) -> Vec<&'static str> {
            let names = cloud.credentials.iter().chain([&cloud.endpoints]).flat_map(|names| names.split(' '));
            names.chain(["allow_http"]).filter(|name| name.parse::<K>().is_err()).collect()
        }
        let all = [
            unknown::<AmazonS3ConfigKey>(&S3),
            unknown::<GoogleConfigKey>(&GCS),
            unknown::<AzureConfigKey>(&AZURE),
        ];
        assert_eq!(all.concat(), [""; 0]);
    }

    #[test]
    fn a_custom_endpoint_needs_keys_or_an_explicit_choice() {
        for (environment, query, is_valid) in [
            ("", "", true),
            ("aws_endpoint_url=e", "", false),
            ("", "endpoint=e skip_signature=False", false),
            ("aws_web_identity_token_file=f", "endpoint=e", false),
            ("", "endpoint=e metadata_endpoint=m", true),
            ("aws_access_key_id=k aws_secret_access_key=s", "endpoint=e", true),
        ] {
            let merged = S3.merge::<AmazonS3ConfigKey>(
                options(environment),
                options(query),
                MachineCredentials::DefaultEndpoint,
            );
            assert_eq!(merged.is_ok(), is_valid, "{environment} {query}");
        }
    }

    #[test]
    fn the_query_replaces_the_environments_endpoint_and_credentials() {
        let environment = options("aws_endpoint_url_s3=old aws_session_token=old aws_region=eu");
        let merged = S3.merge::<AmazonS3ConfigKey>(
            environment,
            options("endpoint=e access_key_id=k secret_access_key=s"),
            MachineCredentials::DefaultEndpoint,
        );
        let values: Vec<_> = merged.expect("valid").into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, ["eu", "e", "k", "s"]);
    }

    #[test]
    fn load_may_use_the_machines_credentials_only_with_the_environments_endpoint() {
        let endpoint = || vec![("endpoint".to_owned(), "https://store.example".to_owned())];
        let machine = MachineCredentials::EnvironmentsEndpoint;
        assert!(S3.merge::<AmazonS3ConfigKey>(endpoint(), Vec::new(), machine).is_ok());
        assert!(S3.merge::<AmazonS3ConfigKey>(Vec::new(), endpoint(), machine).is_err());
    }
}
