package mirroragent

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/network"
)

const (
	// reportInterval is the time after which an unchanged report is sent again. The mesh forgets one after five minutes.
	reportInterval = 30 * time.Second
	// maxImageNamesSize is above the size of any valid image name, and keeps one pod from making the report too large.
	maxImageNamesSize = 720
)

// reporter tells the mesh what the machine runs. It has its own goroutine, so that neither a slow Kubernetes API nor a
// refused report delays the files or affects the readiness.
type reporter struct {
	mesh atomic.Pointer[client.Client] // nil until the agent knows where the mesh is

	// These belong to the goroutine of runReports. What Kubernetes said last is kept while its API is down.
	pods        []admin.RunningImage
	unscheduled []admin.RunningImage // of the last list, which pods has too
	ended       []admin.RunningImage // of the pods of Jobs
	podsErr     error                // why the last list has failed
	podsListed  time.Time            // zero until the pods have been listed
	nextReady   time.Time            // when a further container counts as ready; zero if none will
	cronJobs    []admin.RunningImage
	jobsDue     time.Time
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
	if a.reporter.cluster != "" && !time.Now().Before(a.reporter.jobsDue) { // the cluster's size is known once it has a name
		a.reporter.jobsDue = time.Now().Add(jobsInterval)
		a.logIfNew(ctx, "cannot list the pods of Jobs that have ended, so the mesh may not keep their images", a.refreshEndedJobs(ctx))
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
	r := &a.reporter
	own, unscheduled, err := a.listPods(ctx)
	r.podsErr = err
	if err != nil {
		return err
	}

	var waiting []admin.RunningImage
	for _, p := range unscheduled {
		waiting = append(waiting, listUnplacedImages(p)...)
	}

	// A pod that has just got a machine counts once more, because that machine's agent may not have seen it yet.
	r.pods = mergeImages(listImagesOfPods(own), waiting, r.unscheduled)
	r.unscheduled = mergeImages(waiting)
	r.podsListed = time.Now()
	r.nextReady = findNextReadyTime(own)
	return nil
}

func (a *Agent) listPods(ctx context.Context) (own, unscheduled []kubeapi.Pod, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	// In the other order, both lists would miss a pod that gets this machine in between.
	if isCronJobReporter(a.cfg.Machine, a.reporter.expected) {
		if unscheduled, err = a.cfg.Kubernetes.ListUnscheduledPods(ctx); err != nil {
			return nil, nil, err
		}
	}
	own, err = a.cfg.Kubernetes.ListPods(ctx, a.cfg.Machine)
	return own, unscheduled, err
}

// buildReport returns the report without the cluster's name and size.
func (a *Agent) buildReport(ctx context.Context) admin.MachineReport {
	r := &a.reporter
	report := admin.MachineReport{Machine: a.cfg.Machine}
	report.Verdict, report.Cause = a.readVerdict()
	if !r.podsListed.IsZero() {
		report.Images = a.listImages(ctx)
	}
	if r.podsErr == nil || time.Since(r.podsListed) <= reportInterval {
		return report
	}

	// The mesh must go on keeping the images, but what runs is no longer known.
	report.Verdict = admin.MachineSilent
	report.Cause = "its agent cannot list the pods: " + r.podsErr.Error()
	for i := range report.Images {
		report.Images[i].State = ""
	}
	return report
}

func (a *Agent) sendReportIfDue(ctx context.Context) error {
	r := &a.reporter
	mesh := r.mesh.Load()
	if mesh == nil {
		return nil
	}
	report := a.buildReport(ctx)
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

// listImages returns the images of the pods and of the runtime, then those of CronJobs, and then those of ended Jobs, as far
// as they fit into a report.
func (a *Agent) listImages(ctx context.Context) []admin.RunningImage {
	var ofRuntime []admin.RunningImage
	for _, name := range a.listRuntimeImages() {
		ofRuntime = append(ofRuntime, admin.RunningImage{Name: name})
	}
	images := mergeImages(a.reporter.pods, ofRuntime, a.reporter.cronJobs, a.reporter.ended)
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

		// The role need not allow this. But if it does not allow the pods either, it may be broken only for now.
		isOptional := namespace.StatusCode == http.StatusForbidden && !r.podsListed.IsZero()
		if err == nil && namespace.StatusCode != http.StatusOK && !isOptional {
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
