//! Wide requests in flight on a saturated network thread: none hangs, and each batch has its own result. The
//! journals have real threads, whose flushes race with the appends.

use loggos_harness::Server;
use loggos_harness::brokers::{Brokers, batch_of, produce_request};
use loggos_harness::wire::Client;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ProduceRequest;

const TOPIC: &str = "wide";
const PARTITIONS: i32 = 8;
const CONNECTIONS: i64 = 4;
const ROUNDS: i64 = 20;
const IN_FLIGHT: i32 = 3;

/// A batch for each partition, a second for the first partition, and then a batch for no partition.
fn wide_request(acks: i16) -> ProduceRequest {
    let mut request = produce_request(TOPIC, 0, batch_of(["a"])).with_acks(acks);
    let partitions = &mut request.topic_data[0].partition_data;
    let first = partitions[0].clone();
    partitions.extend((0..=PARTITIONS).map(|index| first.clone().with_index(index)));
    request
}

fn produce_rounds(mut client: Client, acks: i16) {
    let request = wide_request(acks);
    for _ in 0..ROUNDS {
        for _ in 0..IN_FLIGHT {
            client.send(9, &request).expect("sent");
        }

        for later in (0..IN_FLIGHT).rev() {
            let response = client.receive_pipelined::<ProduceRequest>(9, later).expect("a response");
            let (absent, appended) = response.responses[0].partition_responses.split_last().expect("results");
            assert_eq!(ErrorCode::new(absent.error_code), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            assert!(appended.iter().all(|result| result.error_code == 0), "{appended:?}");
            assert!(appended[0].base_offset < appended[1].base_offset);
        }
    }
}

fn every_batch_is_acknowledged_and_survives_a_kill(flags: &[&str]) {
    let mut server = Server::start(flags);
    let brokers = Brokers::new(&server.bootstrap());
    brokers.create(TOPIC, PARTITIONS, 1, &[]);
    let ends =
        || (0..PARTITIONS).map(|partition| brokers.list_offset(TOPIC, partition, -1)).collect::<Vec<_>>();
    assert_eq!(ends(), [0; PARTITIONS as usize]);

    std::thread::scope(|scope| {
        for acks in [1, -1].into_iter().cycle().take(CONNECTIONS as usize) {
            let client = Client::connect(&server);
            scope.spawn(move || produce_rounds(client, acks));
        }
    });
    server.kill();
    server.restart();

    let mut expected = [CONNECTIONS * ROUNDS * i64::from(IN_FLIGHT); PARTITIONS as usize];
    expected[0] *= 2;
    assert_eq!(ends(), expected);
}

#[test]
fn with_one_log_directory() {
    every_batch_is_acknowledged_and_survives_a_kill(&["--threads", "1"]);
}

#[test]
fn with_two_log_directories() {
    let disks = tempfile::tempdir().expect("a directory");
    let log_dirs = format!("{0}/a,{0}/b", disks.path().display());
    every_batch_is_acknowledged_and_survives_a_kill(&["--threads", "1", "--log-dirs", &log_dirs]);
}
