# Writes to its container's layer and holds a host port. On a signal from the test, fills the disk through its volume.
apiVersion: v1
kind: Pod
metadata: {name: filler}
spec:
  hostNetwork: true
  # kubelet does not evict a critical pod, so the disk stays full.
  priorityClassName: system-node-critical
  initContainers:
    - name: init
      image: localhost/machined/embedded:1
      command: [/usr/bin/true]
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]
  containers:
    - name: main
      image: localhost/machined/embedded:1
      command:
        - /usr/bin/sh
        - -c
        - |
          socat TCP-LISTEN:4321 - &
          fallocate -l 64M /tmp/layer
          echo started
          until [ -e /data/fill ]; do sleep 1; done
          fallocate -l 1T /data/big
          cat /dev/zero >/data/rest
          exec sleep 9999
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}, {name: data, mountPath: /data}]
  volumes:
    - {name: usr, hostPath: {path: /usr}}
    - {name: data, emptyDir: {}}
