# Like kubernetes.yaml, but each pod keeps its name and saves the state on its own volume. Apply only one of the two.
# kubectl create secret generic hearsay --from-literal=key=$(openssl rand -base64 32) \
#   --from-literal=token=$(openssl rand -hex 16) --from-literal=read-token=$(openssl rand -hex 16)
# kubectl apply -f statefulset.yaml
apiVersion: v1
kind: Service
metadata:
  name: api-members
spec:
  # Headless: its name has the addresses of all pods, also of those that are not ready yet, so that pods that start together meet at once.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: api }
  ports:
    - { name: gossip-udp, port: 7946, protocol: UDP }
    - { name: gossip-tcp, port: 7946, protocol: TCP }
---
apiVersion: v1
kind: Service
metadata:
  name: api
spec:
  selector: { app: api }
  ports:
    - { name: http, port: 80, targetPort: http }
---
# Node drains evict one pod at a time, so that the others keep the state and the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: api
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: api }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: api
spec:
  replicas: 3
  serviceName: api-members
  # After a restart of all pods, updates wait for the other pods, so they must start together. Rolling updates still replace one at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: api }
  template:
    metadata:
      labels: { app: api }
    spec:
      # After SIGTERM: 5 s in which requests still arrive, 10 s for those in flight, up to 4 s to leave the cluster, and 30 s for a slow disk.
      terminationGracePeriodSeconds: 50
      # Otherwise a Service named `metrics` would set METRICS_PORT to a URL.
      enableServiceLinks: false
      # With the container's securityContext, this meets the `restricted` Pod Security Standard.
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000 # makes the volume writable
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # Locks survive the loss of a node only if the pods run on at least three nodes.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor # a lost or drained node must not block replacements
          labelSelector:
            matchLabels: { app: api }
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: api }
      containers:
        - name: api
          image: registry.example/api:1
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          env:
            - name: HEARSAY_SEEDS
              value: api-members:7946
            # A new cluster forms only once this many pods have met, so a misconfigured pod never turns ready alone.
            # Use the lowest number of replicas that you start with.
            - name: HEARSAY_BOOTSTRAP_EXPECT
              value: '3'
            - name: STORAGE_PATH
              value: /data/hearsay
            - name: HEARSAY_KEYS
              valueFrom:
                secretKeyRef: { name: hearsay, key: key }
            # Voters are spread by this tag. The node's name also works in sandboxes such as gVisor, where each pod
            # looks like a host. If you run in three or more zones, pass the zone instead.
            - name: ZONE
              valueFrom:
                fieldRef: { fieldPath: spec.nodeName }
            # Full access, for commands that you run with `kubectl exec`, such as a quorum recovery.
            - name: HEARSAY_TOKEN
              valueFrom:
                secretKeyRef: { name: hearsay, key: token }
            # Give Prometheus this token for the port `metrics`. It cannot change anything.
            - name: HEARSAY_READ_TOKEN
              valueFrom:
                secretKeyRef: { name: hearsay, key: read-token, optional: true }
          volumeMounts:
            - { name: data, mountPath: /data }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: metrics, containerPort: 7947 }
            - { name: gossip-udp, containerPort: 7946, protocol: UDP }
            - { name: gossip-tcp, containerPort: 7946, protocol: TCP }
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 10
            failureThreshold: 6
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
