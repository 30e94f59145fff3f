//! The Secrets, credentials and add-ons that exist before a takeover and must survive it.

use std::collections::BTreeMap;

use anyhow::ensure;
use qemu_tests::put;
use serde_json::Value;

use crate::OUR_ENCRYPTION;
use crate::scenario::Scenario;
use crate::steps::remove_key;

const COREFILE: &str = "ConfigMap kube-system/coredns";

pub struct ExistingData {
    objects: BTreeMap<String, Value>,
    /// The prefix of the Secrets that the old API servers write to etcd.
    old_encryption: &'static str,
}

impl ExistingData {
    pub fn create(test: &mut Scenario, old_encryption: &'static str) -> anyhow::Result<Self> {
        test.step("create Secrets and tokens, and edit the Corefile");
        put(&test.path("../shop.yaml"), include_str!("shop.yaml"))?;
        test.sh("kubectl create --validate=false -f ../shop.yaml")?;
        test.cluster
            .until_kubectl("-n shop wait --for=jsonpath={.data.token} secret/legacy-token")?;
        test.cluster.until_kubectl(
            "-n shop auth can-i create secrets --as system:serviceaccount:shop:app",
        )?;
        test.sh("kubectl -n shop create token app --duration 6h >../bound-token")?;
        test.sh(
            "kubectl -n shop get secret legacy-token -o jsonpath={.data.token} | base64 -d \
             >../legacy-token",
        )?;
        test.sh(
            "kubectl -n kube-system get cm coredns -o json | sed 's/cache 30/cache 17/' | kubectl \
             replace --validate=false -f -",
        )?;
        check_api_servers(test, old_encryption)?;
        let objects = read_objects(test)?;
        ensure!(objects[COREFILE].to_string().contains("cache 17"));
        Ok(Self {
            objects,
            old_encryption,
        })
    }

    /// Accepts the changes that the operator has made to the objects.
    pub fn read_objects_again(self, test: &Scenario) -> anyhow::Result<Self> {
        let objects = read_objects(test)?;
        Ok(Self { objects, ..self })
    }

    pub fn check_during_takeover(&self, test: &mut Scenario) -> anyhow::Result<()> {
        test.attempt("check Secrets and tokens during the takeover", |test| {
            check_api_servers(test, self.old_encryption)
        });
        test.step("check that the existing objects are unchanged");
        let current = read_objects(test)?;
        for (name, before) in &self.objects {
            let now = current.get(name).unwrap_or(&Value::Null);
            test.check(
                now == before,
                format_args!("{name} changed from {before} to {now}"),
            );
        }
        Ok(())
    }

    pub fn check_after_takeover(&self, test: &mut Scenario) -> anyhow::Result<()> {
        test.attempt("check Secrets and tokens after the takeover", |test| {
            check_api_servers(test, OUR_ENCRYPTION)
        });
        test.attempt("check that the add-ons are replaced", |test| {
            qemu_tests::until(
                180,
                "kube-proxy and CoreDNS to use the embedded image",
                || {
                    let addons = test.sh(
                        "kubectl -n kube-system get daemonsets,deployments -o wide --no-headers
                         kubectl -n kube-system get pods -o jsonpath={..image}",
                    )?;
                    let embedded = addons.matches("localhost/machined/embedded").count();
                    ensure!(
                        embedded >= 2
                            && !addons.contains("registry.k8s.io")
                            && !addons.contains("tier=node"),
                        "{addons}"
                    );
                    Ok(true)
                },
            )
        });
        test.wait_for_pods()?;
        let current = read_objects(test)?;
        for (name, field) in [
            (COREFILE, "/data/Corefile"),
            ("Service kube-system/kube-dns", "/spec/clusterIP"),
            ("Service kube-system/coredns", "/spec/clusterIP"),
        ] {
            let Some(before) = self.objects.get(name) else {
                continue;
            };
            let now = current.get(name).and_then(|object| object.pointer(field));
            test.check(
                now == before.pointer(field),
                format!("{field} of {name} changed to {now:?}"),
            );
        }
        Ok(())
    }
}

/// Checks that each API server writes Secrets with this prefix, reads all Secrets, and accepts the
/// old kubeconfig, the old tokens and the other servers' tokens.
fn check_api_servers(test: &mut Scenario, encryption: &str) -> anyhow::Result<()> {
    let names = test.control_planes.clone();
    for name in &names {
        let kubectl = format!("kubectl {} -n shop", test.server_flag(name));
        let secret = format!("{name}-{}", jiff::Timestamp::now().as_millisecond());
        test.sh(&format!(
            "{kubectl} create secret generic {secret}; {kubectl} create token app --duration 6h \
             >../{name}-token"
        ))?;
        check_stored_prefix(test, &secret, encryption)?;
    }
    for name in names {
        let url = format!(
            "https://{}:6443/api/v1/namespaces/shop/secrets",
            test.cluster.node(name)?.address
        );
        let curl =
            "curl -fsS --noproxy '*' --cacert ../old/pki/ca.crt --oauth2-bearer $(cat $token)";
        // The value of the Secret is "before".
        test.sh(&format!(
            "for token in ../*-token; do echo $token >&2; {curl} {url}/before | grep YmVmb3Jl; \
             done; {curl} {url}"
        ))?;
    }
    Ok(())
}

pub fn check_stored_prefix(
    test: &mut Scenario,
    secret: &str,
    expected: &str,
) -> anyhow::Result<()> {
    let stored = test.etcdctl(&format!(
        "get /registry/secrets/shop/{secret} --print-value-only"
    ))?;
    let start: String = stored.chars().take(40).collect();
    test.check(
        start.starts_with(expected),
        format!("Secret {secret} is stored as {start:?}, not {expected:?}"),
    );
    Ok(())
}

/// Returns the add-ons and RBAC objects, without the fields that Kubernetes itself updates.
fn read_objects(test: &Scenario) -> anyhow::Result<BTreeMap<String, Value>> {
    let list =
        test.get("-A ds,deploy,cm,svc,sa,roles,rolebindings,clusterroles,clusterrolebindings")?;
    let mut objects = BTreeMap::new();
    for mut object in list["items"].as_array().cloned().unwrap_or_default() {
        remove_key(&mut object, "status");
        remove_key(&mut object["metadata"], "resourceVersion");
        if let Some(data) = object["data"].as_object_mut() {
            data.retain(|key, _| !key.starts_with("jws-kubeconfig-"));
        }
        let [kind, namespace, name] =
            ["/kind", "/metadata/namespace", "/metadata/name"].map(|field| {
                object
                    .pointer(field)
                    .and_then(Value::as_str)
                    .unwrap_or_default()
            });
        objects.insert(format!("{kind} {namespace}/{name}"), object);
    }
    Ok(objects)
}
