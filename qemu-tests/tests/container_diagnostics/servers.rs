//! A mock DNS server in the operator's network namespace.

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use qemu_tests::netns::Net;

/// Controls a server that runs until the test ends.
pub struct DnsServer(Arc<AtomicBool>);

impl DnsServer {
    pub fn set_responding(&self, is_responding: bool) {
        self.0.store(is_responding, Ordering::Relaxed);
    }

    /// Responds to every query with an empty answer.
    pub fn start() -> anyhow::Result<Self> {
        let binding = std::thread::spawn(move || {
            Net::enter_operator_namespace()?;
            anyhow::Ok(UdpSocket::bind(("192.0.2.1", 53))?)
        });
        let socket = binding.join().expect("binding the socket panicked")?;
        let is_responding = Arc::new(AtomicBool::new(true));
        let server = Self(Arc::clone(&is_responding));
        std::thread::spawn(move || {
            let mut packet = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut packet) {
                if is_responding.load(Ordering::Relaxed) {
                    packet[2] |= 0x80;
                    // A failed send shows up as a failed check.
                    let _ = socket.send_to(&packet[..length], client);
                }
            }
        });
        Ok(server)
    }
}
