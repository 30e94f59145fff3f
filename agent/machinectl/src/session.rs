//! What one run of a command works with: the context, the machines meant, the limits.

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

/// Connecting includes TLS on a machine that may be emulated and busy.
const CONNECT: Duration = Duration::from_secs(15);

/// What a call may take unless `--request-timeout` says otherwise.
const CALL: Duration = Duration::from_secs(30);

/// One run of a command.
#[derive(Debug)]
pub struct Session {
    /// The identity used.
    pub context: Context,
    /// How long things may take.
    pub limits: Limits,
    nodes: Vec<String>,
}

/// The limits that the options set. Who gives a call more time than it has by itself gives it to connecting, too.
pub fn limits(common: &Common) -> Limits {
    let call = common.request_timeout;
    let connect = if call > CALL { call } else { CONNECT.min(call) };
    Limits { connect, call }
}

/// The context asked for. An empty variable, as scripts leave it, asks for none.
pub fn asked(common: &Common) -> Option<&str> {
    common.context.as_deref().filter(|name| !name.is_empty())
}

/// Reads the contexts file.
pub fn contexts() -> Result<Contexts, Failure> {
    Contexts::load(&context::default_path()?)
}

/// Reads the contexts file to change it.
pub fn contexts_to_change() -> Result<Contexts, Failure> {
    Contexts::load_to_change(&context::default_path()?)
}

/// Whether a context knows a machine of this name.
pub fn is_node(name: &str) -> bool {
    let contexts = contexts();
    let all = contexts.iter().flat_map(|contexts| contexts.all());
    all.flat_map(|context| &context.nodes)
        .any(|node| node.name == name)
}

impl Session {
    /// Opens the context that the options mean.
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

    /// For a context that is at hand already.
    pub fn of(context: Context, limits: Limits) -> Self {
        Self {
            context,
            limits,
            nodes: Vec::new(),
        }
    }

    /// Every machine meant.
    pub fn targets(&self) -> Result<Vec<Target>, Failure> {
        target::choose(&self.nodes, &self.context.nodes)
    }

    /// Every machine of the context, whoever is meant.
    pub fn everyone(&self) -> Vec<Target> {
        target::choose(&[], &self.context.nodes).unwrap_or_default()
    }

    /// The machines meant, by name, for commands that disrupt.
    pub fn named_targets(&self, verb: &str) -> Result<Vec<Target>, Failure> {
        target::choose_named(&self.nodes, &self.context.nodes, verb)
    }

    /// The one machine meant.
    pub fn target(&self, verb: &str) -> Result<Target, Failure> {
        target::choose_one(&self.nodes, &self.context.nodes, verb)
    }

    /// How a machine is named on the command line.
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

    /// A connection to a machine, which has to have its own name.
    pub async fn connect(&self, target: &Target) -> Result<Link, Failure> {
        self.connected(target, Names::Own).await
    }

    /// The same where it may also wait on a medium for many, and has no name yet.
    pub async fn connect_to_waiting(&self, target: &Target) -> Result<Link, Failure> {
        self.connected(target, Names::OwnOrNone).await
    }

    async fn connected(&self, target: &Target, names: Names) -> Result<Link, Failure> {
        let connected = client::connect(target, &self.context, names, self.limits).await;
        connected.map_err(|failure| self.of_stranger(target, failure))
    }

    /// A word that no node is called is taken for a host's name; where that leads nowhere it was rather a slip.
    fn of_stranger(&self, target: &Target, failure: Failure) -> Failure {
        let nodes = &self.context.nodes;
        let known = nodes.iter().any(|node| node.name == target.label());
        if known || target.name.is_some() || target.host.contains(['.', ':']) {
            return failure;
        }
        let (word, context) = (target.label(), &self.context.name);
        let names: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
        let has = match names.as_slice() {
            [] => "it knows none".to_owned(),
            names => format!("it knows {}", names.join(", ")),
        };
        let message = format!(
            "context {context} knows no node {word} ({has}); as a host: {}",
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
                "context {other} knows one: --context {}",
                output::word(&other)
            ),
            None => command!("name one of them, or say where it is: -n {}=ADDRESS", word),
        };
        Failure {
            message,
            next: Some(next),
            ..failure
        }
    }
}
