package mirroragent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// firstRetryDelay follows a failed attempt. It doubles up to Config.Interval.
const firstRetryDelay = time.Second

// Config describes one machine and its mesh. The files are read again for each attempt, because
// Kubernetes replaces the content of a mounted secret.
type Config struct {
	Server     *url.URL // where the machine reaches the mesh
	CAFile     string   // certificate authorities of Server; "" for the system's
	SkipVerify bool     // accept any certificate from Server

	Username, PasswordFile string // the machine's account; "" for none

	Only          []string // hosts to which containerd never falls back; "*" for all upstreams
	RuntimeSocket string   // containerd's socket, for probes; "" for none

	Containerd runtimeconfig.Managed
	Interval   time.Duration // between attempts
	Log        *slog.Logger

	Kubernetes *kubeapi.Client // required with Service or DaemonSet
	Service    string          // the Service whose cluster IP replaces the host of Server; optional
	DaemonSet  string          // the DaemonSet whose deletion restores the files; optional

	Machine string // the name of the Kubernetes node, whose images are then reported; requires Kubernetes
	Cluster string // the cluster's name in reports; "" for the UID of the namespace
}

// Agent keeps a machine's files current. It is the handler of its own readiness probe.
type Agent struct {
	cfg      Config
	reporter reporter

	// These belong to the goroutine of Run.
	clusterIP string   // of Config.Service; kept while the mesh answers there
	warnings  []string // of the last attempt that reached the files
	runtime   runtimeInfo
	lastProbe probeResult

	mu         sync.Mutex
	problem    error  // result of the last attempt
	doubt      string // why the last attempt without a problem proved nothing; "" if it did
	pauseImage string // of the runtime; "" if unknown
}

var errStarting = errors.New("the agent is starting")

// New returns an agent that has not started.
func New(cfg Config) *Agent {
	return &Agent{cfg: cfg, problem: errStarting}
}

// Run keeps the files current until ctx ends, and then restores them if the DaemonSet is being
// deleted. It outlasts every failure, because an agent that is not running misses that deletion.
func (a *Agent) Run(ctx context.Context) error {
	var reporting sync.WaitGroup
	defer reporting.Wait()
	reporting.Go(func() { a.runReports(ctx) })
	var retryDelay time.Duration
	for {
		err := a.reconcile(ctx)
		if ctx.Err() != nil {
			break
		}
		a.updateReadiness(err)
		delay := a.cfg.Interval
		if err != nil {
			retryDelay = backoff.Exponential{First: firstRetryDelay, Max: a.cfg.Interval}.Next(retryDelay)
			delay = retryDelay
		} else {
			retryDelay = 0
		}
		if !backoff.Sleep(ctx, delay) {
			break
		}
	}
	return a.restoreIfUninstalled(context.WithoutCancel(ctx))
}

// reconcile makes one attempt. An error means that pulls bypass the mesh, or fail.
func (a *Agent) reconcile(ctx context.Context) error {
	runtimeErr := a.inspectRuntime(ctx)
	diagnosis, err := a.cfg.Containerd.Diagnose()
	if err != nil {
		return err
	}
	p, err := a.configure(ctx)
	if err != nil {
		a.lastProbe.expireIfFailed()
		if diagnosis.IsFatal { // it may be the cause, and must not wait for the mesh
			err = errors.Join(errors.New(diagnosis.Problem), err)
		}
		return err
	}
	doubt, err := a.judge(ctx, p, diagnosis, runtimeErr)
	if err == nil {
		a.updateDoubt(doubt)
	}
	return err
}

// configure asks the mesh for a plan, and writes its files.
func (a *Agent) configure(ctx context.Context) (plan, error) {
	p, err := a.fetchPlan(ctx)
	if err != nil {
		a.clusterIP = "" // the Service may have been created again
		return p, err
	}
	changes, warnings, err := a.cfg.Containerd.Apply(p.Setup)
	a.logChanges(changes)
	isAboutProbes := func(warning string) bool { return strings.Contains(warning, probeHost) } // such as that it hides the default folder
	warnings = append(slices.DeleteFunc(warnings, isAboutProbes), p.warnings...)
	for _, warning := range warnings {
		if !slices.Contains(a.warnings, warning) {
			a.cfg.Log.Warn(warning)
		}
	}
	a.warnings = warnings
	return p, err
}

// updateReadiness marks the agent as ready if err is nil, and as not ready otherwise. It logs only when the
// error changes.
func (a *Agent) updateReadiness(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil && (a.problem == nil || a.problem.Error() != err.Error()) {
		a.cfg.Log.Error("the agent is not ready", "error", err)
	}
	a.problem = err
}

func (a *Agent) logChanges(changes []runtimeconfig.Change) {
	for _, change := range changes {
		if change.Removed {
			a.cfg.Log.Info("removed a file", "file", change.Path)
		} else {
			a.cfg.Log.Info("wrote a file", "file", change.Path)
		}
	}
}

// ServeHTTP answers 503 with the cause while the agent is starting or pulls bypass the mesh, and otherwise 200.
// An unknown verdict counts as ready, because nothing that the agent does could change it.
func (a *Agent) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	a.mu.Lock()
	problem, doubt := a.problem, a.doubt
	a.mu.Unlock()
	w.Header().Set("Cache-Control", "no-store")
	if problem != nil {
		http.Error(w, problem.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ready")
	if doubt != "" {
		fmt.Fprintf(w, "%s: %s\n", unknownVerdictMessage, doubt)
	}
}

func (a *Agent) restoreIfUninstalled(ctx context.Context) error {
	if a.cfg.DaemonSet == "" {
		return nil
	}
	isUninstalled, err := isDaemonSetDeleted(ctx, a.cfg.Kubernetes, a.cfg.DaemonSet)
	switch {
	case err != nil:
		a.cfg.Log.Warn("the files stay, because it is unknown whether the DaemonSet is being deleted", "error", err)
		return nil
	case !isUninstalled:
		a.cfg.Log.Info("the files stay, because the DaemonSet still exists")
		return nil
	}
	a.cfg.Log.Info("restoring the files, because the DaemonSet is being deleted")
	changes, err := a.cfg.Containerd.Restore(false)
	a.logChanges(changes)
	return err
}
