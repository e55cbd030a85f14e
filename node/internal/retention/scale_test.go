//go:build unix

package retention

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

const (
	// maxDeletionCPUPerTag bounds the preview and the deletion of a whole repository.
	maxDeletionCPUPerTag = 1150 * time.Microsecond
	// maxEntriesPerPush is how many entries of a deletion may be committed while one push waits.
	maxEntriesPerPush = 10
	// maxPushTime catches a pass that blocks pushes while it commits nothing, such as during its scan.
	maxPushTime = time.Second
)

// TestScale removes nearly all tags of a large repository while a client pushes to it, and then deletes
// its images. make retention-scale sets FLOTILLA_RETENTION_TAGS, which also turns on the limits.
// The limits need the wall clock, because a pass takes no simulated time, and no push would fall inside it.
func TestScale(t *testing.T) {
	tags, _ := strconv.Atoi(os.Getenv("FLOTILLA_RETENTION_TAGS"))
	hasLimits := tags > 0
	if hasLimits {
		t.Setenv("TEST_SOCKETS", "1")
	}
	tags = max(tags, 1200)
	for _, images := range []int{tags, 10} {
		t.Run(fmt.Sprint(images, " images"), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newTestMesh(t, 1)
				m.fillRepository("app", images, tags)
				m.setRules(`{repositories: [app], tags: ["pr-*"], newest: 1}`)
				t.Logf("a pass that deletes nothing: %v of CPU", measureCPU(m.pass))
				due := 0
				t.Logf("a preview: %v of CPU", measureCPU(func() { due = m.wantState(admin.RetentionHeld).Due }))
				m.must(m.confirm(due))
				m.advance(time.Hour)

				stopPushing := m.pushMeanwhile("app")
				cpu := measureCPU(m.pass)
				pushes, longest, mostEntries := stopPushing()
				t.Logf("a pass that removes %d tags: %v of CPU; of %d pushes, the longest took %v, and one waited for at most %d entries", due, cpu, pushes, longest, mostEntries)
				if left := m.wantState(admin.RetentionActive).Due; left != 0 || due != tags-tags/images {
					t.Errorf("%d tags were due, and %d still are", due, left)
				}
				if hasLimits {
					judgeCPUOfPass(t, cpu, tags)
				}
				if hasLimits && mostEntries > maxEntriesPerPush {
					t.Errorf("want a push to wait for at most %d entries", maxEntriesPerPush)
				}
				if hasLimits && (pushes == 0 || longest > maxPushTime) {
					t.Errorf("want pushes during the pass, each within %v", maxPushTime)
				}

				cpu = measureCPU(func() { m.deleteRepository("app") })
				t.Logf("the preview and the deletion of the repository: %v of CPU", cpu)
				if limit := time.Duration(tags) * maxDeletionCPUPerTag; hasLimits && cpu > limit {
					t.Errorf("want at most %v", limit)
				}
			})
		})
	}
}

// judgeCPUOfPass asks the judge of the scripts, which knows the tolerance and the recorded misses.
func judgeCPUOfPass(t *testing.T, cpu time.Duration, tags int) {
	const goalSeconds = 10 // for 100,000 tags
	const script = "source ./lib.sh; source ./lib-goals.sh; judge_named_goal retention-scale/pass %f '<=' %d"
	seconds := cpu.Seconds() * 100_000 / float64(tags)
	judge := exec.Command("bash", "-euc", fmt.Sprintf(script, seconds, goalSeconds))
	judge.Dir = "../../../deploy/test/lib"

	verdict, err := judge.CombinedOutput()
	t.Logf("%.1f s of CPU for 100,000 tags, with a goal of %d: %s", seconds, goalSeconds, verdict)
	if err != nil {
		t.Errorf("want the CPU time near its goal or its recorded figure: %v", err)
	}
}

func measureCPU(work func()) time.Duration {
	read := func() time.Duration {
		var usage syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
		return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	before := read()
	work()
	return (read() - before).Round(time.Millisecond)
}

// putOnBase stores an image whose only blob is the shared layer.
func (n *testNode) putOnBase(repo, name string, tags ...string) error {
	manifest := oci.Manifest{MediaType: oci.TypeImage, Digest: digest.FromString(name), Size: 500, Blobs: []oci.Descriptor{{Digest: digest.FromString("base")}}}
	return n.PutManifest(n.mesh.Context(), metadata.Put{Repo: repo, Tags: tags, Manifest: manifest, Body: make([]byte, 500)})
}

// fillRepository spreads the tags over the images. The last image is the only newest one.
func (m *testMesh) fillRepository(repo string, images, tags int) {
	m.push(repo, "base")
	n := m.leader()
	put := func(image int) {
		var names []string
		for i := image; i < tags; i += images {
			names = append(names, fmt.Sprint("pr-", i))
		}
		m.advance(time.Millisecond)
		if err := n.putOnBase(repo, fmt.Sprint(image), names...); err != nil {
			m.Error(err)
		}
	}
	var next atomic.Int64
	var wg sync.WaitGroup
	for range 128 { // Raft commits concurrent writes together
		wg.Go(func() {
			for image := int(next.Add(1)); image < images; image = int(next.Add(1)) {
				put(image)
			}
		})
	}
	wg.Wait()
	put(0)
}

// pushMeanwhile pushes a new image every 20 ms until stop is called.
func (m *testMesh) pushMeanwhile(repo string) (stop func() (pushes int, longest time.Duration, mostEntries int64)) {
	var entries atomic.Int64
	m.onDelete = func(_ *testNode, mark metadata.SettingsMark, d metadata.Deletion, commit commitFunc) error {
		defer entries.Add(1)
		return commit(mark, d)
	}
	ctx, cancel := context.WithCancel(m.Context())
	n, pushes, longest, mostEntries := m.leader(), 0, time.Duration(0), int64(0)
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; backoff.Sleep(ctx, 20*time.Millisecond); pushes++ {
			began, before := time.Now(), entries.Load()
			if err := n.putOnBase(repo, fmt.Sprint("push", pushes), "latest"); err != nil {
				m.Error(err)
			}
			longest, mostEntries = max(longest, time.Since(began)), max(mostEntries, entries.Load()-before)
		}
	})
	return func() (int, time.Duration, int64) {
		cancel()
		wg.Wait()
		return pushes, longest.Round(time.Millisecond), mostEntries
	}
}

func (m *testMesh) deleteRepository(repo string) {
	n := m.leader()
	deleter := deletion.New(n.Catalog, func(bool) (deletion.Protection, error) { return deletion.Protection{}, nil })
	request := admin.DeletionRequest{Targets: []admin.DeletionTarget{{Repository: repo, All: true}}, InBatches: true}
	preview, err := deleter.Delete(m.Context(), request)
	m.must(err)
	request.Plan = preview.Plan
	_, err = deleter.Delete(m.Context(), request)
	m.must(err)
	_, err = deleter.Delete(m.Context(), admin.DeletionRequest{Targets: request.Targets})
	m.wantText(err, "there is no repository")
}
