//! The calls that take any kind of descriptor.

use std::rc::Rc;

use rand::prelude::*;
use rustix::io::Errno;

use super::{Caller, Outcome};
use crate::kernel::agenda::Agenda;
use crate::kernel::mounts::Mounts;
use crate::kernel::network::Network;
use crate::kernel::process::Description;

/// Addresses and lengths in the caller's memory.
type Buffers = [(u64, usize)];

/// Closes a file or a socket, unless another descriptor refers to it.
pub fn release(
    description: Rc<Description>,
    mounts: &mut Mounts,
    network: &mut Network,
    agenda: &mut Agenda,
) {
    match Rc::into_inner(description) {
        // The shared disk is never full, so its open files need no count.
        Some(Description::File(file)) => {
            if let Some(disk) = mounts.disk_of(file.inode) {
                disk.inode(file.inode).opens -= 1;
            }
        }
        Some(Description::Socket(socket)) => network.close(agenda, socket),
        _ => {}
    }
}

impl Caller<'_> {
    pub(super) fn read(&mut self, descriptor: u64, buffers: &Buffers, position: Option<u64>) -> Outcome {
        let len = buffers.iter().map(|(_, len)| len).sum();
        let bytes = match &*self.process.description(descriptor)? {
            Description::File(file) => self.read_file(file, len, position)?,
            Description::Socket(socket) => self.network.receive(*socket, len)?,
            Description::Text(rest) => {
                let len = len.min(rest.borrow().len());
                rest.borrow_mut().drain(..len).collect()
            }
            Description::EventCounter { value, .. } if value.get() == 0 => return Err(Errno::AGAIN.into()),
            Description::EventCounter { value, .. } => value.take().to_ne_bytes().to_vec(),
            Description::Null => Vec::new(),
            _ => self.unsupported(),
        };

        let mut rest = bytes.as_slice();
        for (address, len) in buffers {
            self.process.memory.write(*address, rest.split_off(..rest.len().min(*len)).unwrap());
        }
        Ok(bytes.len())
    }

    pub(super) fn read_if_cached(&mut self, descriptor: u64, buffers: &Buffers, position: u64) -> Outcome {
        if self.rng.random_bool(self.hardware.cache_miss_chance) {
            return Err(Errno::AGAIN.into());
        }
        self.read(descriptor, buffers, Some(position))
    }

    pub(super) fn write(&mut self, descriptor: u64, buffers: &Buffers, position: Option<u64>) -> Outcome {
        let description = self.process.description(descriptor)?;
        if let Description::File(file) = &*description
            && self.call.has_waited
        {
            return self.finish_durable_write(file, buffers.iter().map(|(_, len)| len).sum(), position);
        }

        let mut parts = buffers.iter().map(|(address, len)| self.process.memory.read(*address, *len));
        let mut bytes = parts.next().unwrap_or_default();
        for part in parts {
            bytes.extend_from_slice(&part);
        }
        self.write_bytes(&description, &bytes, position)
    }

    fn write_bytes(&mut self, description: &Description, bytes: &[u8], position: Option<u64>) -> Outcome {
        match description {
            Description::File(file) => self.write_file(file, bytes, position)?,
            Description::Socket(socket) => return Ok(self.network.send(self.agenda, *socket, bytes)?),
            Description::EventCounter { value, edges } => {
                value.set(value.get() + u64::from_ne_bytes(bytes.try_into().unwrap()));
                edges.set(edges.get() + 1);
                self.stir();
            }
            Description::Output => self.print(bytes),
            Description::Null => {}
            _ => self.unsupported(),
        }
        Ok(bytes.len())
    }

    fn print(&mut self, bytes: &[u8]) {
        self.process.output += &String::from_utf8_lossy(bytes);
        while let Some((line, rest)) = self.process.output.split_once('\n') {
            self.printed.push(line.to_owned());
            self.process.output = rest.to_owned();
        }
    }

    pub(super) fn send_file(&mut self, to: u64, from: u64, position_at: u64, len: usize) -> Outcome {
        if position_at == 0 {
            // A copy between files then reads and writes instead.
            return Err(Errno::NOSYS.into());
        }

        let position = self.process.memory.u64(position_at);
        let inode = self.inode_of(from)?;
        let bytes = self.disk_of(inode).read(inode, position as usize, len)?;

        let sent = self.write_bytes(&*self.process.description(to)?, &bytes, None)?;
        self.process.memory.write_words(position_at, &[position + sent as u64]);
        Ok(sent)
    }

    pub(super) fn control(&mut self, descriptor: u64, command: i32) -> Outcome {
        let description = self.process.description(descriptor)?;
        match (command, &*description) {
            (libc::F_DUPFD_CLOEXEC, _) => Ok(self.process.add_descriptor(description)),
            (libc::F_GETFL, Description::File(file)) => Ok(file.flags as usize),
            (libc::F_GETFL, _) => Ok((libc::O_RDWR | libc::O_NONBLOCK) as usize),
            (libc::F_GETFD | libc::F_SETFD | libc::F_SETFL, _) => Ok(0),
            _ => Err(Errno::INVAL.into()),
        }
    }

    pub(super) fn close(&mut self, descriptor: u64) -> Outcome {
        let description = self.process.descriptors.remove(&(descriptor as i32)).ok_or(Errno::BADF)?;
        release(description, &mut self.hardware.mounts, self.network, self.agenda);
        Ok(0)
    }
}
