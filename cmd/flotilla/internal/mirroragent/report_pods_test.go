package mirroragent

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
)

const readyPod = `{"metadata":{"namespace":"shop","name":"till"},"spec":{"containers":[{"name":"c","image":"till"}]},
"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True","lastTransitionTime":"EARLIER"}],
"containerStatuses":[{"name":"c","ready":true,"state":{"running":{"startedAt":"EARLIER"}}}]}}`

// decodePod returns readyPod with some pairs of texts replaced.
func decodePod(t *testing.T, changes ...string) (p kubeapi.Pod) {
	t.Helper()
	times := strings.NewReplacer(
		"EARLIER", time.Now().Add(-time.Hour).Format(time.RFC3339),
		"LATELY", time.Now().Add(-5*time.Second).Format(time.RFC3339),
	)
	if err := json.Unmarshal([]byte(times.Replace(strings.NewReplacer(changes...).Replace(readyPod))), &p); err != nil {
		t.Fatal(err)
	}
	return p
}

func TestStateOfAContainer(t *testing.T) {
	const ready, unready = admin.ContainerReady, admin.ContainerUnready
	for name, row := range map[string]struct {
		changes []string
		want    string
	}{
		"ready for long":      {nil, ready},
		"not ready":           {[]string{`"ready":true`, `"ready":false`}, unready},
		"waiting":             {[]string{`"running"`, `"waiting"`}, unready},
		"just started":        {[]string{`"startedAt":"EARLIER"`, `"startedAt":"LATELY"`}, unready},
		"just became ready":   {[]string{`Time":"EARLIER"`, `Time":"LATELY"`}, unready},
		"the kubelet is dead": {[]string{`"True"`, `"False"`}, unready},
		"another condition":   {[]string{`"Ready","status":"True"`, `"PodResizePending","status":"False"`}, ready},
		"terminating":         {[]string{`"name":"till"`, `"deletionTimestamp":"LATELY"`}, ""},
		"of a Job":            {[]string{`"name":"till"`, `"ownerReferences":[{"kind":"Job"}]`}, ""},
		"a template":          {[]string{`"Running"`, `""`}, ""},
		"an init container":   {[]string{`"containers"`, `"initContainers"`}, ""},
		"a sidecar":           {[]string{`"containers":[{`, `"initContainers":[{"restartPolicy":"Always",`}, ready},
	} {
		if got := listPodImages(decodePod(t, row.changes...))[0].State; got != row.want {
			t.Errorf("%s: the state is %q, want %q", name, got, row.want)
		}
	}
}

func TestWorstStateOfAnImageCounts(t *testing.T) {
	for _, states := range [][]string{{"ready", "unready", "unready"}, {"unready", "ready", "unready"}, {"", "ready", "ready"}, {"ready", "", "ready"}} {
		merged := mergeImages([]admin.RunningImage{{Name: "a", State: states[0]}}, []admin.RunningImage{{Name: "a", State: states[1]}})
		if len(merged) != 1 || merged[0].State != states[2] {
			t.Errorf("%q and %q merge to %+v, want one image that is %s", states[0], states[1], merged, states[2])
		}
	}
}

func TestAgentWakesWhenAContainerCountsAsReady(t *testing.T) {
	a := &Agent{cfg: Config{Interval: time.Hour}}
	justReady := time.Now().Format(time.RFC3339)
	a.reporter.nextReady = findNextReadyTime([]kubeapi.Pod{
		decodePod(t, "EARLIER", justReady),
		decodePod(t, `Time":"EARLIER"`, `Time":"LATELY"`, "containerStatuses", "initContainerStatuses"),
		decodePod(t, "EARLIER", justReady),
		decodePod(t),
	})
	if delay := a.computeReportDelay(); delay > 25*time.Second || !a.reporter.nextReady.After(time.Now()) {
		t.Errorf("5 s after a sidecar became ready, the agent sleeps %s, want 25 s", delay)
	}
}

func TestADigestCountsOnlyForTheRepositoryThatTheRuntimeNames(t *testing.T) {
	sum := digest.FromString("manifest")
	for name, row := range map[string]struct {
		image, imageID string
		want           admin.RunningImage
	}{
		"the same name":   {image: "a.example/app", imageID: "a.example/app@", want: admin.RunningImage{Digest: sum}},
		"another host":    {image: "a.example/app", imageID: "b.example/app@", want: admin.RunningImage{AliasDigest: sum, AliasName: "b.example/app"}},
		"an invalid name": {image: "a.example/App", imageID: "b.example/app@"},
	} {
		pod := decodePod(t, `"containers"`, `"ephemeralContainers"`, `"image":"till"`, `"image":"`+row.image+`"`,
			`"containerStatuses":[{`, `"ephemeralContainerStatuses":[{"imageID":"`+row.imageID+sum.String()+`",`)
		row.want.Name = row.image
		row.want.Pod = "shop/till"
		if got := listPodImages(pod); !slices.Equal(got, []admin.RunningImage{row.want}) {
			t.Errorf("%s: the images are %+v, want %+v", name, got, row.want)
		}
	}
}

func TestAnImageHasEndedOrIsNeverPulledOnlyIfThatHoldsForAllItsPods(t *testing.T) {
	failed := decodePod(t, "Running", "Failed", `"name":"till"`, `"name":"a"`)
	job := decodePod(t, `"name":"till"`, `"name":"job","ownerReferences":[{"kind":"Job"}]`)
	local := decodePod(t, `"image":`, `"imagePullPolicy":"Never","image":`)
	for name, row := range map[string]struct {
		pods []kubeapi.Pod
		want admin.RunningImage
	}{
		"a failed pod":          {[]kubeapi.Pod{failed}, admin.RunningImage{Pod: "shop/a", Phase: admin.PodEnded}},
		"beside a running Job":  {[]kubeapi.Pod{failed, job}, admin.RunningImage{Pod: "shop/job"}},
		"a local image":         {[]kubeapi.Pod{local}, admin.RunningImage{Pod: "shop/till", State: admin.ContainerReady, NeverPulls: true}},
		"beside one that pulls": {[]kubeapi.Pod{local, job}, admin.RunningImage{Pod: "shop/till", State: admin.ContainerReady}},
	} {
		got := mergeImages(listImagesOfPods(row.pods))

		row.want.Name = "till"
		row.want.Platform = got[0].Platform
		if !slices.Equal(got, []admin.RunningImage{row.want}) {
			t.Errorf("%s: the images are %+v, want %+v", name, got, row.want)
		}
	}
}

func TestTheSameImagesMakeTheSameBoundedReport(t *testing.T) {
	images := []admin.RunningImage{{Name: "a", Digest: "2"}, {Name: "a", Digest: "1"}, {Name: "a", AliasDigest: "2"}, {Name: "a", AliasDigest: "1"},
		{Name: "a", Platform: "linux/386"}, {Name: "a", Platform: "linux/arm"}, {Name: strings.Repeat("b", 2*maxImageNamesSize)}}
	first := mergeImages(images)
	slices.Reverse(images)

	if second := mergeImages(images); !slices.Equal(first, second) || len(first[6].Name) >= 2*maxImageNamesSize {
		t.Errorf("two orders of the same images give %.20v and %.20v, want the same, with the long name cut", first, second)
	}
}

func TestAnOrdinaryContainerHasAReadyTimeToo(t *testing.T) {
	pod := decodePod(t, `Time":"EARLIER"`, `Time":"LATELY"`)

	if next := findNextReadyTime([]kubeapi.Pod{pod}); next.IsZero() {
		t.Error("a container that has just become ready wakes nobody, want a time")
	}
}
