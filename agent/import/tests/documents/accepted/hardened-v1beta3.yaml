# Files that the old machine had, and what does not start without them.
apiVersion: kubeadm.k8s.io/v1beta3
kind: InitConfiguration
localAPIEndpoint:
  advertiseAddress: 192.0.2.11
nodeRegistration:
  name: cp1
  kubeletExtraArgs:
    cloud-provider: openstack
    cloud-config: /etc/kubernetes/cloud.conf
    image-credential-provider-config: /etc/kubernetes/credentials.yaml
    image-credential-provider-bin-dir: /usr/local/bin
    kube-reserved-cgroup: /podruntime.slice
---
apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
kubernetesVersion: v1.25.3
imageRepository: registry.example/k8s
apiServer:
  extraArgs:
    enable-admission-plugins: NodeRestriction,EventRateLimit,AlwaysPullImages
    admission-control-config-file: /etc/kubernetes/admission.yaml
    authorization-mode: Node,RBAC,Webhook
    authorization-webhook-config-file: /etc/kubernetes/webhook.yaml
    authorization-always-allow-paths: /healthz,/readyz
    kubelet-certificate-authority: /etc/kubernetes/ssl/ca.crt
    oidc-issuer-url: https://dex.example/
    etcd-prefix: /lab
    oidc-ca-file: /etc/ssl/certs/openid-ca.pem
    audit-log-path: /var/log/kubernetes/audit.log
controllerManager:
  extraArgs:
    flex-volume-plugin-dir: /usr/libexec/kubernetes/kubelet-plugins/volume/exec
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
resolvConf: /etc/resolv.old
volumePluginDir: /usr/libexec/kubernetes/kubelet-plugins/volume/exec
maxPods: 250
