version: v1alpha1
machine:
  type: worker
  network: {hostname: w1, interfaces: [{interface: eth0, dhcp: true}]}
  install: {disk: /dev/sda}
cluster:
  controlPlane: {endpoint: "https://api.example:6443"}
  network: {cni: {name: flannel}, podSubnets: [10.244.0.0/16, "fd00:10:244::/56"], serviceSubnets: [10.96.0.0/16, "fd00:10:96::/112"]}
