//! Runs Amazon's own mock, with IMDSv2 only. Requests pass through our server, which records them.

use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use qemu_tests::{Deadline, put};
use serde_json::json;

use super::http::{Request, Response};
use crate::process::Background;

/// The loopback address of the test's network namespace.
const HOST: &str = "127.0.0.1";

pub fn start(port: u16, user_data: Option<&[u8]>, home: &Path) -> anyhow::Result<Background> {
    let config = home.join(format!("ec2-metadata-mock-{port}.json"));
    let user_data = data_encoding::BASE64.encode(user_data.unwrap_or_default());
    put(
        &config,
        &json!({"userdata": {"values": {"userdata": user_data}}}).to_string(),
    )?;
    let command = [
        "ec2-metadata-mock",
        "--imdsv2",
        "--hostname",
        HOST,
        "--port",
        &port.to_string(),
        "--config-file",
        &config.display().to_string(),
    ];
    let process = Background::start(&command, &config.with_extension("log"))?;
    let deadline = Deadline::new(30, "ec2-metadata-mock to listen");
    while TcpStream::connect((HOST, port)).is_err() {
        deadline.left()?;
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(process)
}

pub fn forward(request: &Request, user_data: Option<&[u8]>, port: u16) -> anyhow::Result<Response> {
    let response = request.forward(TcpStream::connect((HOST, port))?)?;
    // Amazon's mock always has user data, whereas EC2 returns 404 for an instance without any.
    if response.status == 200 && request.path() == "/latest/user-data" && user_data.is_none() {
        return Ok(Response::error(404));
    }
    Ok(response)
}
