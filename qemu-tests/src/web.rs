//! An HTTP server on this host's loopback that serves one file, for network boots.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};

/// Serves the file at every URL path until the process exits. Returns the port.
pub fn serve(file: &Path) -> anyhow::Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    let file = file.to_owned();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let file = file.clone();
            std::thread::spawn(move || {
                if let Err(error) = handle_connection(&stream, &file) {
                    eprintln!("web: {error:#}");
                }
            });
        }
    });
    Ok(port)
}

/// Handles the requests on one connection until the client closes it.
fn handle_connection(mut stream: &TcpStream, path: &PathBuf) -> anyhow::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    while let Some(request_line) = lines.next().transpose()? {
        // Skip the request headers.
        while lines
            .next()
            .transpose()?
            .is_some_and(|line| !line.is_empty())
        {}
        eprintln!("web: {request_line}");
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        write!(
            stream,
            "HTTP/1.1 200 OK\r\nContent-Type: application/efi\r\nContent-Length: {length}\r\n\r\n"
        )?;
        if !request_line.starts_with("HEAD ") {
            std::io::copy(&mut file, &mut stream)?;
        }
    }
    Ok(())
}
