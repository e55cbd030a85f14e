package retention

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestModel runs random pushes, pulls, rules, passes, leader changes and clock steps on three nodes, and compares
// every deletion with the reference below. FLOTILLA_RETENTION_SEEDS sets the number of seeds.
func TestModel(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for elections")
	}
	t.Parallel()
	seeds, _ := strconv.Atoi(os.Getenv("FLOTILLA_RETENTION_SEEDS"))
	for seed := range uint64(max(seeds, 1)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newModel(t, 3, seed)
				if err := m.run(400); err != nil {
					t.Fatal(err)
				}
				m.compareReplicas()
				t.Log(m.counts)
				if m.counts["removed tags"] == 0 {
					t.Error("the run has removed no tag")
				}
			})
		})
	}
}

type modelTag struct {
	digest digest.Digest
	set    time.Time
}

type modelManifest struct {
	oci.Manifest
	lastNeeded  time.Time // by a tag
	lastPulled  time.Time
	isSignature bool
}

type modelRepo struct {
	tags      map[string]modelTag
	manifests map[digest.Digest]*modelManifest
}

type modelRule struct {
	repo, tag         string // one pattern each; tag may be empty
	newest            int
	keepFor, untagged time.Duration
	mirrored          bool
	ignore            string // one reason, or empty
}

// model is the reference. It shares no code with the package, and is written for clarity alone.
type model struct {
	*testMesh
	random       *rand.Rand
	repos        map[string]*modelRepo
	rules        []modelRule
	founded      time.Time
	rulesChanged time.Time
	hasWaited    bool // the clocks have shown an hour after rulesChanged
	isDisturbed  bool // the running pass decided on a state that has changed since
	counts       map[string]int
	failure      error
	bug          plantedBug
}

func (r modelRule) matchesRepo(repo string) bool {
	matches, _ := path.Match(r.repo, repo)
	return matches || r.repo == "**"
}

func isSignatureTag(tag string) bool { return strings.HasPrefix(tag, "sha256-") }

func (m *model) ruleOf(repo, tag string) int {
	return slices.IndexFunc(m.rules, func(r modelRule) bool {
		matches, _ := path.Match(cmp.Or(r.tag, "*"), tag)
		return r.matchesRepo(repo) && matches && !isSignatureTag(tag)
	})
}

// keeps reports whether the rules keep a tag at the time now.
func (m *model) keeps(repo, tag string, now time.Time) bool {
	return m.keepsAtAnyAge(repo, tag) || now.Before(m.endOf(repo, tag)) || (!m.isDisturbed && m.isOnLastImage(repo, tag))
}

// endOfDay returns the midnight after t.
func endOfDay(t time.Time) time.Time {
	year, month, date := t.UTC().Date()
	return time.Date(year, month, date+1, 0, 0, 0, 0, time.UTC)
}

// endOf returns the time until which its push and its pulls keep a tag that has a rule.
func (m *model) endOf(repo, tag string) (end time.Time) {
	r, t := m.rules[m.ruleOf(repo, tag)], m.repos[repo].tags[tag]
	if r.keepFor > 0 {
		end = t.set.Add(r.keepFor)
	}
	image := m.repos[repo].manifests[t.digest]
	var used time.Time
	switch {
	case image == nil || r.ignore == "pulls":
		return end
	case !image.lastPulled.IsZero():
		used = endOfDay(image.lastPulled)
	case t.set.Equal(m.founded): // the tag may be older than the records of pulls
		used = m.founded
	default:
		return end
	}
	ends := []time.Time{end, used.Add(r.keepFor)}
	if r.newest > 0 {
		ends = append(ends, used.Add(7*day))
	}
	return slices.MaxFunc(ends, time.Time.Compare)
}

// isOnLastImage reports whether age would take all tags of repo, and one of this tag's image last.
func (m *model) isOnLastImage(repo, tag string) bool {
	tags := m.repos[repo].tags
	var names []string
	for name := range tags {
		if isSignatureTag(name) {
			continue
		} else if m.keepsAtAnyAge(repo, name) {
			return false
		} else if m.rules[m.ruleOf(repo, name)].ignore != "lastImage" {
			names = append(names, name)
		}
	}
	return slices.Contains(names, tag) && tags[tag].digest == tags[slices.MaxFunc(names, func(a, b string) int {
		return cmp.Or(m.endOf(repo, a).Compare(m.endOf(repo, b)), tags[a].set.Compare(tags[b].set), oci.CompareTags(a, b))
	})].digest
}

func (m *model) keepsAtAnyAge(repo, tag string) bool {
	i, tags := m.ruleOf(repo, tag), m.repos[repo].tags
	kind := strings.TrimRight(tag, "0123456789")
	if i < 0 || slices.Contains([]string{"fixed", "listed", "synced", "pinned"}, kind) {
		return true
	}
	r := m.rules[i]
	if kind == "bulk" && r.ignore != "repositoryPins" {
		return true
	}
	if (r.newest == 0 && r.keepFor == 0) || (strings.HasPrefix(repo, "up.example/") && !r.mirrored) {
		return true
	}
	imageTimes := map[digest.Digest]time.Time{}
	for name, other := range tags {
		if m.ruleOf(repo, name) == i && other.set.After(imageTimes[other.digest]) {
			imageTimes[other.digest] = other.set
		}
	}
	own, isPlatform := imageTimes[tags[tag].digest], map[digest.Digest]bool{}
	for d, at := range imageTimes {
		if index := m.repos[repo].manifests[d]; index != nil {
			for _, child := range index.Children {
				isPlatform[child.Digest] = true
				if child.Digest == tags[tag].digest && at.After(own) {
					own = at
				}
			}
		}
	}
	newer := 0
	for d, at := range imageTimes {
		if at.After(own) && !isPlatform[d] {
			newer++
		}
	}
	return newer < r.newest
}

// keepUntagged returns how long repo keeps untagged images; 0 is forever.
func (m *model) keepUntagged(repo string) (keep time.Duration, ignore string) {
	for _, r := range m.rules {
		if r.matchesRepo(repo) && r.tag == "" {
			if strings.HasPrefix(repo, "up.example/") && !r.mirrored {
				return 0, ""
			}
			return r.untagged, r.ignore
		}
	}
	return 0, ""
}

// needed returns the manifests of the tags, with their platforms and signatures.
func (r *modelRepo) needed() map[digest.Digest]bool {
	needed := map[digest.Digest]bool{}
	for before := -1; before < len(needed); {
		before = len(needed)
		for name, tag := range r.tags {
			if !isSignatureTag(name) || needed[subjectOf(name)] {
				needed[tag.digest] = true
			}
		}
		for d, manifest := range r.manifests {
			if manifest.Subject != nil && needed[manifest.Subject.Digest] {
				needed[d] = true
			}
			for _, child := range manifest.Children {
				if needed[d] {
					needed[child.Digest] = true
				}
			}
		}
	}
	return needed
}

func subjectOf(signatureTag string) digest.Digest {
	return digest.Digest(strings.Replace(strings.TrimSuffix(signatureTag, ".sig"), "-", ":", 1))
}

func (m *model) fail(format string, args ...any) {
	m.failure = cmp.Or(m.failure, fmt.Errorf(format, args...))
}

// reconcile compares the mesh with the model. What has gone must have been allowed to, and leaves the model.
func (m *model) reconcile() {
	n := m.leader()
	m.hasWaited = m.hasWaited || m.now().Sub(m.rulesChanged) >= time.Hour
	for repo, r := range m.repos {
		actual := map[string]modelTag{}
		for _, tag := range m.tags(repo) {
			actual[tag.Name] = modelTag{tag.Digest, tag.Set}
		}
		m.reconcileManifests(n, repo, r)
		for name := range r.tags {
			switch _, stays := actual[name]; {
			case isSignatureTag(name):
				if hasImage := r.manifests[subjectOf(name)] != nil; stays != hasImage {
					m.fail("%s:%s exists: %v, but its image: %v", repo, name, stays, hasImage)
				}
			case stays:
			case m.keeps(repo, name, m.now()):
				m.fail("%s:%s was removed, but the rules %+v keep it", repo, name, m.rules)
			case len(actual) == 0 && m.rules[m.ruleOf(repo, name)].ignore != "lastImage":
				m.fail("%s:%s was removed, and no tag is left", repo, name)
			case !m.hasWaited:
				m.fail("%s:%s was removed within an hour of a change", repo, name)
			default:
				m.counts["removed tags"]++
			}
		}
		maps.DeleteFunc(r.tags, func(name string, _ modelTag) bool { return actual[name].digest == "" })
		if !reflect.DeepEqual(r.tags, actual) {
			m.fail("%s has the tags %v, want %v", repo, actual, r.tags)
		}
		for d := range r.needed() {
			if manifest := r.manifests[d]; manifest != nil {
				manifest.lastNeeded = n.LogTime()
			}
		}
	}
}

func (m *model) reconcileManifests(n *testNode, repo string, r *modelRepo) {
	needed := r.needed()
	for d, manifest := range r.manifests {
		if _, err := n.ManifestHere(repo, d); err == nil {
			for _, b := range manifest.Blobs {
				if _, err := n.BlobHere(repo, b.Digest); err != nil {
					m.fail("%s@%s lacks a blob: %v", repo, d, err)
				}
			}
			continue
		}
		switch keep, ignore := m.keepUntagged(repo); {
		case needed[d]:
			m.fail("%s@%s is gone, but a tag needs it", repo, d)
		case keep == 0 || m.now().Sub(manifest.lastNeeded) < keep || !m.hasWaited || m.atSite[d]:
			m.fail("%s@%s has expired too early under the rules %+v", repo, d, m.rules)
		case ignore != "pulls" && m.now().Sub(endOfDay(manifest.lastPulled)) < keep:
			m.fail("%s@%s has expired although it was pulled", repo, d)
		case ignore != "lastImage" && len(r.manifests) == 1 && manifest.Subject == nil:
			m.fail("%s@%s has expired, and was the last image", repo, d)
		}
		m.counts["expired manifests"]++
		delete(r.manifests, d)
		for other, attached := range r.manifests { // these need no retention of their own
			if (attached.Subject != nil && attached.Subject.Digest == d) || other == r.tags[oci.ReferrersTag(d)+".sig"].digest {
				attached.lastNeeded = time.Time{}
			}
		}
	}
}

// unprotectedRepo gets no protected tags, so that it comes down to its last image.
const unprotectedRepo = "team/plain"

func newModel(t *testing.T, nodes int, seed uint64) *model {
	m := &model{testMesh: newTestMesh(t, nodes), random: rand.New(rand.NewPCG(seed, 1)), repos: map[string]*modelRepo{}, counts: map[string]int{}}
	m.founded = m.now()
	for _, repo := range []string{"team/a", "b", "up.example/c", unprotectedRepo} {
		m.repos[repo] = &modelRepo{map[string]modelTag{}, map[digest.Digest]*modelManifest{}}
	}
	return m
}

func pick[T any](m *model, choices ...T) T { return choices[m.random.IntN(len(choices))] }

func pickKey[K cmp.Ordered, V any](m *model, from map[K]V) (key K) {
	if len(from) == 0 {
		return key
	}
	return pick(m, slices.Sorted(maps.Keys(from))...)
}

func (m *model) run(steps int) error {
	m.changeRules()
	for ; steps > 0 && m.failure == nil; steps-- {
		repo := pickKey(m, m.repos)
		switch n := m.random.IntN(100); {
		case n < 39:
			m.pushSomething(repo)
		case n < 45:
			m.pullManifest(repo, pickKey(m, m.repos[repo].manifests))
		case n < 48:
			m.removeTag(repo, pickKey(m, m.repos[repo].tags))
		case n < 51:
			m.changeRules()
		case n < 68:
			m.runPass()
		case n < 76:
			_, _ = m.leader().Expire(m.Context()) // fails if the leader's clock is wrong
			if m.bug.afterExpiry != nil {
				m.bug.afterExpiry(m, repo)
			}
		case n < 94:
			m.stepClocks()
		default:
			m.changeLeader()
		}
		m.reconcile()
	}
	return m.failure
}

func (m *model) store(repo string, manifest oci.Manifest, tags ...string) oci.Descriptor {
	m.put(repo, manifest, tags...)
	r := m.repos[repo]
	if r.manifests[manifest.Digest] == nil {
		r.manifests[manifest.Digest] = &modelManifest{Manifest: manifest}
	}
	for _, tag := range tags {
		r.tags[tag] = modelTag{manifest.Digest, m.leader().LogTime()}
	}
	return oci.Descriptor{Digest: manifest.Digest}
}

func (m *model) newTag(repo string) string {
	kind := pick(m, "pr-", "pr-", "pr-", "pr-", "v", "v", "v", "x", pick(m, "fixed", "bulk"), pick(m, "listed", "synced", "pinned"))
	if repo == unprotectedRepo {
		kind = pick(m, "pr-", "v")
	}
	return kind + strconv.Itoa(m.random.IntN(12))
}

// pullManifest pulls d, which also counts for the indexes that list it.
func (m *model) pullManifest(repo string, d digest.Digest) {
	if d == "" {
		return
	}
	m.pull(repo, d)
	m.counts["pulls"]++
	at := slices.MinFunc([]time.Time{m.now(), m.leader().LogTime()}, time.Time.Compare)
	for pulled := []digest.Digest{d}; len(pulled) > 0; pulled = pulled[1:] {
		if manifest := m.repos[repo].manifests[pulled[0]]; at.After(manifest.lastPulled) {
			manifest.lastPulled = at
		}
		for other, index := range m.repos[repo].manifests {
			if slices.ContainsFunc(index.Children, func(child oci.Descriptor) bool { return child.Digest == pulled[0] }) {
				pulled = append(pulled, other)
			}
		}
	}
}

// pushSomething pushes an image, an index or a signature, or tags an existing manifest.
func (m *model) pushSomething(repo string) {
	m.advance(pick(m, 0, time.Second, time.Second, time.Minute)) // 0 makes ties
	r, manifest := m.repos[repo], m.newImage()
	existing := pickKey(m, r.manifests)
	switch kind := m.random.IntN(10); {
	case kind < 4 || existing == "" || r.manifests[existing].isSignature:
		m.store(repo, manifest, m.newTag(repo), m.newTag(repo))
	case kind < 5:
		manifest.Blobs, manifest.Children = nil, []oci.Descriptor{m.store(repo, m.newImage()), {Digest: existing}}
		m.store(repo, manifest, m.newTag(repo))
	case kind < 6:
		manifest.Subject = &oci.Descriptor{Digest: existing}
		m.store(repo, manifest)
	case kind < 8:
		m.store(repo, manifest, oci.ReferrersTag(existing)+".sig")
		r.manifests[manifest.Digest].isSignature = true
	default:
		m.store(repo, r.manifests[existing].Manifest, m.newTag(repo))
		if m.random.IntN(4) == 0 {
			m.atSite[existing] = true
		}
	}
}

func (m *model) removeTag(repo, tag string) {
	if tag == "" || isSignatureTag(tag) {
		return
	}
	m.retry(func() error {
		if _, err := m.leader().DeleteTag(m.Context(), repo, tag); !errors.Is(err, oci.ErrManifestUnknown) {
			return err
		}
		return nil
	})
	delete(m.repos[repo].tags, tag)
}

func (m *model) changeRules() {
	var rules []modelRule
	var texts []string
	if m.random.IntN(2) == 0 {
		rules = append(rules, modelRule{repo: unprotectedRepo, keepFor: 2 * time.Hour, untagged: day})
		texts = append(texts, fmt.Sprintf("{repositories: [%s], for: 2h, untagged: 1d, ignore: [%s]}", unprotectedRepo, m.bug.alsoIgnores))
	}
	for i := m.random.IntN(3); i >= 0; i-- {
		r := modelRule{
			repo: pick(m, "**", "**", "team/*", "b"), tag: pick(m, "pr-*", "v*", "*1"), mirrored: pick(m, true, false),
			newest: pick(m, 0, 1, 2, 3), keepFor: pick(m, 0, 0, 2*time.Hour, 3*day),
			ignore: pick(m, "", "", "", "", "pulls", "lastImage", "repositoryPins"),
		}
		if i == 0 {
			r.repo, r.tag, r.untagged = "**", "", pick(m, 0, day, day, 4*day)
		}
		text := fmt.Sprintf("{repositories: [%q], mirrored: %v, ignore: [%s]", r.repo, r.mirrored, strings.Trim(r.ignore+","+m.bug.alsoIgnores, ","))
		for _, field := range []string{"tags: [\"" + r.tag + "\"]", fmt.Sprint("newest: ", r.newest), fmt.Sprint("for: ", r.keepFor), fmt.Sprint("untagged: ", r.untagged)} {
			if _, value, _ := strings.Cut(field, " "); !slices.Contains([]string{`[""]`, "0", "0s"}, value) {
				text += ", " + field
			}
		}
		rules, texts = append(rules, r), append(texts, text+"}")
	}
	m.setRules(texts...)
	if !slices.Equal(rules, m.rules) {
		m.rules, m.rulesChanged, m.hasWaited = rules, m.now(), false
		m.counts["changes of rules"]++
	}
}

// stepClocks moves all clocks, mostly forward, or makes the clock of one node wrong or right.
func (m *model) stepClocks() {
	for _, n := range m.nodes {
		n.skew.Store(0)
	}
	if len(m.nodes) > 1 && m.random.IntN(5) == 0 {
		pick(m, m.nodes...).skew.Store(int64(pick(m, -2*day, 2*day, 400*day)))
		m.counts["wrong clocks"]++
		return
	}
	m.advance(pick(m, -3*time.Hour, 20*time.Minute, 90*time.Minute, 90*time.Minute, 9*time.Hour, 2*day, 5*day))
	if m.now().Before(m.rulesChanged) { // the wait is measured by the clocks
		m.rulesChanged = m.now()
	}
}

func (m *model) changeLeader() {
	restarts := m.random.IntN(6) == 0
	if n := m.leader(); len(m.nodes) > 1 && restarts {
		n.stop()
		n.start()
		m.counts["restarts of the leader"]++
	} else if len(m.nodes) > 1 && n.StepDown(m.Context()) == nil {
		m.counts["changes of leader"]++
	}
}

// runPass runs a pass, and disturbs some of its entries after the leader has chosen their tags.
func (m *model) runPass() {
	defer func() { m.isDisturbed = false }()
	m.onDelete = func(_ *testNode, mark metadata.SettingsMark, d metadata.Deletion, commit commitFunc) error {
		if m.random.IntN(2) == 0 {
			m.isDisturbed = true
			m.disturb(d)
		}
		if m.bug.onEntry != nil {
			m.bug.onEntry(m, &mark, &d)
		}
		err := commit(mark, d)
		if errors.Is(err, oci.ErrConflict) {
			m.counts["refused entries"]++
		}
		m.reconcile()
		return err
	}
	service, before := m.leader().service, map[string]map[string]modelTag{}
	for repo, r := range m.repos {
		before[repo] = maps.Clone(r.tags)
	}
	err := service.runPass(m.Context())
	if err != nil && !errors.Is(err, oci.ErrConflict) && !errors.Is(err, oci.ErrUnavailable) {
		m.fail("pass: %v", err)
	}
	current, loadErr := service.currentSnapshot()
	m.must(loadErr)
	if current.progress.Held > 0 {
		m.counts["holds"]++
		_, _ = service.ConfirmRetention(m.Context(), "test", admin.RetentionConfirmation{Tags: current.progress.Held}) // the number may be outdated
	}
	if err != nil || m.isDisturbed || !current.progress.IsActive {
		return
	}
	m.counts["complete passes"]++
	for repo, r := range m.repos {
		// A platform takes a rank once its index has lost its tags, and what it displaces goes in the next pass.
		left := r.tags
		r.tags = before[repo]
		for tag := range left {
			if !m.keeps(repo, tag, m.passTime) {
				m.fail("%s:%s is left after a pass with the rules %+v", repo, tag, m.rules)
			}
		}
		r.tags = left
	}
}

// disturb changes something that the deletion d rests on.
func (m *model) disturb(d metadata.Deletion) {
	due, r := pick(m, d.Tags...), m.repos[d.Repo]
	if !m.now().Before(m.leader().LogTime()) {
		m.advance(time.Second)
	}
	canPushLater := m.now().After(m.leader().LogTime()) // otherwise a push would not be newer than others
	switch kind := m.random.IntN(8); {
	case kind < 3 && len(d.Kept) > 0:
		m.removeTag(d.Repo, pick(m, d.Kept...).Name)
	case kind == 3 && canPushLater:
		m.store(d.Repo, r.manifests[due.Digest].Manifest, due.Name)
	case kind == 4 && canPushLater:
		m.store(d.Repo, r.manifests[due.Digest].Manifest, due.Name+"1")
	case kind == 5:
		m.store(d.Repo, m.newImage(), due.Name)
	case kind == 6:
		m.changeRules()
	case len(m.nodes) > 1:
		_ = m.leader().StepDown(m.Context())
	}
}

func (m *model) compareReplicas() {
	hashes := map[uint64]string{}
	m.await("all replicas to reach the same entry", func() bool {
		indexes := map[uint64]bool{}
		for _, n := range m.nodes {
			_ = n.Sync(m.Context()) // the next round tries again
			index, hash, err := n.StateHash(m.Context())
			m.must(err)
			if other, ok := hashes[index]; ok && other != hash {
				m.Fatalf("the replicas differ at entry %d", index)
			}
			hashes[index], indexes[index] = hash, true
		}
		return len(indexes) == 1
	})
}
