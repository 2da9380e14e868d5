# Three durable replicas. They need the secrets `concoord` and `concoord-archive`.
# See docs/guide/containers.md.
apiVersion: v1
kind: Service
metadata:
  name: concoord
spec:
  clusterIP: None
  # Replicas must find each other in order to become ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: concoord}
  ports:
    - {name: concoord, port: 14000}
    - {name: metrics, port: 9400}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: concoord
spec:
  serviceName: concoord
  replicas: 3
  # No replica is ready until the others run.
  podManagementPolicy: Parallel
  # Before the next pod restarts, DNS caches must have the new address of the last one. Until then,
  # a restarted pod may log `lost contact` or `quorum lost`, while the other replicas serve calls.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: concoord}
  template:
    metadata:
      labels: {app.kubernetes.io/name: concoord}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          # DoNotSchedule enforces the spread, but excludes nodes without a zone label.
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: concoord}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: concoord}
      containers:
        - name: replica
          image: registry.example.com/concoord:2.4.0
          args:
            - replica
            - --objectname=concoord.object.counter.Counter
            - --advertise=$(POD).$(DOMAIN):14000
            # At the first start, these three pods found the cluster, once all of them run.
            - --boot=concoord-0.$(DOMAIN):14000,concoord-1.$(DOMAIN):14000,concoord-2.$(DOMAIN):14000
            - --data-dir=/data/replica
            - --await-upgrade
            - --archive=$(ARCHIVE)
            # For a new cluster: half of the volume, and a third of the memory.
            - --quota=1GiB
            - --memory-quota=340MiB
            - --metrics=0.0.0.0:9400
          envFrom:
            - secretRef: {name: concoord-archive}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: DOMAIN, value: concoord.$(NAMESPACE).svc.cluster.local}
            - {name: CONCOORD_KEY_FILE, value: /keys/cluster}
          ports:
            - {name: concoord, containerPort: 14000}
            - {name: metrics, containerPort: 9400}
          # Reading a large data folder takes time.
          startupProbe:
            httpGet: {path: /livez, port: concoord}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: concoord}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: concoord}
            periodSeconds: 2
          resources:
            # A pod that uses more memory than it requests is evicted first. A call that exceeds the
            # limit kills the container, and is skipped after about three restarts of each replica.
            # If the restarts continue, the data itself is too large, so raise the limit.
            requests: {cpu: 100m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: keys, mountPath: /keys, readOnly: true}
      volumes:
        - name: keys
          secret: {secretName: concoord, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: concoord
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: concoord}
