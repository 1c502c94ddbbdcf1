apiVersion: v1
kind: Secret
metadata: { name: db }
stringData: { password: replaced-by-a-variable }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: overrides }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: worker }
data:
  worker.ts: |
    // Writes a page with an answer of the database into the volume that the web server serves.
    import { SQL } from "bun";

    const sql = new SQL({
      hostname: process.env.DB_HOST,
      username: "postgres",
      password: process.env.DB_PASSWORD,
    });

    process.on("SIGTERM", () => process.exit());

    while (true) {
      try {
        const [row] = await sql`SELECT 6 * 7 AS orders`;
        await Bun.write("index.html", `${row.orders} orders`);
      } catch (error) {
        console.error(error.message);
      }

      await Bun.sleep(1000);
    }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: pages }
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 16Mi } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  serviceName: db
  selector: { matchLabels: { app: db } }
  template:
    metadata: { labels: { app: db } }
    spec:
      containers:
        - name: db
          image: postgres:15
          env:
            - name: POSTGRES_PASSWORD
              valueFrom: { secretKeyRef: { name: db, key: password } }
          resources: { limits: { memory: 256Mi } }
          volumeMounts: [{ name: data, mountPath: /var/lib/postgresql/data }]
          readinessProbe:
            exec: { command: [pg_isready, -h, localhost] }
            periodSeconds: 2
            timeoutSeconds: 10
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 256Mi } }
---
apiVersion: v1
kind: Service
metadata: { name: db }
spec:
  clusterIP: None
  selector: { app: db }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: worker }
spec:
  selector: { matchLabels: { app: worker } }
  template:
    metadata: { labels: { app: worker } }
    spec:
      containers:
        - name: worker
          image: oven/bun:1.3
          command: [bun, /app/worker.ts]
          workingDir: /pages
          envFrom: [{ configMapRef: { name: overrides } }]
          env:
            - { name: DB_HOST, value: db }
            - name: DB_PASSWORD
              valueFrom: { secretKeyRef: { name: db, key: password } }
          resources: { limits: { memory: 256Mi } }
          volumeMounts:
            - { name: program, mountPath: /app }
            - { name: pages, mountPath: /pages }
      volumes:
        - { name: program, configMap: { name: worker } }
        - { name: pages, persistentVolumeClaim: { claimName: pages } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      containers:
        - name: web
          image: nginx:1.0
          ports: [{ name: http, containerPort: 80 }]
          resources: { limits: { memory: 64Mi } }
          volumeMounts: [{ name: pages, mountPath: /srv/www }]
          readinessProbe:
            httpGet:
              path: /healthz
              port: http
              httpHeaders: [{ name: Host, value: shop.example.test }]
            timeoutSeconds: 10
      volumes:
        - { name: pages, persistentVolumeClaim: { claimName: pages } }
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec:
  selector: { app: web }
  ports: [{ name: http, port: 80, targetPort: http }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: shop }
spec:
  tls: [{ hosts: [shop.example.test] }]
  rules:
    - host: shop.example.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: { service: { name: web, port: { name: http } } }
