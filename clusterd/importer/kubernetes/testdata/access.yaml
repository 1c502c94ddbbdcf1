# Protections: annotations, load balancers and network policies.
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Namespace, metadata: {name: wiki}}
  - apiVersion: v1
    kind: Pod
    metadata: {name: wiki, namespace: wiki, labels: {app: wiki}}
    spec: {containers: [{name: wiki, image: "wiki:1", ports: [{name: http, containerPort: 8080}]}]}
  - apiVersion: v1
    kind: Pod
    metadata: {name: sso, namespace: wiki, labels: {app: sso}}
    spec: {containers: [{name: sso, image: "sso:1"}]}
  - apiVersion: v1
    kind: Service
    metadata: {name: wiki, namespace: wiki}
    spec: {selector: {app: wiki}, ports: [{name: http, port: 80, targetPort: 8080}, {name: api, port: 81}]}
  - apiVersion: v1
    kind: Service
    metadata: {name: sso, namespace: wiki}
    spec: {type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.0/8], selector: {app: sso}, ports: [{port: 4180}]}
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata:
      name: wiki
      namespace: wiki
      annotations:
        nginx.ingress.kubernetes.io/auth-url: http://sso.wiki.svc.cluster.local:4180/oauth2/auth
        nginx.ingress.kubernetes.io/auth-signin: https://$host/oauth2/start?rd=$escaped_request_uri
        nginx.ingress.kubernetes.io/app-root: /start
    spec:
      rules:
        - host: wiki.example.com
          http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: wiki, port: {name: http}}}}]}
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata:
      name: api
      namespace: wiki
      annotations:
        nginx.ingress.kubernetes.io/rewrite-target: /$2
        nginx.ingress.kubernetes.io/limit-rps: "20"
        nginx.ingress.kubernetes.io/enable-cors: "true"
        nginx.ingress.kubernetes.io/cors-allow-origin: https://app.example.com
    spec:
      rules:
        - host: wiki.example.com
          http: {paths: [{path: "/api(/|$)(.*)", backend: {service: {name: wiki, port: {number: 81}}}}]}
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: admin, namespace: wiki}
    spec: {ingressClassName: nginx-internal, defaultBackend: {service: {name: wiki, port: {number: 80}}}}
  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: deny, namespace: wiki}
    spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: wiki, namespace: wiki}
    spec:
      podSelector: {matchLabels: {app: wiki}}
      ingress:
        - from:
            - podSelector: {matchLabels: {app: sso}}
            - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
            - namespaceSelector: {matchLabels: {team: edge}}
          ports: [{port: http}]
      egress:
        - to: [{ipBlock: {cidr: "2001:db8::/32"}}, {ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8]}}]
          ports: [{port: 443}, {port: 8000, endPort: 9000}]
  - {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: other, namespace: x}, spec: {}}
  - {apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: wiki}}
  - {apiVersion: serving.knative.dev/v1, kind: Service, metadata: {name: wiki}}
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: "system:wiki"}}
