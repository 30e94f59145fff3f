//! A machine in a temporary directory, with its own DMI strings, credentials and metadata server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use machine_plan::facts::PlatformFacts;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::super::record::read_or_default;
use super::super::source::MetadataSource;
use super::super::{PlatformEnvironment, PlatformService, PlatformStorage};
use crate::{EventSink, durable};

pub(super) struct TestMachine {
    pub environment: PlatformEnvironment,
    pub url: String,
    root: tempfile::TempDir,
    state: Arc<Mutex<SharedState>>,
}

#[derive(Default)]
struct SharedState {
    responses: BTreeMap<String, (u16, String)>,
    requests: Vec<String>,
    messages: Vec<String>,
}

impl TestMachine {
    pub async fn start(dmi_file: &str, value: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let root = tempfile::tempdir().unwrap();
        let machine = Self {
            environment: PlatformEnvironment {
                dmi_dir: root.path().join("dmi"),
                credentials_dir: Some(root.path().join("credentials")),
                config_drive: root.path().join("no-drive"),
                vendor_addresses: None,
            },
            url: format!("http://{}/", listener.local_addr().unwrap()),
            root,
            state: Arc::default(),
        };
        machine.write(&format!("dmi/{dmi_file}"), &format!("{value}\n"));
        machine.write("dmi/product_uuid", "original");
        machine.write("credentials/machined.metadata_url", &machine.url);
        let state = Arc::clone(&machine.state);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // The client closes the connection in the middle of an oversized response.
                drop(serve(stream, &state).await);
            }
        });
        machine
    }

    /// Sets the response to `METHOD /PATH`. Status 0 closes the connection without a response.
    pub fn respond(&self, request: &str, status: u16, body: &str) {
        let mut state = self.state.lock().unwrap();
        state
            .responses
            .insert(request.to_owned(), (status, body.to_owned()));
    }

    pub fn open(&self, is_new_machine: bool) -> PlatformService {
        let storage = PlatformStorage {
            record_file: self.path("record"),
            facts_file: self.path("facts"),
            network_file: self.path("network"),
        };
        let state = Arc::clone(&self.state);
        let sink: EventSink =
            Arc::new(move |_, message| state.lock().unwrap().messages.push(message));
        PlatformService::open(&self.environment, storage, is_new_machine, sink)
    }

    /// Starts the service on a machine that requires metadata, and returns the resulting facts.
    pub async fn boot(&self, is_new_machine: bool) -> PlatformFacts {
        let service = self.open(is_new_machine);
        let work = async {
            service.read_instance(|| true).await;
            service.report_ready().await;
        };
        let result = tokio::time::timeout(Duration::from_secs(30), work).await;
        assert!(result.is_ok(), "{:?}", self.messages());
        self.facts()
    }

    pub fn source(&self) -> MetadataSource {
        self.environment.detect().unwrap().unwrap()
    }

    pub fn facts(&self) -> PlatformFacts {
        read_or_default(&self.path("facts"))
    }

    pub fn network(&self) -> String {
        std::fs::read_to_string(self.path("network")).unwrap_or_default()
    }

    pub fn requests(&self) -> Vec<String> {
        self.state.lock().unwrap().requests.clone()
    }

    pub fn messages(&self) -> Vec<String> {
        self.state.lock().unwrap().messages.clone()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        write(&self.path(name), text);
    }
}

pub(super) fn write(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    durable::write_atomically(path, text.as_bytes(), 0o600).unwrap();
}

async fn serve(stream: TcpStream, state: &Mutex<SharedState>) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request = String::new();
    while stream.read_line(&mut request).await? > 2 {}
    let length = request
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let length: u64 = length.unwrap_or("0").parse().unwrap();
    (&mut stream)
        .take(length)
        .read_to_string(&mut request)
        .await?;
    let (status, body) = {
        let mut state = state.lock().unwrap();
        let response = state
            .responses
            .get(request.split(" HTTP/").next().unwrap())
            .cloned();
        state.requests.push(request);
        response.unwrap_or((404, String::new()))
    };
    if status == 0 {
        return Ok(());
    }
    let response = format!(
        "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).await
}
