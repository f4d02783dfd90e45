//! A Rust test with a Loggos of its own. It needs `serde_json` and any Kafka client.

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use loggos_client::{Message, Producer, ProducerConfig};

/// A server on free ports. It ends with this value, or when the test's process is killed.
struct Loggos {
    bootstrap: String,
    process: Child,
}

impl Loggos {
    fn start() -> Result<Self, Box<dyn Error>> {
        let mut process = Command::new(option_env!("CARGO_BIN_EXE_loggos").unwrap_or("loggos"))
            .args(["serve", "--temporary"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;

        // The first line comes when the server is ready.
        let stdout = process.stdout.as_mut().ok_or("no pipe")?;
        let line = BufReader::new(stdout).lines().next().ok_or("Loggos has exited")??;
        let addresses: serde_json::Value = serde_json::from_str(&line)?;
        let bootstrap = addresses["kafka"].as_str().ok_or("no address")?.to_owned();
        Ok(Self { bootstrap, process })
    }
}

impl Drop for Loggos {
    fn drop(&mut self) {
        // `wait` closes the server's stdin, which ends it.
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
