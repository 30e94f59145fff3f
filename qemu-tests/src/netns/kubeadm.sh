# Prepares a machine as kubeadm's installation guide does. The caller sets `registry`.
# shellcheck shell=sh disable=SC2154,SC2016
chmod +x /opt/kubernetes/kubeadm
mkdir -p /etc/systemd/system/kubelet.service.d /etc/systemd/network/85-container.network.d \
    /etc/containerd/certs.d/registry.k8s.io /etc/containerd/certs.d/_default
rm /etc/os-release
echo 'PRETTY_NAME="Debian GNU/Linux"' >/etc/os-release
printf '[Network]\nDNS=192.0.2.1\n' >/etc/systemd/network/85-container.network.d/dns.conf

printf '[host."%s"]\n' "$registry" >/etc/containerd/certs.d/_default/hosts.toml
printf '[host."%s/v2/k8s"]\noverride_path = true\n' "$registry" >/etc/containerd/certs.d/registry.k8s.io/hosts.toml
version=$(kubeadm version -o short)
cat >/etc/containerd/config.toml <<END
version = 4
[plugins."io.containerd.cri.v1.images"]
pinned_images.sandbox = "$(kubeadm config images list --kubernetes-version "$version" | grep /pause:)"
registry.config_path = "/etc/containerd/certs.d"
[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = true
containerd.runtimes.runc.options.SystemdCgroup = true
END

# The other flags are in the image's unit.
printf '[Service]\nExecStartPre=\nRestartSec=10\n' >/etc/systemd/system/kubelet.service.d/kubeadm.conf

cat >/etc/rc.local <<END
echo 1 >/proc/sys/net/ipv4/ip_forward
systemctl daemon-reload
networkctl reload
systemctl start containerd.service
! test -e /var/lib/kubelet/config.yaml || systemctl start kubelet.service
END
sh -e /etc/rc.local
kubeadm config images pull --kubernetes-version "$version"
