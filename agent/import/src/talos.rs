//! Talos Linux' machine configs (v1alpha1). `machine` and `cluster` are older releases' words, `documents` those that newer ones
//! have instead; both end in the same rooms. `sources` puts a config and its patches together, `links` what is said of one
//! interface.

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

/// What a config needs, and where Talos says it.
const ASKED: Asked = Asked {
    flags: &["--hostname", "--name", "--endpoint", "--kubernetes-version"],
    needed: &[
        (
            "machine.role",
            "what the machine is for is not said",
            "write machine.type: controlplane or worker",
        ),
        (
            "machine.hostname",
            "the machine's name is not said",
            "--hostname, or machine.network.hostname or a HostnameConfig",
        ),
        (
            "cluster.name",
            "the cluster's name is not said",
            "--name, or cluster.clusterName",
        ),
        (
            "cluster.controlPlaneEndpoint",
            "where the Kubernetes API is reached is not said",
            "--endpoint, or cluster.controlPlane.endpoint",
        ),
    ],
};

/// Turns the machine config of one Talos machine, and patches of it, into a `MachineConfig`.
///
/// # Errors
/// Every problem of the input, and everything that neither it nor the words say.
pub fn talos(sources: &[Source], words: &Words) -> Result<Imported, Refused> {
    sources::named(imported(sources, words), sources)
}

fn imported(sources: &[Source], words: &Words) -> Result<Imported, Refused> {
    let mut account = Account::default();
    account.unknown = "is not known here";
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
    // What a worker is not told is as in the folder's other machines.
    if let Some((name, config)) = &words.like {
        like::cluster(name, config, &mut account);
    }
    flags(words, &mut account);
    documents::together(parts, words.network_addon.is_some(), &mut account);
    said(words, &mut account);
    account.settle(&ASKED)
}

/// What is said by flags goes before the file.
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

/// A mapping as the text of a document.
fn text_of(item: &Item) -> Option<String> {
    matches!(item.node.body, Body::Map(_)).then(|| {
        let mut out = Writer::empty();
        out.node(&item.node);
        out.finish()
    })
}

/// The text of a field, if it has one.
fn word<'n>(item: &'n Item, name: &str) -> Option<&'n str> {
    item.node.get(name).and_then(Node::text)
}
