package servecmd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/systemd"
	"github.com/flotilla-registry/flotilla/node"
)

const (
	// startupWait is how long the start of the service waits for the node to become ready. A node that
	// needs longer is waiting for its mesh, perhaps for machines that are started after this one. It
	// must not hold up the boot, and systemd must not kill it.
	startupWait = 15 * time.Second
	// handOverTime is added to the stop delay and timeout, for handing over leadership and closing files.
	handOverTime = 15 * time.Second

	startupPollInterval = 50 * time.Millisecond
	statusPollInterval  = 2 * time.Second
)

// serviceReporter tells systemd the state of a node, for Type=notify. It implements node.Supervisor.
type serviceReporter struct {
	socket   string
	stopTime time.Duration // the longest time that a graceful stop takes
	log      *slog.Logger

	mu    sync.Mutex // guards the fields below, and orders the messages
	ready func() error
	// state is the last of READY=1 and STOPPING=1 that was sent, or "" during the start.
	state, status string
}

// reportToSystemd sets cfg.Supervisor if systemd expects notifications. The returned function ends
// the reports, and must be called with the result of the node.
func reportToSystemd(ctx context.Context, cfg *node.Config) (finish func(error)) {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return func(error) {}
	}
	_ = os.Unsetenv("NOTIFY_SOCKET") // credential helpers must not inherit it
	r := &serviceReporter{socket: socket, stopTime: cfg.StopDelay + cfg.Drain + handOverTime, log: cfg.Log}
	r.ready = func() error { return errors.New("the node is starting") }
	cfg.Supervisor = r
	finished := make(chan struct{})
	var reporting sync.WaitGroup
	reporting.Go(func() { r.reportStatusUntilStopped(ctx, finished, startupWait) })
	return func(err error) {
		close(finished)
		reporting.Wait()
		if err != nil {
			r.send("STATUS=failed: " + err.Error())
		}
	}
}

// reportStatusUntilStopped keeps systemd informed of the node's readiness until finished is closed or ctx
// ends. When ctx ends, it reports that the node is stopping. It sends READY=1 after maxWait at the latest,
// even if the node is not ready.
func (r *serviceReporter) reportStatusUntilStopped(ctx context.Context, finished <-chan struct{}, maxWait time.Duration) {
	for deadline := time.Now().Add(maxWait); ctx.Err() == nil; {
		interval := startupPollInterval
		if r.reportReadiness(!time.Now().Before(deadline)) {
			interval = statusPollInterval
		}
		select {
		case <-ctx.Done():
		case <-finished:
			if ctx.Err() == nil {
				return
			}
		case <-time.After(interval):
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.state = "STOPPING=1"
	r.send(r.state, "STATUS=stopping", fmt.Sprint("EXTEND_TIMEOUT_USEC=", r.stopTime.Microseconds()))
}

// reportReadiness sends the node's status to systemd if it has changed, and sends READY=1 once the node is
// ready or isOverdue is set. It reports whether READY=1 has been sent.
func (r *serviceReporter) reportReadiness(isOverdue bool) (hasStarted bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	status := "STATUS=serving"
	err := r.ready()
	if err != nil {
		status = "STATUS=not ready: " + err.Error()
	}
	switch {
	case r.state == "" && (err == nil || isOverdue):
		r.state = "READY=1"
		r.send(r.state, status)
	case status != r.status:
		r.send(status)
	}
	r.status = status
	return r.state != ""
}

// OnStart implements node.Supervisor.
func (r *serviceReporter) OnStart(ready func() error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ready = ready
}

// OnReload implements node.Supervisor. It is silent during the start and the stop, where READY=1
// would have another meaning.
func (r *serviceReporter) OnReload(isDone bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.state != "READY=1":
	case isDone:
		r.send("READY=1")
	default:
		r.send("RELOADING=1")
	}
}

func (r *serviceReporter) send(assignments ...string) {
	if err := systemd.Notify(r.socket, assignments...); err != nil {
		r.log.Warn("could not report the state of the node to systemd", "error", err)
	}
}

// readWritePathsAdvice is the remedy for a path that the unit's sandbox makes read-only.
const readWritePathsAdvice = `the systemd unit allows writes only to /var/lib/flotilla and /var/log/flotilla: run "systemctl edit flotilla", and add the directory to ReadWritePaths= under [Service] and to RequiresMountsFor= under [Unit]`

func isSystemdService() bool { return os.Getenv("INVOCATION_ID") != "" }

// explainReadOnlyError adds the remedy to an error that the unit's sandbox has probably caused.
func explainReadOnlyError(err error) error {
	if !isSystemdService() || !errors.Is(err, syscall.EROFS) {
		return err
	}
	return fmt.Errorf("%w; if the disk is writable, %s", err, readWritePathsAdvice)
}

// warnOfReadOnlyPaths logs a warning, with the remedy, if the systemd unit's sandbox makes the data directory
// or the audit log read-only. The node itself mistakes a read-only path for a failed disk, and may still
// start.
func warnOfReadOnlyPaths(cfg node.Config) {
	if !isSystemdService() {
		return
	}
	for _, p := range cfg.Paths() {
		if p.IsWritten && p.IsReadOnly() {
			cfg.Log.Warn("a path is read-only; if the disk is writable, "+readWritePathsAdvice, "flag", "--"+p.Flag, "path", p.Path)
		}
	}
}
