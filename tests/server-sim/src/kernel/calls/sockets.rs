//! The calls on sockets. All are non-blocking, and only IPv4 exists.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use rustix::io::Errno;

use super::{Caller, Outcome};
use crate::kernel::agenda::SocketId;
use crate::kernel::process::Description;

impl Caller<'_> {
    pub(super) fn socket(&self, descriptor: u64) -> Outcome<SocketId> {
        match *self.process.description(descriptor)? {
            Description::Socket(socket) => Ok(socket),
            _ => Err(Errno::NOTSOCK.into()),
        }
    }

    pub(super) fn open_socket(&mut self, family: i32, kind: i32) -> Outcome {
        if family != libc::AF_INET {
            return Err(Errno::AFNOSUPPORT.into());
        }

        let socket = self.network.open(self.process.host);
        self.network.sockets[socket].is_datagram = kind & libc::SOCK_DGRAM != 0;
        Ok(self.process.add_descriptor(Description::Socket(socket)))
    }

    pub(super) fn open_socket_pair(&mut self, out: u64) -> Outcome {
        let pair = self.network.open_pair(self.process.host);
        let descriptors = pair.map(|socket| self.process.add_descriptor(Description::Socket(socket)) as i32);
        self.process.memory.write(out, descriptors.map(i32::to_ne_bytes).as_flattened());
        Ok(0)
    }

    /// Reads a `sockaddr_in`.
    fn address_at(&self, address: u64) -> SocketAddrV4 {
        let [_, _, high, low, ip @ ..] = self.process.memory.u64(address).to_ne_bytes();
        SocketAddrV4::new(Ipv4Addr::from(ip), u16::from_be_bytes([high, low]))
    }

    pub(super) fn write_address(&self, address: Option<SocketAddrV4>, out: u64, len_out: u64) -> Outcome {
        let address = address.ok_or(Errno::NOTCONN)?;
        let family = (libc::AF_INET as u16).to_ne_bytes();
        let bytes = [&family[..], &address.port().to_be_bytes(), &address.ip().octets(), &[0; 8]].concat();

        self.process.memory.write(out, &bytes);
        self.process.memory.write(len_out, &(bytes.len() as u32).to_ne_bytes());
        Ok(0)
    }

    pub(super) fn bind(&mut self, descriptor: u64, address: u64) -> Outcome {
        self.network.bind(self.socket(descriptor)?, self.address_at(address))?;
        Ok(0)
    }

    pub(super) fn listen(&mut self, descriptor: u64) -> Outcome {
        self.network.listen(self.socket(descriptor)?);
        Ok(0)
    }

    pub(super) fn accept(&mut self, descriptor: u64, out: u64, len_out: u64) -> Outcome {
        let accepted = self.network.accept(self.socket(descriptor)?)?;
        self.write_address(self.network.sockets[accepted].remote, out, len_out)?;
        Ok(self.process.add_descriptor(Description::Socket(accepted)))
    }

    pub(super) fn connect(&mut self, descriptor: u64, address: u64) -> Outcome {
        let socket = self.socket(descriptor)?;
        let address = self.address_at(address);
        self.network.connect(self.agenda, socket, address);
        if self.network.sockets[socket].is_datagram { Ok(0) } else { Err(Errno::INPROGRESS.into()) }
    }

    pub(super) fn receive(&mut self, descriptor: u64, out: u64, len: usize, flags: i32) -> Outcome {
        if flags & libc::MSG_PEEK == 0 {
            return self.read(descriptor, &[(out, len)], None);
        }

        let bytes = self.network.peek(self.socket(descriptor)?, len)?;
        self.process.memory.write(out, &bytes);
        Ok(bytes.len())
    }

    pub(super) fn shut_down(&mut self, descriptor: u64, how: i32) -> Outcome {
        let socket = self.socket(descriptor)?;
        self.network.shut_down(self.agenda, socket, how == libc::SHUT_RDWR);
        Ok(0)
    }

    /// Only `TCP_USER_TIMEOUT` has an effect.
    pub(super) fn set_socket_option(&mut self, descriptor: u64, option: (i32, i32), value: u64) -> Outcome {
        if option == (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT) {
            let socket = self.socket(descriptor)?;
            let millis = self.process.memory.u32(value);
            self.network.sockets[socket].user_timeout =
                (millis > 0).then(|| Duration::from_millis(millis.into()));
        }
        Ok(0)
    }

    pub(super) fn socket_option(
        &self,
        descriptor: u64,
        option: (i32, i32),
        out: u64,
        len_out: u64,
    ) -> Outcome {
        let socket = &self.network.sockets[self.socket(descriptor)?];
        let memory = &self.process.memory;

        match option {
            (libc::SOL_SOCKET, libc::SO_ERROR) => {
                memory.write(out, &socket.error().map_or(0, Errno::raw_os_error).to_ne_bytes());
                memory.write(len_out, &4_u32.to_ne_bytes());
            }
            (libc::IPPROTO_TCP, libc::TCP_INFO) => {
                let round_trip = 2 * self.network.latency.as_micros() as u32;
                memory.write(
                    out + std::mem::offset_of!(libc::tcp_info, tcpi_rtt) as u64,
                    &round_trip.to_ne_bytes(),
                );
            }
            _ => return Err(Errno::NOPROTOOPT.into()),
        }
        Ok(0)
    }
}
