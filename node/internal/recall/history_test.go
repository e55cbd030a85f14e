package recall

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// drawnHistory has the moves of the tag stable in three repositories, and the releases that its author meant.
type drawnHistory struct {
	moves    map[string][]metadata.TagMove
	releases []map[Tag]digest.Digest // oldest first
}

var drawnTags = []Tag{{"a", "stable"}, {"b", "stable"}, {"c", "stable"}}

func (drawnHistory) EachRepositoryIn(_ metadata.Scope, fn func(string) error) (err error) {
	for i := 0; i < len(drawnTags) && err == nil; i++ {
		err = fn(drawnTags[i].Repo)
	}
	return err
}

func (h drawnHistory) MovedTags(repo string) (map[string][]metadata.TagMove, error) {
	return map[string][]metadata.TagMove{"stable": slices.Clone(h.moves[repo])}, nil
}

// drawHistory returns eight releases, of which about batchPercent are batches, and the others pushes.
func drawHistory(seed uint64, batchPercent int) drawnHistory {
	random := rand.New(rand.NewPCG(seed, 0))
	h := drawnHistory{moves: map[string][]metadata.TagMove{}}
	now := time.Unix(0, 0)
	var step uint64
	for n := range 8 {
		changed := random.Perm(len(drawnTags))
		if n > 0 {
			changed = changed[random.IntN(len(changed)):]
		}
		now = now.Add([]time.Duration{5 * time.Minute, 30 * time.Minute, 2 * time.Hour}[random.IntN(3)])
		isBatch := random.IntN(100) < batchPercent
		for i, slot := range changed {
			if i == 0 || !isBatch {
				step++
				now = now.Add(time.Second)
			}
			repo := drawnTags[slot].Repo
			move := metadata.TagMove{Digest: digest.Digest(fmt.Sprint(repo, n)), Step: step, Time: now, IsBatch: isBatch, IsCreation: n == 0}
			h.moves[repo] = append(h.moves[repo], move)
		}
		release := map[Tag]digest.Digest{}
		for _, tag := range drawnTags {
			release[tag] = h.moves[tag.Repo][len(h.moves[tag.Repo])-1].Digest
		}
		h.releases = append(h.releases, release)
	}
	return h
}

func (h drawnHistory) load(t *testing.T) *Planner {
	pin := SitePin{IsTogether: true, SelectsRepository: func([]string) bool { return true }, MatchesTag: func(Tag) bool { return true }}
	p, err := Load(h, []SitePin{pin}, "a")
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// listEndsOfVersion5 is the rule of flotilla 0.5.0, from which all plans and kept images follow.
func listEndsOfVersion5(p *Planner, members []Tag) []uint64 {
	all := p.listTransactions(members)
	var ends []uint64
	first := 0 // of the transactions of the open release
	lastMoved := map[Tag]int{}
	for i, next := range all {
		repeated := -1
		for _, tag := range next.tags {
			if earlier, hasMoved := lastMoved[tag]; hasMoved {
				repeated = max(repeated, earlier)
			}
			lastMoved[tag] = i
		}
		switch {
		case i == 0:
			continue
		case next.isBatch || all[i-1].isBatch || next.time.Sub(all[i-1].time) > ReleaseTimeout:
			first = i
		case repeated >= first:
			first = repeated + findReleaseStart(all[repeated:i+1])
		default:
			continue
		}
		ends = append(ends, all[first-1].step)
	}
	return ends
}

func TestReleasesEndWhereTheyDidInVersion5(t *testing.T) {
	t.Parallel()
	for seed := range uint64(1500) {
		p := drawHistory(seed, int(seed%3)*50).load(t)
		for _, members := range [][]Tag{drawnTags[:1], drawnTags[1:], drawnTags} {
			if got, want := p.listEarlierReleases(members).ends, listEndsOfVersion5(p, members); !slices.Equal(got, want) {
				t.Fatalf("seed %d: the releases of %v end at %v, want %v", seed, members, got, want)
			}
		}
	}
}

func TestAPlanIsRightOrSaysThatItIsAGuess(t *testing.T) {
	t.Parallel()
	wrong := 0
	for seed := range uint64(1500) {
		batchPercent := int(seed%3) * 50
		h := drawHistory(seed, batchPercent)
		current := h.releases[len(h.releases)-1]
		for _, tag := range drawnTags {
			plan, err := h.load(t).PlanRollback(tag, assumeBlocked(current[tag], acceptAllBut("")))
			bad := slices.IndexFunc(h.releases, func(r map[Tag]digest.Digest) bool { return r[tag] == current[tag] })
			if err != nil || (batchPercent == 100 && plan.Guess.IsMade) {
				t.Fatalf("seed %d: %+v, %v", seed, plan, err)
			}
			if bad == 0 || len(plan.Moves) == 0 {
				continue
			}
			after := maps.Clone(current)
			for _, move := range plan.Moves {
				after[move.Tag] = move.To
			}
			if maps.Equal(after, h.releases[bad-1]) {
				continue
			}
			wrong++
			if !plan.Guess.IsMade {
				t.Fatalf("seed %d: the recall of %s leads to %v instead of %v, and does not say that it is a guess", seed, tag, after, h.releases[bad-1])
			}
		}
	}
	if wrong == 0 {
		t.Error("no history misled the rule")
	}
}

func TestAGuessNamesTheImagesInDoubt(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{
		"a0 b0 10s b1 10s a2 b2":     "bad: [a0] good: []",
		"a0 b0 9h a1 50m b2":         "bad: [] good: [a1]",
		"a0 b0 9h a1 b1 9h b2 1m a2": "bad: [] good: []",
	} {
		plan, err := loadScript(t, script).PlanRollback(Tag{"b", "stable"}, assumeBlocked("b2", acceptAllBut("")))
		listTargets := func(moves []Move) (targets []digest.Digest) {
			for _, move := range moves {
				targets = append(targets, move.To)
			}
			return targets
		}
		got := fmt.Sprintf("bad: %v good: %v", listTargets(plan.Guess.MayBeBad), listTargets(plan.Guess.MayBeGood))
		if got != want || !plan.Guess.IsMade || err != nil {
			t.Errorf("%s: got %s, %+v, %v; want %s", script, got, plan, err, want)
		}
	}
}

func TestBatchesAreListedAsTheyWereReleased(t *testing.T) {
	t.Parallel()
	for seed := range uint64(500) {
		h := drawHistory(seed, 100)
		series := h.load(t).ListReleases()
		if len(series.Releases) != len(h.releases) {
			t.Fatalf("seed %d: %d releases", seed, len(series.Releases))
		}
		for i, r := range series.Releases {
			if found, _ := series.FindImages(h.releases[i]); found != r || r.IsGuessed || r.Rank != i {
				t.Fatalf("seed %d: release %d is %+v, but its images are those of %+v", seed, i, r, found)
			}
		}
	}
}

func TestAnIDKeepsItsImages(t *testing.T) {
	t.Parallel()
	const script = "a0 b0 9h a1 30m b1 1m a2 b2 9h a1 b1"
	words := strings.Fields(script)
	whole := loadScript(t, script).ListReleases()
	for n := 2; n < len(words); n++ {
		earlier := loadScript(t, strings.Join(words[:n], " ")).ListReleases()
		for _, r := range earlier.Releases {
			later, isFound := whole.FindID(r.ID)
			for _, slot := range whole.Slots {
				then, _ := earlier.FindImage(r, slot)
				if now, _ := whole.FindImage(later, slot); !isFound || now != then {
					t.Errorf("after %d words, %s named %s, and later %s", n, r.ID, then, now)
				}
			}
		}
	}
}

// TestNewestOffersTheReleaseThatTheListingShows ties Timeline to History: its candidates include each recorded release.
func TestNewestOffersTheReleaseThatTheListingShows(t *testing.T) {
	t.Parallel()
	for seed := range uint64(1500) {
		h := drawHistory(seed, int(seed%3)*50)
		p := h.load(t)
		blocked := drawnTags[seed%7%3]
		line := Timeline{}
		versions := map[digest.Digest]*Version{}
		for repo, moves := range h.moves {
			var own []*Version
			for _, move := range moves {
				details := metadata.TagDetails{Name: move.Digest.String(), Set: move.Time}
				versions[move.Digest] = &Version{TagDetails: details, IsBlocked: move.Digest == p.GetCurrent(blocked)}
				own = append(own, versions[move.Digest])
			}
			line.Add(repo, own)
		}
		line.CountRecalls()
		plan, _ := p.PlanRollback(blocked, assumeBlocked(p.GetCurrent(blocked), acceptAllBut("")))
		for _, move := range plan.Moves {
			if versions[move.To].Recalls != 0 && !plan.Guess.IsMade {
				t.Fatalf("seed %d: sites do not get %s", seed, move.To)
			}
		}
	}
}
