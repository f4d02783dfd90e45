//! A Rust test with a Loggos of its own. It needs `tempfile`, `serde_json`, and any Kafka client.

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use loggos_client::{Message, Producer, ProducerConfig};
use tempfile::TempDir;

/// A server on free ports, which ends with this value.
struct Loggos {
    bootstrap: String,
    process: Child,
    data: TempDir,
}

impl Loggos {
    fn start() -> Result<Self, Box<dyn Error>> {
        let data = tempfile::tempdir()?;
        let process = Command::new(option_env!("CARGO_BIN_EXE_loggos").unwrap_or("loggos"))
            .args(["serve", "--session-timeout-ms=30000", "--set=loggos.journal.bytes=8388608", "--data-dir"])
            .arg(data.path())
            .args(
                ["", "coordinator-", "peer-", "bulk-", "http-"]
                    .map(|port| format!("--{port}listen=127.0.0.1:0")),
            )
            .stdout(Stdio::piped())
            .spawn()?;
        let mut server = Self { bootstrap: String::new(), process, data };
        // The first line comes when the server is ready.
        let stdout = server.process.stdout.as_mut().ok_or("no pipe")?;
        BufReader::new(stdout).lines().next().ok_or("Loggos has exited")??;
        let addresses = std::fs::read(server.data.path().join("addresses.json"))?;
        let addresses: serde_json::Value = serde_json::from_slice(&addresses)?;
        server.bootstrap = addresses["kafka"].as_str().ok_or("no address")?.to_owned();
        Ok(server)
    }
}

impl Drop for Loggos {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test]
async fn the_first_order_gets_offset_zero() -> Result<(), Box<dyn Error>> {
    let loggos = Loggos::start()?;
    let producer = Producer::new(ProducerConfig::new(&loggos.bootstrap));
    let written = producer.send_one("orders", Message::of("one book")).await?;
    assert_eq!(written.offset.raw(), 0);
    Ok(())
}
