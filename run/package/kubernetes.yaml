# A site that joins a fabric with the token in the secret 'glocal-token'. It dials its hub, so the cluster needs no open port.
# docs/operate/kubernetes.md has the commands.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: glocal
spec:
  # A token makes one broker. For another, copy this file with other names.
  replicas: 1
  serviceName: glocal
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: glocal
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # A stop waits for clients, and then passes on accepted messages: lame_duck_ms and drain_ms.
      terminationGracePeriodSeconds: 60
      containers:
        - name: broker
          image: localhost/glocal:0.12.0
          imagePullPolicy: IfNotPresent
          # The token is used once. With the same token, later starts only run the broker, also while the hub is down.
          args: [join, $(TOKEN)]
          env:
            - name: TOKEN
              valueFrom:
                secretKeyRef: { name: glocal-token, key: token }
            # The probe comes from outside the pod.
            - name: GLOCAL_OPS_LISTEN
              value: "[::]:32080"
          ports:
            - { name: native, containerPort: 32010 }
            - { name: quic, containerPort: 32011, protocol: UDP }
            - { name: nats, containerPort: 4222 }
            # The broker opens this port if its token has --mqtt-port 8883.
            - { name: mqtt, containerPort: 8883 }
            - { name: ops, containerPort: 32080 }
          # There is no probe of liveness: a broker that waits for its controller has no open port yet, and one that fails ends.
          # The streams of one tenant must not take the only pod from all others.
          readinessProbe:
            httpGet: { path: "/readyz?exclude=streams", port: ops }
          # The broker derives its own limits from this one.
          resources:
            requests: { cpu: 100m, memory: 1Gi }
            limits: { memory: 1Gi }
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
apiVersion: v1
kind: Service
metadata:
  name: glocal
spec:
  selector:
    app.kubernetes.io/name: glocal
  ports:
    - { name: native, port: 32010, targetPort: native }
    - { name: quic, port: 32011, targetPort: quic, protocol: UDP }
    - { name: nats, port: 4222, targetPort: nats }
    - { name: mqtt, port: 8883, targetPort: mqtt }
---
# The metrics need no credentials, and show the names of tenants. Add a rule for port 32080 that admits only your Prometheus.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: glocal
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: glocal
  policyTypes: [Ingress]
  ingress:
    - ports:
        - { port: native }
        - { port: quic, protocol: UDP }
        - { port: nats }
        - { port: mqtt }
