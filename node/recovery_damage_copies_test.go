package node

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// listBlobFiles returns the paths of the blobs of all nodes, by file name.
func (c *cluster) listBlobFiles() map[string][]string {
	paths := map[string][]string{}
	for _, cfg := range c.cfgs {
		names, _ := filepath.Glob(filepath.Join(cfg.Data, "blobs", "sha256", "*", "*"))
		for _, name := range names {
			paths[filepath.Base(name)] = append(paths[filepath.Base(name)], name)
		}
	}
	return paths
}

// collectOldBlobs makes all blobs a month old, and has the given nodes collect garbage.
func (c *cluster) collectOldBlobs(nodes ...int) {
	longAgo := time.Now().AddDate(0, -1, 0)
	for _, paths := range c.listBlobFiles() {
		for _, path := range paths {
			_ = os.Chtimes(path, longAgo, longAgo) // the caller looks for missing ones
		}
	}
	for _, i := range nodes {
		c.nodes[i].blobs.Wake()
	}
	<-time.After(time.Second)
}

// diskFault is a fault of the data directory of one node.
type diskFault string

const (
	noFault       diskFault = "whole"
	oldCopy       diskFault = "an old copy"
	copyUnderLoad diskFault = "a copy under load"
	readErrors    diskFault = "read errors"
)

// copiesLab restarts a mesh again and again, from data directories of three moments. Before each moment, a client has
// pushed the tag with its number, and deleted the tag of the moment before.
type copiesLab struct {
	*cluster
	images  [3]image
	moments [3][]diskImage // by node
	isDown  []bool
}

func newCopiesLab(t *testing.T, size int, hasRestarts bool) *copiesLab {
	l := &copiesLab{cluster: newCluster(t, size), isDown: make([]bool, size)}
	l.keepPorts()
	for moment := range l.moments {
		if hasRestarts { // a node on an old copy then uses a term again
			l.nodes[0].Stop()
			l.restart(0)
		}
		l.images[moment] = newImage(2000)
		l.push(0, labRepo, fmt.Sprint(moment), l.images[moment])
		l.push(0, labRepo, fmt.Sprint("withdrawn", moment), l.images[0])
		if moment > 0 {
			l.do(0, http.StatusAccepted, http.MethodDelete, fmt.Sprint("/v2/", labRepo, "/manifests/withdrawn", moment-1), nil)
		}
		<-time.After(7 * time.Second) // the states are synced
		for i := range l.nodes {
			l.moments[moment] = append(l.moments[moment], l.copyData(i))
		}
	}
	return l
}

// copyUnderLoad returns what tar or rsync would copy of node i: some files from before the last pushes, and the rest
// from after them.
func (l *copiesLab) copyUnderLoad(i int, random *rand.Rand) diskImage {
	files := maps.Clone(l.moments[2][i])
	names := slices.Sorted(maps.Keys(files))
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, "raft/") })
	if random.IntN(2) == 0 { // the order of a directory
		random.Shuffle(len(names), func(a, b int) { names[a], names[b] = names[b], names[a] })
	}
	for _, name := range names[:1+random.IntN(len(names))] {
		if earlier, exists := l.moments[1][i][name]; exists {
			files[name] = earlier
		} else {
			delete(files, name)
		}
	}
	return files
}

// breakReads makes a file of node i's stores fail with an error of the operating system, until mend is called.
func (l *copiesLab) breakReads(i int, random *rand.Rand) (name string, mend func()) {
	patterns := []string{"raft/*.wal", "raft/wal-meta.db", "raft.mark", "state/CURRENT", "state/*/MANIFEST-*", "state/*/*.log", "state/*/*.sst"}
	var paths []string
	for len(paths) == 0 {
		paths, _ = filepath.Glob(filepath.Join(l.cfgs[i].Data, "raft", patterns[random.IntN(len(patterns))]))
	}
	path := paths[len(paths)-1]
	return filepath.Base(path), l.breakFile(i, path)
}

// breakFile replaces a file of node i by a link to itself.
func (l *copiesLab) breakFile(i int, path string) (mend func()) {
	saved := filepath.Join(l.cfgs[i].Data, "saved")
	if err := errors.Join(os.Rename(path, saved), os.Symlink(path, path)); err != nil {
		l.t.Fatal(err)
	}
	return func() {
		if _, err := os.Readlink(path); err == nil { // otherwise a repair has replaced it
			_ = os.Rename(saved, path)
		}
	}
}

// supervise does what a service manager would. It returns nil if all nodes run, and accept pushes.
func (l *copiesLab) supervise() (problem error) {
	for i := range l.nodes {
		if !l.isDown[i] {
			l.isDown[i] = l.reopenIfDue(i) != nil
		}
		if l.isDown[i] {
			problem = cmp.Or(problem, l.tryStart(i))
		}
	}
	for _, n := range l.nodes {
		if problem == nil {
			problem = cmp.Or(n.Ready(), n.catalog.Writable(l.t.Context()))
		}
	}
	return problem
}

func (l *copiesLab) tryStart(i int) error {
	n, err := Start(l.t.Context(), l.cfgs[i])
	l.isDown[i] = err != nil
	if err == nil {
		l.nodes[i] = n
	}
	return err
}

// superviseFor returns nil as soon as the mesh works, or the last problem after limit.
func (l *copiesLab) superviseFor(limit time.Duration) error {
	for end := time.Now().Add(limit); ; <-time.After(250 * time.Millisecond) {
		if err := l.supervise(); err == nil || time.Now().After(end) {
			return err
		}
	}
}

// failOver follows the manual: the first of the voters is the node with the newest log among those that recover accepts.
// It returns false if there is none.
func (l *copiesLab) failOver(what string) bool {
	l.stopAll()
	var newest Recovered
	var voters []string
	for _, cfg := range l.cfgs {
		voters = append(voters, cfg.Name)
		found, err := Recover(Recovery{Data: cfg.Data, Voters: []string{cfg.Name}})
		if err == nil && cmp.Or(cmp.Compare(found.Term, newest.Term), cmp.Compare(found.Index, newest.Index)) > 0 {
			newest = found
		}
	}
	if newest.Name == "" {
		return false
	}
	voters = append([]string{newest.Name}, slices.DeleteFunc(voters, func(name string) bool { return name == newest.Name })...)
	for i, cfg := range l.cfgs {
		if _, err := Recover(Recovery{Data: cfg.Data, Voters: voters, Yes: true}); err != nil {
			l.t.Fatalf("%s: recover on %s with %q: %v", what, cfg.Name, voters, err)
		}
		l.isDown[i] = true
	}
	return true
}

// findLostChange returns an error if node i lacks a change up to moment.
func (l *copiesLab) findLostChange(i, moment int) error {
	for m := range moment + 1 {
		pushed, err := l.try(i, http.MethodHead, fmt.Sprint("/v2/", labRepo, "/manifests/", m), nil)
		deleted, deletedErr := l.try(i, http.MethodHead, fmt.Sprint("/v2/", labRepo, "/manifests/withdrawn", m-1), nil)
		if err != nil || deletedErr != nil || pushed.status != http.StatusOK || deleted.status != http.StatusNotFound {
			return fmt.Errorf("node %d answers %d for the push of moment %d, and %d for the deletion", i, pushed.status, m, deleted.status)
		}
	}
	return nil
}

// prepareCase gives one, two or all nodes a fault. It returns the last moment that some disk certainly has: what none has,
// no node can know of.
func (l *copiesLab) prepareCase(random *rand.Rand) (what string, known int, mends []func()) {
	l.stopAll()
	kinds := []diskFault{oldCopy, copyUnderLoad, readErrors}
	kind := kinds[random.IntN(len(kinds))]
	isMixed := random.IntN(3) == 0
	victims := random.Perm(len(l.nodes))[:1+random.IntN(len(l.nodes))]
	for i := range l.nodes {
		if isMixed {
			kind = kinds[random.IntN(len(kinds))]
		}
		fault := noFault
		if slices.Contains(victims, i) {
			fault = kind
		}
		what += fmt.Sprintf(", n%d %s", i, fault)
		moment := 2
		files := l.moments[moment][i]
		switch fault {
		case oldCopy:
			moment = random.IntN(2)
			files = l.moments[moment][i]
			what += fmt.Sprint(" of moment ", moment)
		case copyUnderLoad:
			moment = 1
			files = l.copyUnderLoad(i, random)
		}
		known = max(known, moment)
		l.revertData(i, files)
		if fault == readErrors {
			name, mend := l.breakReads(i, random)
			what += " in " + name
			mends = append(mends, mend)
		}
	}
	return what, known, mends
}

func (l *copiesLab) runCase(number int, random *rand.Rand) (outcome string) {
	what, known, mends := l.prepareCase(random)
	what = fmt.Sprint("case ", number, what)
	for _, i := range random.Perm(len(l.nodes)) {
		_ = l.tryStart(i) // supervise tries again
		<-time.After(time.Duration(random.IntN(2)) * 4 * time.Second)
	}
	if len(mends) > 0 {
		_ = l.superviseFor(2 * time.Second) // the mesh need not work yet
	}
	for _, mend := range mends {
		mend()
	}
	outcome = "continued by itself"
	if problem := l.superviseFor(20 * time.Second); problem != nil {
		outcome = "needed flotilla recover"
		if !l.failOver(what) {
			if strings.Count(what, string(copyUnderLoad)) < len(l.nodes) || !strings.Contains(problem.Error(), "backup") {
				l.t.Fatalf("%s: recover accepts no node: %v", what, problem)
			}
			return "had no whole database, and asked for a backup"
		}
		if err := l.superviseFor(patience); err != nil {
			l.t.Fatalf("%s: after the recovery: %v", what, err)
		}
	}
	var lost error
	l.await(what+": all changes, or a warning on all nodes", func() error {
		if err := l.supervise(); err != nil {
			return err
		}
		lost = nil
		warned := 0
		for i, n := range l.nodes {
			lost = cmp.Or(lost, l.findLostChange(i, known))
			_, losses := n.catalog.Repairs()
			warned += min(len(losses), 1)
		}
		if warned < len(l.nodes) && (lost != nil || warned > 0) {
			return fmt.Errorf("%d nodes warn; %v", warned, lost)
		}
		return nil
	})
	l.collectOldBlobs(l.others()...)
	left := l.listBlobFiles()
	for _, img := range l.images[:known+1] {
		for d := range img.blobs {
			if len(left[d.Encoded()]) == 0 {
				l.t.Fatalf("%s: the last copy of %s is deleted", what, d)
			}
		}
	}
	switch {
	case lost != nil:
		outcome += ", lost changes, and warned"
	case l.nodes[0].catalog.MayLackReferences():
		outcome += ", lost nothing, and warned"
	default:
		return outcome + ", and lost nothing"
	}
	if !strings.Contains(what, "copy") {
		l.t.Errorf("%s: read errors alone have this outcome: %s", what, outcome)
	}
	return outcome
}

// TestDamageSweepOfCopies starts meshes on old copies, on copies that were made under load, and with passing read errors.
// It reads the variables of TestDamageSweep.
func TestDamageSweepOfCopies(t *testing.T) {
	t.Parallel()
	cases, _ := strconv.Atoi(os.Getenv("DAMAGE_CASES"))
	seed, _ := strconv.ParseUint(os.Getenv("DAMAGE_SEED"), 10, 64)
	meshes := []struct {
		size        int
		hasRestarts bool
	}{{1, true}, {2, false}, {2, true}, {3, false}, {3, true}}
	casesEach := (cmp.Or(cases, 10) + len(meshes) - 1) / len(meshes)
	for i, mesh := range meshes {
		t.Run(fmt.Sprintf("%d nodes, restarts %v", mesh.size, mesh.hasRestarts), func(t *testing.T) {
			t.Parallel()
			runScalable(t, "DAMAGE_CASES", func(t *testing.T) {
				l := newCopiesLab(t, mesh.size, mesh.hasRestarts)
				outcomes := map[string]int{}
				for number := range casesEach {
					outcomes[l.runCase(number, rand.New(rand.NewPCG(seed, uint64(i)<<32+uint64(number))))]++
				}
				for _, outcome := range slices.Sorted(maps.Keys(outcomes)) {
					t.Logf("%4d %s", outcomes[outcome], outcome)
				}
			})
		})
	}
}
