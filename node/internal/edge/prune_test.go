package edge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// runRows runs each row in a mesh of its own. Time is always simulated, because some rows depend on the order of timers.
func runRows[Row any](t *testing.T, rows map[string]Row, run func(*testMesh, Row)) {
	t.Parallel()
	for name, row := range rows {
		t.Run(name, func(t *testing.T) { simnet.RunSimulated(t, func(t *testing.T) { run(newTestMesh(t), row) }) })
	}
}

// copyList is parseList, and gives the mesh the list's images, except the one named absent.
func (m *testMesh) copyList(text string) (sitelist.List, ApplyOptions) {
	for word := range strings.FieldsSeq(text) {
		if name, content, isEntry := strings.Cut(word, "="); isEntry && name[1] == ':' && content != "absent" {
			m.place(name[:1], newImage(content))
			m.must(m.cfg.Mesh.CopyBlob(m.t.Context(), name[:1], newImage(content).Blobs[0]))
		}
	}
	return parseList(text)
}

// applyInTurn applies the lists of a script an hour apart, or after a list with the word week, a week apart.
func (m *testMesh) applyInTurn(script string) {
	for text := range strings.SplitSeq(script, ";") {
		list, opts := m.copyList(text)
		_, err := m.Apply(m.t.Context(), list, opts)
		m.must(err)
		m.advance(time.Hour)
		if strings.Contains(text, "week") {
			m.advance(droppedTTL - time.Hour)
		}
	}
}

// expectContent checks the tags of the repository a, and which of the images 1 to 5 it has.
func (m *testMesh) expectContent(want string) {
	m.t.Helper()
	var words []string
	for name := range strings.SplitSeq("12345", "") {
		if _, err := m.catalog.ManifestHere("a", newImage(name).Digest); err != nil {
			continue
		}
		m.expectStored("a", true, newImage(name))
		word := name
		for _, tag := range []string{"v", "w", "x", "y", "fixed", "sig"} {
			if d, _ := m.readTag(parseName(expandSignatureTag("a:" + tag))); d == newImage(name).Digest {
				word = tag + "=" + word
			}
		}
		words = append(words, word)
	}
	if got := strings.Join(words, " "); got != want {
		m.t.Errorf("the site has %q, want %q", got, want)
	}
}

// markRunning says that machines at the site run these tags and images.
func (m *testMesh) markRunning(words string) {
	isRunning := func(_, reference string) bool {
		return slices.ContainsFunc(strings.Fields(words), func(word string) bool { return reference == word || reference == newImage(word).Digest.String() })
	}
	m.cfg.Protection = deletion.NewSource(m.catalog, api.Settings(m.catalog), func(settings.Reader) (deletion.Protection, error) {
		return deletion.Protection{IsRunning: isRunning, IsImmutable: m.cfg.Immutable}, nil
	})
}

func TestPruningLeavesWhatTheSiteStillNeeds(t *testing.T) {
	type row struct{ script, running, want string }
	runRows(t, map[string]row{
		"a running tag":                {"a:v=1; a:w=2 week; a:w=2", "v", "v=1 w=2"},
		"unless it is withdrawn":       {"a:v=1; a:w=2; a:w=2 -a:v", "v", "1 w=2"},
		"a running image":              {"a:v=1 a:w=2; a:x=3 week; a:x=3", "1", "1 x=3"},
		"even if it was deleted":       {"a:v=1; a:v=2 -a@1", "1", "1 v=2"},
		"an immutable tag":             {"a:fixed=1; a:w=2 -a:fixed", "", "fixed=1 w=2"},
		"an absent replacement":        {"a:v=1; a:w=absent", "", "v=1"},
		"one of another repository":    {"a:v=1; a:w=2 b:v=absent", "", "1 w=2"},
		"a tag on another list":        {"scope=s a:v=1; a:v=1; a:w=2", "", "v=1 w=2"},
		"a tag that another list held": {"scope=s a:v=1; scope=s; a:w=2", "", "v=1 w=2"},
		"a revoked signature":          {"a:v=1 a:sig=2; a:v=1 grace paused", "", "v=1 2"},
		"a replaced signature":         {"a:v=1 a:sig=2; a:v=1 a:sig=3 paused week; a:v=1 a:sig=3", "", "v=1 sig=3"},
		"a listed signature":           {"a:v=1 a:sig=2; a:w=3 a:sig=2 week; a:w=3 a:sig=2", "", "sig=2 w=3"},
		"grace causes no hold":         {"a:v=1; a:w=2 grace; c/2 a:w=2 grace; c/2 a:w=3 grace", "", "v=1 2 w=3"},
		"the base of bundles":          {"a:v=1 base; a:w=2 base; a:x=3 -a@2 week; a:x=3", "", "2 x=3"},
		"a held list is no base":       {"a:v=1 base; a:w=2 week; c/2 a:x=3 base", "", "1 w=2 x=3"},
		"the end of a grace period":    {"a:v=1; a:w=2 grace week; a:w=2 grace", "", "1 w=2"},
	}, func(m *testMesh, r row) {
		m.markRunning(r.running)
		m.applyInTurn(r.script)
		m.expectContent(r.want)
	})
}

func TestRoomIsMadeFromTheLeastNeededImages(t *testing.T) {
	const (
		moved   = "a:v=1; a:v=2; a:v=3; a:v=4"
		leaving = "a:x=1; a:w=2 grace; a:v=3 grace"
	)
	manifest := int64(len(newImage("1").body)) // the estimate for a tag in its grace period includes it
	type row struct {
		script, running, spared    string
		images, bytes, garbage     int64
		keepsPrevious, mustSuffice bool
		want                       string
	}
	runRows(t, map[string]row{
		"garbage is enough":          {script: moved, images: 1, garbage: 1, want: "1 2 3 v=4"},
		"garbage counts":             {script: moved, images: 2, garbage: 1, mustSuffice: true, want: "2 3 v=4"},
		"too little":                 {script: moved, images: 4, mustSuffice: true, want: "1 2 3 v=4"},
		"previous images must stay":  {script: moved, images: 3, keepsPrevious: true, want: "3 v=4"},
		"a running image":            {script: moved, images: 3, running: "1", want: "1 3 v=4"},
		"a spared dropped image":     {script: moved, images: 1, spared: "1", want: "1 3 v=4"},
		"a spared previous image":    {script: moved, images: 3, spared: "3", want: "3 v=4"},
		"a staged previous image":    {script: "a:v=1; a:v=2; a:v=1 paused", images: 1, want: "1 v=2"},
		"shared with a repository":   {script: "a:v=1 b:v=1; a:v=2 b:v=1", images: 1, want: "1 v=2"},
		"the oldest grace period":    {script: leaving, images: 1, want: "w=2 v=3"},
		"both grace periods":         {script: leaving, images: 2, want: "v=3"},
		"one byte needs the second":  {script: leaving, images: 1, bytes: manifest + 1, want: "v=3"},
		"the first just suffices":    {script: leaving, images: 1, bytes: manifest, want: "w=2 v=3"},
		"both just suffice":          {script: leaving, images: 2, bytes: 2 * manifest, want: "v=3"},
		"one byte more than both":    {script: leaving, images: 2, bytes: 2*manifest + 1, want: "x=1 w=2 v=3"},
		"a running tag":              {script: leaving, images: 1, running: "1", want: "x=1 v=3"},
		"a spared tag":               {script: leaving, images: 1, spared: "1", want: "x=1 v=3"},
		"a listed tag has its image": {script: leaving + " a:y=1", images: 1, want: "y=x=1 v=3"},
		"dropped images go first":    {script: "a:y=4; " + leaving, images: 1, want: "x=1 w=2 v=3"},
		"and count":                  {script: "a:y=4; " + leaving, images: 2, want: "w=2 v=3"},
		"a spared one does not":      {script: "a:y=4; " + leaving, images: 1, spared: "4", want: "w=2 v=3 4"},
		"it completes the tags":      {script: "a:y=4; " + leaving, images: 3, want: "v=3"},
		"a withdrawn running tag":    {script: "a:x=1; a:w=2 grace; a:w=2 grace paused -a:x", images: 1, running: "1", want: "1 w=2"},
		"previous images go last":    {script: leaving + "; a:v=4 grace", images: 2, want: "3 v=4"},
		"and count too":              {script: leaving + "; a:v=4 grace", images: 3, want: "v=4"},
		"a blocked tag must stay":    {script: "a:v=1; a:v=absent !1", images: 1, keepsPrevious: true, want: "v=1"},
		"a blocked tag of a bundle":  {script: "; scope=s a:v=1; scope=s a:v=absent !1", images: 1, want: "v=1"},
	}, func(m *testMesh, r row) {
		m.applyInTurn(r.script)
		m.markRunning(r.running)
		for i := range r.garbage {
			m.blobs.Store(digest.FromString(fmt.Sprint("garbage", i)), nil)
		}
		if r.keepsPrevious {
			_, err := m.makeRoom(m.t.Context(), r.images*layerSize+r.bytes, roomOptions{})
			m.must(err)
		} else {
			m.must(m.MakeRoomForImport(m.t.Context(), r.images*layerSize+r.bytes, []sitelist.Image{newImage(r.spared).as("a:v")}, r.mustSuffice))
		}
		m.expectContent(r.want)
		for image := range m.cfg.Ledger.loadOrLast().listCopied() {
			if _, err := m.catalog.ManifestHere(image.Repo, image.Digest); err != nil {
				m.t.Errorf("the ledger still has %v: %v", image, err)
			}
		}
		if left := m.purge(m.t.Context()); left > 0 {
			m.t.Errorf("%d bytes are still to be freed", left)
		}
	})
}

// preparePass accepts a list, and returns its pass.
func (m *testMesh) preparePass(text string) *pass {
	list, opts := m.copyList(text)
	_, err := m.acceptList(m.t.Context(), list, opts, m.now())
	m.must(err)
	p, err := m.newPass(m.t.Context(), opts, source{copier: m.cfg.Mesh, now: m.now})
	m.must(err)
	return p
}

func TestAPassRechecksBeforeItChangesATag(t *testing.T) {
	type row struct {
		change     func(*testMesh, *pass) // runs while the images are confirmed
		want       string
		isComplete bool
	}
	const unchanged, applied = "w=v=1 2", "1 v=2"
	lose := func(repos ...string) func(*testMesh, *pass) {
		return func(m *testMesh, _ *pass) { m.must(m.OnLoss(m.t.Context(), repos)) }
	}
	runRows(t, map[string]row{
		"a loss elsewhere":  {lose("b"), applied, true},
		"a loss":            {lose("a"), applied, false},
		"a loss anywhere":   {lose(), applied, false},
		"a newer list":      {func(m *testMesh, _ *pass) { m.preparePass("a:v=1 a:w=1") }, unchanged, false},
		"a hold":            {func(m *testMesh, _ *pass) { m.preparePass("c/2 a:v=2") }, unchanged, false},
		"an immutable tag":  {func(m *testMesh, _ *pass) { m.cfg.Immutable = func(_, _ string) bool { return true } }, unchanged, false},
		"an own repository": {func(m *testMesh, _ *pass) { m.cfg.CheckFromCentre = func(string) error { return oci.ErrDenied } }, unchanged, false},
		"withdrawn trust": {func(_ *testMesh, p *pass) {
			p.opts.Authorize = func(context.Context, string) error { return oci.ErrDenied }
		}, unchanged, false},
	}, func(m *testMesh, r row) {
		m.applyInTurn("a:v=1 a:w=1")
		p := m.preparePass("a:v=2")
		m.cfg.Confirm = func(context.Context, string, digest.Digest, oci.WalkFilter) error {
			r.change(m, p)
			return nil
		}
		m.must(p.run(m.t.Context()))
		m.expectContent(r.want)
		if isComplete := m.cfg.Ledger.loadOrLast().Scopes[""].Complete == p.list.Hash; isComplete != r.isComplete {
			m.t.Errorf("the list is complete: %t", isComplete)
		}
	})
}

// slowCopier outlasts the first removals of a pass, calls afterWait, and fails.
type slowCopier struct {
	Copier
	afterWait func()
}

func (c slowCopier) CopyBlob(context.Context, string, oci.Descriptor) error {
	time.Sleep(earlyRemovalInterval * 3 / 2)
	c.afterWait()
	return oci.ErrUnavailable
}

func TestATagGoesDuringACopyOnlyIfNothingKeepsIt(t *testing.T) {
	type row struct {
		list, slowRepo, newer string
		isFrozen              bool
		want                  string
	}
	const kept = "v=1 w=2"
	runRows(t, map[string]row{
		"another repository is slow": {slowRepo: "b", want: "1 w=2"},
		"its own is slow":            {slowRepo: "a", want: kept},
		"a bundle":                   {slowRepo: "b", list: "bundle", want: kept},
		"a hold":                     {slowRepo: "b", list: "c/2", want: kept},
		"a frozen site":              {slowRepo: "b", isFrozen: true, want: kept},
		"it is listed again":         {slowRepo: "b", newer: "a:v=1 a:w=2", want: kept},
	}, func(m *testMesh, r row) {
		m.applyInTurn("a:v=1 a:w=2")
		m.place(r.slowRepo, newImage("absent"))
		p := m.preparePass("a:w=2 " + r.slowRepo + ":x=absent " + r.list)
		p.isFrozen = r.isFrozen
		p.copier = slowCopier{p.copier, func() {
			m.expectContent(r.want)
			if isKnown := m.cfg.Ledger.loadOrLast().Tags["a:v"] != nil; isKnown != (r.want == kept) {
				m.t.Errorf("the ledger has the tag: %t", isKnown)
			}
		}}
		if r.newer != "" {
			m.preparePass(r.newer)
		}
		if err := p.run(m.t.Context()); (err != nil) != (r.newer != "") {
			m.t.Errorf("the pass returned %v", err)
		}
		m.expectContent(r.want)
	})
}

func TestARemovalDuringACopyWaitsForGoodImagesAndNotForSignatures(t *testing.T) {
	type row struct{ entries, want string }
	runRows(t, map[string]row{
		"all successors are blocked": {entries: "a:w=bad,blocked", want: "v=1 2"},
		"a signature is not checked": {entries: "a:w=2 a:sig=3", want: "1 w=2"},
	}, func(m *testMesh, r row) {
		m.applyInTurn("scope=s a:v=1")
		m.place("b", newImage("absent"))
		m.copyList("a:w=2")
		list, opts := parseList("scope=s")
		list.Images = parseEntries(r.entries + " b:x=absent")
		list.Hash = list.ComputeHash()
		_, err := m.acceptList(m.t.Context(), list, opts, m.now())
		m.must(err)
		p, err := m.newPass(m.t.Context(), opts, source{copier: slowCopier{m.cfg.Mesh, func() { m.expectContent(r.want) }}, now: m.now})
		m.must(err)

		m.must(p.run(m.t.Context()))
	})
}

func TestNothingExpiresByAnUnknownClock(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.applyInTurn("a:v=1; a:w=2 a:x=3; a:y=4 grace week")
		p := m.preparePass("a:y=4 grace -a:x")
		p.isClockUnknown = true
		m.must(p.run(t.Context()))
		m.expectContent("1 w=2 3 y=4")
	})
}

func TestADeletionSparesWhatArrivesAfterItsPlan(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.applyInTurn("a:v=1 a:w=2; a:x=3")
		planDeletion := func(name string) *deletionPlan {
			plan, err := m.planDeletionToFree(t.Context(), m.cfg.Ledger.loadOrLast().ledger, []imageRef{{"a", newImage(name).Digest}}, 1)
			m.must(err)
			return plan
		}
		plan := planDeletion("1")
		sharing := newImage("1", "layer")
		m.place("a", sharing)
		m.must(plan.execute(t.Context()))
		m.expectStored("a", true, sharing)

		plan = planDeletion("2")
		m.must(m.catalog.SetTags(t.Context(), []metadata.TagTarget{{Repo: "a", Tag: "y", Digest: newImage("2").Digest}}))
		if err := plan.execute(t.Context()); err == nil || len(m.cfg.Ledger.loadOrLast().Dropped) != 1 {
			t.Errorf("got %v, and the ledger has %v", err, m.cfg.Ledger.loadOrLast().Dropped)
		}
		m.expectContent("y=2 x=3")
	})
}

func TestAnAbortedImportLeavesItsImagesForAWeek(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.applyInTurn("a:v=1")
		list, _ := m.copyList("a:v=2 a:w=3 a:x=1")
		m.must(m.RecordImport(t.Context(), list.Images))
		for _, want := range []string{"v=1 2 3", "v=1"} {
			m.applyInTurn("a:v=1 week")
			m.expectContent(want)
		}
	})
}

func TestAnImportDropsNoCurrentSignature(t *testing.T) {
	runRows(t, map[string]string{"the same list again": "a:v=1 a:sig=2"}, func(m *testMesh, text string) {
		m.applyInTurn(text)
		list, _ := parseList(text)

		m.must(m.RecordImport(m.t.Context(), list.Images))

		if dropped := m.cfg.Ledger.loadOrLast().Dropped; len(dropped) > 0 {
			m.t.Errorf("the dropped images are %v, want none", dropped)
		}
	})
}

type undeletableTags struct{ Catalog }

func (undeletableTags) DeleteTag(context.Context, string, string) (bool, error) {
	return false, oci.ErrUnavailable
}

func TestWhatCannotGoNowStaysInTheLedger(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.markRunning("v")
		m.applyInTurn("a:v=1; a:w=2")
		var report sitelist.Report
		m.addLeaving(&report)
		if len(report.Leaving) != 1 || !report.Leaving[0].Kept {
			t.Errorf("the site reports %+v", report.Leaving)
		}

		m.markRunning("")
		m.cfg.Catalog = undeletableTags{m.catalog}
		if err := m.preparePass("a:w=2").run(t.Context()); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("the pass returned %v", err)
		}

		m.cfg.Catalog = m.catalog
		m.cfg.CollectPulls = func(context.Context) ([]string, error) { return nil, oci.ErrUnavailable }
		m.applyInTurn("a:w=2 week; a:w=2")
		m.expectContent("1 w=2")
	})
}

func TestABlockedTagIsSkippedOnlyWhenItsGroupSwitches(t *testing.T) {
	type row struct {
		listed, served string
		isSkipped      bool
	}
	runRows(t, map[string]row{
		"switched":         {"2", "2", true},
		"staged":           {"2", "1", false},
		"deleted manually": {"1", "", false},
	}, func(m *testMesh, r row) {
		m.applyInTurn("a:v=1")
		p := m.preparePass("a:w=absent a:v=" + r.listed)
		blocked := newImage("absent").as("a:w").MarkBlocked()
		for _, e := range p.entries {
			e.isCopied = e.Tag == "v"
			e.group.marked = []sitelist.Image{blocked}
		}
		_, err := m.catalog.DeleteTag(m.t.Context(), "a", "v")
		m.must(err)
		if r.served != "" {
			m.must(m.catalog.SetTags(m.t.Context(), []metadata.TagTarget{{Repo: "a", Tag: "v", Digest: newImage(r.served).Digest}}))
		}
		m.must(p.recordInLedger(m.t.Context(), removal{}, true))
		if skipped := m.cfg.Ledger.loadOrLast().Tags["a:w"].Skipped; (skipped == blocked.Digest) != r.isSkipped {
			m.t.Errorf("the ledger has skipped %q", skipped)
		}
	})
}

func TestAnImageExpiresOnlyIfAllMembersHaveReportedTheirPulls(t *testing.T) {
	type row struct{ unreachable, want string }
	runRows(t, map[string]row{"all": {"", "w=2"}, "all but one": {"n2", "1 w=2"}}, func(m *testMesh, r row) {
		m.cfg.CollectPulls = func(context.Context) ([]string, error) { return strings.Fields(r.unreachable), nil }
		m.applyInTurn("a:v=1; a:w=2 week; a:w=2")
		m.expectContent(r.want)
	})
}

type failingUnlinks struct {
	Catalog
	err error
}

func (c failingUnlinks) UnlinkBlob(context.Context, string, digest.Digest) (bool, error) {
	return false, c.err
}

func TestADeletionEndsOnlyWhenItsLinksAreGone(t *testing.T) {
	type row struct{ unlinkErr, want error }
	runRows(t, map[string]row{
		"already gone": {oci.ErrBlobUnknown, nil},
		"no leader":    {oci.ErrUnavailable, oci.ErrUnavailable},
	}, func(m *testMesh, r row) {
		m.applyInTurn("a:v=1; a:w=2 week")
		m.cfg.Catalog = failingUnlinks{m.catalog, r.unlinkErr}
		err := m.deleteExpired(m.t.Context(), m.now())
		if dropped := m.cfg.Ledger.loadOrLast().Dropped; !errors.Is(err, r.want) || (len(dropped) == 0) != (err == nil) {
			m.t.Errorf("got %v, and the ledger has %v", err, dropped)
		}
	})
}

func TestATagThatYieldsItsRoomLeavesATraceInTheLedger(t *testing.T) {
	type row struct {
		script, meanwhile    string
		isDropped, isSkipped bool
		losses               int
	}
	runRows(t, map[string]row{
		"leaving":       {script: "a:v=1; a:w=2 grace", isDropped: true},
		"blocked":       {script: "a:v=1; a:v=absent !1", isDropped: true, isSkipped: true},
		"listed again":  {script: "a:v=1; a:w=2 grace", meanwhile: "a:v=1 a:w=2", losses: 1},
		"removed since": {script: "a:v=1; a:w=2 grace", meanwhile: "a:w=2", isDropped: true},
	}, func(m *testMesh, r row) {
		m.applyInTurn(r.script)
		before, err := m.cfg.Ledger.loadCopy(m.t.Context())
		m.must(err)
		if r.meanwhile != "" {
			m.applyInTurn(r.meanwhile)
		}
		m.must(m.endGrace(m.t.Context(), before, parseName("a:v")))
		m.expectTag("a:v", testImage{})
		after := m.cfg.Ledger.loadOrLast()
		image := imageRef{"a", newImage("1").Digest}
		isDropped := slices.ContainsFunc(after.Dropped, func(d droppedImage) bool { return d.imageRef == image && !d.Since.IsZero() })
		isSkipped := after.Tags["a:v"] != nil && after.Tags["a:v"].Skipped == image.Digest
		if isDropped != r.isDropped || isSkipped != r.isSkipped {
			m.t.Errorf("dropped: %t, skipped: %t", isDropped, isSkipped)
		}
		if s := after.Scopes[""]; int(s.Losses) != r.losses || (r.losses > 0 && s.Complete != "") {
			m.t.Errorf("%d losses, and the complete list is %q", s.Losses, s.Complete)
		}
	})
}

// overtakenDeletions lets a client delete each tag first.
type overtakenDeletions struct{ Catalog }

func (c overtakenDeletions) DeleteTag(ctx context.Context, repo, tag string) (bool, error) {
	if _, err := c.Catalog.DeleteTag(ctx, repo, tag); err != nil {
		return false, err
	}
	return c.Catalog.DeleteTag(ctx, repo, tag)
}

func TestATagThatAClientDeletesFirstStillFreesItsImage(t *testing.T) {
	scripts := map[string]string{"unlisted": "a:v=1; a:w=2", "in its grace period": "a:v=1; a:w=2 grace"}
	runRows(t, scripts, func(m *testMesh, script string) {
		m.cfg.Catalog = overtakenDeletions{m.catalog}
		m.applyInTurn(script)
		_, err := m.MakeRoom(m.t.Context(), layerSize)
		m.must(err)
		m.expectContent("w=2")
	})
}

func TestAnUnlistedTagWaitsForEachIncompleteImageOfItsRepository(t *testing.T) {
	t.Parallel()
	s := newSiteState("", "a:sig=1 b:sig=2")
	p, g := s.newPass()
	p.entries = g.entries

	ready, waiting := p.splitByCompleteRepo([]sitelist.Name{parseName("a:v"), parseName("b:v")})

	if got, want := fmt.Sprint(ready, waiting), "[b:v] [a:v]"; got != want {
		t.Errorf("the ready and the waiting tags are %s, want %s, because only a lacks an image", got, want)
	}
}

func TestUnlistedTagsGoInTheOrderOfTheirNames(t *testing.T) {
	t.Parallel()
	for range 20 { // the order of a map must not matter
		if got, want := fmt.Sprint(newSiteState("c:v=1 a:v=1 b:v=1", "").ledger.listDroppedTags(stateScope)), "[a:v b:v c:v]"; got != want {
			t.Fatalf("the unlisted tags are %s, want %s", got, want)
		}
	}
}

func TestATagWhoseSwitchWasNotRecordedIsStillTheLists(t *testing.T) {
	t.Parallel()
	s := newSiteState("a:v=1,wanted=2", "")
	s.applier.cfg.Immutable = func(string, string) bool { return false }
	s.served[parseName("a:v")] = digestOf("2")

	if isOurs, err := s.applier.isRemovable(s.ledger, parseName("a:v")); !isOurs || err != nil {
		t.Errorf("the tag is removable: %t, %v; want true", isOurs, err)
	}
}

func TestASyncedOrImmutableTagStaysAndNoLongerFollowsTheList(t *testing.T) {
	runRows(t, map[string]string{"synced": "v", "immutable": "fixed"}, func(m *testMesh, tag string) {
		m.cfg.Protection = deletion.NewSource(m.catalog, api.Settings(m.catalog), func(settings.Reader) (deletion.Protection, error) {
			return deletion.Protection{IsImmutable: m.cfg.Immutable, IsSynced: func(_, tag string) bool { return tag == "v" }}, nil
		})

		m.applyInTurn("a:" + tag + "=1; a:w=2")
		_, err := m.MakeRoom(m.t.Context(), layerSize)

		m.must(err)
		m.expectContent(tag + "=1 w=2")
		if m.cfg.Ledger.HasTag("a", tag) {
			m.t.Error("the list still manages the tag, want it left to its own rule")
		}
	})
}

// damagedTags is a Catalog whose reads of a tag fail after they have found its digest.
type damagedTags struct{ Catalog }

func (c damagedTags) TagHere(repo, tag string) (metadata.TagDetails, error) {
	details, _ := c.Catalog.TagHere(repo, tag)
	return details, oci.ErrUnavailable
}

func TestAnUnlistedTagStaysIfItsReadFails(t *testing.T) {
	runRows(t, map[string]string{"a tag in its grace period": "a:x=1; a:v=2 grace"}, func(m *testMesh, script string) {
		m.applyInTurn(script)
		p := m.preparePass("a:v=2")
		m.cfg.Catalog = damagedTags{m.catalog}

		err := p.removeTag(m.t.Context(), parseName("a:x"))

		if !errors.Is(err, oci.ErrUnavailable) {
			m.t.Errorf("the removal gives %v, want the error of the read", err)
		}
		m.cfg.Catalog = m.catalog
		m.expectContent("x=1 v=2")
	})
}
