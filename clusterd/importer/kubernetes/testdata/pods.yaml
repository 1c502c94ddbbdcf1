# Containers, volumes and scheduling.
apiVersion: v1
kind: ConfigMap
metadata: {name: agent}
data: {run.sh: exec agent, unused: ""}
binaryData: {logo.png: iVBORwABAg==}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  updateStrategy: {rollingUpdate: {maxUnavailable: 10%, maxSurge: 0}}
  template:
    metadata:
      labels: {app: agent}
      annotations: {kubectl.kubernetes.io/default-container: agent}
    spec:
      hostNetwork: true
      hostPID: true
      nodeSelector: {kubernetes.io/os: linux, disk: ssd}
      tolerations: [{key: dedicated, value: logs, effect: NoSchedule}, {operator: Exists}]
      initContainers:
        - name: render
          image: agent:2
          volumeMounts: [{name: work, mountPath: /out}]
        - {name: check, image: "busybox:1.37"}
        - {name: proxy, image: "proxy:1", restartPolicy: Always}
      containers:
        - {name: main, image: "reloader:1", resources: {limits: {cpu: 50m, memory: 1e8}}}
        - name: agent
          image: agent:2
          lifecycle: {preStop: {exec: {command: [agent, flush]}}, postStart: {exec: {command: [date]}}}
          securityContext: {capabilities: {add: [NET_ADMIN]}, allowPrivilegeEscalation: true}
          livenessProbe: {grpc: {port: 9000}}
          volumeMounts:
            - {name: work, mountPath: /in}
            - {name: logs, mountPath: /var/log, readOnly: true}
            - {name: docker, mountPath: /run/docker.sock}
            - {name: all, mountPath: /etc/agent}
            - {name: plugins, mountPath: /etc/plugins}
            - {name: share, mountPath: /share}
      volumes:
        - {name: work, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
        - {name: logs, hostPath: {path: /var/log}}
        - {name: docker, hostPath: {path: /var/run/docker.sock}}
        - {name: plugins, configMap: {name: plugins, optional: true}}
        - {name: share, nfs: {server: nas, path: /}}
        - name: all
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: agent, items: [{key: run.sh, path: bin/run, mode: 493}, {key: logo.png, path: logo}]}
              - secret: {name: elsewhere, items: [{key: ca.crt, path: ca.crt}]}
              - serviceAccountToken: {path: token}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cache}
spec:
  replicas: 3
  minReadySeconds: 20
  strategy: {rollingUpdate: {maxSurge: 2}}
  template:
    metadata: {labels: {app: cache}}
    spec:
      topologySpreadConstraints:
        - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, labelSelector: {matchLabels: {app: cache}}}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: NotIn, values: [spot, gpu]}]}]
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchExpressions: [{key: app, operator: In, values: [cache, agent]}]}
      containers:
        - {name: cache, image: "cache:1", args: ["--peer=cache:7000"], resources: {limits: {memory: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: cache}
spec: {type: NodePort, selector: {app: cache}, ports: [{port: 7000}, {port: 7000, protocol: UDP, nodePort: 30000}]}
