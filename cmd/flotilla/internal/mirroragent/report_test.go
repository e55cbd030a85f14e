package mirroragent

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
)

const podsOfM1 = `{"kind":"PodList","items":[
{"spec":{"initContainers":[{"name":"i1","image":"busybox"},{"name":"i2","image":"quay.io/a/imported:1"}],
  "containers":[{"name":"c","image":"nginx:1.27"},{"name":"alias","image":"quay.io/a/alias:1"}],
  "ephemeralContainers":[{"name":"e","image":"localhost:5000/debug"}],"volumes":[{"image":{"reference":"quay.io/a/model:1"}},{"emptyDir":{}}]},
 "status":{"phase":"Running",
  "initContainerStatuses":[{"name":"i2","imageID":"SUM"},{"name":"i1","imageID":"docker-pullable://busybox@SUM"}],
  "containerStatuses":[{"name":"alias","imageID":"quay.io/b/other@SUM"},{"name":"c","imageID":"docker.io/library/nginx@SUM"}]}},
{"spec":{"containers":[{"name":"c","image":"localhost:5000/debug"}]},"status":{"phase":"Pending"}}]}`

const endedJobPods = `{"kind":"PodList","metadata":{"resourceVersion":"7"},"items":[
{"metadata":{"ownerReferences":[{"kind":"Job"}]},"spec":{"containers":[{"name":"c","image":"batch"}]},"status":{"phase":"Succeeded"}}]}`

const unscheduledPods = `{"items":[
{"metadata":{"namespace":"shop","name":"pay"},"spec":{"containers":[{"name":"c","image":"pay:2"}]},"status":{"phase":"Pending"}}],
"kind":"PodList"}`

// startPodAPI serves podsOfM1 and cronJobs, or an error while isDown is set.
func startPodAPI(t *testing.T, sum digest.Digest, isDown, allowsCronJobs *atomic.Bool) *kubeapi.Client {
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case isDown.Load():
			http.Error(w, `{"kind":"Status","status":"Failure"}`, http.StatusServiceUnavailable)
		case r.FormValue("fieldSelector") == "spec.nodeName=,status.phase=Pending":
			fmt.Fprint(w, unscheduledPods)
		case r.FormValue("labelSelector") == "job-name":
			fmt.Fprint(w, endedJobPods)
		case r.FormValue("fieldSelector") == "spec.nodeName=m1,status.phase!=Succeeded,status.phase!=Failed":
			fmt.Fprint(w, strings.ReplaceAll(podsOfM1, "SUM", sum.String()))
		case r.URL.Path == "/apis/batch/v1/cronjobs" && allowsCronJobs.Load():
			fmt.Fprint(w, cronJobs)
		case r.URL.Path == "/apis/batch/v1/cronjobs":
			http.Error(w, `{"kind":"Status","status":"Failure"}`, http.StatusForbidden)
		case r.URL.Path == "/api/v1/namespaces/ns":
			fmt.Fprint(w, `{"kind":"Namespace","metadata":{"uid":"u1"},"status":{"phase":"Active"}}`)
		default:
			fmt.Fprint(w, `{"kind":"DaemonSet","status":{"desiredNumberScheduled":3}}`)
		}
	}))
	t.Cleanup(api.Close)
	ca, token := filepath.Join(t.TempDir(), "ca.crt"), filepath.Join(t.TempDir(), "token")
	for file, content := range map[string][]byte{ca: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: api.Certificate().Raw}), token: []byte("t")} {
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return &kubeapi.Client{Server: api.URL, CAFile: ca, Namespace: "ns", TokenFiles: []string{token}}
}

func TestReportHasThePodsImagesAlsoWhileTheAPIIsDown(t *testing.T) {
	reports := make(chan admin.MachineReport, 10)
	mesh := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var report admin.MachineReport
		_ = json.NewDecoder(r.Body).Decode(&report) // the comparison shows a failure
		reports <- report
		fmt.Fprint(w, "{}")
	}))
	defer mesh.Close()
	var isDown atomic.Bool
	sum := digest.FromString("running")
	api := startPodAPI(t, sum, &isDown, new(atomic.Bool))
	a := New(Config{Machine: "m1", DaemonSet: "agents", Kubernetes: api, Log: slog.New(slog.DiscardHandler)})
	server, _ := url.Parse(mesh.URL)
	a.reporter.connectTo(runtimeconfig.Setup{Nodes: []*url.URL{server}})
	countReports := func(isAPIDown bool) int {
		isDown.Store(isAPIDown)
		a.refreshAndReport(t.Context())
		return len(reports)
	}
	if countReports(true) != 0 || countReports(false) != 1 || countReports(false) != 2 || countReports(false) != 2 {
		t.Fatalf("%d reports; want none without the cluster's name, one for the pods, and one for the Jobs", len(reports))
	}
	<-reports
	a.reporter.sentAt = (time.Time{})
	if countReports(true) != 2 {
		t.Fatal("no report while the API is down")
	}
	want := admin.MachineReport{Cluster: "u1", Machine: "m1", Expected: 3, Images: []admin.RunningImage{
		{Name: "busybox", Digest: sum}, {Name: "localhost:5000/debug", State: admin.ContainerUnready},
		{Name: "nginx:1.27", Digest: sum, State: admin.ContainerUnready},
		{Name: "pay:2", State: admin.ContainerUnready, Pod: "shop/pay", Phase: admin.PodUnscheduled},
		{Name: "quay.io/a/alias:1", AliasDigest: sum, AliasName: "quay.io/b/other", State: admin.ContainerUnready},
		{Name: "quay.io/a/imported:1"}, {Name: "quay.io/a/model:1"}, {Name: "batch", Phase: admin.PodEnded},
	}}
	want.Verdict, want.Cause = a.readVerdict()
	for i := range want.Images {
		want.Images[i].Platform = runtime.GOOS + "/" + runtime.GOARCH
	}
	for range 2 {
		if got := <-reports; !reflect.DeepEqual(got, want) {
			t.Errorf("got  %+v\nwant %+v", got, want)
		}
	}

	a.reporter.podsListed = time.Now().Add(-time.Minute)
	if countReports(true) != 1 {
		t.Fatal("no report after the API has been down for a minute")
	}
	for i := range want.Images {
		want.Images[i].State = ""
	}
	want.Verdict = admin.MachineSilent
	want.Cause = `its agent cannot list the pods: the Kubernetes API answered 503 Service Unavailable: ""`
	if got := <-reports; !reflect.DeepEqual(got, want) {
		t.Errorf("after a minute without the API, got %+v\nwant silence and no states: %+v", got, want)
	}
}
