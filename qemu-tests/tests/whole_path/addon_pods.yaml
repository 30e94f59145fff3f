# Pods that use the host as popular add-ons do.
# Writes to local-path-provisioner's default folder, and prints one line for each start so far.
apiVersion: v1
kind: Pod
metadata: {name: local-path, labels: {app: addon}}
spec:
  containers:
    - name: main
      image: localhost/machined/embedded:1
      command: [/usr/bin/sh, -c, "echo start >>/data/starts; cat /data/starts; exec sleep 9999"]
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}, {name: data, mountPath: /data}]
  volumes:
    - {name: usr, hostPath: {path: /usr}}
    - {name: data, hostPath: {path: /opt/local-path-provisioner/pvc-1, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: Pod
metadata: {name: userns, labels: {app: addon}}
spec:
  hostUsers: false
  containers: [{name: main, image: "localhost/machined/embedded:1", command: [/pause]}]
---
# Writes a containerd mirror file as Spegel does, and asks for an AppArmor profile.
apiVersion: v1
kind: Pod
metadata: {name: spegel, labels: {app: addon}}
spec:
  securityContext: {appArmorProfile: {type: RuntimeDefault}}
  containers:
    - name: main
      image: localhost/machined/embedded:1
      command:
        - /usr/bin/sh
        - -c
        - mkdir -p /certs/_default; echo "[host.'http://192.0.2.21:30020']" >/certs/_default/hosts.toml; cat /proc/self/attr/current; exec sleep 9999
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}, {name: certs, mountPath: /certs}]
  volumes:
    - {name: usr, hostPath: {path: /usr}}
    - {name: certs, hostPath: {path: /etc/containerd/certs.d, type: DirectoryOrCreate}}
