# A flotilla mesh on Kubernetes: one StatefulSet, whose pods are the nodes. See docs/guides/operate/kubernetes.md.
#
# SECRET stands for a Kubernetes secret in the release's namespace: its name, if the key is "password", or {name: NAME, key: KEY}.

# Host name under which pods use the mesh's own images: with registry.internal, registry.internal/team/app. It needs no DNS entry.
name: ""

# k3s, rke2 or openshift; see "Platforms" in docs/reference/helm-chart.md. The first two are detected from the cluster's version.
platform: ""

# A new release must say who may use the mesh: with accounts or another login below, with policy.anonymous, or here.
# While the mesh has no account, true lets everyone who reaches it push, pull and delete, and false admits only anonymous pulls and
# "kubectl port-forward". null leaves the mesh as it is.
open: null

# The sections of the configuration document (docs/reference/configuration.md). A section that is set replaces what the mesh has, including
# what was added with commands. A section that is null is left alone.
admin: # with passwordFrom, the first entry of accounts
  name: admin
  passwordFrom: null # SECRET
accounts: null # [{name: alice, passwordFrom: SECRET, admin: false}]
robots: null # [{name: ci, secretFrom: SECRET}]
policy: null # {rules: [{who: [ci], repositories: ["team/**"], allow: [pull, push]}], anonymous: {pull: ["public/**"]}}
upstreams: null # [{host: docker.io, credentialsFrom: NAME}]; that secret has the keys "username" and "password"; cacheCopies is 2
syncs: null # [{repo: docker.io/library/alpine, tags: ["3.*"]}]
pins: null # [{zone: lisbon, repo: "team/*", tag: "v2.*"}]
sitePins: null # [{site: "shop-*", repo: "pos/**", tag: stable, together: true}]
quotas: null # [{repositories: ["team/**"], bytes: 500GiB}]
signers: null # [{name: release, keysFrom: SECRET}]; by default in the key "cosign.pub"
require: null # [{repositories: ["pos/**"], tags: [stable], signedBy: release}]
retention: null # [{repositories: ["team/**"], tags: ["pr-*"], newest: 5, for: 14d}]
webhooks: null # [{name: flux, urlFrom: SECRET, secretFrom: SECRET}]; by default in the keys "url" and "token"
login: null # {issuer: "https://id.example", client: flotilla, secretFrom: SECRET, groups: groups, who: ["group:staff"], admins: [platform]}
trust: null # [{issuer: "https://gitlab.com", audience: registry.example, robots: [{robot: ci, claims: {project_id: "20"}}]}]
tokenServer: null # {realm: "https://gitlab.example/jwt/auth", service: container_registry, issuer: gitlab-issuer, rootCertBundleFrom: SECRET}
teams: null # [{name: shop, admins: [ann, "group:shop-leads"]}]
scanning: null # {robot: scanner}; the chart adds that robot's rules to policy
settings: null # {copies: 3, survive: zone}

# Makes the mesh a site that follows a centre (docs/guides/edge/edge-site.md).
edge:
  of: "" # the centre's URL, such as https://registry.example
  tokenFrom: null # SECRET with the enrolment token, by default in the key "token"; it may be deleted after the enrolment
  name: "" # the site's name; required with a reusable token
  caFrom: null # SECRET with a private CA for the centre's certificate, by default in the key "ca.crt"

# The DaemonSet that configures containerd on every machine, for name and for upstreams.
machines:
  enabled: null # default: true if name or upstreams is set, except on OpenShift
  # Whether the machines pull as the robot "machines". The chart adds it to robots, and a rule that lets it pull repositories to
  # policy, unless a rule names it. Default: true if robots or secretFrom is set.
  login: null
  secretFrom: null # SECRET with the secret of that robot; default: generated
  repositories: ["**"] # every pod can run these images; see SECURITY.md
  # URL at which the machines reach the mesh, such as http://127.0.0.1:30500 for a NodePort. The default is the Service's cluster IP.
  server: ""
  readyPort: 5003 # the agents listen there on the machines' loopback address
  only: [] # upstreams to which the machines never fall back, such as [docker.io]
  # The agents report the images of their machines' pods, and the mesh keeps these. It needs a ClusterRole that lists all pods and CronJobs.
  reportImages: true
  tls:
    # Whether containerd verifies the mesh's certificate, which must then cover that address. Default: true if service.clusterIP is
    # set, or server to other than a loopback address.
    verify: null
    secretName: "" # secret with the certificate authorities; default: tls.secretName
    caKey: ca.crt # their key in it; "" for the machine's authorities
  containerd:
    directory: "" # has config.toml; default: /etc/containerd, or that of K3s or RKE2
    # With containerd's socket, the agent proves that pulls use the mesh. "" for none. Default: the usual one for that directory.
    socket: null
    # Directory of the hosts.toml files. The default is config_path in config.toml, which must be set, and lie below directory.
    hostsDirectory: ""
  priorityClassName: system-node-critical
  tolerations: [{ operator: Exists }]
  nodeSelector: {}
  affinity: {}
  podLabels: {}
  podAnnotations: {}
  seLinuxOptions: {} # {type: spc_t} where SELinux keeps pods from containerd's files
  resources:
    requests: { cpu: 5m, memory: 32Mi }
    limits: { memory: 128Mi }

# Number of nodes. Three or more survive the loss of one.
nodes: 3

# Number of initial nodes, which create the mesh together; at most nodes. Used at the first start only.
founders: 3

# Copies of each blob. Used at the first start only.
replicas: 3

# Holds the feature level, so that an upgrade can be undone: set it to the LEVEL in "flotilla status" together with the new image.
# Remove it to finish the upgrade. See docs/guides/operate/upgrading.md.
featureLevel: null

# Container image of the nodes. Build it with deploy/Dockerfile, push it to a registry that the cluster can reach, and name it here.
image:
  repository: ghcr.io/flotilla-registry/flotilla
  tag: "" # default: the chart's appVersion in this repository, and latest in another
  digest: "" # sha256:...; takes precedence over the tag
  pullPolicy: IfNotPresent
  pullFirst: true # a job pulls a new image on the nodes' machines before an upgrade or a rollback stops a node
imagePullSecrets: []

# The mesh's secret gives full control over the mesh. A job creates it if it is absent, and nothing replaces or deletes it. To use
# your own, name a Kubernetes secret with the key "secret": at least 32 random bytes in base64.
secret:
  existing: ""

# Zone (site) of all nodes of this release. Releases in two Kubernetes clusters can be two zones of one mesh: give both the same
# secret, and set join in the second release to gossip addresses of the first.
zone: default
join: [] # gossip addresses (host:5002) of members outside this release; with these, the release never creates a mesh
zoneInNames: null # name the nodes POD.ZONE; default: true for a release that is installed with join
hostNetwork: false # use the machine's address and its ports 5000 to 5002, so that another cluster can reach the nodes

# Recovers a mesh that has lost most of its voters. Each new ID acts once. Read docs/guides/operate/kubernetes-procedures.md first.
recover: ""

# TLS secret (tls.crt, tls.key) for the public port, reloaded when it changes.
tls:
  secretName: ""

# Environment of the nodes, which takes precedence over the chart's: settings as in deploy/flotilla.env, or HTTPS_PROXY.
#   FLOTILLA_CACHE_SIZE: 70%
#   HTTPS_PROXY: {valueFrom: {secretKeyRef: {name: proxy, key: url}}}
env: {}

persistence:
  size: 50Gi
  # Most space that a node uses; pushes beyond it are refused. The default is size, because local volumes do not enforce it;
  # volumes from a chart without this value have no default.
  # Set it after you enlarge the volumes by hand: 100GiB, or "0" for the whole volume.
  capacity: ""
  # Cached blobs are evicted to keep this much of the disk free, so that a kubelet on the same disk evicts no pods. "auto" is 16%,
  # and 10% with K3s and RKE2.
  minFree: auto
  storageClass: "" # default: the cluster's
  # Whether to keep the volumes when the release is deleted or scaled down.
  whenDeleted: Retain
  whenScaled: Retain

# Keeps the blobs and the metadata in an S3 bucket; the volumes then only cache saved blobs. See docs/guides/operate/bucket.md.
bucket:
  url: "" # s3://BUCKET/FOLDER; with "", the mesh's section "bucket" is left alone
  endpoint: "" # such as https://s3.example:9000; default: Amazon S3
  region: ""
  urlStyle: "" # path or virtual, if the server accepts only one
  zones: null # the zones whose volumes the bucket relieves, or [] for none; default: the mesh's only zone
  outlastsZones: false # with several zones: the bucket survives the loss of any one of them
  secretName: "" # a Secret with the nodes' AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, which may only read and list
  instanceRole: false # pods without a key get one from the metadata service of the machine or the pod
  caConfigMap: "" # a ConfigMap whose ca.crt has the certificate authority of the server
  saver: # a Deployment that runs "flotilla bucket save --watch"
    enabled: null # default: true, except with join, because a mesh needs only one
    secretName: "" # a Secret with the same variables, for a key that may also write and delete
    serviceAccountName: "" # an existing account, for a web identity in place of a key
    every: "" # default: 1h
    keepFor: "" # how long snapshots stay, at least three times "every"; default: 1d
    encryption: "" # AES256, aws:kms or aws:kms:dsse, if the bucket's policy demands it
    encryptionKeyId: "" # with aws:kms: the ID or ARN of the key
    timeout: "" # how long a request is repeated; default: 5m

# A CronJob that adds a snapshot to a directory on a volume claim or in a bucket.
backup:
  enabled: false
  schedule: "30 2 * * *"
  keep: 14 # snapshots
  blobs: true # false: only the metadata
  directory: registry # on the volume, or below url; belongs to one mesh
  url: "" # s3://BUCKET or s3://BUCKET/FOLDER, in place of a claim
  secretName: "" # with url: a Secret whose keys become variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL
  caConfigMap: "" # with url: a ConfigMap whose ca.crt has the certificate authority of the server
  serviceAccountName: "" # with url: an existing account, for a web identity in place of a key
  instanceRole: false # with url: get the key from the metadata service of the machine or the pod
  encryption: "" # with url: AES256, aws:kms or aws:kms:dsse, if the bucket's policy demands it
  encryptionKeyId: "" # with aws:kms: the ID or ARN of the key
  urlStyle: "" # with url: path or virtual, if the server accepts only one
  timeout: "" # with url: how long a request is repeated; default: 5m
  existingClaim: "" # default: the claim RELEASE-backup, which stays when the release is deleted
  size: 100Gi
  storageClass: ""

# A job that restores from the volume or the bucket of backup: everything into a new mesh, or one repository into a mesh in use.
restore:
  directory: "" # set it to start the job, and remove it afterwards
  takeOver: false # in place of directory: a new mesh takes bucket.url over, and copies no blobs
  snapshot: "" # default: the newest
  repository: ""

# A CronJob that runs "flotilla scan" as scanning.robot; see "Scans" in docs/reference/helm-chart.md.
scan:
  enabled: false
  schedule: "17 * * * *"
  watch: false # a Deployment that scans after each push, instead of the CronJob
  scanner: trivy # or grype
  images: # append @sha256:... to pin one
    trivy: ghcr.io/aquasecurity/trivy:0.70.0
    grype: ghcr.io/anchore/grype:v0.110.0
  secretFrom: null # SECRET with the robot's secret; default: that of its entry in robots
  repositories: [] # patterns of repositories to scan whole, beside the images in use
  env: {} # the scanner's settings, such as TRIVY_DB_REPOSITORY or HTTPS_PROXY, in the form of env above
  extraVolumes: [] # for a configuration file or certificate authorities
  extraVolumeMounts: []
  cache: # for the scanner's databases, and what it knows of each layer
    existingClaim: "" # default: the claim RELEASE-scan, which is deleted with the release
    size: 10Gi
    storageClass: ""
  resources:
    requests: { cpu: 100m, memory: 512Mi }
    limits: { memory: 4Gi }
  podSecurityContext: # the user must not be the nodes'; with platform: openshift, the three IDs are left out
    runAsNonRoot: true
    runAsUser: 65533
    runAsGroup: 65533
    fsGroup: 65533
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: { type: RuntimeDefault }

service:
  type: ClusterIP
  clusterIP: ""
  ipFamilyPolicy: "" # such as PreferDualStack
  port: 5000
  nodePort: null
  annotations: {}

# Clients log in at https://HOST/v2/token, or at http:// without tlsSecretName. If another proxy terminates TLS, set
# FLOTILLA_PUBLIC_URL: https://registry.example in env.
ingress:
  enabled: false
  className: ""
  host: registry.example
  tlsSecretName: ""
  sites: false # at a centre: also pass on the paths at which sites enrol, poll and report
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

# For all pods except those of the DaemonSet and of scan. With platform: openshift, the three IDs are left out.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

# Nodes prefer different machines and availability zones. With "required", a pod stays Pending rather than share a machine.
spread: preferred

# The kubelet does not evict critical pods, so a node can free its cache when the machine's disk fills. "" for no class.
priorityClassName: system-cluster-critical
priorityClassQuota: null # create the ResourceQuota without which GKE refuses critical pods; default: true on GKE

fullnameOverride: "" # name of the StatefulSet and the Service; do not change it after the installation
serviceAccountName: "" # an existing one, with a workload identity for a credential helper, or to read the bucket
commonLabels: {} # of all objects and pods, except the nodes' volume claims
podAnnotations: {} # of the nodes
podLabels: {}
jobs: # the pods of the jobs, the saver and the test
  podAnnotations: {}
  podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
initContainers: []
extraVolumes: []
extraVolumeMounts: []
