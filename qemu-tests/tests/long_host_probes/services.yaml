apiVersion: v1
kind: Service
metadata: {name: probes}
spec: {type: LoadBalancer, selector: {app: probes}, ports: [{port: 80, targetPort: 8081, nodePort: 30081}]}
---
apiVersion: v1
kind: Service
metadata: {name: server}
spec: {type: LoadBalancer, selector: {app: server}, ports: [{port: 80, targetPort: 8081}]}
---
# Longhorn mounts shared volumes from the host through a ClusterIP.
apiVersion: v1
kind: Service
metadata: {name: nfs}
spec: {clusterIP: 10.96.0.49, ports: [{port: 2049}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: nfs, labels: {kubernetes.io/service-name: nfs}}
addressType: IPv4
ports: [{name: "", port: 2049}]
endpoints: [{addresses: [10.0.2.101]}]
