package mirroragent

import (
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const cronJobs = `{"kind":"CronJobList","items":[
{"metadata":{"namespace":"ns","name":"close"},"spec":{"suspend":true,"jobTemplate":{"spec":{"template":{"spec":{
  "initContainers":[{"image":"init"}],"containers":[{"image":"monthly"}]}}}}}},
{"spec":{"jobTemplate":{"spec":{"template":{"spec":{"containers":[{"image":"other-os"}],"nodeSelector":{"kubernetes.io/os":"plan9"}}}}}}},
{"spec":{"jobTemplate":{"spec":{"template":{"spec":{"containers":[{"image":"mainframe"}],"affinity":{"nodeAffinity":{
  "requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[
    {"matchExpressions":[{"key":"kubernetes.io/arch","operator":"In","values":["s390x"]}]}]}}}}}}}}}]}`

func TestCronJobsAreReportedIfTheRoleAllowsIt(t *testing.T) {
	var isDown, allowsCronJobs atomic.Bool
	api := startPodAPI(t, digest.FromString("running"), &isDown, &allowsCronJobs)
	a := New(Config{Machine: "m1", Kubernetes: api, Log: slog.New(slog.DiscardHandler)})
	a.reporter.cluster = "shop"
	refresh := func() []admin.RunningImage {
		a.reporter.jobsDue = time.Time{}
		a.refreshAndReport(t.Context())
		return a.listImages(t.Context())
	}
	ofPods := refresh()
	own := runtime.GOOS + "/" + runtime.GOARCH
	want := slices.Insert(slices.Clone(ofPods), len(ofPods)-1, // the last is that of an ended Job
		admin.RunningImage{Name: "init", Platform: own, Pod: "ns/close", Phase: admin.PodTemplate},
		admin.RunningImage{Name: "mainframe", Platform: runtime.GOOS + "/s390x", Phase: admin.PodTemplate},
		admin.RunningImage{Name: "monthly", Platform: own, Pod: "ns/close", Phase: admin.PodTemplate})
	allowsCronJobs.Store(true)
	for _, isAPIDown := range []bool{false, true} {
		isDown.Store(isAPIDown)
		if got := refresh(); !slices.Equal(got, want) {
			t.Errorf("got  %+v\nwant %+v", got, want)
		}
	}
}

func TestFewAgentsListTheCronJobs(t *testing.T) {
	for _, machines := range []int{1, 20, 300, 5000} {
		reporters := 0
		for i := range machines {
			if isCronJobReporter(fmt.Sprint("worker-", i), machines) {
				reporters++
			}
		}
		if reporters < min(machines, 5) || reporters > 40 {
			t.Errorf("%d of %d agents list them", reporters, machines)
		}
	}
}
