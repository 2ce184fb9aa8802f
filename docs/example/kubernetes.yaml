# A three-node site: see ../guides/install.md#a-container.
apiVersion: v1
kind: ConfigMap
metadata: {name: cistern}
data:
  cistern.toml: |
    [gateway]
    site = "plant-7"               # a gateway's name is that of its pod
    data = "/data"

    [site]
    key_file = "/keys/site.key"
    operators = []                 # from `cistern site init`
    gossip = ":7610"
    listen = ":7611"
    join = ["cistern-0.cistern:7610", "cistern-1.cistern:7610", "cistern-2.cistern:7610"]

    [[mqtt.listener]]
    address = ":1883"              # devices need a user of the site

    [uplink.kafka]
    brokers = ["kafka:9092"]
---
apiVersion: v1
kind: Service
metadata: {name: cistern}
spec: # the names by which the gateways find each other
  clusterIP: None
  publishNotReadyAddresses: true # no gateway is ready before the site has formed
  selector: {app: cistern}
---
apiVersion: v1
kind: Service
metadata: {name: mqtt}
spec: # the address for devices
  type: LoadBalancer
  externalTrafficPolicy: Local # limits are counted by a device's address
  selector: {app: cistern}
  ports: [{port: 1883}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: cistern}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: cistern}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cistern}
spec:
  serviceName: cistern
  replicas: 3
  podManagementPolicy: Parallel # each gateway waits for the others
  minReadySeconds: 30 # a restarted gateway catches up before the next one stops
  selector: {matchLabels: {app: cistern}}
  template:
    metadata: {labels: {app: cistern}}
    spec:
      securityContext: {runAsUser: 65532, runAsGroup: 65532, runAsNonRoot: true, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
      affinity:
        podAntiAffinity: # replicas on one machine would fail together
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: cistern}}}
      initContainers:
        - name: keys # the files of a Secret belong to root, and a gateway rejects secrets that its group can read
          image: busybox:1.37
          command: [sh, -c, "install -m 600 /secret/* /keys/"]
          volumeMounts: [{name: secret, mountPath: /secret}, {name: keys, mountPath: /keys}]
      containers:
        - name: cistern
          image: registry.example/cistern # your registry
          args: [run, --config, /etc/cistern/cistern.toml]
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          resources: {limits: {memory: 256Mi}}
          readinessProbe: {tcpSocket: {port: 1883}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/cistern}
            - {name: keys, mountPath: /keys}
      volumes:
        - {name: config, configMap: {name: cistern}}
        - {name: secret, secret: {secretName: cistern}}
        - {name: keys, emptyDir: {medium: Memory}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
