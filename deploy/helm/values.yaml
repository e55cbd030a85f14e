# A flotilla mesh on Kubernetes: one StatefulSet, whose pods are the nodes.

# Number of nodes. Three or more survive the loss of one. To shrink the mesh, remove one node at a time, the last one first:
#   kubectl exec flotilla-0 -- /flotilla drain flotilla-4    # the others take over its blobs, then it leaves the mesh
#   helm upgrade ... --set nodes=4                           # until then, Kubernetes keeps restarting its pod
#   kubectl delete pvc data-flotilla-4                       # otherwise a later flotilla-4 cannot start
nodes: 3

# Number of initial nodes, which create the mesh together. Used at the first start only: do not change it when the mesh grows.
founders: 3

# Copies of each blob. Used at the first start only.
replicas: 3

# Holds the feature level, so that an upgrade can be undone: set it to the LEVEL in "flotilla status" together with the new image.
# Remove it to finish the upgrade. See docs/upgrading.md.
featureLevel: null

# Container image of the nodes. Build it with deploy/Dockerfile, push it to a registry that the cluster can reach, and name it here.
image:
  repository: ghcr.io/flotilla-registry/flotilla
  tag: "" # default: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The mesh's secret gives full control over the mesh. The chart creates one and keeps it across upgrades. With tools that only
# render the chart (helm template, Argo CD), name an existing Kubernetes secret with the key "secret": at least 32 random bytes
# in base64.
secret:
  existing: ""

# Zone (site) of all nodes of this release. Releases in two Kubernetes clusters can be two zones of one mesh: give both the same
# secret, and set join in the second release to gossip addresses of the first.
zone: default
join: [] # gossip addresses (host:5002) of members outside this release

# TLS secret (tls.crt, tls.key) for the public port, reloaded when it changes. Commands in a pod then need --insecure-tls,
# because the certificate does not cover 127.0.0.1.
tls:
  secretName: ""

# Further settings, as in deploy/flotilla.env: FLOTILLA_CACHE_SIZE: 70%
env: {}

persistence:
  size: 50Gi
  # Most space that a node uses; pushes beyond it are refused. The default is size, because local volumes do not enforce it.
  # Set it after you enlarge the volumes by hand: 100GiB, or "0" for the whole volume.
  capacity: ""
  # Cached blobs are evicted to keep this much of the disk free. The kubelet evicts pods at 15 %, if the volume is on its disk.
  minFree: 20%
  storageClass: "" # default: the cluster's
  # Whether to keep the volumes when the release is deleted or scaled down. With whenScaled: Delete, the copies of a node are
  # lost unless you drain it first.
  whenDeleted: Retain
  whenScaled: Retain

service:
  type: ClusterIP
  port: 5000
  nodePort: null
  annotations: {}

# Clients log in at https://HOST/token, or at http:// without tlsSecretName. If another proxy terminates TLS, set
# FLOTILLA_PUBLIC_URL: https://registry.example in env.
ingress:
  enabled: false
  className: ""
  host: registry.example
  tlsSecretName: ""
  # For ingress-nginx: no size limit for layers, and time for the last request of an upload, which waits for a copy on a second
  # node. With tls.secretName above, add nginx.ingress.kubernetes.io/backend-protocol: HTTPS
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "900"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "900"

# Create a ServiceMonitor, alerts and a dashboard. The first two need the Prometheus operator.
monitor:
  enabled: false
  # Labels by which your Prometheus selects ServiceMonitors and PrometheusRules. kube-prometheus-stack expects its release name:
  #   release: prometheus
  labels: {}
  interval: "" # how often to scrape, such as 30s; default: that of your Prometheus
  port: null # serve /metrics on this port of the pods instead of the public port
  alerts: true
  dashboard: true # in a ConfigMap that the sidecar of Grafana's chart finds

resources:
  requests:
    cpu: 100m
    memory: 128Mi
  limits:
    memory: 1Gi

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
