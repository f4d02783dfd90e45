//! Requests in a wrong state, epoch or version get Kafka's codes, and a retry gets the first response.

use loggos_harness::wire::Client;
use loggos_harness::{eventually, loggos_ok};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::Producer;

use super::raw::{
    ABORT, COMMIT, OK, RawProducer, TOPIC, abandon, aborted_below, edit_record, init_request, server,
};

const FENCED: ErrorCode = ErrorCode::PRODUCER_FENCED;
const WRONG_STATE: ErrorCode = ErrorCode::INVALID_TXN_STATE;

#[test]
fn init_producer_id_checks_its_arguments_and_repeats_its_response() {
    let server = server(&[]);
    let mut raw = RawProducer::start(&server, "a/ü %");
    let first = raw.producer;
    assert_eq!(
        (first.epoch.raw(), raw.init(first), raw.init(first), raw.producer.epoch.raw()),
        (0, OK, OK, 1)
    );
    assert_eq!((raw.init(Producer::NONE), raw.producer), (OK, Producer::new(first.id.raw(), 2)));
    for (version, request, code) in [
        (5, init_request("", 1, Producer::NONE), ErrorCode::INVALID_REQUEST),
        (5, init_request(&"x".repeat(4097), 1, Producer::NONE), ErrorCode::INVALID_REQUEST),
        (5, init_request("a", 1, Producer::new(3, -1)), ErrorCode::INVALID_REQUEST),
        (5, init_request("a", 1, Producer::new(-1, 3)), ErrorCode::INVALID_REQUEST),
        (5, init_request("a", 0, Producer::NONE), ErrorCode::INVALID_TRANSACTION_TIMEOUT),
        (5, init_request("a", 900_001, Producer::NONE), ErrorCode::INVALID_TRANSACTION_TIMEOUT),
        (0, init_request("a", 900_000, Producer::NONE), OK),
        (4, init_request(&raw.id, 1, Producer::new(first.id.raw(), 1)), FENCED),
        (4, init_request(&raw.id, 1, Producer::new(999, 2)), FENCED),
        (3, init_request(&raw.id, 1, first), ErrorCode::INVALID_PRODUCER_EPOCH),
    ] {
        assert_eq!(ErrorCode::new(raw.client.call(version, &request).error_code), code, "{request:?}");
    }
    server.logs(&["transaction.max.timeout.ms"]);
    edit_record(&server, "a", |_| "{".to_owned());
    assert_eq!(
        RawProducer::resume(&server, "a", first).init(Producer::NONE),
        ErrorCode::UNKNOWN_SERVER_ERROR
    );
}

#[test]
fn a_new_producer_aborts_the_transaction_of_the_old_one_and_fences_it() {
    let server = server(&[]);
    let mut old = RawProducer::start(&server, "a");
    old.produce(&server);
    let new = RawProducer::start(&server, "a");
    assert_eq!((new.producer.epoch.raw(), aborted_below(&server, 2)), (2, vec![0]));
    assert_eq!(
        [old.add(2), old.add_group(2, "g"), old.end(2, COMMIT), old.end(5, ABORT), old.init(old.producer)],
        [FENCED; 5]
    );
    let codes = [
        old.add(1),
        old.add_group(1, "g"),
        old.end(1, ABORT),
        old.commit_offset(3, "g", 1),
        old.commit_offset(5, "g", 1),
    ];
    assert_eq!(codes, [ErrorCode::INVALID_PRODUCER_EPOCH; 5]);
    for (id, producer) in [("a", Producer::new(999, 2)), ("unknown", new.producer)] {
        let mut other = RawProducer::resume(&server, id, producer);
        let codes =
            [other.add(3), other.add_group(3, "g"), other.end(5, ABORT), other.commit_offset(3, "g", 1)];
        assert_eq!(codes, [ErrorCode::INVALID_PRODUCER_ID_MAPPING; 4]);
    }
}

#[test]
fn partitions_are_added_all_or_none_and_verified_one_by_one() {
    let server = server(&[]);
    let mut raw = RawProducer::start(&server, "a");
    assert_eq!(
        raw.add_each(3, &[0, 7], false),
        [ErrorCode::OPERATION_NOT_ATTEMPTED, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]
    );
    assert_eq!(raw.add_group(3, ""), ErrorCode::INVALID_GROUP_ID);
    raw.wait_for_state("Empty");
    assert_eq!([raw.add(3), raw.add(3)], [OK; 2]);
    assert_eq!(raw.add_each(5, &[0, 1], true), [OK, ErrorCode::TRANSACTION_ABORTABLE]);
    // A deleted topic needs no marker.
    loggos_ok(&["topic", "delete", TOPIC, "--bootstrap", &server.bootstrap()]);
    assert_eq!(raw.end(3, COMMIT), OK);
    raw.wait_for_state("CompleteCommit");
}

#[test]
fn end_txn_responds_by_state_protocol_and_epoch() {
    let server = server(&[]);
    // The last outcome and the request; then the responses in version 1, in version 2, and in version 2 with
    // the epoch before.
    let table = [
        (Some(COMMIT), COMMIT, [OK, WRONG_STATE, OK]),
        (Some(COMMIT), ABORT, [WRONG_STATE, OK, WRONG_STATE]),
        (Some(ABORT), ABORT, [OK, OK, OK]),
        (Some(ABORT), COMMIT, [WRONG_STATE; 3]),
        (None, ABORT, [WRONG_STATE, OK, FENCED]),
        (None, COMMIT, [WRONG_STATE, WRONG_STATE, FENCED]),
    ];
    for (last, requested, codes) in table {
        for ((version, is_retry), code) in [(4, false), (5, false), (5, true)].into_iter().zip(codes) {
            let mut raw = RawProducer::start(&server, "a");
            let before = raw.producer;
            match last {
                Some(outcome) => assert_eq!([raw.add(3), raw.end(version, outcome)], [OK; 2]),
                None => assert_eq!(raw.init(before), OK),
            }
            let sent = if is_retry { before } else { raw.producer };
            raw.producer = sent;
            assert_eq!(
                raw.end(version, requested),
                code,
                "{last:?}, {requested}, version {version}, retry {is_retry}"
            );
            assert_eq!(raw.producer.epoch.raw() - sent.epoch.raw(), i16::from(version == 5 && code == OK));
        }
    }
}

#[test]
fn a_late_end_txn_does_not_end_the_next_transaction() {
    let server = server(&[]);
    for (version, code) in [(4, ErrorCode::CONCURRENT_TRANSACTIONS), (5, FENCED)] {
        let mut raw = RawProducer::start(&server, "a");
        assert_eq!(raw.add(3), OK);
        let (late, mut abandoned) =
            (raw.end_request(COMMIT), std::mem::replace(&mut raw.client, Client::connect(&server)));
        assert_eq!([raw.end(version, COMMIT), raw.add(3)], [OK; 2]);
        assert_eq!(abandoned.call(version, &late).error_code, code.raw());
        assert_eq!(
            Client::connect(&server).call(version, &late).error_code,
            code.raw(),
            "on a new connection"
        );
        drop(abandoned);
        raw.client = Client::connect(&server);
        assert_eq!(
            abandon(&server, version, &late).error_code,
            code.raw(),
            "while the producer has no other"
        );
        assert_eq!(raw.end(version, ABORT), OK);
    }
}

#[test]
fn a_transaction_that_never_ends_is_aborted() {
    let server = server(&[]);
    let mut raw = RawProducer::resume(&server, "slow", Producer::NONE);
    raw.timeout_ms = 50;
    assert_eq!([raw.init(Producer::NONE), raw.add(3)], [OK; 2]);
    raw.wait_for_state("CompleteAbort");
    server.logs(&["timed out", "slow"]);
    assert_eq!([raw.add(3), raw.end(4, COMMIT), raw.end(4, ABORT)], [FENCED; 3]);
    assert_eq!([raw.end(5, COMMIT), raw.end(5, ABORT), raw.add(3)], [FENCED, OK, OK], "version 2 continues");
}

#[test]
fn an_exhausted_epoch_gives_way_to_a_new_producer_id() {
    let server = server(&[]);
    let bumps: [fn(&mut RawProducer) -> ErrorCode; 2] =
        [|raw| raw.end(5, COMMIT), |raw| raw.init(raw.producer)];
    for (id, bump) in ["end", "init"].into_iter().zip(bumps) {
        let last = Producer::new(RawProducer::start(&server, id).producer.id.raw(), 32766);
        edit_record(&server, id, |record| record.replace(r#""epoch":0"#, r#""epoch":32766"#));
        let [mut raw, mut retry] = [(); 2].map(|()| RawProducer::resume(&server, id, last));
        raw.produce(&server);
        assert_eq!([bump(&mut raw), bump(&mut retry)], [OK; 2]);
        assert!(
            raw.producer == retry.producer && raw.producer.id != last.id && raw.producer.epoch.raw() == 0
        );
        raw.produce(&server);
        assert_eq!(raw.end(5, COMMIT), OK);
        raw.wait_for_state("CompleteCommit");
    }
    assert_eq!(aborted_below(&server, 8), [4]);
}

#[test]
fn ids_are_bounded_and_only_idle_ones_are_evicted() {
    let mut server = server(&["--set", "loggos.transaction.ids.max=2"]);
    let mut open = RawProducer::start(&server, "a");
    open.produce(&server);
    let [evicted, ..] = ["b", "c", "d"].map(|id| RawProducer::start(&server, id).producer);
    assert_eq!(RawProducer::resume(&server, "e", evicted).init(Producer::NONE), ErrorCode::POLICY_VIOLATION);
    server.kill();
    server.restart_with(&[
        "--set",
        "loggos.transaction.ids.max=2",
        "--set",
        "loggos.transaction.ids.min.idle.ms=1",
    ]);
    let is_gone = |id| {
        RawProducer::resume(&server, id, evicted).describe().error_code
            == ErrorCode::TRANSACTIONAL_ID_NOT_FOUND.raw()
    };
    eventually("the longest idle are evicted", || {
        ["a", "b", "c", "d"].map(is_gone) == [false, true, true, false]
    });
    open.client = Client::connect(&server);
    assert_eq!(open.end(5, COMMIT), OK);
    let mut back = RawProducer::resume(&server, "b", evicted);
    assert_eq!([back.add(3), back.init(evicted)], [ErrorCode::INVALID_PRODUCER_ID_MAPPING, OK]);
}
