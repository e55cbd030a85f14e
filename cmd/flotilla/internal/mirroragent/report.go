package mirroragent

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
	"github.com/flotilla-registry/flotilla/node/backoff"
	"github.com/flotilla-registry/flotilla/node/network"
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
	pods       []admin.RunningImage
	hasPods    bool
	cluster    string
	expected   int
	sent       admin.MachineReport
	sentAt     time.Time
	lastErrors map[string]string // by the message with which they were logged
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
	for isRunning := a.cfg.Machine != ""; isRunning; isRunning = backoff.Sleep(ctx, min(a.cfg.Interval, reportInterval)) {
		a.refreshAndReport(ctx)
	}
}

func (a *Agent) refreshAndReport(ctx context.Context) {
	a.logIfNew(ctx, "cannot list the pods of this machine", a.refreshPods(ctx))
	a.logIfNew(ctx, "cannot tell the mesh what this machine runs", a.sendReportIfDue(ctx))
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
	if err == nil {
		a.reporter.pods = listPodImages(pods)
		a.reporter.hasPods = true
	}
	return err
}

// sendReportIfDue sends nothing until the pods have been listed once: an empty report would say that all is held.
func (a *Agent) sendReportIfDue(ctx context.Context) error {
	r := &a.reporter
	mesh := r.mesh.Load()
	if mesh == nil || !r.hasPods {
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
	err := mesh.ReportMachine(ctx, report)
	if client.StatusCode(err) == http.StatusNotFound {
		err = fmt.Errorf("%w; the node may run an earlier release", err)
	} else if err != nil {
		return err
	}
	r.sent = sent
	r.sentAt = time.Now()
	return err
}

// listImages returns the images of the pods and of the runtime, sorted and within the limits of a report.
func (a *Agent) listImages(ctx context.Context) []admin.RunningImage {
	images := slices.Clone(a.reporter.pods)
	for _, name := range a.listRuntimeImages() {
		images = append(images, admin.RunningImage{Name: name})
	}
	for i := range images {
		images[i].Name = admin.Truncate(images[i].Name, maxImageNameSize)
		images[i].Platform = runtime.GOOS + "/" + runtime.GOARCH
	}
	slices.SortFunc(images, func(a, b admin.RunningImage) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Digest, b.Digest))
	})
	var err error
	images = slices.Compact(images)
	if len(images) > admin.MaxReportedImages {
		images = images[:admin.MaxReportedImages]
		err = fmt.Errorf("a report has at most %d", admin.MaxReportedImages)
	}
	a.logIfNew(ctx, "some images of this machine are not reported", err)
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

// listPodImages returns the images of the pods that have not finished, with repetitions.
func listPodImages(pods []kubeapi.Pod) (images []admin.RunningImage) {
	for _, p := range pods {
		if p.Status.Phase == "Succeeded" || p.Status.Phase == "Failed" {
			continue
		}
		statuses := map[string]kubeapi.ContainerStatus{}
		for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses, p.Status.EphemeralContainerStatuses) {
			statuses[s.Name] = s
		}
		for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers, p.Spec.EphemeralContainers) {
			images = append(images, withRunningDigest(admin.RunningImage{Name: c.Image}, statuses[c.Name].ImageID))
		}
		for _, v := range p.Spec.Volumes {
			if v.Image.Reference != "" {
				images = append(images, admin.RunningImage{Name: v.Image.Reference})
			}
		}
	}
	return images
}

// withRunningDigest adds the digest in imageID, if that is a manifest of the image's repository. The ID of an imported image
// is the digest of its config. A runtime that has one image under two names may give the other, whose manifest can differ.
func withRunningDigest(image admin.RunningImage, imageID string) admin.RunningImage {
	host, name, err := image.ParseName()
	idHost, id, idErr := admin.RunningImage{Name: strings.TrimPrefix(imageID, "docker-pullable://")}.ParseName()
	if cmp.Or(err, idErr) == nil && host == idHost && name.Repo == id.Repo {
		image.Digest = id.Digest
	}
	return image
}
