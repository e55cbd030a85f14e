package mirroragent

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"runtime"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
)

const (
	// jobsInterval is the time between two lists of the CronJobs, and of the pods of Jobs that have ended.
	jobsInterval = time.Minute
	// cronJobReporters is about how many agents of a cluster list its CronJobs and unscheduled pods, which belong to no
	// machine. All agents of a large cluster would burden its API, and exceed the mesh's limit for an account.
	// The chance that none does is below 1e-8.
	cronJobReporters = 20
)

// isCronJobReporter decides by a machine's name, so that the agents need no election.
func isCronJobReporter(machine string, machines int) bool {
	sum := sha256.Sum256([]byte(machine))
	return binary.BigEndian.Uint64(sum[:])%uint64(max(machines, 1)) < cronJobReporters
}

// refreshCronJobs reads which images the CronJobs will run. Suspended ones count, because they are often started by hand.
func (a *Agent) refreshCronJobs(ctx context.Context) error {
	r := &a.reporter
	if !isCronJobReporter(a.cfg.Machine, r.expected) {
		r.cronJobs = nil
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	jobs, err := a.cfg.Kubernetes.ListCronJobs(ctx)
	if err == nil {
		r.cronJobs = listCronJobImages(jobs)
	}
	return err
}

// refreshEndedJobs reads the images of the Jobs that have ended here, because a short one may never be seen while it runs.
func (a *Agent) refreshEndedJobs(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	pods, err := a.cfg.Kubernetes.ListEndedJobPods(ctx, a.cfg.Machine)
	if err == nil {
		a.reporter.ended = mergeImages(listImagesOfPods(pods))
	}
	return err
}

func listCronJobImages(jobs []kubeapi.CronJob) (images []admin.RunningImage) {
	for _, job := range jobs {
		pod := job.Spec.JobTemplate.Spec.Template
		pod.Metadata.Namespace = job.Metadata.Namespace
		pod.Metadata.Name = job.Metadata.Name
		images = append(images, listUnplacedImages(pod)...)
	}
	return images
}

// listUnplacedImages returns the images of a pod without a machine: for this machine's platform, or for another architecture if
// the pod requires that.
func listUnplacedImages(pod kubeapi.Pod) (images []admin.RunningImage) {
	architectures := []string{runtime.GOARCH, "amd64", "arm64", "arm", "ppc64le", "s390x", "riscv64"}
	i := slices.IndexFunc(architectures, func(name string) bool { return pod.Spec.AllowsNodeLabel("kubernetes.io/arch", name) })
	if i < 0 || !pod.Spec.AllowsNodeLabel("kubernetes.io/os", runtime.GOOS) {
		return nil
	}
	for _, image := range listPodImages(pod) {
		image.Platform = runtime.GOOS + "/" + architectures[i]
		image.Phase = cmp.Or(image.Phase, admin.PodUnscheduled)
		images = append(images, image)
	}
	return images
}
