package mirrorcmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/mirroragent"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
)

// readinessTimeout bounds a connection to the agent's readiness port.
const readinessTimeout = 5 * time.Second

// mirrorAgent holds the flags of `flotilla mirror agent`.
type mirrorAgent struct {
	cfg                       mirroragent.Config
	log                       cli.LogOptions
	server, listen, tokenFile string
	plaintext, remove         bool
}

func mirrorAgentCommand() *cobra.Command {
	var m mirrorAgent
	c := &cobra.Command{
		Use:   "agent",
		Short: "Keep this machine's containerd configured for the mesh",
		Long: `Keep this machine's containerd configured for the mesh's own name (see flotilla serve
--registry-name) and for its upstreams, and follow their changes. The Helm chart runs
this command on every Kubernetes node.

With --runtime-socket, the agent proves that pulls reach the mesh: it asks containerd
to pull a probe, which the mesh answers and which leaves no image. It is not ready
while that fails. Without the socket, it reports that it does not know.

The files stay when the agent stops, so that pulls work after a reboot. --remove
restores them. With --daemonset, the agent does that itself when it is stopped because
that DaemonSet is being deleted.`,
		Example: `  flotilla mirror agent --server https://a.example:5000 --username edge --password-file /etc/edge.secret
  flotilla mirror agent --remove`,
		Args: cli.NoArguments,
		RunE: func(c *cobra.Command, _ []string) error { return m.run(c) },
	}
	f := c.Flags()
	f.StringVar(&m.server, "server", "http://127.0.0.1:5000", "URL at which this machine reaches the mesh")
	f.StringVar(&m.cfg.CAFile, "ca", "", "PEM file of the certificate authorities to trust; containerd gets a copy (default: the system's)")
	f.BoolVar(&m.cfg.SkipVerify, "insecure-tls", false, "neither the agent nor containerd verifies the mesh's certificate")
	f.StringVar(&m.cfg.Username, "username", "", "account with which containerd logs in to the mesh (default: none)")
	cli.AddFlagAlias(f, "user", "username")
	f.StringVar(&m.cfg.PasswordFile, "password-file", "", "file with that account's password; read again when it changes")
	f.BoolVar(&m.plaintext, "plaintext", false, "allow sending the password over plain HTTP to another machine")
	f.StringVar(&m.cfg.Containerd.Root, "root", "/", "where the machine's file system is mounted")
	f.StringVar(&m.cfg.Containerd.ConfigFile, "containerd-config", runtimeconfig.DefaultContainerdConfig, "path of containerd's configuration on the machine")
	f.StringVar(&m.cfg.Containerd.HostsDir, "hosts-dir", "", "directory of the hosts.toml files on the machine (default: containerd's config_path)")
	f.StringVar(&m.cfg.RuntimeSocket, "runtime-socket", "", "containerd's socket, such as /run/containerd/containerd.sock; --root does not apply to it (default: none)")
	f.StringSliceVar(&m.cfg.Only, "only", nil, `hosts of upstreams to which containerd never falls back, or "*" for all`)
	cli.AddDurationFlag(f, &m.cfg.Interval, "interval", 10*time.Second, "how often to ask the mesh and check the files")
	f.StringVar(&m.listen, "ready-listen", "", "address at which to serve /readyz, such as :5003 (default: none)")
	f.StringVar(&m.cfg.Service, "service", "", "in a pod: the Service whose cluster IP replaces the host of --server")
	f.StringVar(&m.cfg.DaemonSet, "daemonset", "", "in a pod: the DaemonSet whose deletion restores the files")
	f.StringVar(&m.cfg.Machine, "machine", "", "in a pod: the name of its Kubernetes node; the mesh then keeps the images of that node's pods")
	f.StringVar(&m.cfg.Cluster, "cluster", "", "with --machine: a name that tells this cluster from others that use the mesh (default: the UID of the pod's namespace)")
	f.StringVar(&m.tokenFile, "kubernetes-token-file", "", "in a pod: a token of its service account that stays valid if the pod is deleted by force")
	f.BoolVar(&m.remove, "remove", false, "restore the files that an agent has changed, and exit")
	m.log.AddFlags(f)
	return c
}

func (m *mirrorAgent) run(c *cobra.Command) error {
	// The chart sets these as variables.
	if err := cli.SetFlagsFromEnv(c.Flags(), []string{"machine", "cluster", "runtime-socket"}); err != nil {
		return err
	}
	if err := m.completeConfig(c); err != nil {
		return cli.NewUsageError(err)
	}
	if m.remove {
		done, err := m.cfg.Containerd.Restore(true)
		if err == nil || len(done) > 0 {
			err = errors.Join(err, printChangedFiles(c.OutOrStdout(), done))
		}
		return err
	}
	if m.cfg.SkipVerify {
		m.cfg.Log.Warn("containerd will not verify the mesh's certificate")
	}
	agent := mirroragent.New(m.cfg)
	if m.listen != "" {
		stop, err := serveReadiness(c.Context(), m.listen, agent)
		if err != nil {
			return fmt.Errorf("--ready-listen: %w", err)
		}
		defer stop()
	}
	return agent.Run(c.Context())
}

// completeConfig validates the flags, and sets the fields of cfg that are derived from them.
func (m *mirrorAgent) completeConfig(c *cobra.Command) (err error) {
	cfg := &m.cfg
	if cfg.Server, err = parseNodeURL(m.server); err != nil {
		return fmt.Errorf("--server: %w", err)
	}
	switch {
	case (cfg.Username == "") != (cfg.PasswordFile == ""):
		return errors.New("--username and --password-file must be used together")
	case cfg.Username != "" && !m.plaintext && cfg.Server.Scheme == "http" && (cfg.Service != "" || !client.IsSecure(cfg.Server)):
		return errors.New("containerd would send its password over plain HTTP, where anyone on the network could read it; use https, or add --plaintext")
	case cfg.Interval <= 0:
		return errors.New("--interval must be a positive duration, such as 10s")
	case !path.IsAbs(cfg.Containerd.ConfigFile):
		return errors.New("--containerd-config must be an absolute path")
	case cfg.Containerd.HostsDir != "" && !path.IsAbs(cfg.Containerd.HostsDir):
		return errors.New("--hosts-dir must be an absolute path")
	}
	for _, host := range cfg.Only {
		if !runtimeconfig.IsRegistryHost(host) {
			return fmt.Errorf("--only: %q is not the host of a registry, such as docker.io", host)
		}
	}
	cfg.RuntimeSocket = strings.TrimPrefix(cfg.RuntimeSocket, "unix://") // the kubelet's spelling
	if cfg.Service != "" || cfg.DaemonSet != "" || cfg.Machine != "" {
		if cfg.Kubernetes, err = kubeapi.InCluster(kubeapi.ServiceAccountDir); err != nil {
			return fmt.Errorf("--service, --daemonset and --machine: %w", err)
		}
		if m.tokenFile != "" {
			cfg.Kubernetes.TokenFiles = append(cfg.Kubernetes.TokenFiles, m.tokenFile)
		}
	}
	cfg.Containerd.Owner = "this machine"
	if cfg.DaemonSet != "" {
		cfg.Containerd.Owner = cfg.Kubernetes.Namespace + "/" + cfg.DaemonSet
	}
	cfg.Log, err = m.log.NewLogger(c.ErrOrStderr())
	return err
}

// serveReadiness serves ready as /readyz until stop is called.
func serveReadiness(ctx context.Context, address string, ready http.Handler) (stop func(), err error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	routes := http.NewServeMux()
	routes.Handle("GET /readyz", ready)
	server := &http.Server{Handler: routes, ReadTimeout: readinessTimeout, WriteTimeout: readinessTimeout}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // if it ends early, the probe fails
	return func() { _ = server.Close(); serving.Wait() }, nil
}
