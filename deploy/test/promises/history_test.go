//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	historyDays = 400
	// openingDays outlasts every period of the rules. So long, the shop stays offline and the centre is not replaced,
	// and each witness comes to depend on its one reason.
	openingDays = 60
	// closingDay is the day from which nothing is purged or restored, so that housekeeping alone frees the bytes.
	closingDay = 300
	// maxLeapDays is less than the shortest period that keeps a witness after a pull.
	maxLeapDays = 12

	// auditorName is an account whose pulls do not count as use, so that checking an image does not keep it.
	auditorName = "auditor"
)

// historyAction is one kind of step of a history.
type historyAction struct {
	name        string
	weight      int
	run         func(*history, context.Context) error
	first, last int // the days between which it is chosen
}

var historyActions = []historyAction{
	{"push", 20, (*history).pushRandom, 0, historyDays},
	{"move tag", 7, (*history).moveTag, 0, historyDays},
	{"release", 10, (*history).releaseSome, 0, historyDays},
	{"recall", 2, (*history).recallSome, openingDays, historyDays},
	{"withdraw earlier", 2, (*history).withdrawEarlier, openingDays, historyDays},
	{"replace current", 1, (*history).replaceCurrent, openingDays, historyDays},
	{"pull by tag", 8, (*history).pullByTag, 0, historyDays},
	{"pull by digest", 8, (*history).pullByDigest, 0, historyDays},
	{"zone pin", 5, (*history).toggleZonePin, 0, historyDays},
	{"site pin", 5, (*history).toggleSitePin, 0, historyDays},
	{"immutable", 5, (*history).toggleImmutable, 0, historyDays},
	{"rules", 4, (*history).changeRules, 0, historyDays},
	{"keepUntagged", 2, (*history).changeKeepUntagged, 0, historyDays},
	{"rm tag", 4, (*history).removeRandomTag, 0, historyDays},
	{"rm image", 4, (*history).removeRandomImage, 0, historyDays},
	{"undelete tag", 5, (*history).undeleteTag, 0, historyDays},
	{"undelete image", 6, (*history).undeleteImage, 0, historyDays},
	{"connect shop", 2, (*history).visitShop, openingDays, historyDays},
	{"gc --deleted", 2, (*history).purge, 0, closingDay},
	{"backup", 3, (*history).takeBackup, 0, closingDay},
	{"restore", 1, (*history).restore, openingDays, closingDay},
}

// history is a world that lives through historyDays, and the ledger of what it must keep. One goroutine uses it.
type history struct {
	*world
	ledger

	random  *rand.Rand
	auditor registryClient
	began   time.Time // noon of day 0, so that the real time of day has no effect
	pushes  int
	saved   savedCentre
	running []func(context.Context) error // the pulls and reports of the workloads, which come before every leap

	sharesVersions bool // the new images of a release get the same version tag

	trace strings.Builder
	kept  map[reason]int // pulls that succeeded
	steps map[string]int // that took effect
	freed int            // images whose bytes housekeeping alone has freed
}

func (h *history) today() int { return int(h.now().Sub(h.began) / day) }

func (h *history) user() registryClient { return h.centre[0].registry }

func (h *history) logf(format string, args ...any) {
	fmt.Fprintf(&h.trace, "day %3d  %s\n", h.today(), fmt.Sprintf(format, args...))
}

// leap advances the clocks of the centre.
func (h *history) leap(ctx context.Context, by time.Duration) error {
	h.ahead += max(0, by).Truncate(time.Second)
	if err := setClocks(h.ahead, h.centre...); err != nil {
		return err
	}
	h.http.CloseIdleConnections() // the nodes are closing them
	return h.settle(ctx)
}

func (h *history) checkAll(ctx context.Context, c claim) error {
	if err := h.observe(ctx, c); err != nil {
		return err
	}
	return h.pullAllKept(ctx, c)
}

// passDaysUntil leaps to noon of a day, waits for what must go by then, and pulls what must stay.
func (h *history) passDaysUntil(ctx context.Context, number int) error {
	if err := runInTurn(ctx, h.running...); err != nil {
		return err
	}
	if err := h.leap(ctx, h.began.Add(time.Duration(number)*day+time.Second).Sub(h.now())); err != nil {
		return err
	}
	if err := h.awaitHousekeeping(ctx, nudge, h.findOverdue); err != nil {
		return err
	}
	if err := h.observeReleases(ctx); err != nil {
		return err
	}
	return h.pullAllKept(ctx, claimStays)
}

func runInTurn(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (h *history) addAccounts(ctx context.Context) error {
	return require(ctx, func() error { return h.addRobot(ctx) }, func() error {
		made, err := h.operator().AddAccount(ctx, admin.NewAccount{Name: auditorName, Kind: admin.RobotAccount, Admin: true})
		if isRefusal(err) { // an earlier attempt may have succeeded without its answer
			made, err = h.operator().RotateSecret(ctx, auditorName, admin.NewSecret{})
		}
		h.auditor = registryClient{http: h.http, url: h.centre[0].registry.url, account: auditorName, password: made.Secret, logsInToPull: true}
		return err
	})
}

func (h *history) applyFirstSettings(ctx context.Context) error {
	h.rules = rules{keepFor: 14 * day, keepUntagged: 14 * day}
	upstreams := fmt.Sprintf("upstreams: [{host: %s, url: %q, checkAfter: 1s}]", upstreamHost, h.upstreamLink.url())
	return h.apply(ctx, upstreams, h.formatAccess(), h.formatSettings(), h.formatZonePins(), h.formatSitePins(), h.formatRetention())
}

// plantWitnesses stores a signed index for each reason to stay, in repositories that no random step touches. That way
// every history tests every reason alone.
func (h *history) plantWitnesses(ctx context.Context) error {
	const repo = "witness/app"
	served := name{"witness/shop", "stable"}
	h.immutable[name{repo, "immutable"}], h.zonePins[name{repo, "in-zone"}], h.sitePins[served] = true, true, true
	if err := h.applyFirstSettings(ctx); err != nil {
		return err
	}
	for _, n := range []name{
		{repo, "v1"}, {repo, "immutable"}, {repo, "in-zone"}, {repo, "pulled"}, {repo, ""}, {repo, "unused"},
		served, {served.repo, "v1"}, {"witness/dormant", "last"}, {teamRepos[0], "v1"}, {teamRepos[1], "v1"},
	} {
		e, err := h.pushNew(ctx, n, "index", true)
		if err != nil {
			return err
		}
		if n.tag == "pulled" || n.tag == "" {
			h.running = append(h.running, func(ctx context.Context) error { return h.pull(ctx, n.tag, e) })
		}
	}
	// The tag moves so often that only the default keepReleases also keeps the image at the shop.
	moveServed := func(ctx context.Context) error { return errorOf(h.pushNew(ctx, served, "index", true)) }
	return runInTurn(ctx, h.startPod, h.releaseSome, h.startShop, h.visitShop, moveServed, moveServed, moveServed, moveServed)
}

func (h *history) runRandomStep(ctx context.Context, among []historyAction) error {
	var drawn []historyAction
	for _, a := range among {
		for i := 0; i < a.weight && a.first <= h.today() && h.today() <= a.last; i++ {
			drawn = append(drawn, a)
		}
	}
	return h.runAction(ctx, choose(h, drawn...))
}

func (h *history) runAction(ctx context.Context, a historyAction) error {
	if err := a.run(h, ctx); errors.Is(err, errNoChoice) {
		return nil
	} else if err != nil {
		return fmt.Errorf("%s: %w", a.name, err)
	}
	h.steps[a.name]++
	h.release(h.now())
	return cmp.Or(h.observe(ctx, claimStays), h.observeReleases(ctx))
}

// live runs the history of a seed. The days come from a generator of their own, and each has another one for its
// steps, so that the timing of a deletion changes as few later steps as possible.
func (h *history) live(ctx context.Context, seed uint64) error {
	h.random = rand.New(rand.NewPCG(seed, 0))
	h.keepReleases = chooseKeepReleases(seed)
	if err := runInTurn(ctx, h.foundCentre, h.settle, h.addAccounts, h.plantWitnesses, h.takeBackup); err != nil {
		return err
	}
	days := rand.New(rand.NewPCG(seed, 0))
	for number := 0; number < historyDays; {
		h.random = rand.New(rand.NewPCG(seed, uint64(1+number)))
		for range 2 + h.random.IntN(5) {
			if err := h.runRandomStep(ctx, historyActions); err != nil {
				return err
			}
		}
		if number > closingDay-2*maxLeapDays && h.steps["restore"] == 0 {
			if err := h.runAction(ctx, historyAction{name: "restore", run: (*history).restore}); err != nil {
				return err
			}
		}
		number = min(number+1+days.IntN(maxLeapDays), historyDays)
		if err := h.passDaysUntil(ctx, number); err != nil {
			return err
		}
	}
	return h.awaitFreedBytes(ctx)
}

// awaitFreedBytes waits until no disk has the layers of the images that have gone.
func (h *history) awaitFreedBytes(ctx context.Context) error {
	gone := h.listGoneImages()
	if err := h.passDaysUntil(ctx, historyDays+int(keepDeleted/day)); err != nil {
		return err
	}
	if err := h.awaitHousekeeping(ctx, day/2, func() error { return h.findLeftover(ctx, gone) }); err != nil {
		return err
	}
	h.freed = len(gone)
	return h.pullAllKept(ctx, claimStays)
}

// runInNewWorld lets a history live, and returns it for its counts.
func runInNewWorld(t *testing.T, seed int, live func(*history, context.Context, uint64) error) *history {
	keepIn := os.Getenv("PROMISE_KEEP")
	dir, err := os.MkdirTemp(keepIn, "history")
	if err != nil {
		t.Fatal(err)
	}
	if keepIn == "" {
		defer os.RemoveAll(dir)
	}
	w, err := newWorld(dir, pullPatience)
	if err != nil {
		t.Fatal(err)
	}
	defer w.close()
	h := &history{world: w, ledger: newLedger(), kept: map[reason]int{}, steps: map[string]int{}}
	h.began = time.Now().Truncate(day).Add(day + day/2)
	w.ahead = time.Until(h.began).Truncate(time.Second) + time.Second
	w.centre = w.centre[:1] // several nodes would have to find each other again after every leap
	if err = live(h, t.Context(), uint64(seed)); err != nil || keepIn != "" {
		t.Logf("data and logs: %s\n%s", cmp.Or(keepIn, "set PROMISE_KEEP"), &h.trace)
	}
	if errors.Is(err, errStuck) {
		t.Log(h.centre[0].dumpGoroutines())
	}
	if err != nil {
		t.Fatalf("seed %d, day %d: %v", seed, h.today(), err)
	}
	return h
}

func runHistory(t *testing.T, seed int) {
	h := runInNewWorld(t, seed, (*history).live)
	t.Logf("seed %d passed, and housekeeping freed the bytes of %d images\nsteps: %v\npulls by reason: %v", seed, h.freed, h.steps, h.kept)
	for _, r := range witnessedReasons {
		if h.kept[r] == 0 {
			t.Errorf("nothing was kept for the reason %q", r)
		}
	}
	if h.freed == 0 {
		t.Error("no image was left for housekeeping to free")
	}
}

func TestRandomHistories(t *testing.T) {
	first, seeds := readNumber(t, "PROMISE_FIRST", 1), readNumber(t, "PROMISE_HISTORIES", 0)
	if seeds == 0 {
		t.Skip("run make promises")
	}
	t.Parallel()
	if os.Getenv("PROMISE_SEED") != "" {
		first, seeds = readNumber(t, "PROMISE_SEED", 0), 1
	}
	worlds := newPool(t)
	for seed := first; seed < first+seeds && !t.Failed(); seed++ {
		worlds.start(func() { t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) { runHistory(t, seed) }) })
		for _, short := range []int{2*seed - 1, 2 * seed} { // one for each kind of keepReleases
			worlds.start(func() {
				t.Run(fmt.Sprint("recalls-", short), func(t *testing.T) { runRecallHistory(t, short, byMovingTag) })
			})
		}
		worlds.start(func() {
			t.Run(fmt.Sprint("rollbacks-", seed), func(t *testing.T) { runRollbackHistory(t, seed, (*rollbackHistory).releaseAndRollBack) })
		})
		worlds.start(func() {
			t.Run(fmt.Sprint("incidents-", seed), func(t *testing.T) { runRollbackHistory(t, seed, liveThroughIncidents) })
		})
		worlds.start(func() { t.Run(fmt.Sprint("lists-", seed), func(t *testing.T) { runRecallHistory(t, seed, byList) }) })
		worlds.start(func() { t.Run(fmt.Sprint("newest-", seed), func(t *testing.T) { runRecallHistory(t, seed, byNewest) }) })
	}
	worlds.done.Wait()
}
