//! Mock metadata services. They follow the vendors' formats, and share no code with the agent.

mod aws;
mod azure;
mod gcp;
mod hetzner;
mod http;
pub mod openstack;

use std::net::{SocketAddrV4, TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::ensure;

use self::http::{Request, Response};
use crate::network::SERVICE;
use crate::platform::Platform;
use crate::process::Background;

const HOSTNAME: &str = "instance-7";

/// The address that the platform translates to the instance's address. Amazon's mock has it built in.
pub const PUBLIC_ADDRESS: &str = "192.0.2.54";

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    #[default]
    Up,
    /// Every request gets status 429.
    Throttled,
    /// Connections are accepted and recorded, but get no response.
    Unresponsive,
}

#[derive(Default)]
struct State {
    availability: Availability,
    connections: usize,
    /// The method, target and status of each request that got a response.
    responses: Vec<(String, u16)>,
    stalled: Vec<TcpStream>,
}

/// The metadata service of one instance, in the calling thread's network namespace.
pub struct Mock {
    pub address: SocketAddrV4,
    state: Arc<Mutex<State>>,
    _amazon: Option<Background>,
}

impl Mock {
    pub fn start(
        platform: Platform,
        user_data: Option<&[u8]>,
        home: &Path,
    ) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((SERVICE, 0))?;
        let port = listener.local_addr()?.port();
        let amazon = (platform == Platform::Aws).then(|| aws::start(port, user_data, home));
        let mock = Self {
            address: SocketAddrV4::new(SERVICE, port),
            state: Arc::default(),
            _amazon: amazon.transpose()?,
        };
        let (state, user_data) = (mock.state.clone(), user_data.map(<[u8]>::to_vec));
        let respond = move |request: &Request| {
            let user_data = user_data.as_deref();
            Ok(match platform {
                Platform::Hetzner => hetzner::respond(request, user_data),
                Platform::Aws => aws::forward(request, user_data, port)?,
                Platform::OpenStack => openstack::respond(request, user_data),
                Platform::Gcp => gcp::respond(request, user_data),
                Platform::Azure => azure::respond(request, user_data),
            })
        };
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if let Err(error) = serve(stream, &state, &respond) {
                    eprintln!("mock: {error:#}");
                }
            }
        });
        Ok(mock)
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn set_availability(&self, availability: Availability) {
        lock(&self.state).availability = availability;
    }

    pub fn connections(&self) -> usize {
        lock(&self.state).connections
    }

    /// Counts the responses to requests whose method and target, in lower case, contain `text`.
    pub fn responses_to(&self, text: &str) -> usize {
        let state = lock(&self.state);
        state
            .responses
            .iter()
            .filter(|(request, _)| request.to_lowercase().contains(text))
            .count()
    }

    /// Fails if a request broke the vendor's protocol, even if the client ignored the error.
    pub fn ensure_no_request_was_rejected(&self) -> anyhow::Result<()> {
        for (request, status) in &lock(&self.state).responses {
            ensure!(
                [200, 204, 404, 429].contains(status),
                "the mock rejected {request} with status {status}"
            );
        }
        Ok(())
    }
}

fn serve(
    stream: TcpStream,
    state: &Mutex<State>,
    respond: impl Fn(&Request) -> anyhow::Result<Response>,
) -> anyhow::Result<()> {
    lock(state).connections += 1;
    let request = Request::read(&stream)?;
    let mut state = lock(state);
    let response = match state.availability {
        Availability::Up if request.header("host").is_none() => Response::error(400),
        Availability::Up => respond(&request)?,
        Availability::Throttled => Response::error(429),
        Availability::Unresponsive => {
            state.stalled.push(stream);
            return Ok(());
        }
    };
    let line = format!("{} {}", request.method, request.target);
    eprintln!("mock: {line} => {}", response.status);
    state.responses.push((line, response.status));
    drop(state);
    response.write(&stream)
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
