//! ShareFetch and ShareAcknowledge in each version, for the test of all advertised versions.

use loggos_harness::Server;
use loggos_harness::share::{ACCEPT, ack};
use loggos_harness::wire::Client;
use loggos_protocol::kafka::{ApiKey, api};

use super::fixture::Queue;

pub fn sweep(client: &mut Client, server: &Server) {
    let queue = Queue::on(&server.bootstrap(), "swept-queue", 1, &[], &[]);
    let versions = api::find(ApiKey::ShareFetch as i16).expect("a known key").versions;
    for (offset, version) in (0..).zip(versions.min..=versions.max) {
        queue.produce(offset..offset + 1);
        let mut member = queue.join();
        member.session.version = version;
        assert_eq!(member.acquire(1), [(offset, 1)], "ShareFetch {version}");
        member.acknowledge(&[ack(offset..=offset, ACCEPT)]);
        client.called.append(&mut member.session.client.called);
    }
}
