//! Derives a server's options from its pod's ordinal, so that all pods share one template and scaling
//! restarts none.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use loggos_runtime::data_dir;
use loggos_runtime::exit::Failure;

/// Options of `loggos kubernetes serve`.
#[derive(Args)]
pub struct Options {
    /// The pod's name, which ends in its ordinal
    #[arg(long, value_name = "NAME")]
    pod: String,

    /// The DNS name of the headless Service
    #[arg(long, value_name = "NAME")]
    domain: String,

    /// How many pods also run a coordination server; later ones are brokers alone
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    voters: u16,

    /// The data directory
    #[arg(long, env = "LOGGOS_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,

    /// The advertised host of the listener EXTERNAL: this pod's, or one for each ordinal
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    external_hosts: Vec<String>,

    /// Advertise this port plus the ordinal for that listener, instead of 9094
    #[arg(long, value_name = "PORT")]
    first_node_port: Option<u16>,

    /// Further options of `loggos serve`
    #[arg(last = true)]
    serve: Vec<String>,
}

/// Returns only if the server can't be started.
pub fn serve(options: &Options) -> Result<(), Failure> {
    let arguments = options.arguments(options.data_dir.join("broker/broker.json").try_exists()?)?;
    let mut server = Command::new(std::env::current_exe()?);
    server.args(["serve", "--data-dir"]).arg(&options.data_dir).args(arguments).args(&options.serve);
    Err(server.exec().into())
}

impl Options {
    fn arguments(&self, has_default_log_dir: bool) -> Result<Vec<String>, Failure> {
        let Self { pod, domain, .. } = self;
        let parts =
            pod.rsplit_once('-').and_then(|(name, ordinal)| Some((name, ordinal.parse::<u16>().ok()?)));
        let (name, ordinal) = parts.ok_or_else(|| Failure::Usage(format!("--pod: {pod} has no ordinal")))?;

        let (role, port) = if ordinal < self.voters { ("servers", 2888) } else { ("coordinator", 2181) };
        let voters = Vec::from_iter((0..self.voters).map(|voter| format!("{name}-{voter}.{domain}:{port}")));
        let mut arguments = vec![format!("--{role}={}", voters.join(","))];
        // Volumes from before the chart have ids that the registry assigned.
        if !has_default_log_dir {
            let id = data_dir::broker_id(&self.data_dir).unwrap_or_else(|| ordinal.into());
            arguments.push(format!("--broker-id={id}"));
        }

        let internal = format!("{pod}.{domain}:9092");
        let missing = || Failure::Usage(format!("--external-hosts has no host for {pod}"));
        let host = match &self.external_hosts[..] {
            [] => None,
            [own] => Some(own),
            each => Some(each.get(usize::from(ordinal)).ok_or_else(missing)?),
        };
        let port = self.first_node_port.map_or(9094, |first| u32::from(first) + u32::from(ordinal));

        arguments.push(match host {
            // The first keeps the default listener's name, so that a rolling update can add the second.
            Some(host) => {
                format!("--set=advertised.listeners=PLAINTEXT://{internal},EXTERNAL://{host}:{port}")
            }
            None => format!("--advertise={internal}"),
        });
        Ok(arguments)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(pod: &str, hosts: &[&str], first_node_port: Option<u16>) -> Options {
        Options {
            pod: pod.to_owned(),
            domain: "d".to_owned(),
            voters: 2,
            data_dir: PathBuf::new(),
            external_hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            first_node_port,
            serve: Vec::new(),
        }
    }

    #[test]
    fn the_ordinal_decides_the_role_the_id_and_the_addresses() {
        let line = |options: Options, has_id| options.arguments(has_id).unwrap_or_default().join(" ");
        assert_eq!(
            line(options("a-b-1", &[], None), true),
            "--servers=a-b-0.d:2888,a-b-1.d:2888 --advertise=a-b-1.d:9092"
        );
        let broker = line(options("a-12", &["node"], Some(31_000)), false);
        assert!(broker.starts_with("--coordinator=a-0.d:2181,a-1.d:2181 --broker-id=12 "), "{broker}");
        assert!(broker.ends_with("PLAINTEXT://a-12.d:9092,EXTERNAL://node:31012"), "{broker}");
        assert!(line(options("a-1", &["x", "y"], None), true).ends_with("EXTERNAL://y:9094"));
        assert!(options("a-2", &["x", "y"], None).arguments(true).is_err());
        assert!(options("a", &[], None).arguments(true).is_err());
    }
}
