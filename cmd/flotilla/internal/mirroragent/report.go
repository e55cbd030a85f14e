package mirroragent

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/network"
)

const (
	// reportInterval is the time after which an unchanged report is sent again. The mesh forgets one after five minutes.
	reportInterval = 30 * time.Second
	// maxImageNameSize is above that of any valid name, and keeps one pod from making the report too large.
	maxImageNameSize = 800
)

// reporter tells the mesh what the machine runs. It has its own goroutine, so that neither a slow Kubernetes API nor a
// refused report delays the files or affects the readiness.
type reporter struct {
	mesh atomic.Pointer[client.Client] // nil until the agent knows where the mesh is

	// These belong to the goroutine of runReports. What Kubernetes said last is kept while its API is down.
	pods        []admin.RunningImage
	finished    []admin.RunningImage // of the finished pods of Jobs
	podsListed  time.Time            // zero until the pods have been listed
	nextReady   time.Time            // when a further container counts as ready; zero if none will
	cronJobs    []admin.RunningImage
	cronJobsDue time.Time
	cluster     string
	expected    int
	sent        admin.MachineReport
	sentAt      time.Time
	lastErrors  map[string]string // by the message with which they were logged
}

// connectTo makes later reports use the address and the login of s.
func (r *reporter) connectTo(s runtimeconfig.Setup) {
	r.mesh.Store(client.New(client.Config{
		Server: s.Nodes[0].String(), Account: s.Username, Password: s.Password, Timeout: requestTimeout,
		AllowPlaintext: true, // the command has checked --plaintext
		HTTPClient:     newHTTPClient(network.Network{}, []byte(s.CAPEM), s.SkipVerify),
	}))
}

// runReports reports until ctx ends, if Config.Machine is set.
func (a *Agent) runReports(ctx context.Context) {
	for isRunning := a.cfg.Machine != ""; isRunning; isRunning = backoff.Sleep(ctx, a.computeReportDelay()) {
		a.refreshAndReport(ctx)
	}
}

// computeReportDelay shortens the interval when a container is about to count as ready, because a pipeline may wait for that.
func (a *Agent) computeReportDelay() time.Duration {
	delay := min(a.cfg.Interval, reportInterval)
	if untilReady := time.Until(a.reporter.nextReady); untilReady > 0 {
		return min(delay, max(untilReady, time.Second))
	}
	return delay
}

func (a *Agent) refreshAndReport(ctx context.Context) {
	a.logIfNew(ctx, "cannot list the pods of this Kubernetes node", a.refreshPods(ctx))
	a.logIfNew(ctx, "cannot report the images of this Kubernetes node to the mesh", a.sendReportIfDue(ctx))
	if a.reporter.cluster != "" && !time.Now().Before(a.reporter.cronJobsDue) { // the cluster's size is known once it has a name
		a.logIfNew(ctx, "cannot list the CronJobs, so the mesh keeps only the images of their pods", a.refreshCronJobs(ctx))
	}
}

// logIfNew logs err, unless it is nil or was the last error with this message.
func (a *Agent) logIfNew(ctx context.Context, message string, err error) {
	if a.reporter.lastErrors == nil {
		a.reporter.lastErrors = map[string]string{}
	}
	text := fmt.Sprint(err)
	if err != nil && ctx.Err() == nil && a.reporter.lastErrors[message] != text {
		a.cfg.Log.Warn(message, "error", err)
	}
	a.reporter.lastErrors[message] = text
}

func (a *Agent) refreshPods(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	pods, err := a.cfg.Kubernetes.ListPods(ctx, a.cfg.Machine)
	r := &a.reporter
	if err == nil {
		r.pods, r.finished = splitPodImages(pods)
		r.podsListed = time.Now()
		r.nextReady = findNextReadyTime(pods)
		return nil
	}

	// The mesh must go on keeping the images, but their readiness is no longer known.
	if time.Since(r.podsListed) > reportInterval {
		for i := range r.pods {
			r.pods[i].State = ""
		}
	}
	return err
}

// sendReportIfDue sends nothing until the pods have been listed once: an empty report would say that all is held.
func (a *Agent) sendReportIfDue(ctx context.Context) error {
	r := &a.reporter
	mesh := r.mesh.Load()
	if mesh == nil || r.podsListed.IsZero() {
		return nil
	}
	report := admin.MachineReport{Machine: a.cfg.Machine, Images: a.listImages(ctx)}
	report.Verdict, report.Cause = a.readVerdict()
	if reflect.DeepEqual(report, r.sent) && time.Since(r.sentAt) < reportInterval {
		return nil
	}
	if err := a.refreshCluster(ctx); err != nil {
		return err
	}
	sent := report
	report.Cluster = r.cluster
	report.Expected = r.expected
	if err := mesh.ReportMachine(ctx, report); err != nil {
		return err
	}
	r.sent = sent
	r.sentAt = time.Now()
	return nil
}

// listImages returns the images of the pods and of the runtime, then those of CronJobs, and then those of finished Jobs, as far
// as they fit into a report.
func (a *Agent) listImages(ctx context.Context) []admin.RunningImage {
	images := slices.Clone(a.reporter.pods)
	for _, name := range a.listRuntimeImages() {
		images = append(images, admin.RunningImage{Name: name})
	}
	images = mergeImages(images, a.reporter.cronJobs, a.reporter.finished)
	var err error
	if len(images) > admin.MaxReportedImages {
		images = images[:admin.MaxReportedImages]
		err = fmt.Errorf("a report has at most %d", admin.MaxReportedImages)
	}
	a.logIfNew(ctx, "some images of this Kubernetes node are not reported", err)
	return images
}

// refreshCluster reads how many machines should have an agent. It fails only while the cluster has no name yet, because
// a machine that reported under two names would count twice.
func (a *Agent) refreshCluster(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, k := &a.reporter, a.cfg.Kubernetes
	r.cluster = cmp.Or(r.cluster, a.cfg.Cluster)
	if r.cluster == "" {
		namespace, err := k.Get(ctx, "/api/v1/namespaces/"+k.Namespace)
		if err == nil && namespace.StatusCode != http.StatusOK && namespace.StatusCode != http.StatusForbidden { // the role need not allow this
			err = namespace.Refusal()
		}
		if err != nil {
			return fmt.Errorf("read the namespace %s: %w", k.Namespace, err)
		}
		r.cluster = cmp.Or(namespace.Metadata.UID, k.Namespace)
	}
	if a.cfg.DaemonSet != "" {
		set, err := k.Get(ctx, "/apis/apps/v1/namespaces/"+k.Namespace+"/daemonsets/"+url.PathEscape(a.cfg.DaemonSet))
		if err == nil && set.StatusCode == http.StatusOK {
			r.expected = set.Status.DesiredNumberScheduled
		}
	}
	return nil
}
