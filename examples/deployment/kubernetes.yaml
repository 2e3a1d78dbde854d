# kubectl create secret generic hearsay --from-literal=key=$(openssl rand -base64 32) --from-literal=read-token=$(openssl rand -hex 16)
# kubectl apply -f kubernetes.yaml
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
apiVersion: apps/v1
kind: Deployment
metadata:
  name: api
spec:
  replicas: 3
  # One new pod at a time, so that a pod with the wrong key fails its probe and stops the rollout.
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  selector:
    matchLabels: { app: api }
  template:
    metadata:
      labels: { app: api }
    spec:
      # After SIGTERM: 5 s in which requests still arrive, 10 s for those in flight, up to 4 s to leave the cluster.
      terminationGracePeriodSeconds: 30
      containers:
        - name: api
          image: registry.example/api:1
          env:
            - name: HEARSAY_SEEDS
              value: api-members:7946
            - name: HEARSAY_KEYS
              valueFrom:
                secretKeyRef: { name: hearsay, key: key }
            # Give Prometheus this token for the port `metrics`. It cannot change anything.
            - name: HEARSAY_READ_TOKEN
              valueFrom:
                secretKeyRef: { name: hearsay, key: read-token, optional: true }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: metrics, containerPort: 7947 }
            - { name: gossip-udp, containerPort: 7946, protocol: UDP }
            - { name: gossip-tcp, containerPort: 7946, protocol: TCP }
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            failureThreshold: 6
