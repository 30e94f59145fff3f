//! The state shared by one invocation of a command: the selected context, the target machines and
//! the timeouts.

use std::time::Duration;

use crate::args::Common;
use crate::client::{self, Limits, Link};
use crate::command;
use crate::context::{self, Context, Contexts};
use crate::failure::Failure;
use crate::name;
use crate::output;
use crate::target::{self, Node, Target};
use crate::tls::Names;

/// The default connect timeout. It includes the TLS handshake with a machine that may be emulated
/// and busy.
const CONNECT: Duration = Duration::from_secs(15);

/// The default timeout of an API call, which `--request-timeout` overrides.
const CALL: Duration = Duration::from_secs(30);

/// The context, target machines and timeouts of one command invocation.
#[derive(Debug)]
pub struct Session {
    /// The selected context, which provides the machine addresses and client credentials.
    pub context: Context,
    /// The timeouts for connecting and for API calls.
    pub limits: Limits,
    nodes: Vec<String>,
}

/// Returns the timeouts set by the command line. A `--request-timeout` above the default also
/// extends the connect timeout.
pub fn limits(common: &Common) -> Limits {
    let call = common.request_timeout;
    let connect = if call > CALL { call } else { CONNECT.min(call) };
    Limits { connect, call }
}

/// Returns the context name given by `--context` or the environment. An empty value, as scripts
/// often leave, counts as unset.
pub fn asked(common: &Common) -> Option<&str> {
    common.context.as_deref().filter(|name| !name.is_empty())
}

/// Loads the contexts file from its default path.
pub fn contexts() -> Result<Contexts, Failure> {
    Contexts::load(&context::default_path()?)
}

/// Locks and loads the contexts file from its default path, for an update.
pub fn contexts_to_change() -> Result<Contexts, Failure> {
    Contexts::load_to_change(&context::default_path()?)
}

/// Whether any context has a machine with this name.
pub fn is_node(name: &str) -> bool {
    let contexts = contexts();
    let all = contexts.iter().flat_map(|contexts| contexts.all());
    all.flat_map(|context| &context.nodes)
        .any(|node| node.name == name)
}

impl Session {
    /// Opens a session for the context that the command line selects.
    pub fn open(common: &Common) -> Result<Self, Failure> {
        let context = contexts()?.choose(asked(common))?.clone();
        if let Some(name) = asked(common) {
            name::remember(name);
        }
        Ok(Self {
            context,
            limits: limits(common),
            nodes: common.node.clone(),
        })
    }

    /// Creates a session for a context that is already loaded.
    pub fn of(context: Context, limits: Limits) -> Self {
        Self {
            context,
            limits,
            nodes: Vec::new(),
        }
    }

    /// Returns the machines selected with `-n`, or all of the context's machines if there is no
    /// `-n`.
    pub fn targets(&self) -> Result<Vec<Target>, Failure> {
        target::choose(&self.nodes, &self.context.nodes)
    }

    /// Returns all of the context's machines, regardless of `-n`.
    pub fn everyone(&self) -> Vec<Target> {
        target::choose(&[], &self.context.nodes).unwrap_or_default()
    }

    /// Returns the machines selected with `-n` for a disruptive command, which must not default to
    /// the whole cluster.
    pub fn named_targets(&self, verb: &str) -> Result<Vec<Target>, Failure> {
        target::choose_named(&self.nodes, &self.context.nodes, verb)
    }

    /// Returns the single selected machine, or an error if the selection is not exactly one
    /// machine.
    pub fn target(&self, verb: &str) -> Result<Target, Failure> {
        target::choose_one(&self.nodes, &self.context.nodes, verb)
    }

    /// Returns the `-n` value that selects this machine, for use in suggested commands.
    pub fn said(&self, target: &Target) -> String {
        let known = |node: &Node| {
            let whole = format!("{}={}", node.name, node.address);
            whole.parse().is_ok_and(|other: Target| other == *target)
        };
        match &target.name {
            Some(name) if self.context.nodes.iter().any(known) => name.clone(),
            Some(name) => format!("{name}={}", target.address()),
            None => target.address(),
        }
    }

    /// Connects to a machine, whose certificate must be valid for the target's name.
    pub async fn connect(&self, target: &Target) -> Result<Link, Failure> {
        self.connected(target, Names::Own).await
    }

    /// Connects to a machine, also accepting the shared certificate of a machine that booted from
    /// an installer image and has no name yet.
    pub async fn connect_to_waiting(&self, target: &Target) -> Result<Link, Failure> {
        self.connected(target, Names::OwnOrNone).await
    }

    async fn connected(&self, target: &Target, names: Names) -> Result<Link, Failure> {
        let connected = client::connect(target, &self.context, names, self.limits).await;
        connected.map_err(|failure| self.of_stranger(target, failure))
    }

    /// Improves a connection failure for a bare name that is not in the context. Such a name is
    /// tried as a host name, but is more likely a mistyped node name.
    fn of_stranger(&self, target: &Target, failure: Failure) -> Failure {
        let nodes = &self.context.nodes;
        let known = nodes.iter().any(|node| node.name == target.label());
        if known || target.name.is_some() || target.host.contains(['.', ':']) {
            return failure;
        }
        let (word, context) = (target.label(), &self.context.name);
        let names: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
        let has = match names.as_slice() {
            [] => "the context has no nodes".to_owned(),
            names => format!("known nodes: {}", names.join(", ")),
        };
        let message = format!(
            "context {context} has no node named {word} ({has}); connecting to it as a host name also failed: {}",
            failure.message
        );
        let other = contexts().ok().and_then(|contexts| {
            let other = |context: &&Context| context.nodes.iter().any(|node| node.name == word);
            contexts
                .all()
                .iter()
                .find(other)
                .map(|context| context.name.clone())
        });
        let next = match other {
            Some(other) => format!(
                "context {other} has a node with that name: --context {}",
                output::word(&other)
            ),
            None => command!("use one of the context's nodes, or give the machine's address: -n {}=ADDRESS", word),
        };
        Failure {
            message,
            next: Some(next),
            ..failure
        }
    }
}
