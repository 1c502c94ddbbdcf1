# A web app, a worker and a database, with a migration as a Helm hook.
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop
  labels: {helm.sh/chart: shop-1.0.0}
data:
  LOG_LEVEL: info
  DB_HOST: db
---
apiVersion: v1
kind: ConfigMap
metadata: {name: shop.files}
data:
  site.conf: |
    root ${DOCUMENT_ROOT};
    format %{time};
    listen 8080;
---
apiVersion: v1
kind: Secret
metadata: {name: db}
type: Opaque
data: {password: Y2FuYXJ5LTE=}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: uploads}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: nfs
  resources: {requests: {storage: 5Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata:
      labels: {app: web}
      annotations: {checksum/config: abc, prometheus.io/scrape: "true"}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, runAsNonRoot: true}
      containers:
        - name: web
          image: shop:1.4
          workingDir: /srv
          args: [--listen, "$(POD_IP):8080", "$$(literal)"]
          ports: [{name: http, containerPort: 8080}]
          envFrom: [{configMapRef: {name: shop}}, {secretRef: {name: extra, optional: true}}]
          env:
            - {name: LOG_LEVEL, value: debug}
            - {name: DB_PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}
            - {name: THEME, valueFrom: {configMapKeyRef: {name: shop, key: THEME, optional: true}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          resources: {requests: {cpu: 0.25, memory: 64Mi}, limits: {memory: 256Mi}}
          readinessProbe: &probe
            httpGet: {path: /up, port: http, httpHeaders: [{name: Host, value: shop.example.com}]}
          livenessProbe: {<<: *probe, initialDelaySeconds: 30}
          securityContext: {readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: uploads, mountPath: /srv/uploads/, subPath: public}
            - {name: files, mountPath: /etc/site.conf, subPath: site.conf}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: uploads, persistentVolumeClaim: {claimName: uploads}}
        - {name: files, configMap: {name: shop.files}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 2
  maxReplicas: 6
  metrics:
    - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 70}}}
    - {type: External, external: {metric: {name: queue}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 50%, selector: {matchLabels: {app: web}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 120
      containers:
        - name: db
          image: postgres:17
          ports: [{containerPort: 5432}]
          startupProbe: {tcpSocket: {port: 5432}, initialDelaySeconds: 15, failureThreshold: 10}
          readinessProbe: {exec: {command: [pg_isready]}, periodSeconds: 5}
          volumeMounts: [{name: data, mountPath: /var/lib/postgresql}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
spec:
  backoffLimit: 1
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: "shop:1.4", args: [migrate, "postgres://db/shop"]}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: drop-database
  annotations: {helm.sh/hook: pre-delete}
spec: {template: {spec: {containers: [{name: drop, image: "shop:1.4"}]}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "15 2 * * *"
  timeZone: Europe/Berlin
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      template:
        spec: {containers: [{name: report, image: "shop:1.4", imagePullPolicy: Always}]}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    cert-manager.io/cluster-issuer: letsencrypt
    nginx.ingress.kubernetes.io/proxy-body-size: 50m
spec:
  tls: [{hosts: [shop.example.com, www.example.com], secretName: shop-tls}]
  rules:
    - host: shop.example.com
      http: &http
        paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]
    - {host: www.example.com, http: *http}
