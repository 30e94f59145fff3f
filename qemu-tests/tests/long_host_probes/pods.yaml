# The pod that runs probes.sh, with the privileges and host paths that storage, network and security add-ons have.
apiVersion: v1
kind: Pod
metadata: {name: probes, labels: {app: probes}}
spec:
  hostNetwork: true
  hostPID: true
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: localhost/machined/embedded:1
      command: [socat, "TCP-LISTEN:8081,fork,reuseaddr", "EXEC:echo host"]
      securityContext: {privileged: true}
      resources: {limits: {hugepages-2Mi: 8Mi, memory: 1Gi}, requests: {memory: 100Mi}}
      volumeMounts:
        - {name: toolbox, mountPath: /usr, readOnly: true}
        - {name: modules, mountPath: /usr/lib/modules, readOnly: true}
        - {name: root, mountPath: /host, mountPropagation: HostToContainer}
        - {name: boot, mountPath: /boot, readOnly: true}
        - {name: dev, mountPath: /dev}
        - {name: sys, mountPath: /sys}
        - {name: udev, mountPath: /run/udev, readOnly: true}
        - {name: cni, mountPath: /plugins}
        - {name: scratch, mountPath: /scratch}
        - {name: huge, mountPath: /huge}
        - {name: in-memory, mountPath: /data}
  volumes:
    - {name: toolbox, hostPath: {path: /var/toolbox}}
    - {name: modules, hostPath: {path: /lib/modules}}
    - {name: root, hostPath: {path: /}}
    - {name: boot, hostPath: {path: /boot}}
    - {name: dev, hostPath: {path: /dev}}
    - {name: sys, hostPath: {path: /sys}}
    - {name: udev, hostPath: {path: /run/udev}}
    - {name: cni, hostPath: {path: /opt/cni/bin}}
    - {name: scratch, emptyDir: {}}
    - {name: huge, emptyDir: {medium: HugePages}}
    - {name: in-memory, hostPath: {path: /data, type: DirectoryOrCreate}}
---
# A pod on the built-in network, which starts after a plugin was appended to that network.
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: server}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: localhost/machined/embedded:1
      command: [socat, "TCP-LISTEN:8081,fork", "EXEC:cat /proc/self/attr/apparmor/current"]
      volumeMounts: [{name: toolbox, mountPath: /usr, readOnly: true}]
  volumes: [{name: toolbox, hostPath: {path: /var/toolbox}}]
