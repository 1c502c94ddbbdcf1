# Each secret contains the same word, which is Y2FuYXJ5 in base64.
apiVersion: v1
kind: Secret
metadata:
  name: app
  annotations:
    kubectl.kubernetes.io/last-applied-configuration: '{"stringData":{"plain":"canary-01"}}'
    example.com/note: canary-02
stringData:
  plain: canary-01
  empty: ""
data:
  binary: Y2FuYXJ5AP8=
---
apiVersion: v1
kind: Secret
metadata: {name: registry}
type: kubernetes.io/dockerconfigjson
stringData:
  .dockerconfigjson: '{"auths":{"registry.example.com":{"username":"ci","password":"canary-03"}}}'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: app}
data:
  MODE: fast
  API_TOKEN: canary-04
  COPY: canary-01
  app.ini: |
    [db]
    password = canary-05
    user = app
binaryData:
  server.p12: Y2FuYXJ5AAE=
---
apiVersion: v1
kind: Pod
metadata: {name: app, labels: {app: app}}
spec:
  imagePullSecrets: [{name: registry}]
  unknownKey: canary-06
  containers:
    - name: app
      image: registry.example.com/app:1
      args:
        - --password=canary-07
        - --api-key
        - canary-08
      env:
        - name: DB_PASSWORD
          value: canary-09
        - name: DB_URL
          value: postgres://app:canary-10@db/app
        - name: SAME
          value: canary-01
        - {name: API_TOKEN, valueFrom: {configMapKeyRef: {name: app, key: API_TOKEN}}}
      lifecycle:
        preStop: {exec: {command: [sh, -c, "redis-cli -a canary-11 save"]}}
      startupProbe:
        httpGet: {port: 80, path: "/up?token=canary-12"}
      readinessProbe:
        httpGet:
          port: 80
          httpHeaders:
            - name: Authorization
              value: canary-13
      livenessProbe:
        httpGet:
          port: 80
          httpHeaders:
            - name: X-Probe
              value: canary-09
      volumeMounts: [{name: config, mountPath: /etc/app}]
  volumes: [{name: config, configMap: {name: app}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: app
  annotations:
    nginx.ingress.kubernetes.io/auth-url: https://user:canary-14@sso.example.com/
    nginx.ingress.kubernetes.io/configuration-snippet: proxy_set_header X-Key canary-15;
    nginx.ingress.kubernetes.io/rewrite-target: /?token=canary-16
spec:
  rules: [{host: app.example.com, http: {paths: [{path: /, backend: {service: {name: app}}}]}}]
---
apiVersion: example.com/v1
kind: Database
metadata: {name: app}
spec:
  password: canary-17
