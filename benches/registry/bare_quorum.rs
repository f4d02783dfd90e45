//! The lower bound for a write among three servers: its messages and disk writes, on three blocking threads.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{Mode, OFlags};

const BLOCK_BYTES: usize = 4096;
const LOG_BLOCKS: usize = 1024;

#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

/// A ring of blocks that were written before, with direct and synchronous writes.
struct Log {
    file: File,
    written: usize,
}

impl Log {
    fn open() -> io::Result<Self> {
        let durable =
            OFlags::from_bits_retain(loggos_platform::file::durable_direct_flags()?.cast_unsigned());
        let flags = OFlags::TMPFILE | OFlags::WRONLY | durable;
        let mut log =
            Self { file: rustix::fs::open(std::env::temp_dir(), flags, Mode::WUSR)?.into(), written: 0 };
        (0..LOG_BLOCKS).try_for_each(|_| log.append())?;
        Ok(log)
    }

    fn append(&mut self) -> io::Result<()> {
        static BLOCK: Block = Block([1; BLOCK_BYTES]);
        self.written += 1;
        self.file.write_all_at(&BLOCK.0, (self.written % LOG_BLOCKS * BLOCK_BYTES) as u64)
    }
}

/// The leader's side. Proposals and votes are one byte each.
pub struct BareQuorum {
    log: Log,
    followers: [TcpStream; 2],
    missing_votes: [usize; 2],
}

impl BareQuorum {
    pub fn start() -> io::Result<Self> {
        Ok(Self { log: Log::open()?, followers: [follower()?, follower()?], missing_votes: [0; 2] })
    }

    /// Returns when the leader and one follower have written a block.
    pub fn commit(&mut self) -> io::Result<()> {
        self.followers.iter_mut().try_for_each(|follower| follower.write_all(&[0]))?;
        self.missing_votes = self.missing_votes.map(|votes| votes + 1);
        self.log.append()?;
        while !self.missing_votes.contains(&0) {
            let mut sockets = self.followers.each_ref().map(|follower| PollFd::new(follower, PollFlags::IN));
            poll(&mut sockets, None)?;
            for (socket, missing) in sockets.iter().zip(&mut self.missing_votes) {
                if !socket.revents().is_empty() {
                    *missing -= rustix::io::read(socket, &mut [0; 256])?;
                }
            }
        }
        Ok(())
    }
}

fn follower() -> io::Result<TcpStream> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let follower = TcpStream::connect(listener.local_addr()?)?;
    let (mut leader, mut log) = (listener.accept()?.0, Log::open()?);
    [&leader, &follower].iter().try_for_each(|socket| socket.set_nodelay(true))?;
    std::thread::spawn(move || {
        let mut proposals = [0; 256];
        while let Ok(count @ 1..) = leader.read(&mut proposals) {
            log.append().and_then(|()| leader.write_all(&proposals[..count])).expect("a durable vote");
        }
    });
    Ok(follower)
}
