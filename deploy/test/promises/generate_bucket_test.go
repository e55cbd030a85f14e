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
// Of the values in "key=a|b", one is drawn. The tags are "stable" and the names of the images.
type bucketMove struct {
	weight     int
	steps      string
	later      string // steps that follow after up to three other moves
	needsNodes bool   // a centre of one node cannot make the move
}

const (
	pushNew    = "push repo=pos/till tag=NEW image=NEW at=NODE;"
	oldImage   = " repo=pos/till tag=OLD image=OLD "
	purgeOld   = "rm" + oldImage + "how=image; gc how=deleted;"
	releaseNew = "tag repo=pos/till tag=stable image=OLD; push repo=pos/till tag=stable image=NEW at=NODE;"
	evictNew   = "save at=NODE; evicted image=NEW;"
	checkNew   = "check-unreadable image=NEW at=NODE;"
	checkOld   = "check-unreadable image=OLD at=NODE;"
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
	{weight: 2, steps: releaseNew + evictNew + "lose-object image=NEW how=|short|corrupt", later: checkNew + "rollback"},
	{weight: 1, steps: "lose-object image=OLD how=|short|corrupt", later: checkOld},
	{weight: 1, steps: "lose-object image=OLD how=|short|corrupt", later: "push" + oldImage + "at=NODE"},

	{weight: 1, steps: "restart at=NODE how=kill"},
	{weight: 2, steps: "heal; kill at=NODE", later: "heal", needsNodes: true},
	{weight: 2, steps: "lose-disk at=NODE", needsNodes: true},
	{weight: 3, steps: "check-images at=NODE"},
}

// hasSingleCentre selects two of three seeds for the bucket. Most orders need no second node, and one costs a fraction.
func hasSingleCentre(seed int) bool { return seed >= firstBucketSeed && seed%3 != 0 }

// bucketPlan draws the script of a seed for the bucket.
type bucketPlan struct {
	random *rand.Rand
	images []string
}

func (p *bucketPlan) pick(choices ...string) string { return choices[p.random.IntN(len(choices))] }

func (p *bucketPlan) drawMove(move bucketMove) (steps, later script) {
	recent := p.images[max(0, len(p.images)-3):]
	fresh := fmt.Sprintf("%s-%d", p.pick("plain", "plain", "index", "medium"), len(p.images))
	names := strings.NewReplacer("NEW", fresh, "OLD", p.pick(recent...),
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
	var moves []bucketMove
	for _, move := range bucketMoves {
		if !move.needsNodes || !hasSingleCentre(seed) {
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
	steps = append(steps, p.drawSteps("check-images; heal;"+end+"; check-images at=a2|b1|c1")...)
	for i, s := range steps {
		if hasSingleCentre(seed) && s.action != "bucket" && s.at != "" {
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
	} {
		if sum[name].done == 0 {
			t.Errorf("the scripts with a bucket never reached %q", name)
		}
	}
}
