apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfig
---
apiVersion: kubeadm.k8s.io/v1alpha3
kind: ClusterConfiguration
---
apiVersion: v1
kind: ConfigMap
---
kind: ClusterConfiguration
---
apiVersion: kubelet.config.k8s.io/v1
kind: KubeletConfiguration
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeletConfiguration
---
apiVersion: kubeadm.k8s.io/v1beta3
kind: KubeletConfiguration
---
apiVersion: machined/v1
kind: MachineConfig
---
- a
---
text
---
apiVersion: kubeadm.k8s.io/v1beta3
