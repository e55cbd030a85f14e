//go:build linux && amd64

package promises

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

const (
	firstBucketSeed = 2_000_001
	// bucketMoveCount is the number of random moves in a script.
	bucketMoveCount = 18
)

// bucketMove is a few steps, separated by ";". NEW is a new image, OLD an earlier one, NODE a node and POINT one of savePoints.
// VENDOR is a new image that never becomes OLD.
// Of the values in "key=a|b", one is drawn. The tags are "stable" and the names of the images.
type bucketMove struct {
	weight      int
	steps       string
	later       string // steps that follow after up to three other moves
	needsNodes  bool   // a centre of one node cannot make the move
	needsSingle bool   // the move leaves a last copy, which need not outlast the loss of a node
}

const (
	pushNew    = "push repo=pos/till tag=NEW image=NEW at=NODE;"
	oldImage   = " repo=pos/till tag=OLD image=OLD "
	purgeOld   = "rm" + oldImage + "how=image; gc how=deleted;"
	releaseNew = "tag repo=pos/till tag=stable image=OLD; push repo=pos/till tag=stable image=NEW at=NODE;"
	evictNew   = "save at=NODE; evicted image=NEW;"
	checkNew   = "check-unreadable image=NEW at=NODE;"
	checkOld   = "check-unreadable image=OLD at=NODE;"

	mirroredVendor = " repo=" + mirroredRepo + " tag=VENDOR image=VENDOR "
	ownVendor      = " repo=pos/base tag=VENDOR image=VENDOR "
	publishVendor  = "upstream how=online; publish" + mirroredVendor + "at=upstream;"
	// shareVendor gives a mirrored image and a pushed one the same layers.
	shareVendor = publishVendor + "pull" + mirroredVendor + "; push" + ownVendor + ";"
	purgeVendor = "rm" + ownVendor + "how=image; gc how=deleted;"
	evictAll    = "save; evict at=centre;"
	// goOffline first empties the caches, so that it does not depend on timing which last copies there are.
	goOffline = "evict at=centre; upstream how=offline;"
)

var bucketMoves = []bucketMove{
	{weight: 2, steps: pushNew},
	{weight: 2, steps: pushNew + evictNew},
	{weight: 2, steps: "push" + oldImage + "at=NODE"},
	{weight: 1, steps: "promote" + oldImage + "to=pos/pay at=NODE"},
	{weight: 2, steps: releaseNew, later: "undo-release repo=pos/till tag=stable at=NODE"},
	{weight: 3, steps: "rm" + oldImage + "how=tag|image|image", later: "undelete-tag" + oldImage + "at=NODE"},
	{weight: 2, steps: purgeOld, later: "push" + oldImage + "at=NODE"},

	{weight: 2, steps: "save at=NODE how=||verify; evicted image=OLD"},
	{weight: 1, steps: "save-twice"},
	{weight: 3, steps: purgeOld + pushNew + "kill-save at=NODE how=POINT"},
	{weight: 1, steps: pushNew + "stall-save at=NODE how=POINT", later: "resume-save"},
	{weight: 2, steps: purgeOld + pushNew + "stall-save how=POINT; push" + oldImage, later: "resume-save"},
	{weight: 1, steps: "clone-centre", later: "save; save-as-clone; save how=|adopt-snapshots"},
	{weight: 2, steps: "bucket at=|a|centre"},

	{weight: 1, steps: pushNew + evictNew + "fail-bucket how=refusing|silent", later: checkNew + "fail-bucket"},
	{weight: 1, steps: "fail-bucket how=refusing|forbidden|silent", later: checkOld + "fail-bucket"},
	{weight: 1, steps: "fail-bucket image=OLD how=archived|expiring", later: checkOld + "fail-bucket"},
	{weight: 2, steps: releaseNew + evictNew + "lose-object image=NEW how=|short|corrupt|torn", later: checkNew + "rollback"},
	{weight: 1, steps: "lose-object image=OLD how=|short|corrupt|torn", later: checkOld},
	{weight: 1, steps: "lose-object image=OLD how=|short|corrupt|torn", later: "push" + oldImage + "at=NODE"},
	{weight: 1, steps: pushNew + evictNew + "lose-object image=NEW how=torn;" + checkNew, later: pushNew + evictAll},
	{weight: 1, steps: "bucket;" + pushNew + "save; lose-object image=NEW how=torn; save how=verify", later: "bucket at=centre"},

	{weight: 1, steps: "copy-bucket how=|renamed; move-bucket how=|gone", later: "save"},
	{weight: 1, steps: "copy-bucket how=|renamed;" + pushNew + evictNew, later: "move-bucket how=|gone|accept; save"},
	{weight: 1, steps: "copy-bucket how=|renamed;" + pushNew + "stall-save how=POINT; move-bucket; resume-save"},

	{weight: 2, steps: shareVendor + evictAll + "lose-upstream" + mirroredVendor, later: purgeVendor + "save", needsSingle: true},
	{weight: 1, steps: shareVendor + evictAll + purgeVendor, later: "lose-upstream" + mirroredVendor, needsSingle: true},

	{weight: 1, steps: "restart at=NODE how=kill"},
	{weight: 2, steps: "heal; kill at=NODE", later: "heal", needsNodes: true},
	{weight: 2, steps: "lose-disk at=NODE", needsNodes: true},
	{weight: 3, steps: "check-images at=NODE"},
}

// comparedMoves keep the bucket healthy, and have the same result whatever their timing.
var comparedMoves = []bucketMove{
	{weight: 2, steps: pushNew},
	{weight: 1, steps: "promote" + oldImage + "to=pos/pay at=NODE"},
	{weight: 1, steps: releaseNew},
	{weight: 2, steps: "rm" + oldImage + "how=tag|image", later: "undelete-tag" + oldImage},
	{weight: 1, steps: purgeOld, later: "push" + oldImage + "at=NODE"},
	{weight: 1, steps: "rm repo=pos/till|pos/pay|pos/base how=all|untagged", later: "gc how=deleted"},

	{weight: 2, steps: shareVendor + evictAll + goOffline, later: purgeVendor},
	{weight: 1, steps: shareVendor + evictAll + purgeVendor, later: goOffline},
	{weight: 1, steps: publishVendor + "sync; check-sync;" + goOffline + "configure how=no-syncs", later: "push" + ownVendor + ";" + evictAll + purgeVendor},

	{weight: 3, steps: evictAll},
	{weight: 1, steps: "kill-save how=POINT"},
	{weight: 1, steps: "bucket at=|a|centre"},
	{weight: 1, steps: "copy-bucket how=|renamed; move-bucket how=|gone"},
	{weight: 1, steps: "restart at=NODE"},
}

// isComparedSeed selects the seeds for the bucket that draw comparedMoves.
func isComparedSeed(seed int) bool { return seed%4 == 0 }

// hasSingleCentre selects two of three seeds for the bucket. Most orders need no second node, and one costs a fraction.
func hasSingleCentre(seed int) bool { return isBucketSeed(seed) && seed%3 != 0 }

// bucketPlan draws the script of a seed for the bucket.
type bucketPlan struct {
	random *rand.Rand
	images []string
	moves  int // drawn so far
}

func (p *bucketPlan) pick(choices ...string) string { return choices[p.random.IntN(len(choices))] }

func (p *bucketPlan) drawMove(move bucketMove) (steps, later script) {
	recent := p.images[max(0, len(p.images)-3):]
	fresh := fmt.Sprintf("%s-%d", p.pick("plain", "plain", "index", "medium"), len(p.images))
	p.moves++
	vendor := fmt.Sprintf("%s-vendor%d", p.pick("plain", "index"), p.moves)
	names := strings.NewReplacer("NEW", fresh, "VENDOR", vendor, "OLD", p.pick(recent...),
		"NODE", "a1|a2|b1|c1", "POINT", p.pick(slices.Sorted(maps.Keys(savePoints))...))
	if strings.Contains(move.steps, "NEW") {
		p.images = append(p.images, fresh)
	}
	return p.drawSteps(names.Replace(move.steps)), p.drawSteps(names.Replace(move.later))
}

func (p *bucketPlan) drawSteps(text string) script {
	steps, err := parseScript(strings.ReplaceAll(text, ";", "\n"))
	if err != nil {
		panic(err)
	}
	for i := range steps {
		for _, a := range steps[i].arguments() {
			*a.value = p.pick(strings.Split(*a.value, "|")...)
		}
	}
	return steps
}

func generateBucketScript(seed int) script {
	table := bucketMoves
	if isComparedSeed(seed) {
		table = comparedMoves
	}
	var moves []bucketMove
	for _, move := range table {
		isExcluded := move.needsSingle
		if hasSingleCentre(seed) {
			isExcluded = move.needsNodes
		}
		if !isExcluded {
			moves = append(moves, slices.Repeat([]bucketMove{move}, move.weight)...)
		}
	}
	p := &bucketPlan{random: rand.New(rand.NewPCG(uint64(seed), 0)), images: []string{"index-0"}}
	steps := p.drawSteps("bucket at=a|centre|centre; push repo=pos/till tag=index-0 image=index-0; save; evicted image=index-0")
	due := map[int]script{} // by the number of the move that they follow
	for i := range bucketMoveCount {
		now, later := p.drawMove(moves[p.random.IntN(len(moves))])
		at := min(i+p.random.IntN(4), bucketMoveCount-1)
		due[at] = append(due[at], later...)
		steps = slices.Concat(steps, now, due[i])
	}
	end := p.pick("save", "save", "save; take-bucket; save", "take-bucket; save how=adopt-snapshots")
	end = "check-images; heal;" + end + "; check-images at=a2|b1|c1"
	if isComparedSeed(seed) {
		end = "bucket at=centre; save; compare how=|incremental"
	}
	steps = append(steps, p.drawSteps(end)...)
	for i, s := range steps {
		if hasSingleCentre(seed) && s.action != "bucket" && s.at != "" && s.at != "upstream" {
			steps[i].at = "a1"
		}
	}
	return steps
}

// checkBucketCoverage fails if the scripts have left all blobs on the disks, or all objects in the bucket.
func checkBucketCoverage(t *testing.T, sum tally) {
	t.Helper()
	for _, name := range []string{
		string(claimEvicted), string(claimUnreadable), objectsPruned, objectsDownloaded,
		"kill-save", "resume-save", "save-twice", "save-as-clone", "take-bucket", "undo-release",
		string(claimMoved), string(claimSameImages), "lose-upstream",
	} {
		if sum[name].done == 0 {
			t.Errorf("the scripts with a bucket never reached %q", name)
		}
	}
}
