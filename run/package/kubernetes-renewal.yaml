# Renews the certificate in the secret 'glocal-worker', which an application's pods mount. For another application, copy this file
# and replace that name everywhere. docs/operate/kubernetes.md has the commands.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: glocal-worker-renewal
spec:
  # A certificate is due only every two months, but the job must also follow a rekey or a move of the hub.
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # The next hour's job is the retry.
      backoffLimit: 0
      activeDeadlineSeconds: 600
      template:
        spec:
          restartPolicy: Never
          serviceAccountName: glocal-worker-renewal
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile:
              type: RuntimeDefault
          # These run in order, and a failure ends the job before the secret changes. Only busybox has a shell.
          initContainers:
            # A mounted secret is read-only.
            - name: copy
              image: docker.io/library/busybox:1.37
              command: [sh, -ec, "cp /secret/root.pem /secret/agent.pem /secret/agent.key . && chmod 600 ./*"]
              workingDir: /data
              volumeMounts:
                - &data { name: data, mountPath: /data }
                - { name: secret, mountPath: /secret, readOnly: true }
              securityContext: &restricted
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities:
                  drop: [ALL]
            - name: renew
              image: localhost/glocal:0.12.0
              imagePullPolicy: IfNotPresent
              args: [renew, --folder, .]
              workingDir: /data
              volumeMounts: [*data]
              securityContext: *restricted
            # A renewal keeps the key.
            - name: encode
              image: docker.io/library/busybox:1.37
              command:
                - sh
                - -ec
                - |
                  root=$(base64 -w 0 root.pem)
                  certificate=$(base64 -w 0 agent.pem)
                  printf '{"data": {"root.pem": "%s", "agent.pem": "%s"}}' "$root" "$certificate" > patch.json
              workingDir: /data
              volumeMounts: [*data]
              securityContext: *restricted
          containers:
            - name: store
              # Use the version of your cluster.
              image: registry.k8s.io/kubectl:v1.34.0
              args: [patch, secret, glocal-worker, --patch-file, patch.json]
              workingDir: /data
              volumeMounts: [*data]
              securityContext: *restricted
          volumes:
            # The copy of the key never reaches the node's disk.
            - name: data
              emptyDir: { medium: Memory, sizeLimit: 16Mi }
            - name: secret
              secret: { secretName: glocal-worker, defaultMode: 288 } # 0440
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: glocal-worker-renewal
---
# The job may read and change only this secret.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: glocal-worker-renewal
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [glocal-worker]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: glocal-worker-renewal
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: glocal-worker-renewal }
subjects:
  - { kind: ServiceAccount, name: glocal-worker-renewal }
