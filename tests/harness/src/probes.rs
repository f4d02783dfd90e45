//! Bare clients of the text protocols: HTTP, and ZooKeeper's four-letter words.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::wait::DEADLINE;

/// Sends an HTTP GET, and returns the status and the body.
pub fn http_get(address: SocketAddr, path: &str) -> (u16, String) {
    http(address, "GET", path, &[("Host", &address.to_string())])
}

/// Sends an HTTP request without a body, and returns the response's status and body.
pub fn http(address: SocketAddr, method: &str, path: &str, headers: &[(&str, &str)]) -> (u16, String) {
    let mut socket = TcpStream::connect(address).expect("the HTTP port is open");
    socket.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let request =
        format!("{method} {path} HTTP/1.1\r\n{headers}Connection: close\r\nContent-Length: 0\r\n\r\n");
    socket.write_all(request.as_bytes()).expect("a request");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("a response");
    let status = response.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status line");
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body).to_owned();
    (status, body)
}

/// Sends a four-letter word to a coordinator or a ZooKeeper. The result is empty if there is no response.
pub fn four_letter(server: SocketAddr, word: &str) -> String {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let Ok(mut socket) = TcpStream::connect_timeout(&server, TIMEOUT) else { return String::new() };
    let mut response = String::new();
    let _ = socket.set_read_timeout(Some(TIMEOUT));
    let _ = socket.write_all(word.as_bytes()).and_then(|()| socket.read_to_string(&mut response));
    response
}
