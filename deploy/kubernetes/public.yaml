# Adds the public listener to writ.yaml, for sign-in, OAuth and workloads.
# docs/operations.md, "On Kubernetes", has the steps.
apiVersion: v1
kind: ConfigMap
metadata:
  name: writ-public
  namespace: writ
data:
  WRIT_PUBLIC_URL: https://writ.corp.example
  WRIT_PUBLIC_LISTEN: "0.0.0.0:7482"
  WRIT_PUBLIC_CERT: /etc/writ-public/tls.crt
  WRIT_PUBLIC_KEY: /etc/writ-public/tls.key
  WRIT_CLIENT_SECRETS: /etc/writ-clients
---
apiVersion: v1
kind: Service
metadata:
  name: writ-public
  namespace: writ
  labels: {app.kubernetes.io/name: writ}
spec:
  type: LoadBalancer
  # Limits and policies need the client's address.
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: [10.0.0.0/8]
  selector: {app.kubernetes.io/name: writ}
  ports:
    - {name: public, port: 443, targetPort: public}
    - {name: api, port: 7480, targetPort: api}
---
# People's machines reach both listeners. Nodes reach identity providers, and
# the keys of the cluster's API server.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: writ-public
  namespace: writ
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: writ}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - ipBlock: {cidr: 10.0.0.0/8}
        - namespaceSelector: {}
          podSelector:
            matchLabels: {writ.dev/client: "true"}
      ports:
        - {protocol: TCP, port: 7480}
        - {protocol: TCP, port: 7482}
  egress:
    - ports:
        - {protocol: TCP, port: 443}
        - {protocol: TCP, port: 6443}
