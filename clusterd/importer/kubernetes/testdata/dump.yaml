# As from kubectl get --all-namespaces, with names that collide.
apiVersion: v1
kind: List
metadata: {resourceVersion: ""}
items:
  - apiVersion: apps/v1
    kind: Deployment
    metadata:
      name: web
      namespace: default
      uid: 0b1c
      annotations: {deployment.kubernetes.io/revision: "3"}
    spec:
      progressDeadlineSeconds: 600
      replicas: 1
      strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 25%, maxUnavailable: 25%}}
      template: &template
        metadata: {creationTimestamp: null, labels: {app: web}}
        spec:
          containers:
            - {name: web, image: nginx, imagePullPolicy: IfNotPresent, resources: {}, terminationMessagePolicy: File}
          dnsPolicy: ClusterFirst
          schedulerName: default-scheduler
          securityContext: {}
    status: {replicas: 1}
  - apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web-5d, namespace: default, ownerReferences: [{kind: Deployment, name: web}]}
  - apiVersion: v1
    kind: Pod
    metadata: {name: web-5d-x, namespace: default, ownerReferences: [{kind: ReplicaSet, name: web-5d}]}
  - {apiVersion: apps/v1, kind: StatefulSet, metadata: {name: web, namespace: default}, spec: {template: *template}}
  - {apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop}, spec: {template: *template}}
  - {apiVersion: v1, kind: Service, metadata: {name: kubernetes, namespace: default}}
  - apiVersion: v1
    kind: Service
    metadata: {name: web, namespace: shop}
    spec: {type: LoadBalancer, clusterIP: 10.96.0.7, selector: {app: web}, ports: [{port: 80, nodePort: 31000}]}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: kube-root-ca.crt, namespace: default}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: a.b, namespace: default}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: a-b}}
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: a-name-that-is-longer-than-the-sixty-three-characters-of-a-label-1, namespace: default}
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: a-name-that-is-longer-than-the-sixty-three-characters-of-a-label-2, namespace: default}
