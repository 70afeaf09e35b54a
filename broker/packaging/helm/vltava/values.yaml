# docs/operate/kubernetes.md is the guide.

# Required. The image in your registry, with its tag or digest.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes. Their ids start at 0. Drain and remove a node before you lower this.
replicas: 3

# Required. A Secret with the key cluster.secret, and with tlsSecret also admin.properties.
# Each of its keys is a file in /etc/vltava/secret.
existingSecret: ""

# A Secret with the keys tls.crt, tls.key and ca.crt, which are files in /etc/vltava/tls. It turns on TLS, logins
# and ACLs. Without it, every pod that reaches the cluster has full access.
tlsSecret: ""

# Access from outside Kubernetes, through one load balancer for each pod. It needs tlsSecret.
external:
  # Clients connect to POD.DOMAIN:9094. Empty means no access.
  domain: ""
  # Annotations of each Service. $(POD_NAME) in a value is replaced.
  annotations: {}
  # The networks that may connect, in CIDR notation. Empty means all.
  sourceRanges: []

# Serves the REST API and the schema registry on port 8082.
restApi: false

# Serves PostgreSQL clients inside Kubernetes on port 5433. With tlsSecret, they need TLS and a login.
# Without it, they can only query, and the console shows records to everybody.
postgres: false

# Keys of `vltava settings`, such as num.partitions: 6. Quote numbers with more than 15 digits.
settings: {}
# More options of `vltava serve`, such as --log-json.
extraArgs: []

# The volume of each pod. Kubernetes does not allow changing these after the installation.
storage:
  size: 100Gi
  # Empty means the default class.
  className: ""

# The store for backups (docs/operate/backup.md).
store:
  # An s3://, gs:// or az:// URL, or /store with existingClaim. Empty means no backups.
  url: ""
  # The time between two restore points, if url is set. With 0, only `vltava backup now` takes one.
  backupIntervalSeconds: 300
  # The URLs from which this cluster may be restored.
  restoreUrls: []
  # The server, such as https://minio.example:9000. Empty means the provider's own.
  endpoint: ""
  # A Secret with the key ca.crt, if the server's certificate is not from a public certificate authority.
  caSecret: ""
  # A Secret whose keys become environment variables, such as AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  # A change takes effect when a pod restarts.
  credentialsSecret: ""
  # A ReadWriteMany volume claim, which all pods mount at /store.
  existingClaim: ""

serviceAccount:
  # With annotations, such as eks.amazonaws.com/role-arn, the brokers get a service account with the release's name.
  annotations: {}

# How long a stopping node continues to serve while its stop would make a partition unwritable.
stopTimeoutSeconds: 600

# No two pods run on hosts with the same value of this label.
# An empty value allows that; use it only for a trial.
onePodPer: kubernetes.io/hostname

clusterDomain: cluster.local

# A broker sizes its pools by the memory limit, or by the request if there is no limit (docs/operate/sizing.md).
resources:
  requests:
    cpu: 1
    memory: 2Gi

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise the kubelet visits every file at every start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# Gives the brokers a token for the API server, and its CA. They need both only to verify the tokens of service
# accounts (docs/operate/oauth.md).
automountServiceAccountToken: false

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
