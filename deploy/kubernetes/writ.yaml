# A Writ authority of three nodes. docs/operations.md, "On Kubernetes", tells the
# steps: writ-0 forms the cluster; the others join with tokens out of the Secret
# writ-join. The image is the one that deploy/Dockerfile builds.
apiVersion: v1
kind: Namespace
metadata:
  name: writ
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: writ
  namespace: writ
automountServiceAccountToken: false
---
# Clients: nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: writ
  namespace: writ
  labels: {app.kubernetes.io/name: writ}
spec:
  selector: {app.kubernetes.io/name: writ}
  ports:
    - {name: api, port: 7480, targetPort: api}
---
# Peers: every node under a name of its own, ready or not, since a node becomes
# ready only once it has found a quorum.
apiVersion: v1
kind: Service
metadata:
  name: writ-peers
  namespace: writ
  labels: {app.kubernetes.io/name: writ}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: writ}
  ports:
    - {name: api, port: 7480, targetPort: api}
    - {name: peers, port: 7481, targetPort: peers}
    - {name: metrics, port: 9480, targetPort: metrics}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: writ-start
  namespace: writ
data:
  # A node that has its data starts. Every other waits until the Secret writ-join has its
  # token, and joins. writ-0 forms the cluster where the Secret says so: a pod that has lost
  # its volumes cannot know whether there is an authority.
  start.sh: |
    set -eu
    if [ -n "$(ls -A "$WRIT_DATA_DIR" 2>/dev/null)" ]; then
      exec writ serve
    fi
    until [ -s "/etc/writ-join/$WRIT_NODE" ] && [ -s /etc/writ-join/ca-fingerprint ]; do
      if [ "$WRIT_NODE" = writ-0 ] && [ -s /etc/writ-join/form ] && [ ! -e "$WRIT_NODE_KEY" ]; then
        exec writ cluster init --root-token /var/lib/writ-key/root.token
      fi
      echo "waiting for a join token in the Secret writ-join, key $WRIT_NODE" >&2
      sleep 5
    done
    exec writ cluster join --addr writ.writ.svc:7480 \
      --ca-fingerprint "$(cat /etc/writ-join/ca-fingerprint)" \
      --join-token-file "/etc/writ-join/$WRIT_NODE"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: writ
  namespace: writ
  labels: {app.kubernetes.io/name: writ}
spec:
  serviceName: writ-peers
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: writ}
  template:
    metadata:
      labels: {app.kubernetes.io/name: writ}
    spec:
      serviceAccountName: writ
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      # Nodes on machines, and if possible in zones, of their own.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: writ}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: writ}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Always would open the modes of files that writ keeps to itself.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: writ
          image: writ:latest
          imagePullPolicy: IfNotPresent
          command: ["/bin/sh", "/etc/writ-start/start.sh"]
          envFrom:
            - configMapRef: {name: writ-public, optional: true} # see public.yaml
          env:
            - name: WRIT_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: WRIT_DATA_DIR, value: /var/lib/writ/data}
            - {name: WRIT_NODE_KEY, value: /var/lib/writ-key/node.key}
            - {name: WRIT_LISTEN, value: "0.0.0.0:7480"}
            - {name: WRIT_PEER_LISTEN, value: "0.0.0.0:7481"}
            - {name: WRIT_PEER_ADDRESS, value: "$(WRIT_NODE).writ-peers.writ.svc:7481"}
            - {name: WRIT_API_ADDRESS, value: "$(WRIT_NODE).writ-peers.writ.svc:7480"}
            - {name: WRIT_METRICS_LISTEN, value: "0.0.0.0:9480"}
            - {name: WRIT_LOG_FORMAT, value: json}
            # For kubectl exec writ-0 -- writ …
            - {name: WRIT_ADDR, value: "127.0.0.1:7480"}
            - {name: WRIT_TOKEN_FILE, value: /var/lib/writ-key/root.token}
          ports:
            - {name: api, containerPort: 7480}
            - {name: peers, containerPort: 7481}
            - {name: public, containerPort: 7482}
            - {name: metrics, containerPort: 9480}
          # A node that recovers a long log answers late, and must not be killed for it.
          startupProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: HTTPS}
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 2
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/writ}
            - {name: key, mountPath: /var/lib/writ-key}
            - {name: start, mountPath: /etc/writ-start, readOnly: true}
            - {name: join, mountPath: /etc/writ-join, readOnly: true}
            - {name: public, mountPath: /etc/writ-public, readOnly: true}
            - {name: clients, mountPath: /etc/writ-clients, readOnly: true}
      volumes:
        - name: public
          secret: {secretName: writ-public, optional: true}
        - name: clients
          secret: {secretName: writ-clients, optional: true}
        - name: start
          configMap: {name: writ-start}
        - name: join
          secret: {secretName: writ-join, optional: true}
  # The key opens the data: give it another storage class, with other backups.
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOncePod]
        resources: {requests: {storage: 20Gi}}
    - metadata: {name: key}
      spec:
        accessModes: [ReadWriteOncePod]
        resources: {requests: {storage: 16Mi}}
---
# A drain takes one node at a time: two of three are a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: writ
  namespace: writ
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: writ}
---
# Peers reach peers; clients are what is labelled so, in any namespace; metrics
# are for the namespace monitoring. Out go peers and names, and nothing else.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: writ
  namespace: writ
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: writ}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: writ}
      ports:
        - {protocol: TCP, port: 7480}
        - {protocol: TCP, port: 7481}
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels: {writ.dev/client: "true"}
      ports:
        - {protocol: TCP, port: 7480}
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports:
        - {protocol: TCP, port: 9480}
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: writ}
      ports:
        - {protocol: TCP, port: 7480}
        - {protocol: TCP, port: 7481}
    - to:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: kube-system}
      ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
