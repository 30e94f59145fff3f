# A directory on one node, for one database instance. The test replaces the words in capitals.
apiVersion: v1
kind: PersistentVolume
metadata: {name: database-NODE}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  claimRef: {namespace: default, name: CLAIM}
  local: {path: /var/lib/database}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [NODE]}]}]
