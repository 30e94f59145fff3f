//! Imports Talos Linux machine configs (v1alpha1).
//!
//! `machine` and `cluster` read the single-document format of older Talos releases. `documents`
//! reads the separate documents of newer releases. `sources` merges a config with its patches, and
//! `links` combines all settings of each network interface.

mod cluster;
mod documents;
mod environment;
mod expression;
mod features;
mod images;
mod install;
mod kubelet;
mod kubernetes;
mod link;
mod links;
mod machine;
mod names;
mod network;
mod others;
pub(crate) mod patches;
mod programs;
mod registries;
mod rules;
mod sources;
mod storage;
mod system;
mod wires;

use machine_config::KubernetesVersion;
use machine_config::syntax::{Body, Node, Writer};

use super::account::Account;
use super::draft::at;
use super::input::{Item, Origin};
use super::validation::Asked;
use super::{Imported, Refused, Source, Words, like, said};
use documents::Parts;

/// The fields that a config requires, and how to set them in a Talos config or on the command line.
const ASKED: Asked = Asked {
    flags: &["--hostname", "--name", "--endpoint", "--kubernetes-version"],
    needed: &[
        (
            "machine.role",
            "the machine's role is not set",
            "set machine.type to controlplane or worker",
        ),
        (
            "machine.hostname",
            "the machine's hostname is not set",
            "pass --hostname, set machine.network.hostname, or add a HostnameConfig",
        ),
        (
            "cluster.name",
            "the cluster name is not set",
            "pass --name, or set cluster.clusterName",
        ),
        (
            "cluster.controlPlaneEndpoint",
            "the control plane endpoint is not set",
            "pass --endpoint, or set cluster.controlPlane.endpoint",
        ),
    ],
};

/// Converts the machine config of one Talos machine, with any patches, into a `MachineConfig`.
///
/// # Errors
///
/// Returns all problems in the input, and all required values that neither the input nor the
/// options specify.
pub fn talos(sources: &[Source], words: &Words) -> Result<Imported, Refused> {
    sources::named(imported(sources, words), sources)
}

fn imported(sources: &[Source], words: &Words) -> Result<Imported, Refused> {
    let mut account = Account::default();
    account.unknown = "is not a known Talos field";
    account.many = true;
    account.files.clone_from(&words.files);
    let (config, mut documents, gone) = sources::sorted(sources, &mut account);
    if !account.problems.is_empty() {
        return Err(account.refused());
    }
    if let Some(endpoint) = &words.endpoint {
        account.endpoint = Some((endpoint.clone(), Origin::Flag("--endpoint")));
    }
    let mut parts = Parts::default();
    let mut machine = None;
    account.section(config, |account, section| {
        for name in ["version", "debug", "persist"] {
            let _ = section.take(name);
        }
        cluster::cluster(section.take("cluster"), words, account);
        machine = section.take("machine");
    });
    documents.first(&mut parts, &mut account);
    machine::machine(machine, words, &mut parts.links, &mut account);
    documents::without(gone, &mut parts, &mut account);
    documents.rest(&mut parts, &mut account);
    // A worker's config lacks some cluster settings. Copy them from another machine's config in the
    // output directory.
    if let Some((name, config)) = &words.like {
        like::cluster(name, config, &mut account);
    }
    flags(words, &mut account);
    documents::together(parts, words.network_addon.is_some(), &mut account);
    said(words, &mut account);
    account.settle(&ASKED)
}

/// Applies the command line options, which override the input. Defaults the Kubernetes version to
/// the newest.
fn flags(words: &Words, account: &mut Account) {
    let version = ["cluster", "kubernetesVersion"];
    let fields = [
        (["machine", "hostname"], &words.hostname, "--hostname"),
        (["cluster", "name"], &words.name, "--name"),
        (["cluster", "image"], &words.image, "--image"),
        (version, &words.kubernetes_version, "--kubernetes-version"),
    ];
    for (path, word, flag) in fields {
        let Some(word) = word else { continue };
        let other = account.draft.text(&path).is_some_and(|text| text != word);
        if let Some(origin @ Origin::Written { .. }) = account.draft.origin(&path)
            && other
        {
            account.give_way(&origin, flag);
        }
        account
            .draft
            .set(at(&path), word.as_str(), Origin::Flag(flag));
    }
    if !account.draft.has(&at(&version)) {
        let newest = KubernetesVersion::NEWEST.to_string();
        let nobody = Origin::Nowhere("the Kubernetes version");
        account.draft.set(at(&version), newest, nobody);
    }
}

/// Renders a mapping as YAML text. Returns `None` for other values.
fn text_of(item: &Item) -> Option<String> {
    matches!(item.node.body, Body::Map(_)).then(|| {
        let mut out = Writer::empty();
        out.node(&item.node);
        out.finish()
    })
}

/// Returns the text of a mapping's scalar field, if present.
fn word<'n>(item: &'n Item, name: &str) -> Option<&'n str> {
    item.node.get(name).and_then(Node::text)
}
