//! A booted machine with Kubernetes 1.35 and etcd 3.6 takes a release that has later minors too, keeps its own, and is then raised to
//! 1.37 and 3.7. Its pods see the programs of its minor: kube-proxy says which it is.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{Afterwards, Image, UPGRADED, Workshop, kubectl, machinectl, release};

/// For all six steps.
const RAISED: u64 = 2 * UPGRADED;

/// What the programs themselves say.
fn runs(home: &Path, kubernetes: &str, etcd: &str) -> anyhow::Result<()> {
    let kubeconfig = home.join("machinectl/clusters/minors/kubeconfig");
    let ask = |words: &str| kubectl(&kubeconfig, &words.split(' ').collect::<Vec<_>>(), 600);
    let logs = "logs -n kube-system --tail=-1 -l";
    for question in [
        "get --raw /version",
        "get node cp1 -o jsonpath={.status.nodeInfo.kubeletVersion}",
        &format!("{logs} k8s-app=kube-proxy"),
        &format!("{logs} component=kube-controller-manager"),
        &format!("{logs} component=kube-scheduler"),
    ] {
        let deadline = qemu_tests::Deadline::new(600, format!("{question} to say {kubernetes}"));
        while !ask(question).is_ok_and(|said| said.contains(kubernetes)) {
            deadline.left()?;
            std::thread::sleep(std::time::Duration::from_secs(5));
        }
    }
    let said = machinectl(home, &["etcd", "status", "-o", "json"], 120)?;
    ensure!(said.contains(&format!("\"{etcd}")), "{said}");
    Ok(())
}

#[test]
fn an_update_keeps_the_minors_and_a_rollout_raises_them() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("minors")?);
    let (home, image) = (shop.path(), image.folder().display().to_string());
    let destroyed = Afterwards::machinectl(home, &["cluster", "destroy", "minors"])?;
    machinectl(
        home,
        &[
            "cluster",
            "create",
            "minors",
            "--firmware",
            "--image",
            &image,
        ],
        UPGRADED,
    )?;

    let done = machinectl(
        home,
        &["rollout", "start", &release("0.0.1")?, "--wait"],
        UPGRADED,
    )?;
    ensure!(
        done.contains("machinectl rollout start --etcd 3.7 --kubernetes v1.37"),
        "{done}"
    );
    runs(home, "v1.35.", "3.6.")?;

    machinectl(
        home,
        &[
            "rollout",
            "start",
            "--etcd",
            "3.7",
            "--kubernetes",
            "v1.37",
            "--wait",
        ],
        RAISED,
    )?;
    runs(home, "v1.37.", "3.7.")?;
    drop(destroyed);
    shop.done();
    Ok(())
}
