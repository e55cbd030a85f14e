package running

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

const appRepo = "r.example/app"

// indexCatalog has one index in appRepo, under the tag v1. It lists the digests of "amd64" and "arm64", which are absent.
type indexCatalog struct{ oneMember }

func encodeIndex() []byte {
	var children []string
	for _, arch := range []string{"amd64", "arm64"} {
		const child = `{"mediaType":%q,"digest":%q,"size":1,"platform":{"os":"linux","architecture":%q}}`
		children = append(children, fmt.Sprintf(child, oci.TypeImage, digest.FromString(arch), arch))
	}
	return fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, oci.TypeIndex, strings.Join(children, ","))
}

// digestNamed returns the digest of name, or for "index" that of the index.
func digestNamed(name string) digest.Digest {
	if name == "index" {
		return digest.FromBytes(encodeIndex())
	}
	return digest.FromString(name)
}

func digestsNamed(names string) (digests []digest.Digest) {
	for name := range strings.FieldsSeq(names) {
		digests = append(digests, digestNamed(name))
	}
	return digests
}

func (indexCatalog) TagHere(repo, tag string) (details metadata.TagDetails, _ error) {
	if repo == appRepo && tag == "v1" {
		details.Digest = digestNamed("index")
	}
	return details, nil
}

func (indexCatalog) ManifestHere(repo string, d digest.Digest) (m metadata.Manifest, _ error) {
	if repo != appRepo || d != digestNamed("index") {
		return m, oci.ErrManifestUnknown
	}
	m.Digest = d
	m.MediaType = oci.TypeIndex
	m.Body = encodeIndex()
	m.Size = int64(len(m.Body))
	return m, nil
}

// newClusterFixture returns a fixture that blocks the named manifests in appRepo, and in images without a repository.
func newClusterFixture(t *testing.T, blocked string) *fixture {
	f := newFixture(t)
	f.cfg.Catalog = indexCatalog{}
	f.cfg.Alive = func() []string { return nil }
	f.cfg.BlocksRevision = func() uint64 { return uint64(len(blocked)) }
	f.cfg.CheckUnblocked = func(repo string, d digest.Digest) error {
		if slices.Contains(digestsNamed(blocked), d) && (repo == appRepo || strings.Contains(blocked, "foreign")) {
			return oci.NewBlockedError(d, "CVE")
		}
		return nil
	}
	return f
}

// reportPods reports for a machine of a cluster with the expected size. Only the host r.example has repositories.
func (f *fixture) reportPods(machine string, expected int, pods ...admin.RunningImage) {
	f.t.Helper()
	r := admin.MachineReport{Machine: machine, Expected: expected, Verdict: admin.MachineUsesMesh, Images: pods}
	err := f.RecordReport("machines", r, func(host, name string) (string, error) {
		if host != "r.example" {
			return "", oci.ErrDenied
		}
		return host + "/" + name, nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
}

// reportSilence reports as an agent that has never been able to list the pods.
func (f *fixture) reportSilence(machine string) {
	f.t.Helper()
	r := admin.MachineReport{Machine: machine, Expected: 1, Verdict: admin.MachineSilent, Cause: "403 Forbidden"}
	if err := f.RecordReport("machines", r, nil); err != nil {
		f.t.Fatal(err)
	}
}

// newPod returns an image on linux/arm64. manifest is a name for digestNamed, or "".
func newPod(name, manifest, state string) admin.RunningImage {
	pod := admin.RunningImage{Name: name, Platform: "linux/arm64", State: state}
	if manifest != "" {
		pod.Digest = digestNamed(manifest)
	}
	return pod
}

func TestWhichContainersAMachineHas(t *testing.T) {
	const v1, ready, unready = appRepo + ":v1", admin.ContainerReady, admin.ContainerUnready
	type pods = []admin.RunningImage
	container := func(evidence Evidence, state string) Container {
		return Container{Repo: appRepo, Tag: "v1", Manifests: digestsNamed("index arm64"), Evidence: evidence, State: state, Pod: "a pod on m"}
	}
	good := newPod(v1, "index", ready)
	ended := newPod(v1, "other", "")
	ended.Phase = admin.PodEnded

	for name, row := range map[string]struct {
		pods pods
		want []Container
	}{
		"an index with its platform": {pods{good}, []Container{container(Named, ready)}},
		"the same image twice":       {pods{good, good}, []Container{container(Named, ready), container(Named, ready)}},
		"an image that is absent":    {pods{newPod(v1, "other", unready)}, []Container{container(Assumed, unready)}},
		"no digest":                  {pods{newPod(v1, "", unready)}, []Container{container(Assumed, unready)}},
		"an unknown state":           {pods{newPod(v1, "", "Ready")}, []Container{container(Assumed, unready)}},
		"an agent without states":    {pods{newPod(v1, "", "")}, []Container{container(Assumed, "")}},
		"only an ended Job":          {pods{ended}, nil},
		"a Job beside a pod":         {pods{newPod(v1, "other", ""), good}, []Container{container(Named, ready)}},
		"a refused image":            {pods{newPod("other.example/app:v1", "index", ready), good}, []Container{container(Named, ready)}},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f := newClusterFixture(t, "")
				f.reportPods("m", 1, row.pods...)
				for i := range row.want {
					row.want[i].Reported = f.now
				}
				f.now = f.now.Add(time.Second)

				got, hasAgents := f.ListContainers(t.Context())

				got.Imported = nil // see TestAnImportIsKnownInAnyStateUntilItsPodEnds
				if want := (Containers{All: row.want}); !reflect.DeepEqual(got, want) || !hasAgents {
					t.Errorf("the containers are %+v, with agents: %t; want %+v", got, hasAgents, want)
				}
			})
		})
	}
}

func TestWhichRunningImagesAreBlocked(t *testing.T) {
	const v1, foreign = appRepo + ":v1", "other.example/app:v1"
	withAlias := func(name, alias string) admin.RunningImage {
		pod := newPod(name, "", "")
		pod.AliasDigest = digestNamed(alias)
		return pod
	}

	for name, row := range map[string]struct {
		pod           admin.RunningImage
		blocked, want string
	}{
		"the index":                      {newPod(v1, "index", ""), "index", "index"},
		"its platform":                   {newPod(v1, "index", ""), "arm64", "arm64"},
		"another platform":               {newPod(v1, "index", ""), "amd64", ""},
		"a tag without a digest":         {newPod(v1, "", ""), "arm64", "arm64"},
		"the tag of an imported image":   {newPod(v1, "made up", ""), "index", "index"},
		"an alias that the mesh lacks":   {withAlias(v1, "old"), "old", "old"},
		"a refused image":                {newPod(foreign, "foreign", ""), "foreign", "foreign"},
		"a refused image with its alias": {withAlias(foreign, "foreign"), "foreign", "foreign"},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f := newClusterFixture(t, row.blocked)
				f.reportPods("m", 1, row.pod)

				got, _ := f.ListContainers(t.Context())

				if want := digestsNamed(row.want); !slices.Equal(got.Blocked, want) {
					t.Errorf("with a block of %s, the blocked manifests are %v, want %v", row.blocked, got.Blocked, want)
				}
				if isAsked := len(f.statusWanted) > 0; isAsked != (row.want != "") {
					t.Errorf("a new assessment is wanted: %t, want it only for a count that differs from the last", isAsked)
				}
			})
		})
	}
}

func TestAKnownBlockedImageAsksForNoNewAssessment(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "bad")
		f.reportPods("m", 1, newPod(appRepo+":v1", "bad", ""))
		var last assessment
		last.list.Summary.Blocked = 1
		f.status.Store(cached.Entry[assessment]{Value: last})

		if got, _ := f.ListContainers(t.Context()); len(got.Blocked) != 1 || len(f.statusWanted) > 0 {
			t.Errorf("blocked are %v, and %d assessments are wanted; want one image and none", got.Blocked, len(f.statusWanted))
		}
	})
}

func TestABlockedImageCountsUntilItsMachineDeniesIt(t *testing.T) {
	bad := newPod(appRepo+":v1", "bad", admin.ContainerReady)
	good := newPod(appRepo+":v1", "good", admin.ContainerReady)
	ended := newPod(appRepo+":v1", "bad", "")
	ended.Phase = admin.PodEnded
	restart := func(f *fixture) { f.Service = New(f.cfg) }

	for name, row := range map[string]struct {
		then                               func(*fixture)
		containers                         int
		isBlocked, isPartial, awaitsAgents bool
	}{
		"it runs":           {func(*fixture) {}, 1, true, false, false},
		"it was replaced":   {func(f *fixture) { f.reportPods("a", 1, good) }, 1, false, false, false},
		"a silent machine":  {func(f *fixture) { f.now = f.now.Add(time.Hour); f.reportPods("b", 2, good) }, 1, true, true, false},
		"a restart":         {restart, 0, false, true, true},
		"its pod has ended": {func(f *fixture) { f.reportPods("a", 1, good, ended) }, 1, false, false, false},
		"its agent restarts without the right to list pods": {
			func(f *fixture) { f.now = f.now.Add(time.Hour); f.reportSilence("a") }, 0, true, true, false,
		},
		"no report long after a restart": {
			func(f *fixture) { restart(f); f.now = f.now.Add(time.Hour) }, 0, false, true, true,
		},
		"all have reported since a restart": {
			func(f *fixture) { restart(f); f.reportPods("a", 1, good) }, 1, false, false, false,
		},
		"some have reported since a restart": {
			func(f *fixture) { restart(f); f.now = f.now.Add(silenceTimeout - 1); f.reportPods("b", 2, good) }, 1, false, true, true,
		},
		"the others have had time to report": {
			func(f *fixture) { restart(f); f.now = f.now.Add(silenceTimeout); f.reportPods("b", 2, good) }, 1, false, true, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f := newClusterFixture(t, "bad")
				if _, hasAgents := f.ListContainers(t.Context()); hasAgents {
					t.Error("a mesh without reports has agents, want none")
				}
				f.reportPods("a", 1, bad)
				f.StoreReports(t.Context())
				f.ListContainers(t.Context())

				row.then(f)
				got, _ := f.ListContainers(t.Context())

				isPartial := got.Silence != ""
				if got.AwaitsAgents != row.awaitsAgents {
					t.Errorf("the agents are awaited: %t, want %t", got.AwaitsAgents, row.awaitsAgents)
				}
				if len(got.All) != row.containers || (len(got.Blocked) > 0) != row.isBlocked || isPartial != row.isPartial {
					t.Errorf("got %+v; want %d containers, a blocked image: %t, partial: %t", got, row.containers, row.isBlocked, row.isPartial)
				}
			})
		})
	}
}

func TestOnlyAValidDigestWithoutAnImageIsAnAlias(t *testing.T) {
	s := &Service{cfg: Config{Catalog: indexCatalog{}}}
	resolve := func(string, string) (string, error) { return appRepo, nil }
	pods := []admin.RunningImage{newPod("app:v1", "index", ""), {Name: "app:v1", AliasDigest: "sha256:0"}}
	for i, got := range s.parseImages(pods, resolve) {
		if got.AliasDigest != "" || got.Name != "app:v1" {
			t.Errorf("%+v gives %+v, want its name and no alias", pods[i], got)
		}
	}
}

func TestMembersExchangeTheNewestReportOfEachMachine(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "")
		first, second := newPod(appRepo+":v1", "", ""), newPod(appRepo+":v2", "", "")
		f.reportPods("a", 2, first, second)
		f.reportPods("b", 2, second)
		f.fetches.states = map[image]fetchState{{Tag: "failed"}: {failure: "denied"}, {Tag: "fetched"}: {}}
		f.now = f.now.Add(time.Minute)

		view := f.buildMemberView()
		if len(view.Images) != 2 {
			t.Errorf("the view has the images %+v, want each once", view.Images)
		}

		// The other member's clock differs, and it has an older report of a and a newer one of b.
		now := time.Unix(1000, 0)
		all := meshView{reports: map[machineID]*report{}, failures: map[image]string{}}
		a, b := machineID{Account: "machines", Name: "a"}, machineID{Account: "machines", Name: "b"}
		all.merge(memberView{Images: view.Images[:1], Machines: []machineView{
			{machineState{machineID: a}, 2 * time.Minute, nil, nil},
			{machineState{machineID: b}, time.Second, []int{-1, 0, 1}, nil},
		}}, now)
		all.merge(view, now)

		got := all.reports[a]
		if len(got.images) != 2 || got.images[0].Tag != "v1" || got.images[1].Tag != "v2" || got.Expected != 2 || now.Sub(got.received) != time.Minute {
			t.Errorf("the report of a is %+v, want the one of a minute ago with v1 and v2", got)
		}
		if got := all.reports[b]; len(got.images) != 1 || now.Sub(got.received) != time.Second {
			t.Errorf("the report of b is %+v, want the one of a second ago with its one valid image", got)
		}
		if len(all.failures) != 1 || all.failures[image{Tag: "failed"}] != "denied" {
			t.Errorf("the failures are %v, want only that of the tag failed", all.failures)
		}

		f.cfg.IsLeader = func() bool { return false }
		if got := f.buildMemberView().Failures; len(got) > 0 {
			t.Errorf("a former leader tells the failures %v, want none", got)
		}
	})
}

func TestWithoutTheUnionABlockedImageIsStillFoundInTheReports(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "bad")
		f.cfg.Settings = unreadableSettings{f.cfg.Settings}
		f.Service = New(f.cfg)
		f.reportPods("m", 2, newPod(appRepo+":v1", "bad", ""))

		if got, _ := f.ListContainers(t.Context()); !slices.Equal(got.Blocked, digestsNamed("bad")) {
			t.Errorf("the blocked manifests are %v, want the reported one", got.Blocked)
		}
	})
}

func TestSilenceNamesItsMachinesAndTheAgentsError(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "")
		good := newPod(appRepo+":v1", "index", admin.ContainerReady)
		expect := func(want string) {
			t.Helper()
			if got, _ := f.ListContainers(t.Context()); got.Silence != want {
				t.Errorf("the silence is explained by %q, want %q", got.Silence, want)
			}
		}
		f.reportPods("a", 2, good)
		f.reportPods("b", 2, good)
		expect("")

		f.now = f.now.Add(silenceTimeout)
		f.reportPods("a", 2, good)
		expect("Kubernetes node b does not report")

		// This report counts only one machine, and that must not hide it.
		f.now = f.now.Add(time.Second)
		f.reportSilence("b")
		expect("Kubernetes node b: 403 Forbidden")
	})
}

func TestMembersExchangeThePodsOfOnlyTheFirstMachines(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "bad")
		for _, machine := range listNames("m", 9) {
			pod := newPod(appRepo+":v1", "bad", "")
			pod.Pod = "shop/till-" + machine
			f.reportPods(machine, 9, pod)
		}

		view := f.buildMemberView()
		got, _ := f.ListContainers(t.Context())

		want := []string{"pod shop/till-m0 on m0", "pod shop/till-m1 on m1", "pod shop/till-m2 on m2"}
		if len(view.Images) != 1 || len(view.Machines[maxNamedMachines].Pods) > 0 || !slices.Equal(got.BlockedPods, want) {
			t.Errorf("the view is %+v, and the blocked pods are %q; want one image, and only %q", view, got.BlockedPods, want)
		}
	})
}
