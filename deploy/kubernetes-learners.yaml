# Two learners for the cluster of kubernetes.yaml. They run read-only methods for the programs that
# connect to `concoord:14000?reads=followers`. See docs/guide/containers.md.
# Copy the image, the memory and the volume size from kubernetes.yaml, and roll out each new image to
# both StatefulSets. The learners get the classes from the cluster, so they need no --objectname.
# Their label differs from that of the voters, whose disruption budget and spread must not count them.
apiVersion: v1
kind: Service
metadata:
  name: concoord-learner
spec:
  clusterIP: None
  # The leader must reach a learner before that can become ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: concoord-learner}
  ports:
    - {name: concoord, port: 14000}
    - {name: metrics, port: 9400}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: concoord-learner
spec:
  serviceName: concoord-learner
  replicas: 2
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: concoord-learner}
  template:
    metadata:
      labels: {app.kubernetes.io/name: concoord-learner}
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
            matchLabels: {app.kubernetes.io/name: concoord-learner}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: concoord-learner}
      containers:
        - name: replica
          image: registry.example.com/concoord:2.4.0
          args:
            - replica
            - --learner
            - --advertise=$(POD).concoord-learner.$(DOMAIN):14000
            - --boot=concoord.$(DOMAIN):14000
            - --data-dir=/data/replica
            - --await-upgrade
            - --archive=$(ARCHIVE)
            - --metrics=0.0.0.0:9400
          envFrom:
            - secretRef: {name: concoord-archive}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: DOMAIN, value: $(NAMESPACE).svc.cluster.local}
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
            # A learner holds all data, so it needs the same memory and volume as a voter.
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
