package servecmd

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/logqueue"
	"github.com/flotilla-registry/flotilla/node"
)

// ServeCommand returns the command serve.
func ServeCommand(version string) *cobra.Command {
	var cfg node.Config
	var logs *cli.LogOptions
	var unknown []unknownSetting
	c := &cobra.Command{
		Use:   "serve",
		Short: "Run a node",
		Long: `Run a node. If the data directory is empty and neither --join nor --expect is
given, the node creates a mesh of one. With --join it joins the mesh of the listed
members, and needs that mesh's secret.

Each flag can also be set in the environment, --peer-listen as
FLOTILLA_PEER_LISTEN, or in a YAML file named by --config, as "peer-listen: :5001".
The command line takes precedence, then the environment. An unknown key or a misspelt
variable stops a node's first start. To check all settings, run flotilla config validate.

On SIGHUP the node reopens its audit log, for log rotation, and reads its TLS files again.`,
		RunE: func(c *cobra.Command, _ []string) (err error) {
			stderr := logqueue.New(os.Stderr)
			defer func() {
				if !stderr.Close() && err != nil { // printing the error would block the exit
					err = cli.NewLoggedError(err)
				}
			}()
			mistakes, err := completeConfig(c.Flags(), &cfg, logs, stderr)
			if err != nil {
				return err
			}
			cfg.Log = stderr.WrapLogger(cfg.Log)
			cfg.LogDrops = stderr.ReadDrops
			for _, u := range unknown {
				cfg.Log.Warn("a setting has no effect", "reason", u.String())
				if !u.mayBeForeign {
					cfg.UnknownSettings = append(cfg.UnknownSettings, u.String())
				}
			}
			for _, mistake := range mistakes {
				cfg.Log.Warn("a setting is probably a mistake", "reason", mistake)
			}
			cfg.Version = version
			cfg.NewBucketReader = archive.NewBucketReader
			defer tuneGC()()
			limitMemory(cfg.Log)
			err = explainReadOnlyError(explainPermissionError(runNode(c.Context(), cfg)))
			if err != nil && logs.IsJSON() {
				cfg.Log.Error("the node has stopped", "error", err)
				err = cli.NewLoggedError(err)
			}
			if node.NeedsOperator(err) {
				return cli.NewUsageError(err)
			}
			return err
		},
	}
	logs = addServeFlags(c.Flags(), &cfg)
	c.SetUsageFunc(printGroupedUsage)
	c.PreRunE = func(c *cobra.Command, _ []string) (err error) {
		unknown, err = loadSettings(c.Flags())
		return err
	}
	return c
}

// completeConfig sets the fields of cfg that have no flag, and runs the checks that node.Config cannot make
// itself. Both serve and config validate call it. The returned mistakes are values that released versions
// accept but that are probably unintended: only config validate refuses them.
func completeConfig(f *pflag.FlagSet, cfg *node.Config, logs *cli.LogOptions, logTo io.Writer) (mistakes []error, err error) {
	if cfg.Replicas == 0 { // node.Config would take 0 as the default
		return nil, cli.NewUsageError(errors.New("--replicas 0: must be from 1 to 15"))
	}
	if cfg.Drain == 0 { // the same
		cfg.Drain = time.Nanosecond
	}
	cfg.AlwaysDelayStop = os.Getenv("KUBERNETES_SERVICE_HOST") != "" || f.Changed("stop-delay")
	cfg.Log, err = logs.NewLogger(logTo)
	data := f.Lookup("data").Value.(*lenientValue).Value.(*cli.DataFlag)
	return slices.Concat(findOctalNumbers(f), data.Mistakes(), cfg.LikelyMistakes()), err
}

// explainPermissionError adds the node's user name to a file permission error. The usual cause is
// that root once started the node by hand, and the service now runs as another user.
func explainPermissionError(err error) error {
	var file *fs.PathError
	if !errors.As(err, &file) || !errors.Is(file, fs.ErrPermission) {
		return err
	}
	who := strconv.Itoa(os.Getuid())
	if u, err := user.LookupId(who); err == nil { // user.Current would remember root after cli.SwitchToUser
		who = u.Username
	}
	return fmt.Errorf("%w: the node runs as user %s, which needs access; change the owner or the mode", err, who)
}

// addServeFlags declares every setting of a node as a flag, and sets cfg to the defaults.
func addServeFlags(f *pflag.FlagSet, cfg *node.Config) *cli.LogOptions {
	*cfg = node.Defaults()
	f.String("config", "", "YAML file with settings; its keys are the names of these flags")
	f.StringVar(&cfg.Name, "name", "", "node name (default: the host name)")
	f.Var(&cli.DataFlag{Dir: &cfg.Data}, "data", "data directory")
	f.StringVar(&cfg.Apply, "apply", "", "configuration document (accounts, policy, upstreams) to apply before a new mesh serves clients, and whenever the file or its secrets change")
	f.StringVar(&cfg.Listen, "listen", cfg.Listen, "address of the public port, for clients and commands")
	f.StringVar(&cfg.MetricsListen, "metrics-listen", "", "address of a separate plain HTTP port for /metrics; the public port then does not serve them")
	f.StringVar(&cfg.TLSCert, "tls-cert", "", "TLS certificate of the public port, a PEM file; reloaded when it changes")
	f.StringVar(&cfg.TLSKey, "tls-key", "", "private key of the TLS certificate, a PEM file")
	f.StringVar(&cfg.TLSClientCA, "tls-client-ca", "", "PEM file of the CAs for client certificates; a certificate's common name is the account")
	f.StringVar(&cfg.PublicURL, "public-url", "", "URL that clients use if the nodes are behind a proxy, such as https://registry.example")
	f.BoolVar(&cfg.DirectLogin, "direct-login", false, "ignore --public-url for requests that name the node by an IP address or as localhost, and have no proxy headers")
	f.StringVar(&cfg.RegistryName, "registry-name", "", "host by which image names refer to this mesh on machines that use it as a mirror, such as registry.internal; needs no DNS entry")
	f.StringSliceVar(&cfg.TrustedProxies, "trusted-proxies", nil, "addresses or networks (10.0.0.0/8) of proxies whose X-Forwarded-For header gives the client's address for logs and rate limits")
	f.Var(negatedBool{&cfg.NoWeb}, "web", "serve web pages for browsers on the public port; --web=false turns them off")
	f.Lookup("web").NoOptDefVal = "true"
	f.StringVar(&cfg.Htpasswd, "htpasswd", "", "htpasswd file with additional accounts for this node, bcrypt only")
	f.StringVar(&cfg.AuditLog, "audit-log", "", "file for the audit log: a line of JSON for each change and each refused request; - for standard output")
	f.BoolVar(&cfg.AuditPulls, "audit-pulls", false, "include pulls and lists in the audit log")
	f.StringVar(&cfg.PeerListen, "peer-listen", cfg.PeerListen, "address of the peer port: Raft and blobs between nodes, TCP with mutual TLS")
	f.StringVar(&cfg.GossipListen, "gossip-listen", cfg.GossipListen, "address of the gossip port, UDP and TCP")
	f.StringVar(&cfg.Advertise, "advertise", "", "host name or address at which other nodes reach this one, without a port (default: the local address of the route to them)")
	f.StringSliceVar(&cfg.Join, "join", nil, "gossip addresses (HOST:5002) of any members; a DNS name may have several addresses; retried until one answers")
	f.StringSliceVar(&cfg.Expect, "expect", nil, "names of the initial nodes; if they have no mesh yet, the alphabetically first creates it")
	f.BoolVar(&cfg.Found, "found", false, "keep the new mesh that this node has created, although another mesh lists it as a member")
	f.StringSliceVar(&cfg.IgnoreStrays, "ignore-stray", nil, "names of nodes from a clone of this mesh to ignore; if they have marked this node as outdated, it serves again")
	f.BoolVar(&cfg.Managed, "managed", false, "for Kubernetes or another orchestrator that keeps node names unique: the node replaces a dead member of its name, joins again after a removal, and idles after a drain")
	f.StringVar(&cfg.Recover, "recover", "", "recover from the permanent loss of the quorum, once for each ID that you give here; with several zones, ID@ZONE names the one that recovers; needs --managed")
	f.StringVar(&cfg.Zone, "zone", cfg.Zone, "zone of the node: its datacenter, or another trusted location")
	f.StringVar(&cfg.FailureDomain, "failure-domain", "", "machine or rack that the node shares with other nodes of its zone; voters and copies are spread over different ones")
	f.StringVar(&cfg.Deltas, "deltas", cfg.Deltas, "when to transfer layers between zones as deltas: auto (on slow links), always or never")
	f.StringVar(&cfg.ZoneRate, "zone-rate", cfg.ZoneRate, "bandwidth limit for blobs from each other zone, for all nodes of this zone together, in bytes per second (2MiB); at least 16KiB, or 0 for no limit")
	f.Int64Var(&cfg.Weight, "weight", cfg.Weight, "placement weight: the node's share of the blobs, in GiB; 0 for none (default: the size of the data disk, or --capacity for a new node)")
	f.Var(negatedBool{&cfg.NoVote}, "voter", "whether the node may be a Raft voter or leader; use --voter=false for nodes that are far away or often offline")
	f.Lookup("voter").NoOptDefVal = "true"
	f.Var(negatedBool{&cfg.NoOutside}, "outside", "whether the node may connect to upstreams, the external registries that the mesh mirrors")
	f.Lookup("outside").NoOptDefVal = "true"
	f.StringVar(&cfg.EdgeOf, "edge-of", "", "URL of a centre, such as https://registry.example; the mesh becomes a site that holds the images which the centre pins for it")
	f.StringVar(&cfg.EdgeTokenFile, "edge-token-file", "", "file with the token from flotilla edge add; needed until the site is enrolled")
	f.StringVar(&cfg.EdgeName, "edge-name", "", "name under which a reusable token enrols the site (default: the host name)")
	f.StringVar(&cfg.EdgeCA, "edge-ca", "", "PEM file of a private CA for the centre's certificate")
	f.IntVar(&cfg.Replicas, "replicas", cfg.Replicas, "replication factor: copies of each blob in a new mesh; change it later with flotilla settings set copies")
	f.StringVar(&cfg.SecretFile, "secret-file", "", "file with the mesh's secret: at least 32 random bytes in base64; a second line may hold another accepted secret (default <data>/mesh.secret, written when the mesh is created)")
	f.StringVar(&cfg.CacheSize, "cache-size", cfg.CacheSize, "maximum size of cached blobs, in bytes (500GiB) or as a share of the disk or of --capacity")
	f.StringVar(&cfg.Capacity, "capacity", cfg.Capacity, "maximum size of the data directory, in bytes (50GiB) or as a share of the disk; 0 for the whole disk")
	f.StringVar(&cfg.VolumeSize, "volume-size", cfg.VolumeSize, "size that was requested for the data volume; the default of --capacity, unless the data directory was created without either flag")
	f.StringVar(&cfg.MinFree, "min-free", cfg.MinFree, "evict cached blobs to keep this much of the disk free, in bytes (10GiB) or as a share of the disk (20%)")
	f.StringVar(&cfg.RepairRate, "repair-rate", cfg.RepairRate, "bandwidth limit for background replication and downloads, in bytes per second")
	f.StringVar(&cfg.ScrubRate, "scrub-rate", cfg.ScrubRate, "how fast stored blobs are checked for damage, in bytes per second")
	f.DurationVar(&cfg.OutAfter, "out-after", cfg.OutAfter, "re-replicate a node's blobs after it has been down this long; the leader's value is used")
	f.StringVar(&cfg.TagReads, "tag-reads", cfg.TagReads, "how tags are read: linearizable; strict (503 instead of a possibly stale answer); local (never asks the leader, may be stale)")
	f.DurationVar(&cfg.StopDelay, "stop-delay", cfg.StopDelay, "how long a stopping node still accepts new clients, while /readyz answers 503, so that load balancers notice")
	f.DurationVar(&cfg.Drain, "stop-timeout", cfg.Drain, "how long a stopping node waits for requests in progress, such as slow uploads, after --stop-delay")
	f.BoolVar(&cfg.Open, "open", false, "let every client pull, push and delete until there are accounts; used only when the mesh is created")
	f.BoolVar(&cfg.AllowSparse, "allow-sparse", false, "allow manifests to be pushed before their blobs; used only when the mesh is created")
	f.IntVar(&cfg.FeatureLevel, "feature-level", 0,
		"highest feature level (metadata format version) that the node announces, at least 12; "+
			"set it to that of the running version before an upgrade, so that the upgrade can be undone "+
			"(default: this version's)")
	f.Lookup("weight").DefValue = "0" // hides the default in the help; the usage text describes it
	logs := new(cli.LogOptions)
	logs.AddFlags(f)
	makeFlagsLenient(f)
	cli.AddFlagAlias(f, "copies", "replicas")
	return logs
}
