//! Gives encoded Produce requests a producer id and sequence numbers, as Java's producer does by default.

use std::io::{self, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_harness::wire::read_response;
use loggos_protocol::batch::{BatchHeader, HEADER_LEN};
use loggos_protocol::error::WireError;
use loggos_protocol::frame::PREFIX_LEN;
use loggos_protocol::ids::{ProducerEpoch, ProducerId, Sequence};
use loggos_protocol::kafka::messages::InitProducerIdRequest;
use loggos_protocol::kafka::produce_in_place::ProduceReader;
use loggos_protocol::kafka::{decode_request, encode_request};

use crate::load::TIMEOUT;

const INIT_VERSION: i16 = 1;
/// Kafka refuses InitProducerId until it has a block of ids.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// One connection's copies of requests, no two of which are for the same partition.
pub(crate) struct IdempotentRequests {
    producer: (ProducerId, ProducerEpoch),
    requests: Vec<SequencedRequest>,
}

struct SequencedRequest {
    frame: Vec<u8>,
    /// Where each batch is in `frame`, and its next base sequence.
    batches: Vec<(Range<usize>, Sequence)>,
}

impl IdempotentRequests {
    /// Gets a producer id over `socket`, which has no request in flight.
    pub fn new(socket: &TcpStream, frames: &[Bytes]) -> io::Result<Self> {
        let requests = frames.iter().map(SequencedRequest::new).collect::<Result<_, _>>();
        Ok(Self { producer: init_producer_id(socket)?, requests: requests.map_err(io::Error::other)? })
    }

    /// The request with the index `index`, whose batches continue their partitions' sequences.
    pub fn next_frame(&mut self, index: usize) -> &[u8] {
        let SequencedRequest { frame, batches } = &mut self.requests[index];
        for (range, sequence) in batches {
            let (head, payload) = frame[range.clone()].split_at_mut(HEADER_LEN);
            let mut header = BatchHeader::decode(head).expect("the benchmark has built the batch");
            (header.producer_id, header.producer_epoch) = self.producer;
            header.base_sequence = *sequence;
            header.crc = header.checksum(payload);

            head.copy_from_slice(&header.encode());
            *sequence = sequence.plus(header.record_count);
        }
        frame
    }
}

impl SequencedRequest {
    fn new(frame: &Bytes) -> Result<Self, WireError> {
        let request = decode_request(frame.slice(PREFIX_LEN..))?;
        let body_at = frame.len() - request.body.len();
        let batches = ProduceReader::new(&request, usize::MAX)?
            .read(|_| (), |(), _, batch| (body_at + batch.start..body_at + batch.end, Sequence::new(0)))?;
        Ok(Self { frame: frame.to_vec(), batches })
    }
}

fn init_producer_id(mut socket: &TcpStream) -> io::Result<(ProducerId, ProducerEpoch)> {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let frame = encode_request(INIT_VERSION, 0, None, &request).map_err(io::Error::other)?;
    let deadline = Instant::now() + TIMEOUT;

    loop {
        socket.write_all(&frame)?;
        let response = read_response::<InitProducerIdRequest>(socket, INIT_VERSION)?;
        if response.error_code == 0 {
            return Ok((
                ProducerId::new(response.producer_id.0),
                ProducerEpoch::new(response.producer_epoch),
            ));
        }
        if Instant::now() > deadline {
            return Err(io::Error::other(format!("InitProducerId was refused with {}", response.error_code)));
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}
