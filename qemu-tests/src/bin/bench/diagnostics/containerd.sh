# shellcheck shell=sh
# Runs containerd with the embedded image, in a node's PID and network namespaces and a mount namespace of its own.
# Environment: WORK, a new directory; SOCKET_DIR, the node's /run/containerd; IMAGE_SCRIPTS; PODS.
set -eu
PATH=$("$IMAGE_SCRIPTS/components.sh" runc):$PATH
for directory in /run "$WORK"; do mount -t tmpfs none "$directory"; done
cd "$WORK"
"$IMAGE_SCRIPTS/embedded/image.sh" image.tar
cat >config.toml <<END
version = 3
root = "$WORK/root"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]
[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = "localhost/machined/embedded:1"
[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = true
cni.conf_dir = "$WORK/cni"
END
containerd --config config.toml --log-level warn &
timeout 60 sh -c 'until ctr version >/dev/null 2>&1; do sleep 0.2; done'
ctr --namespace k8s.io images import --local image.tar
# The pods use the host's network, so their links are added separately.
ip netns add pods
seq "$PODS" | sed 's/.*/link add veth& up type veth peer name pod& netns pods/' | ip -batch -
ln -sf "/proc/$$/root/run/containerd/containerd.sock" "$SOCKET_DIR/"
echo ready
wait
