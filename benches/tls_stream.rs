//! `loggos_trust`'s TLS stream against tokio-rustls: the CPU that both ends of one loopback connection spend,
//! each split into a reading and a writing half as the broker's and the client's connections are.

use std::io;
use std::sync::Arc;

use loggos_benches::table::{Figures, in_turn};
use loggos_trust::stream::Stream;
use rustix::time::{ClockId, clock_gettime};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

const RUNS: usize = 5;
const RESPONSE_BYTES: usize = 64;
/// The bytes of a request, and how many requests are sent.
const LOADS: [(usize, usize); 3] = [(256, 20_000), (16 << 10, 10_000), (1 << 20, 500)];

type Error = Box<dyn std::error::Error>;

fn main() -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (server, client) = configs()?;
    in_turn(
        RUNS,
        &["loggos_trust", "tokio-rustls"],
        |name| name,
        |name, figures| {
            let run = run(*name == "loggos_trust", Arc::clone(&server), Arc::clone(&client), figures);
            runtime.block_on(run).map_err(|error| error.to_string())
        },
    );
    Ok(())
}

fn configs() -> Result<(Arc<ServerConfig>, Arc<ClientConfig>), Error> {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone())?;
    let server = ServerConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], issued.signing_key.serialize_der().try_into()?)?;
    let client = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok((server.into(), client.into()))
}

async fn run(
    is_ours: bool,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    figures: &mut Figures,
) -> Result<(), Error> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let near = TcpStream::connect(listener.local_addr()?).await?;
    let (far, _) = listener.accept().await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let name = ServerName::try_from("localhost")?;
    if is_ours {
        let (near, far) = tokio::try_join!(Stream::connect(near, client, name), Stream::accept(far, server))?;
        Ok(measure(near.into_split(), far.into_split(), figures).await?)
    } else {
        let (connector, acceptor) = (TlsConnector::from(client), TlsAcceptor::from(server));
        let (near, far) = tokio::try_join!(connector.connect(name, near), acceptor.accept(far))?;
        Ok(measure(tokio::io::split(near), tokio::io::split(far), figures).await?)
    }
}

async fn measure(
    mut client: (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    mut server: (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    figures: &mut Figures,
) -> io::Result<()> {
    for (bytes, requests) in LOADS {
        let (request, mut received, mut response) = (vec![7; bytes], vec![0; bytes], [0; RESPONSE_BYTES]);
        let before = cpu_microseconds();
        for _ in 0..requests {
            tokio::try_join!(send(&mut client.1, &request), server.0.read_exact(&mut received))?;
            tokio::try_join!(send(&mut server.1, &[7; RESPONSE_BYTES]), client.0.read_exact(&mut response))?;
        }
        figures.note(
            format!("CPU µs per request of {bytes} B"),
            (cpu_microseconds() - before) / requests as f64,
        );
    }
    Ok(())
}

async fn send(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes).await?;
    writer.flush().await
}

fn cpu_microseconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}
