//! Replaces a node's mock container runtime with a real containerd, and starts pods through the CRI.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use prost::Message;
use qemu_tests::netns::Node;
use tokio::runtime::Runtime;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};

use crate::settings::Settings;

/// `NamespaceMode.NODE`, which selects the host's namespace.
const NODE_NAMESPACE: u32 = 2;

/// The running pods. containerd ends with the node, but the pods are removed on drop, because their
/// cgroups would remain.
pub struct RealPods {
    runtime: Runtime,
    channel: Channel,
    sandboxes: Vec<String>,
}

/// A request of up to three encoded messages or strings, which is the form of all requests here.
#[derive(Message)]
struct Request {
    #[prost(bytes, tag = "1")]
    first: Vec<u8>,
    #[prost(bytes, tag = "2")]
    second: Vec<u8>,
    #[prost(bytes, tag = "3")]
    third: Vec<u8>,
}

/// Encodes a string or an encoded message as the field with this number.
fn field(number: u32, value: impl Into<Vec<u8>>) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(number, &value.into(), &mut encoded);
    encoded
}

impl RealPods {
    pub fn start(
        settings: &Settings,
        node: &Node,
        home: &Path,
        count: usize,
    ) -> anyhow::Result<Self> {
        let work = home.join("containerd");
        std::fs::create_dir(&work)?;
        // runc is built here, because the node's network has no way out.
        ensure!(
            Command::new(settings.scripts.join("components.sh"))
                .arg("runc")
                .stdout(Stdio::null())
                .status()?
                .success()
        );
        let mut command = Command::new("nsenter");
        command.args([
            &node.exec_prefix()?[1],
            "--pid",
            "--net",
            "unshare",
            "--mount-proc",
            "sh",
            "-c",
            include_str!("containerd.sh"),
        ]);
        command
            .env("WORK", work)
            .env("SOCKET_DIR", "/proc/1/root/run/containerd")
            .env("PODS", count.to_string());
        let mut script = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(script.stdout.take().context("the script has no output")?);
        std::thread::spawn(move || script.wait());
        ensure!(
            output
                .lines()
                .map_while(Result::ok)
                .any(|line| line == "ready"),
            "containerd did not start"
        );
        let socket = node.path("/run/containerd/containerd.sock")?.read_link()?;
        let endpoint = Endpoint::from_shared(format!(
            "unix://{}",
            node.path(&socket.to_string_lossy())?.display()
        ))?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let channel = runtime.block_on(endpoint.timeout(Duration::from_secs(120)).connect())?;
        let mut pods = Self {
            runtime,
            channel,
            sandboxes: Vec::new(),
        };
        (0..count).try_for_each(|number| pods.run_pod(&format!("pod-{number}")))?;
        Ok(pods)
    }

    fn run_pod(&mut self, name: &str) -> anyhow::Result<()> {
        // PodSandboxConfig: metadata (name, UID, namespace) and linux.security_context.namespace_options.network.
        let metadata = [field(1, name), field(2, name), field(3, "bench")].concat();
        let pod = [
            field(1, metadata),
            field(8, field(2, field(1, NODE_NAMESPACE.encode_to_vec()))),
        ]
        .concat();
        let sandbox = self.call(
            "RunPodSandbox",
            Request {
                first: pod.clone(),
                ..Request::default()
            },
        )?;
        self.sandboxes.push(sandbox.clone());
        // ContainerConfig: metadata.name, image.image and an empty linux.security_context.
        let container = [
            field(1, field(1, "main")),
            field(2, field(1, "localhost/machined/embedded:1")),
            field(15, field(2, "")),
        ]
        .concat();
        let container = self.call(
            "CreateContainer",
            Request {
                first: sandbox.into(),
                second: container,
                third: pod,
            },
        )?;
        self.call("StartContainer", container).map(drop)
    }

    /// Returns the response's first field, which is an ID if there is one.
    fn call(&self, method: &str, request: impl Message + 'static) -> anyhow::Result<String> {
        let path = format!("/runtime.v1.RuntimeService/{method}").parse()?;
        self.runtime.block_on(async {
            let mut grpc = Grpc::new(self.channel.clone());
            grpc.ready().await?;
            let response = grpc
                .unary(
                    tonic::Request::new(request),
                    path,
                    tonic_prost::ProstCodec::default(),
                )
                .await;
            Ok(response.with_context(|| method.to_owned())?.into_inner())
        })
    }
}

impl Drop for RealPods {
    fn drop(&mut self) {
        for sandbox in &self.sandboxes {
            if let Err(error) = self.call("RemovePodSandbox", sandbox.clone()) {
                eprintln!("bench: cannot remove a pod: {error:#}");
            }
        }
    }
}
