package node

import (
	"bytes"
	"cmp"
	"encoding/json"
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

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// oldLossWarning is the content of the file lost-changes.
const (
	oldLossWarning = "confirmed pushes may be lost: " + oldLossCause
	oldLossCause   = "its old metadata is in raft.aside-1"
)

// occasionalFile is a file that only some event or setting creates.
type occasionalFile struct {
	name, content string
	hasCopy       bool
	refusal       string                       // part of the error with which the node must refuse to start while the file exists
	check         func(f occasionalFile) error // what must hold after the start, besides expectRepair
}

func (l *damageLab) listOccasionalFiles() []occasionalFile {
	now := time.Now().UTC().Format(time.RFC3339)
	manifest := digest.FromBytes(l.tags["stable"].manifest)
	blob := digest.FromString("content")
	blobName := "sha256-" + blob.Encoded()
	epoch := metadata.Epoch(1 << 32).String()
	files := []occasionalFile{
		{name: "failover.json", content: `{"ids":[{"id":"first"}]}`, hasCopy: true, check: l.checkRestored},
		{name: "recoveries.json", content: `[{"term":2,"index":9}]`, hasCopy: true, check: l.checkRestored},
		{name: datadir.ExpiryMarkFile, content: `{"at":"` + now + `","revision":1}`, hasCopy: true, check: l.checkRestored},
		{name: datadir.BackupTimeFile, content: now + "\n", hasCopy: true, check: l.checkRestored},
		{
			name: "pulls.json", content: fmt.Sprintf(`{"pulls":[{"Repo":%q,"Digest":%q,"At":%q}]}`, labRepo, manifest, now),
			hasCopy: true, check: l.checkConsumed,
		},
		{name: datadir.FenceFile, content: epoch + "\n", hasCopy: true, refusal: "is of epoch " + epoch + " now", check: l.checkFenceReported},
		{name: "raft/recovering", content: "1000000", hasCopy: true, refusal: "begun and not finished"},
		{name: "raft/reseeded", hasCopy: true, check: l.checkConsumed},
		{name: "limited", hasCopy: true, check: l.checkRestored},
		{name: "lost-changes", content: oldLossWarning, hasCopy: true, check: l.checkLossReported},
		{name: "raft/damaged/000001/report.json", content: `{"At":"` + now + `","Problem":"a test"}`},
		{name: datadir.LinksFile, content: `{"b":{"bytesPerSecond":625000,"capacity":true,"measuredAt":"` + now + `"}}`},
		{name: "scrub.cursor", content: blob.String() + "\n"},
		{name: "provenance/" + blobName, content: labRepo + "\n"},
		{name: "quarantine/" + blobName, content: "contenu"},
		{name: "relocated/" + blobName, content: "content"},
		{name: "fills/part-" + blobName + "-7-1", content: "cont"},
		{name: "fills/part-" + blobName + "-journal", content: "cont"},
	}
	if len(l.nodes) > 1 { // only a member with other voters copies the metadata
		c := l.nodes[0].catalog
		marker, err := json.Marshal(struct {
			Why     string
			Floor   state.Position
			Cluster metadata.Cluster
			Members []metadata.Member
		}{"a test", state.Position{Term: 1000}, c.Cluster(), c.Members()})
		if err != nil {
			l.t.Fatal(err)
		}
		files = append(files, occasionalFile{name: "raft/renewal.json", content: string(marker), hasCopy: true, check: l.checkRefetched})
	}
	return append(files, l.provokeFiles()...)
}

// provokeFiles has the victim write the files of --apply, of a chosen address and of an upload, and takes a new l.whole.
func (l *damageLab) provokeFiles() (files []occasionalFile) {
	cfg := &l.cfgs[l.victim]
	cfg.Apply = mountVersion(l.t, l.t.TempDir(), "settings: {survive: node}\n", firstSecret)
	cfg.Advertise = cfg.Name + ".test"
	simnet.Of(l.t).Host(cfg.Name).SetName(cfg.Advertise, l.host)
	l.expectRepair("with --apply", l.whole)
	if a, err := l.try(l.victim, http.MethodPost, "/v2/own/app/blobs/uploads/", nil); err == nil {
		_, _ = l.try(l.victim, http.MethodPatch, a.header.Get("Location"), []byte("cont")) // its files are required below
	}
	<-time.After(7 * time.Second) // the state and the seed are synced
	l.await("the new files", func() (err error) {
		l.whole, err = readDiskImage(cfg.Data)
		files = nil
		for _, name := range slices.Sorted(maps.Keys(l.whole)) {
			if name == "applied.json" || name == datadir.AddressFile || (strings.HasPrefix(name, "uploads/") && l.isOpenUpload(name)) {
				files = append(files, occasionalFile{name: name, content: string(l.whole[name].used)})
			}
		}
		if len(files) < 2 || (l.centre == nil && len(files) < 4) { // the site opens no upload
			return fmt.Errorf("only %v", files)
		}
		return err
	})
	return files
}

func (l *damageLab) isOpenUpload(name string) bool {
	return l.whole[strings.TrimSuffix(name, ".json")].size > 0
}

func (l *damageLab) checkRestored(f occasionalFile) error {
	path := filepath.Join(l.cfgs[l.victim].Data, f.name)
	content, err := os.ReadFile(path)
	saved, copyErr := os.ReadFile(path + ".copy")
	if string(content) != f.content || !bytes.HasPrefix(saved, content) {
		return fmt.Errorf("the file has %q, and its copy %q", content, saved)
	}
	return cmp.Or(err, copyErr)
}

func (l *damageLab) checkConsumed(f occasionalFile) error {
	if _, err := durable.StatWithCopy(filepath.Join(l.cfgs[l.victim].Data, f.name)); !os.IsNotExist(err) {
		return errors.New("the file is still there")
	}
	return nil
}

func (l *damageLab) checkRefetched(f occasionalFile) error {
	return cmp.Or(l.checkConsumed(f), l.checkWarning(health.MetadataRepaired, "replaced the metadata by the leader's"))
}

func (l *damageLab) checkLossReported(f occasionalFile) error {
	return cmp.Or(l.checkConsumed(f), l.checkWarning(health.RecoveryLoss, oldLossCause))
}

func (l *damageLab) checkFenceReported(occasionalFile) error {
	return l.checkWarning(health.MetadataRepaired, "the file fenced is gone")
}

func (l *damageLab) checkWarning(code health.Code, part string) error {
	if got := l.findWarning(code); !strings.Contains(got, part) {
		return fmt.Errorf("the warning %s is %q", code, got)
	}
	return nil
}

// buildImage returns f and any copy of it.
func (f occasionalFile) buildImage(t *testing.T) diskImage {
	dir := t.TempDir()
	err := diskImage{f.name: {used: []byte(f.content), size: len(f.content)}}.write(dir)
	if f.hasCopy {
		err = cmp.Or(err, durable.WriteWithCopy(filepath.Join(dir, f.name), []byte(f.content)))
	}
	files, readErr := readDiskImage(dir)
	if err := cmp.Or(err, readErr); err != nil {
		t.Fatal(err)
	}
	return files
}

// occasionalCase damages target, which is file or its copy.
type occasionalCase struct {
	file   occasionalFile
	image  diskImage
	target string
	damage damageKind
}

func (l *damageLab) listOccasionalCases() (cases []occasionalCase) {
	for _, f := range l.listOccasionalFiles() {
		files := f.buildImage(l.t)
		for _, target := range slices.Sorted(maps.Keys(files)) {
			for _, kind := range []damageKind{flippedBit, zeroedBlock, truncation, deletedFile} {
				if len(files[target].used) > 0 || kind == deletedFile { // an empty marker has no bytes to change
					cases = append(cases, occasionalCase{f, files, target, kind})
				}
			}
		}
	}
	return cases
}

func (l *damageLab) runOccasionalCase(c occasionalCase, random *rand.Rand) (outcome string) {
	files := maps.Clone(l.whole)
	maps.Copy(files, c.image)
	at := random.IntN(max(1, len(bytes.TrimRight(files[c.target].used, " \n"))))
	files.damage(c.target, c.damage, at)
	what := fmt.Sprintf("%s at byte %d in %s", c.damage, at, c.target)
	undoesRecovery := c.target == datadir.FenceFile && c.damage == deletedFile // as the manual tells an operator to
	if c.file.refusal != "" && !undoesRecovery {
		if err := l.startFrom(files); err == nil || !strings.Contains(err.Error(), c.file.refusal) {
			l.t.Fatalf("%s: the start returns %v", what, err)
		}
		return "still refused to start"
	}
	outcome = l.expectRepair(what, files)
	if c.file.check != nil {
		l.await(what, func() error { return c.file.check(c.file) })
	}
	return outcome
}

// TestDamageToOccasionalFiles covers the files that the directories of TestDamageSweep lack. It reads the same
// variables, but runs no case twice.
func TestDamageToOccasionalFiles(t *testing.T) {
	t.Parallel()
	limit, _ := strconv.Atoi(os.Getenv("DAMAGE_CASES"))
	seed, _ := strconv.ParseUint(os.Getenv("DAMAGE_SEED"), 10, 64)
	sizes := map[string]int{"lone node": 1, "site": 0, "voter": 3}
	for name, size := range sizes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runScalable(t, "DAMAGE_CASES", func(t *testing.T) {
				l := newDamageLab(t, size, false)
				cases := l.listOccasionalCases()
				random := rand.New(rand.NewPCG(seed, uint64(size)))
				outcomes := map[string]int{}
				for _, i := range random.Perm(len(cases))[:min(len(cases), cmp.Or(limit, 18)/len(sizes))] {
					outcomes[l.runOccasionalCase(cases[i], random)]++
				}
				for _, outcome := range slices.Sorted(maps.Keys(outcomes)) {
					t.Logf("%4d %s", outcomes[outcome], outcome)
				}
			})
		})
	}
}
