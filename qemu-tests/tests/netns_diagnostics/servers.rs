//! Mock DNS and time servers in the operator's network namespace.

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use qemu_tests::netns::Net;

/// Controls a server that runs until the test ends.
pub struct UdpServer(Arc<AtomicBool>);

impl UdpServer {
    /// Responds to every query with an empty answer.
    pub fn dns() -> anyhow::Result<Self> {
        Self::start(53, |packet| packet[2] |= 0x80)
    }

    /// Responds with the host's time, at stratum 2.
    pub fn time() -> anyhow::Result<Self> {
        Self::start(123, |packet| {
            let ntp_seconds = jiff::Timestamp::now().as_second() + 2_208_988_800;
            packet[..2].copy_from_slice(&[0x24, 2]);
            packet.copy_within(40..48, 24);
            packet[40..44].copy_from_slice(&ntp_seconds.to_be_bytes()[4..]);
        })
    }

    pub fn set_responding(&self, is_responding: bool) {
        self.0.store(is_responding, Ordering::Relaxed);
    }

    fn start(port: u16, turn_into_response: fn(&mut [u8])) -> anyhow::Result<Self> {
        let binding = std::thread::spawn(move || {
            Net::enter_operator_namespace()?;
            anyhow::Ok(UdpSocket::bind(("192.0.2.1", port))?)
        });
        let socket = binding.join().expect("binding the socket panicked")?;
        let is_responding = Arc::new(AtomicBool::new(true));
        let server = Self(Arc::clone(&is_responding));
        std::thread::spawn(move || {
            let mut packet = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut packet) {
                if is_responding.load(Ordering::Relaxed) {
                    turn_into_response(&mut packet);
                    // A failed send shows up as a failed check.
                    let _ = socket.send_to(&packet[..length], client);
                }
            }
        });
        Ok(server)
    }
}
