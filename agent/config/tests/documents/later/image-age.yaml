# kubelet exits unless the maximum image age exceeds the minimum age.
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  kubelet:
    extraConfig: {imageMinimumGCAge: 2h, imageMaximumGCAge: 120m}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.37.0
