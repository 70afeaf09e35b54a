//! The loop of a node of the floor.
//!
//! Requests are counted for each connection. A follower acknowledges with the number of requests that it has
//! stored, as eight bytes. In the steady state, nothing is allocated.

use std::collections::VecDeque;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use bytes::{Buf, BufMut};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use vltava_protocol::frame::FRAME_LENGTH_BYTES;
use vltava_protocol::record::batch::{BatchHeader, verify_crc};

use super::disk::{Counts, Flusher, Logs};
use super::link::{Incoming, Link};

/// The index of the client's link. In counts, this index stands for the node itself.
const CLIENT: usize = 0;
/// The token of the flusher's wakeup. That of a link is its index.
const SYNCED: u64 = u64::MAX;

/// Positions in a Produce request: after its length, key and version.
const CORRELATION_ID: Range<usize> = 8..12;
const CLIENT_ID_AT: usize = 12;
/// The bytes between the client id and the topics: no tags, no transactional id, `acks` and the timeout.
const BEFORE_TOPICS_BYTES: usize = 8;
/// The end of a partition in a response: a log start offset of 0, no errors of records, no message, no tags.
const PARTITION_END: [u8; 11] = [0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0];
/// The end of a response: no tags of the topic, no throttle time, no tags.
const RESPONSE_END: [u8; 6] = [0; 6];

pub(super) struct Node {
    epoll: Rc<OwnedFd>,
    /// The client, then the other nodes as leaders, then the other nodes as followers.
    links: Vec<Link>,
    nodes: usize,
    logs: Logs,
    flusher: Option<Flusher>,
    /// The next offset of each partition that this node leads.
    end_offsets: Vec<i64>,
    /// The requests of the client and of each leader that are written, and those that are acknowledged.
    written: Counts,
    acknowledged: Counts,
    /// The client's requests that this node and each follower have stored.
    replicated: Counts,
    /// The responses that wait for a majority, and their lengths.
    responses: Vec<u8>,
    response_lengths: VecDeque<usize>,
}

impl Node {
    /// Accepts a connection from each other node, and then one from the client.
    pub(super) fn accept(
        listener: &TcpListener,
        followers: Vec<TcpStream>,
        logs: Logs,
        flusher: Option<Flusher>,
    ) -> io::Result<Self> {
        let nodes = followers.len() + 1;
        let mut sockets = listener.incoming().take(nodes).collect::<io::Result<Vec<_>>>()?;
        sockets.rotate_right(1);
        sockets.extend(followers);
        let epoll = Rc::new(epoll::create(CreateFlags::CLOEXEC)?);
        let link = |(token, socket)| Link::new(socket, Rc::clone(&epoll), token);
        let links = sockets.into_iter().enumerate().map(link).collect::<io::Result<_>>()?;
        if let Some(flusher) = &flusher {
            // An edge-triggered `eventfd` need not be read.
            let flags = EventFlags::IN | EventFlags::ET;
            epoll::add(&epoll, flusher.wakeup(), EventData::new_u64(SYNCED), flags)?;
        }
        Ok(Self {
            epoll,
            links,
            nodes,
            end_offsets: vec![0; logs.partitions()],
            logs,
            flusher,
            written: Counts::default(),
            acknowledged: Counts::default(),
            replicated: Counts::default(),
            responses: Vec::new(),
            response_lengths: VecDeque::new(),
        })
    }

    /// Serves until a connection is closed, which is an error.
    pub(super) fn run(mut self) -> io::Result<()> {
        let mut incoming = vec![Incoming::new(); self.links.len()];
        let mut events = Vec::with_capacity(self.links.len() + 1);
        loop {
            match epoll::wait(&self.epoll, spare_capacity(&mut events), None) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            for epoll::Event { flags, data, .. } in events.drain(..) {
                if data.u64() == SYNCED {
                    continue;
                }
                let link = data.u64() as usize;
                if flags.contains(EventFlags::OUT) {
                    self.links[link].send_rest()?;
                }
                if flags != EventFlags::OUT {
                    self.receive(link, &mut incoming[link])?;
                }
            }
            self.acknowledge()?;
        }
    }

    fn receive(&mut self, link: usize, incoming: &mut Incoming) -> io::Result<()> {
        self.links[link].receive(incoming)?;
        let used = if link < self.nodes {
            self.store(link, incoming.bytes())?
        } else {
            let (counts, _) = incoming.bytes().as_chunks::<{ size_of::<u64>() }>();
            if let Some(count) = counts.last() {
                self.replicated[link - self.nodes + 1] = u64::from_be_bytes(*count);
            }
            size_of_val(counts)
        };
        incoming.consume(used);
        Ok(())
    }

    /// Writes the complete requests in `bytes`, and passes them on together. Returns their length.
    fn store(&mut self, link: usize, bytes: &mut [u8]) -> io::Result<usize> {
        let mut end = 0;
        while let Some(length) = bytes[end..].first_chunk() {
            let length = FRAME_LENGTH_BYTES + u32::from_be_bytes(*length) as usize;
            let Some(request) = bytes.get_mut(end..end + length) else { break };
            self.write(request, link == CLIENT)?;
            self.written[link] += 1;
            end += length;
        }
        if end == 0 {
            return Ok(0);
        }
        if link == CLIENT {
            for follower in &mut self.links[self.nodes..] {
                follower.send(&bytes[..end])?;
            }
        }
        if let Some(flusher) = &self.flusher {
            flusher.queue(&bytes[..end], self.written);
        }
        Ok(end)
    }

    /// Verifies and writes the batches of a request with one topic. The leader first assigns their offsets,
    /// and prepares the response.
    fn write(&mut self, request: &mut [u8], is_leader: bool) -> io::Result<()> {
        let client_id_bytes = size_of::<u16>() + usize::from((&request[CLIENT_ID_AT..]).get_u16());
        // The number of topics, the length of the name and the number of partitions have one byte each,
        // whose value is one too high.
        let topics_at = CLIENT_ID_AT + client_id_bytes + BEFORE_TOPICS_BYTES;
        let partitions_at = topics_at + 1 + usize::from(request[topics_at + 1]);
        let response_at = self.responses.len();
        if is_leader {
            self.responses.put_u32(0);
            self.responses.put_slice(&request[CORRELATION_ID]);
            self.responses.put_u8(0);
            self.responses.put_slice(&request[topics_at..=partitions_at]);
        }
        let mut at = partitions_at + 1;
        for _ in 1..request[partitions_at] {
            let partition = (&request[at..]).get_u32() as usize;
            at += size_of::<u32>();
            // The batch has its own length, so the varint before it is skipped.
            at += 1 + request[at..].iter().take_while(|byte| **byte >= 0x80).count();
            let header = BatchHeader::parse(&request[at..]).map_err(io::Error::other)?;
            let batch = &mut request[at..at + header.size()];
            if !verify_crc(batch) {
                return Err(io::Error::other("a batch has a wrong checksum"));
            }
            if is_leader {
                let base_offset = self.end_offsets[partition];
                self.end_offsets[partition] += i64::from(header.record_count);
                batch[..size_of::<i64>()].copy_from_slice(&base_offset.to_be_bytes());
                respond_for_partition(&mut self.responses, partition, base_offset);
            }
            self.logs.append(partition, batch)?;
            // The partition's empty tags follow.
            at += header.size() + 1;
        }
        if is_leader {
            self.responses.put_slice(&RESPONSE_END);
            let mut response = &mut self.responses[response_at..];
            let length = response.len();
            response.put_u32((length - FRAME_LENGTH_BYTES) as u32);
            self.response_lengths.push_back(length);
        }
        Ok(())
    }

    /// Acknowledges to each leader what this node has stored, and to the client what a majority has.
    fn acknowledge(&mut self) -> io::Result<()> {
        let stored = self.flusher.as_ref().map_or(self.written, Flusher::synced);
        for (leader, count) in stored.into_iter().enumerate().skip(1) {
            if count > self.acknowledged[leader] {
                self.acknowledged[leader] = count;
                self.links[leader].send(&count.to_be_bytes())?;
            }
        }
        self.replicated[CLIENT] = stored[CLIENT];
        let committed = at_majority(self.replicated, self.nodes);
        let requests = (committed - self.acknowledged[CLIENT]) as usize;
        if requests > 0 {
            self.acknowledged[CLIENT] = committed;
            let bytes = self.response_lengths.drain(..requests).sum();
            self.links[CLIENT].send(&self.responses[..bytes])?;
            self.responses.drain(..bytes);
        }
        Ok(())
    }
}

/// The highest count that a majority of the first `nodes` has reached.
fn at_majority(mut counts: Counts, nodes: usize) -> u64 {
    counts[..nodes].sort_unstable();
    counts[(nodes - 1) / 2]
}

fn respond_for_partition(response: &mut Vec<u8>, partition: usize, base_offset: i64) {
    let (error_code, log_append_time_ms) = (0, -1);
    response.put_u32(partition as u32);
    response.put_i16(error_code);
    response.put_i64(base_offset);
    response.put_i64(log_append_time_ms);
    response.put_slice(&PARTITION_END);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_needs_a_majority() {
        for (counts, nodes, expected) in
            [([9, 0, 0], 3, 0), ([9, 2, 5], 3, 5), ([1, 7, 7], 3, 7), ([9, 0, 0], 1, 9)]
        {
            assert_eq!(at_majority(counts, nodes), expected, "{counts:?}");
        }
    }
}
